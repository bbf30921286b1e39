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

use rapidhash::v3::{DEFAULT_RAPID_SECRETS, RapidStreamHasherV3, rapidhash_v3};

use super::error::{Cause, DirectoryError};
use crate::event::Backup;
use crate::group::Group;
use crate::row::Row;

const MAGIC: &[u8] = b"weft backup\n";
const VERSION: u32 = 1;
const TRUNCATED: Cause = Cause::BadBackup("it is truncated");
/// A part of a [`BackupFile`] ends with the row that brings it to this size.
const PART_BYTES: usize = 64 << 10;

/// The content of a backup file, as an iterator over its parts. Each is encoded when it is needed.
pub struct BackupFile {
    size: usize,
    /// The beginning of the next part.
    pending: Vec<u8>,
    rows: std::vec::IntoIter<Row>,
    /// `None` after the last part.
    hasher: Option<RapidStreamHasherV3<'static>>,
}

impl BackupFile {
    /// Returns the size of the whole file in bytes.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.size
    }

    /// Returns the whole content.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.size);
        self.for_each(|part| bytes.extend(part));
        bytes
    }

    /// Returns the group's ID and the revision of a backup, given its beginning up to its first row.
    #[must_use]
    pub fn position_of(beginning: &[u8]) -> Option<(u64, u64)> {
        let rest = beginning.strip_prefix(MAGIC)?.strip_prefix(&VERSION.to_le_bytes())?;
        match postcard::from_bytes::<(Group, usize, Row)>(rest.get(size_of::<u64>()..)?) {
            Ok((group, _, Row::Meta(meta))) => Some((group.id, meta.revision)),
            _ => None,
        }
    }
}

impl From<Backup> for BackupFile {
    fn from(Backup { group, rows }: Backup) -> Self {
        let body_len = postcard::serialized_size(&(&group, &rows))
            .expect("invariant: all sequences have a known length");
        let header = header(body_len);
        Self {
            size: header.len() + body_len + size_of::<u64>(),
            pending: [header, crate::encode(&(group, rows.len()))].concat(),
            rows: rows.into_iter(),
            hasher: Some(RapidStreamHasherV3::new(&DEFAULT_RAPID_SECRETS)),
        }
    }
}

impl Iterator for BackupFile {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut part = std::mem::take(&mut self.pending);
        while part.len() < PART_BYTES
            && let Some(row) = self.rows.next()
        {
            part.extend(crate::encode(&row));
        }
        self.hasher.as_mut()?.write(&part);
        if self.rows.len() == 0 {
            part.extend(self.hasher.take()?.finish().to_le_bytes());
        }
        Some(part)
    }
}

impl std::fmt::Debug for BackupFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupFile").field("size", &self.size).finish_non_exhaustive()
    }
}

impl Backup {
    /// Returns the content of a backup file. It is not encrypted.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        BackupFile::from(self.clone()).into_bytes()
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

fn header(body_len: usize) -> Vec<u8> {
    [MAGIC, &VERSION.to_le_bytes(), &(body_len as u64).to_le_bytes()].concat()
}

/// Adds the header and the checksum to a body.
pub(crate) fn frame(body: &[u8]) -> Vec<u8> {
    let mut bytes = [&header(body.len()), body].concat();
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
