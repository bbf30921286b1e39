//! Striped hit and miss counters that avoid cache-line contention between readers.
//!
//! Each thread owns a stripe and updates it with a plain store. Once all stripes are taken, further
//! threads share the last few and update them with atomic read-modify-write operations.

use crossbeam::utils::CachePadded;

use crate::sync::Guard;
use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};

/// Number of stripes owned by a single thread. Most processes have fewer threads that read a cache.
const EXCLUSIVE_STRIPES: usize = 56;
/// Number of stripes shared by all remaining threads.
const SHARED_STRIPES: usize = 8;

#[derive(Default)]
struct Stripe {
    lookups: AtomicU64,
    misses: AtomicU64,
    federation_hits: AtomicU64,
}

/// The hit and miss counters of one cache.
pub(super) struct LookupCounters(Box<[CachePadded<Stripe>; EXCLUSIVE_STRIPES + SHARED_STRIPES]>);

impl LookupCounters {
    pub(super) fn new() -> Self {
        Self(Box::new(std::array::from_fn(|_| CachePadded::default())))
    }

    /// Counts a lookup. Called before the table is read, so that the store overlaps with the read.
    #[inline]
    pub(super) fn record_lookup(&self, guard: &Guard) {
        self.increment(guard, |stripe| &stripe.lookups);
    }

    /// Counts a miss for a lookup that has already been counted.
    #[inline]
    pub(super) fn record_miss(&self, guard: &Guard) {
        self.increment(guard, |stripe| &stripe.misses);
    }

    /// Counts a hit on a value from another region, for a lookup that has already been counted.
    pub(super) fn record_federation_hit(&self, guard: &Guard) {
        self.increment(guard, |stripe| &stripe.federation_hits);
    }

    pub(super) fn federation_hits(&self) -> u64 {
        self.0.iter().map(|stripe| stripe.federation_hits.load(Relaxed)).sum()
    }

    pub(super) fn hits_and_misses(&self) -> (u64, u64) {
        // Load misses first, so that they never exceed lookups. Pairs with the Release writes
        // in `increment`.
        let misses: u64 = self.0.iter().map(|stripe| stripe.misses.load(Acquire)).sum();
        let lookups: u64 = self.0.iter().map(|stripe| stripe.lookups.load(Relaxed)).sum();
        (lookups.saturating_sub(misses), misses)
    }

    /// Increments a count in the stripe of the thread that holds `guard`.
    #[inline]
    fn increment(&self, guard: &Guard, count_of: impl Fn(&Stripe) -> &AtomicU64) {
        let thread = guard.thread();
        if thread < EXCLUSIVE_STRIPES {
            let count = count_of(&self.0[thread]);
            count.store(count.load(Relaxed) + 1, Release);
        } else {
            increment_shared(count_of(&self.0[EXCLUSIVE_STRIPES + thread % SHARED_STRIPES]));
        }
    }
}

#[cold]
fn increment_shared(count: &AtomicU64) {
    count.fetch_add(1, Release);
}
