//! The marker file, which locks a directory and records how many writes its database has had.
//!
//! A database cannot reveal its own loss: after it is deleted or replaced with an older copy, or
//! after a bit flip selects its previous commit, the voter would forget votes and entries that it
//! has acknowledged. The count is updated after each commit and is not synced, so it costs no disk
//! round trip and is always a lower bound.

use std::fs::{File, TryLockError};
use std::io::Read;
use std::os::unix::fs::FileExt;

use super::error::Cause;
use super::tables::VERSION;

/// Later versions must keep this beginning, and the version after it.
const PREFIX: &str = "weft voter directory, format ";
/// More than the text of this version, which stays within one sector so that it cannot be torn.
const BYTES_MAX: u64 = 512;

#[derive(Debug)]
pub(super) struct Marker(File);

impl Marker {
    pub(super) fn lock(file: File) -> Result<Self, Cause> {
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(Cause::InUse),
            Err(TryLockError::Error(error)) => Err(error.into()),
        }
    }

    /// Returns the recorded number of writes, or `None` if the directory was never opened.
    pub(super) fn read(&self) -> Result<Option<u64>, Cause> {
        let mut bytes = Vec::new();
        (&self.0).take(BYTES_MAX).read_to_end(&mut bytes)?;
        // A crash during the first write can leave the file's length without its content.
        if bytes.iter().all(|&byte| byte == 0) {
            return Ok(None);
        }
        let malformed = || Cause::corrupt("its lock file is malformed");
        let text = String::from_utf8_lossy(&bytes);
        let fields = text.strip_prefix(PREFIX).and_then(|rest| rest.split_once('\n'));
        let (version, rest) = fields.ok_or_else(malformed)?;
        match version.parse().map_err(|_| malformed())? {
            VERSION => {
                let count = rest.strip_suffix(" writes\n").and_then(|count| count.parse().ok());
                count.map(Some).ok_or_else(malformed)
            }
            version => Err(Cause::UnknownVersion(version)),
        }
    }

    pub(super) fn record(&self, writes: u64) -> Result<(), Cause> {
        let text = format!("{PREFIX}{VERSION}\n{writes:020} writes\n");
        Ok(self.0.write_all_at(text.as_bytes(), 0)?)
    }

    pub(super) fn sync(&self) -> Result<(), Cause> {
        Ok(self.0.sync_all()?)
    }
}

impl Drop for Marker {
    fn drop(&mut self) {
        // Closing the file is not enough while a child process that is starting shares it.
        let _ = self.0.unlock();
    }
}
