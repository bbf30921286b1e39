//! Exact set of the keys that changed during a warm restart.

use std::collections::HashSet;

use weft_proto::id::KeyHash;

use crate::sync::atomic::AtomicBool;
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum number of recorded hashes (20 MB). Beyond it, the fence's bucket stamps are used
/// instead.
const NOTED_MAX: usize = 1 << 20;

/// The hashes of the keys invalidated or written since the store was created, recorded until the
/// restore ends.
pub(crate) struct Noted {
    is_wanted: AtomicBool,
    /// `None` after an overflow, or once recording has stopped.
    hashes: Mutex<Option<HashSet<u64>>>,
}

impl Noted {
    pub(crate) fn new() -> Self {
        Self { is_wanted: AtomicBool::new(true), hashes: Mutex::new(Some(HashSet::new())) }
    }

    fn lock(&self) -> MutexGuard<'_, Option<HashSet<u64>>> {
        self.hashes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a hash. The caller must hold the lock of its shard.
    pub(crate) fn add(&self, hash: KeyHash) {
        if !self.is_wanted.load(Acquire) {
            return;
        }
        let mut hashes = self.lock();
        if hashes.as_ref().is_some_and(|hashes| hashes.len() >= NOTED_MAX) {
            self.is_wanted.store(false, Release);
            *hashes = None;
        }
        if let Some(hashes) = &mut *hashes {
            hashes.insert(hash.0);
        }
    }

    /// Returns whether the hash was recorded, or `None` if the set is no longer complete.
    pub(crate) fn has(&self, hash: KeyHash) -> Option<bool> {
        let is_wanted = self.is_wanted.load(Acquire);
        self.lock().as_ref().filter(|_| is_wanted).map(|hashes| hashes.contains(&hash.0))
    }

    /// Stops recording, and frees the hashes.
    pub(crate) fn stop(&self) {
        if self.is_wanted.load(Relaxed) {
            self.is_wanted.store(false, Release);
            let hashes = self.lock().take();
            drop(hashes);
        }
    }
}
