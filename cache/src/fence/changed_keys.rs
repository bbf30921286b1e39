//! Exact set of the keys that changed during a warm restart.

use std::collections::HashSet;

use weft_proto::id::KeyHash;

use crate::sync::atomic::AtomicBool;
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::{Mutex, MutexGuard, PoisonError};

/// Keys that are noted at most: 20 MB of them. Beyond it their buckets decide.
const NOTED_MAX: usize = 1 << 20;

/// The keys that were invalidated or written since a store was made, for as long as anybody wants to know.
pub(crate) struct Noted {
    is_wanted: AtomicBool,
    /// `None` when they were too many.
    hashes: Mutex<Option<HashSet<u64>>>,
}

impl Noted {
    pub(crate) fn new() -> Self {
        Self { is_wanted: AtomicBool::new(true), hashes: Mutex::new(Some(HashSet::new())) }
    }

    fn lock(&self) -> MutexGuard<'_, Option<HashSet<u64>>> {
        self.hashes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Under the lock of its shard.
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

    /// Whether a key is among them; `None` where that is not known.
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
