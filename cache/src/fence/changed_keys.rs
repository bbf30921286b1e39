//! Exact set of the keys that changed during a warm restart.

use std::collections::HashSet;

use weft_proto::id::KeyHash;

use crate::sync::atomic::AtomicBool;
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum number of recorded hashes (20 MB). Beyond it, the fence's bucket stamps are used
/// instead.
const HASHES_MAX: usize = 1 << 20;

/// The hashes of the keys invalidated or written since the store was created, recorded until the
/// restore ends.
pub(crate) struct ChangedKeys {
    is_recording: AtomicBool,
    /// `None` after an overflow, or once recording has stopped.
    hashes: Mutex<Option<HashSet<u64>>>,
}

impl ChangedKeys {
    pub(crate) fn new() -> Self {
        Self { is_recording: AtomicBool::new(true), hashes: Mutex::new(Some(HashSet::new())) }
    }

    fn lock(&self) -> MutexGuard<'_, Option<HashSet<u64>>> {
        self.hashes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a hash. The caller must hold the lock of its shard.
    pub(crate) fn insert(&self, hash: KeyHash) {
        if !self.is_recording.load(Acquire) {
            return;
        }
        let mut hashes = self.lock();
        if hashes.as_ref().is_some_and(|hashes| hashes.len() >= HASHES_MAX) {
            self.is_recording.store(false, Release);
            *hashes = None;
        }
        if let Some(hashes) = &mut *hashes {
            hashes.insert(hash.0);
        }
    }

    /// Returns whether the hash was recorded, or `None` if the set is no longer complete.
    pub(crate) fn contains(&self, hash: KeyHash) -> Option<bool> {
        let is_recording = self.is_recording.load(Acquire);
        self.lock().as_ref().filter(|_| is_recording).map(|hashes| hashes.contains(&hash.0))
    }

    /// Stops recording, and frees the hashes.
    pub(crate) fn stop(&self) {
        if self.is_recording.load(Relaxed) {
            self.is_recording.store(false, Release);
            let hashes = self.lock().take();
            drop(hashes);
        }
    }
}
