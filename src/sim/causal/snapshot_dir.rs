//! A temporary directory for the snapshot files of one run.

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::{env, fs, io, process};

/// The directory is removed when this is dropped.
pub(in crate::sim) struct SnapshotDir(PathBuf);

impl SnapshotDir {
    pub(in crate::sim) fn create() -> io::Result<Self> {
        // Relaxed: the counter guards no other data.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        loop {
            let name = format!("weft-sim-{}-{}", process::id(), NEXT.fetch_add(1, Relaxed));
            let path = env::temp_dir().join(name);
            match fs::create_dir(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                result => return result.map(|()| Self(path)),
            }
        }
    }

    /// Returns the file that all processes on a host share.
    pub(in crate::sim) fn file(&self, mesh: usize, host: usize) -> PathBuf {
        self.0.join(format!("{mesh}-{host}"))
    }
}

impl Drop for SnapshotDir {
    fn drop(&mut self) {
        // Leftover files do not affect later runs, which create their own directory.
        drop(fs::remove_dir_all(&self.0));
    }
}
