//! The stamps of entries that were stored without their tags. See `store::attachments`.

use weft_proto::id::KeyHash;

use super::FenceSeq;
use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};

/// The entries that a tag's invalidation covers although they lack the tag.
#[derive(Clone, Copy)]
pub(crate) struct Reach {
    pub(crate) unattached: Unattached,
    pub(crate) bare: Unattached,
}

/// The entries with one mark that an invalidation covers.
#[derive(Clone, Copy)]
pub(crate) enum Unattached {
    None,
    All,
    /// All except that of the key which cascades, because it cannot depend on itself.
    Except(KeyHash),
}

#[derive(Default)]
pub(super) struct UnattachedStamp<const MARK: u64> {
    latest: AtomicU64,
    /// The hash for which `earlier` applies instead of `latest`.
    excepted: AtomicU64,
    earlier: AtomicU64,
}

impl<const MARK: u64> UnattachedStamp<MARK> {
    /// The caller must hold the lock for bulk invalidations. The Release stores pair with the loads
    /// in [`covers`](Self::covers), which reads in the reverse order.
    pub(super) fn stamp(&self, covered: Unattached, seq: FenceSeq) {
        match covered {
            Unattached::None => return,
            Unattached::All => self.earlier.store(seq.0, Release),
            Unattached::Except(hash) => {
                self.earlier.store(self.latest.load(Relaxed), Release);
                self.excepted.store(hash.0, Release);
            }
        }
        self.latest.store(seq.0, Release);
    }

    /// Returns `true` if the entry or ticket with this number has the mark and was invalidated.
    #[inline]
    pub(super) fn covers(&self, hash: KeyHash, fence_seq: u64) -> bool {
        fence_seq & MARK != 0
            && self.latest.load(Acquire) > fence_seq
            && (self.excepted.load(Acquire) != hash.0 || self.earlier.load(Acquire) > fence_seq)
    }
}
