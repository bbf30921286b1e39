//! Appends sections to a file that this process has written, unless something else has touched it.

use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use weft_proto::id::KeyHasher;

use super::atomic_file;
use super::blocks::{APPENDABLE_BYTES_MIN, put_block};

/// A file is rewritten at this multiple of its first size, or of the size of its live data.
const GROWTH_MAX: u64 = 2;

/// The state in which the last save left a file.
#[derive(Debug)]
pub(crate) struct SavedFile {
    /// The time of the first section, on the caller's clock.
    pub(crate) created_at: u64,
    first_len: u64,
    metadata: Metadata,
}

impl SavedFile {
    /// Like [`atomic_file::replace`].
    pub(crate) fn create<T>(
        path: &Path,
        created_at: u64,
        write: impl FnOnce(&mut BufWriter<&File>) -> io::Result<T>,
    ) -> io::Result<(T, Self)> {
        atomic_file::replace(path, |file| {
            let written = write(file)?;
            file.flush()?;
            let metadata = file.get_ref().metadata()?;
            Ok((written, Self { created_at, first_len: metadata.len(), metadata }))
        })
    }

    pub(crate) fn has_appended(&self) -> bool {
        self.metadata.len() > self.first_len
    }

    /// Opens the file for appending, unless it should be rewritten.
    pub(crate) fn reopen(&self, path: &Path, live_bytes: u64) -> Option<File> {
        let lengths = APPENDABLE_BYTES_MIN..GROWTH_MAX * self.first_len.min(live_bytes);
        lengths.contains(&self.metadata.len()).then_some(())?;
        let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::NONBLOCK | OFlags::NOFOLLOW;
        let file = File::from(rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty()).ok()?);
        // A further link is probably a backup, which must not change.
        let state = |it: &Metadata| (it.dev(), it.ino(), it.nlink(), it.len(), it.modified().ok());
        (state(&file.metadata().ok()?) == state(&self.metadata)).then_some(file)
    }

    /// Appends what `write` produces and, once that is on disk, the trailer that it returns.
    pub(crate) fn append(
        self,
        file: &File,
        hasher: &KeyHasher,
        write: impl FnOnce(&mut BufWriter<&File>) -> io::Result<Vec<u8>>,
    ) -> io::Result<Self> {
        let append = || {
            let mut buffered = BufWriter::new(file);
            let trailer = write(&mut buffered)?;
            buffered.flush().and_then(|()| file.sync_data())?;
            put_block(&mut buffered, hasher, &trailer)?;
            buffered.flush().and_then(|()| file.sync_data())?;
            file.metadata()
        };
        // Readers pass over a part of a section, but it would keep a full disk full.
        let metadata = append().inspect_err(|_| drop(file.set_len(self.metadata.len())))?;
        Ok(Self { metadata, ..self })
    }
}
