//! Keeps the memory of removed values in proportion to the store's limits.
//!
//! Ordinary reclamation lags by a few thousand removals, which is too much if values are few or
//! heavy. Only insertions add memory, so they free everything after each quarter of a limit.

use std::time::Duration;

use super::Store;
use crate::sync::INTERLEAVED;
use crate::sync::atomic::Ordering::Relaxed;
use crate::sync::atomic::{AtomicBool, AtomicU64};

/// From this capacity, the lag is less than a quarter of it.
const LARGE_CAPACITY: usize = 1 << 14;
/// Writers wait for about 50 ms, which covers a reader or the drop thread being descheduled.
const WAITS_MAX: u32 = 320;
/// Short, because readers do not signal when they finish.
const WAIT: Duration = Duration::from_micros(100);

/// What may be inserted between two complete reclamations. The counts need not be exact.
pub(super) struct Allowance {
    total: u64,
    /// The least that an entry costs, so that the capacity counts too.
    entry_cost: u64,
    used: AtomicU64,
    /// Whether a wait was in vain. The writer itself may be what the reader or destructor needs.
    is_stalled: AtomicBool,
}

impl Allowance {
    /// Returns `None` if the store needs none. Interleaving tests call [`Store::free`] themselves.
    pub(super) fn new(capacity: usize, weight_max: Option<u64>) -> Option<Self> {
        let is_needed = !INTERLEAVED && (weight_max.is_some() || capacity < LARGE_CAPACITY);
        let limit = weight_max.unwrap_or(capacity as u64);
        is_needed.then(|| Self {
            total: limit / 4,
            entry_cost: limit / capacity as u64,
            used: AtomicU64::new(0),
            is_stalled: AtomicBool::new(false),
        })
    }
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Counts a value that is about to be inserted.
    #[inline]
    pub(super) fn charge(&self, weight: u32) {
        if let Some(allowance) = &*self.allowance {
            allowance.used.fetch_add(allowance.entry_cost.max(weight.into()), Relaxed);
        }
    }

    /// Frees the removed values if the allowance is used up. The caller must hold no lock.
    #[inline]
    pub(super) fn reclaim_if_due(&self) {
        if let Some(allowance) = &*self.allowance
            && allowance.used.load(Relaxed) >= allowance.total
        {
            self.reclaim(allowance);
        }
    }

    /// Waits briefly while removed values exceed half of the weight limit.
    #[cold]
    fn reclaim(&self, allowance: &Allowance) {
        let mut waits = 0;
        let is_behind = loop {
            self.free();
            let is_behind = self.garbage.unfreed_weight() > 2 * allowance.total;
            if !is_behind || waits == WAITS_MAX || allowance.is_stalled.load(Relaxed) {
                break is_behind;
            }
            waits += 1;
            self.garbage.await_drops(2 * allowance.total, WAIT);
        };
        allowance.is_stalled.store(is_behind, Relaxed);
        // Until now, other writers have waited here too.
        allowance.used.store(0, Relaxed);
    }
}
