//! Removes a cache's snapshot files when a local invalidation outdates them.
//!
//! A restore replays published invalidations from other peers. A local one leaves no record, so the
//! file would bring its entries back.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{self, Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, fence};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::log;

/// A cache that saves under ever new names tracks only this many of the latest.
const FILES_MAX: usize = 1_024;

/// The files that a cache has saved or restored since its last local invalidation.
#[derive(Debug, Default)]
pub(super) struct SavedFiles {
    /// Whether a local invalidation has been handled and nothing has been tracked since.
    is_void: AtomicBool,
    /// The files, and the number of times that they were voided.
    state: Mutex<(VecDeque<PathBuf>, u64)>,
}

impl SavedFiles {
    /// The epoch of a file from before this cache existed.
    pub(super) const INHERITED: u64 = 0;

    /// Tracks `file`, and returns the current epoch. Call this before reading any entry for it.
    pub(super) fn track(&self, file: &Path) -> u64 {
        let file = path::absolute(file).unwrap_or_else(|_| file.to_owned());
        let (files, epoch) = &mut *self.state();
        files.retain(|other| *other != file);
        files.push_front(file);
        files.truncate(FILES_MAX);
        self.is_void.store(false, SeqCst);
        // Pairs with `void`: the save misses the invalidated entry, or `void` sees the file.
        fence(SeqCst);
        *epoch
    }

    /// Removes `file` and returns `true` if there was a local invalidation after `epoch`.
    pub(super) fn remove_if_outdated(&self, file: &Path, epoch: u64) -> bool {
        let is_outdated = self.state().1 != epoch;
        is_outdated.then(|| remove(file)).is_some()
    }

    /// Removes the files. Call this after applying a local invalidation.
    #[inline]
    pub(super) fn void(&self) {
        fence(SeqCst);
        if !self.is_void.load(SeqCst) {
            let (files, epoch) = &mut *self.state();
            files.drain(..).for_each(|file| remove(&file));
            *epoch += 1;
            self.is_void.store(true, SeqCst);
        }
    }

    fn state(&self) -> MutexGuard<'_, (VecDeque<PathBuf>, u64)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn remove(path: &Path) {
    // A file in a read-only directory may still be writable.
    let truncate = |_| File::options().write(true).truncate(true).open(path).map(drop);
    let file = path.display().to_string();
    match fs::remove_file(path).or_else(truncate) {
        Ok(()) => log::info!("removed the snapshot {file}, which a local invalidation outdated"),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => log::error!(
            "cannot remove the snapshot {file}, which a local invalidation outdated: {error}; \
             delete it before this process restarts"
        ),
    }
}
