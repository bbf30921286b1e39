//! Remembers the keys whose latest local load had a lease. Other peers cannot supply such values.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::id::KeyHash;

/// Takes 8 kB. A key that loses its slot to another only costs one more futile request.
const SLOTS: u64 = 1_024;

/// A direct-mapped set of key hashes. It is only a hint, so its accesses need no ordering.
pub(super) struct LeasedKeys(Box<[AtomicU64]>);

impl LeasedKeys {
    pub(super) fn new() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }

    pub(super) fn contains(&self, hash: KeyHash) -> bool {
        self.slot(hash).load(Relaxed) == hash.0
    }

    pub(super) fn record(&self, hash: KeyHash, has_lease: bool) {
        if has_lease || self.contains(hash) {
            self.slot(hash).store(if has_lease { hash.0 } else { 0 }, Relaxed);
        }
    }

    fn slot(&self, hash: KeyHash) -> &AtomicU64 {
        &self.0[(hash.0 % SLOTS) as usize]
    }
}
