//! Snapshot file format: checksummed blocks, replaced atomically.
//!
//! A file starts with a magic string. Each block is a `u32` length, a `u64` checksum computed with
//! the cluster's key hash function, and the payload. A new file is written under a temporary name
//! and then renamed over the old one.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use weft_proto::id::KeyHasher;

/// A block is closed when it has so many bytes; with the longest value it has twice as many.
pub(super) const BLOCK_BYTES: usize = 1 << 20;
const BLOCK_BYTES_MAX: usize = 16 << 20;

/// What other clocks can't tell after a restart of the host.
pub(super) fn calendar() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// A file is not what it should be.
pub(super) fn odd(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

/// Writes a file in the place of the one that is there, and returns what `write` does. If that fails, or the process ends
/// meanwhile, the old one stays. Only its owner can read it.
pub(super) fn replace<T>(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<File>) -> io::Result<T>,
) -> io::Result<T> {
    let mut beside = path.as_os_str().to_owned();
    // Another thread may write one too, or a process elsewhere.
    let mut number = [0; 8];
    getrandom::fill(&mut number).map_err(io::Error::other)?;
    beside.push(format!(".{:016x}.new", u64::from_le_bytes(number)));
    let written = write_to(Path::new(&beside), write);
    let renamed = written.and_then(|written| fs::rename(&beside, path).map(|()| written));
    let written = renamed.inspect_err(|_| drop(fs::remove_file(&beside)))?;
    // Without it the name may lead to the old one after a power cut, which is whole too.
    if let Some(Ok(dir)) = path.parent().map(File::open) {
        let _ = dir.sync_all();
    }
    Ok(written)
}

fn write_to<T>(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<File>) -> io::Result<T>,
) -> io::Result<T> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true);
    // Values may be secrets.
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = BufWriter::new(options.open(path)?);
    let written = write(&mut file)?;
    file.into_inner()?.sync_all()?;
    Ok(written)
}

pub(super) fn put_block(
    file: &mut impl io::Write,
    hasher: &KeyHasher,
    bytes: &[u8],
) -> io::Result<()> {
    let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    file.write_all(&len.to_le_bytes())?;
    file.write_all(&hasher.hash(bytes).0.to_le_bytes())?;
    file.write_all(bytes)
}

/// The blocks of a file, one after another.
pub(super) struct Blocks<'a, F = BufReader<File>> {
    file: F,
    hasher: &'a KeyHasher,
}

impl<'a> Blocks<'a> {
    /// Those of a file that begins with `magic`.
    pub(super) fn open(path: &Path, magic: &[u8], hasher: &'a KeyHasher) -> io::Result<Self> {
        Self::read(BufReader::new(crate::file::open(path)?), magic, hasher)
    }
}

impl<'a, F: io::Read> Blocks<'a, F> {
    /// As [`open`](Blocks::open), of what is read.
    pub(super) fn read(file: F, magic: &[u8], hasher: &'a KeyHasher) -> io::Result<Self> {
        let mut blocks = Self { file, hasher };
        let mut begins = vec![0; magic.len()];
        blocks.fill(&mut begins)?;
        if begins != magic {
            return Err(odd("file is not a snapshot, or has an unsupported format version"));
        }
        Ok(blocks)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::new(error.kind(), "snapshot is truncated"),
            _ => error,
        })
    }

    /// The next one, of at least one byte. There is an error after the last.
    pub(super) fn next(&mut self) -> io::Result<Vec<u8>> {
        let (mut len, mut hash) = ([0; 4], [0; 8]);
        self.fill(&mut len)?;
        self.fill(&mut hash)?;
        // Widening on all machines that Weft runs on.
        let len = u32::from_le_bytes(len) as usize;
        if !(1..=BLOCK_BYTES_MAX).contains(&len) {
            return Err(odd("snapshot is corrupt"));
        }
        let mut block = vec![0; len];
        self.fill(&mut block)?;
        if self.hasher.hash(&block).0 != u64::from_le_bytes(hash) {
            return Err(odd("snapshot is corrupt, or belongs to another cluster"));
        }
        Ok(block)
    }
}
