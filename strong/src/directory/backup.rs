//! The backup file.
//!
//! | Bytes | Content |
//! | --- | --- |
//! | 12 | The magic number `weft backup\n` |
//! | 4 | The format version |
//! | 8 | The length of the body |
//! | any | The body: the group and its rows, in postcard |
//! | 8 | The rapidhash v3 of everything before it |
//!
//! The integers outside the body are little-endian.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use rapidhash::v3::rapidhash_v3;

use super::error::{Cause, DirectoryError};
use crate::event::Backup;
use crate::row::Row;

const MAGIC: &[u8] = b"weft backup\n";
const VERSION: u32 = 1;
const TRUNCATED: Cause = Cause::BadBackup("it is truncated");

impl Backup {
    /// Returns the content of a backup file. It is not encrypted.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        frame(&crate::encode(&(&self.group, &self.rows)))
    }

    /// Decodes the content of a backup file.
    ///
    /// # Errors
    ///
    /// Fails if the content is not a backup, is truncated or corrupt, or has a later format.
    pub fn decode(bytes: &[u8]) -> Result<Self, DirectoryError> {
        parse(bytes).map_err(|cause| cause.during("read the backup", None))
    }

    /// Reads a backup file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or as [`decode`](Self::decode) does.
    pub fn read(path: &Path) -> Result<Self, DirectoryError> {
        let read = || {
            let (mut file, mut bytes) = (File::open(path)?, Vec::new());
            // A file of another kind may be huge, or endless.
            file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut bytes)?;
            if bytes == MAGIC {
                file.read_to_end(&mut bytes)?;
            }
            parse(&bytes)
        };
        read().map_err(|cause| cause.during("read the backup", Some(path)))
    }
}

/// Adds the header and the checksum to a body.
pub(crate) fn frame(body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(MAGIC.len() + 4 + 8 + body.len() + 8);
    for part in [MAGIC, &VERSION.to_le_bytes(), &(body.len() as u64).to_le_bytes(), body] {
        bytes.extend_from_slice(part);
    }
    bytes.extend_from_slice(&rapidhash_v3(&bytes).to_le_bytes());
    bytes
}

fn parse(bytes: &[u8]) -> Result<Backup, Cause> {
    let rest = match bytes.strip_prefix(MAGIC) {
        Some(rest) => rest,
        None if bytes.is_empty() => return Err(Cause::BadBackup("it is empty")),
        None if MAGIC.starts_with(bytes) => return Err(TRUNCATED),
        None => return Err(Cause::BadBackup("it is not a Weft backup")),
    };
    let (version, rest) = rest.split_first_chunk().ok_or(TRUNCATED)?;
    if u32::from_le_bytes(*version) != VERSION {
        return Err(Cause::UnknownVersion(u32::from_le_bytes(*version)));
    }
    let (len, rest) = rest.split_first_chunk().ok_or(TRUNCATED)?;
    let (body, checksum) = rest.split_last_chunk().ok_or(TRUNCATED)?;
    if (body.len() as u64) < u64::from_le_bytes(*len) {
        return Err(TRUNCATED);
    }
    if rapidhash_v3(&bytes[..bytes.len() - checksum.len()]) != u64::from_le_bytes(*checksum) {
        return Err(Cause::BadBackup("it is corrupt: the checksum does not match"));
    }
    let backup = match postcard::take_from_bytes(body) {
        Ok(((group, rows), [])) => Backup { group, rows },
        _ => return Err(Cause::BadBackup("its content is malformed")),
    };
    match backup.rows.iter().filter(|row| matches!(row, Row::Meta(_))).count() {
        1 => Ok(backup),
        _ => Err(Cause::BadBackup("it has no single revision")),
    }
}
