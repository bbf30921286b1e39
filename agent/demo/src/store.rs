//! The demo's database: one file shared by all peers, with a 64-bit value per key.
//!
//! A writer calls `begin_write` on its cache, updates the file, and completes the write. Once
//! traffic stops, every cached value must equal the file's, which checks coherence end to end
//! without relying on the mesh's own reports.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

const VALUE_BYTES: u64 = size_of::<u64>() as u64;

/// A file of values indexed by key number. Each peer opens it once.
#[derive(Debug)]
pub(crate) struct Store {
    file: File,
}

impl Store {
    /// Creates a zero-filled sparse file, which uses disk space only for the values written.
    pub(crate) fn create(path: &Path, keys: u32) -> io::Result<()> {
        File::create_new(path)?.set_len(u64::from(keys) * VALUE_BYTES)
    }

    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: File::options().read(true).write(true).open(path)? })
    }

    pub(crate) fn read(&self, key: u32) -> io::Result<u64> {
        let mut bytes = [0; size_of::<u64>()];
        self.file.read_exact_at(&mut bytes, u64::from(key) * VALUE_BYTES)?;
        Ok(u64::from_le_bytes(bytes))
    }

    pub(crate) fn write(&self, key: u32, value: u64) -> io::Result<()> {
        self.file.write_all_at(&value.to_le_bytes(), u64::from(key) * VALUE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_is_visible_through_another_handle() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        Store::create(&path, 10).unwrap();
        let (writer, reader) = (Store::open(&path).unwrap(), Store::open(&path).unwrap());
        assert_eq!(reader.read(9).unwrap(), 0);
        writer.write(9, 42).unwrap();
        assert_eq!(reader.read(9).unwrap(), 42);
        assert!(reader.read(10).is_err(), "key 10 is out of range");
    }
}
