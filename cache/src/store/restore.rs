//! Warm restart: restores a previous process's entries after the missed invalidations are applied.
//!
//! The fence treats restored entries as loads that began when the store was created. Its per-bucket
//! stamps would reject too many of them after so long, so the store also records exact key hashes
//! until the restore ends.

use std::collections::HashSet;
use std::time::Duration;

use weft_proto::id::KeyHash;

use crate::fence::Ticket;
use super::ownership::{Given, NotStored};
use crate::meta::EntryMeta;
use super::Store;
use crate::sync::atomic::AtomicBool;
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::{Mutex, MutexGuard, PoisonError, pin};

/// Keys that are noted at most: 20 MB of them. Beyond it their buckets decide.
const NOTED_MAX: usize = 1 << 20;
/// For how long they are, if nobody restores anything.
pub(super) const NOTED_FOR: Duration = Duration::from_secs(300);

/// The keys that were invalidated or written since a store was made, for as long as anybody wants to know.
pub(super) struct Noted {
    is_wanted: AtomicBool,
    /// `None` when they were too many.
    hashes: Mutex<Option<HashSet<u64>>>,
}

impl Noted {
    pub(super) fn new() -> Self {
        Self { is_wanted: AtomicBool::new(true), hashes: Mutex::new(Some(HashSet::new())) }
    }

    fn lock(&self) -> MutexGuard<'_, Option<HashSet<u64>>> {
        self.hashes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Under the lock of its shard.
    pub(super) fn add(&self, hash: KeyHash) {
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
    fn has(&self, hash: KeyHash) -> Option<bool> {
        let is_wanted = self.is_wanted.load(Acquire);
        self.lock().as_ref().filter(|_| is_wanted).map(|hashes| hashes.contains(&hash.0))
    }
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Stores an entry from a previous process, unless the key is already cached or was invalidated
    /// after this store was created.
    ///
    /// The caller must first apply every invalidation issued between the snapshot and the creation
    /// of this store.
    ///
    /// # Errors
    /// Returns [`NotStored`] if the entry was rejected. The cache is unchanged.
    pub fn restore(
        &self,
        hash: KeyHash,
        key: &[u8],
        value: V,
        meta: EntryMeta<'_>,
    ) -> Result<(), NotStored> {
        let mut given = Given::new(value, &self.garbage);
        // This is no use of it: what idles away does so all the same.
        let guard = pin();
        let found = self.find_entry(hash, key, &guard);
        if found.is_some_and(|(_, _, node)| !self.is_dead(node)) {
            return Err(NotStored::Overtaken);
        }
        drop(guard);
        let weight = self.check(key, &mut given, meta)?;
        let first = Ticket { n0: 0, began: 0 };
        let is_noted = || self.fence.noted.as_ref().and_then(|noted| noted.has(hash));
        self.fill_unless(first, (hash, key), given, (meta, weight), || match is_noted() {
            Some(is_noted) => is_noted || self.fence.area_since(hash, 0),
            None => self.fence.overtaken(hash, first),
        })
    }

    /// Ends the restore, and stops recording invalidated keys.
    pub fn end_restoring(&self) {
        if let Some(noted) = &self.fence.noted
            && noted.is_wanted.load(Relaxed)
        {
            noted.is_wanted.store(false, Release);
            let hashes = noted.lock().take();
            drop(hashes);
        }
    }
}
