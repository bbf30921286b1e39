//! Eviction across the shards of a store whose weight limit binds.
//!
//! The capacity fixes the number of shards, so the weight limit may leave each with too few entries
//! for a policy of its own. The shards then act as one. Probation and the ghost cache are sized by
//! the number of entries in the store, and measure time by shared clocks. One CLOCK hand passes
//! through the shards in turn.
//!
//! All atomics are relaxed. Except for the total weight, they only affect the choice of a victim.

use super::{
    ENTRIES_PER_BUCKET, HAND_BUCKETS_MAX, PROBATION_DIVISOR, Probationer, Shard, TICK,
    WriteContext, shards_for,
};
use crate::raw::{Location, MARK_MAX, SHARDS_MAX};
use crate::removal::RemovalCause;
use crate::sync::atomic::Ordering::Relaxed;
use crate::sync::atomic::{AtomicU32, AtomicU64};

/// The policy is sized again when the number of entries has changed by `1 / RESIZE_DIVISOR`.
const RESIZE_DIVISOR: u64 = 32;
/// Visits per shard after which a search takes any entry. The hand has cleared all marks by then.
const LAPS_MAX: usize = MARK_MAX as usize + 2;
/// Referenced entries that the hand skips for one eviction: as many as in a full shard.
const SKIPS_MAX: usize = HAND_BUCKETS_MAX * ENTRIES_PER_BUCKET;

/// The total weight of a store, and the eviction state that its shards share.
#[derive(Default)]
pub(crate) struct Weight {
    total: AtomicU64,
    max: u64,
    shards: usize,
    /// New entries go through probation once less weight than this is free.
    probation_weight: u64,
    entries: AtomicU64,
    /// The sum of the lengths of the probationary queues.
    queued: AtomicU64,
    ghost_clock: AtomicU64,
    queue_clock: AtomicU32,
    /// The rates of ghost hits and near misses, multiplied by [`SHARDS_MAX`] for precision.
    rates: [AtomicU32; 2],
    /// The shard to ask next for a probationary entry, modulo the number of shards.
    cursor: AtomicU32,
    /// The shard that has the hand, modulo the number of shards.
    hand: AtomicU32,
}

/// A shard's copy of the shared state.
#[derive(Default)]
pub(super) struct Shared {
    /// The number of entries in the store for which the policy was last sized.
    sized_for: u64,
    /// The total weight above which another entry of average weight does not fit.
    full_above: u64,
    /// Scales changes of the rates, so that they adapt as slowly as in the shards of a store whose
    /// capacity is `sized_for`.
    sample_shift: u32,
    /// The shard's values before a change, from which the shared ones are updated.
    rates: [u32; 2],
    entries: usize,
    queued: usize,
    ghost_clock: u64,
    queue_clock: u32,
}

/// One writer's search for entries to evict.
pub(crate) struct Search<'a> {
    weight: &'a Weight,
    /// The hash of the entry that the writer has stored, which is evicted last.
    written: u64,
    /// The shards visited and the entries skipped since the last eviction.
    visits: usize,
    skips: usize,
    /// The position of the hand, if this visit is to the main set.
    hand: Option<u32>,
}

impl Weight {
    pub(crate) fn new(max: u64, shards: usize) -> Self {
        Self { max, shards, probation_weight: max / PROBATION_DIVISOR as u64, ..Self::default() }
    }

    #[inline]
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// Prepares a locked shard for a change, and returns the weight to pass to `after_change`.
    #[inline]
    pub(crate) fn before_change<V>(&self, shard: &mut Shard<V>) -> u64 {
        if shard.shared.is_some() || self.total() >= self.max - self.probation_weight {
            self.share_with(shard);
        }
        shard.weight
    }

    #[inline]
    pub(crate) fn after_change<V>(&self, shard: &mut Shard<V>, before: u64) {
        // A decrease wraps around, which gives the correct sum.
        self.total.fetch_add(shard.weight.wrapping_sub(before), Relaxed);
        if shard.shared.is_some() {
            self.collect_from(shard);
        }
    }

    #[inline(never)]
    fn share_with<V>(&self, shard: &mut Shard<V>) {
        let (total, entries) = (self.total(), self.entries.load(Relaxed).max(1));
        let shared = shard.shared.get_or_insert_default();
        if entries.abs_diff(shared.sized_for) > shared.sized_for / RESIZE_DIVISOR {
            shared.sized_for = entries;
            shared.full_above = self.max.saturating_sub(total / entries);
            shared.sample_shift = (SHARDS_MAX / shards_for(entries as usize)).ilog2();
            shard.near_miss_age = probation_max(entries);
            shard.ghost.fit(entries as usize, self.shards);
        }
        shard.is_overweight = total > shared.full_above;
        let has_room = total < shared.full_above.saturating_sub(self.probation_weight);
        shard.spare_below = if has_room { shard.capacity - shard.probation_max } else { 0 };
        shared.rates = [0, 1].map(|at| self.rates[at].load(Relaxed) / SHARDS_MAX as u32);
        [shard.ghost_hit_rate, shard.near_miss_rate] = shared.rates;
        shared.ghost_clock = self.ghost_clock.load(Relaxed);
        shared.queue_clock = self.queue_clock.load(Relaxed);
        (shard.ghost.evictions, shard.queue_clock) = (shared.ghost_clock, shared.queue_clock);
    }

    #[inline(never)]
    fn collect_from<V>(&self, shard: &mut Shard<V>) {
        let Some(old) = &mut shard.shared else { return };
        let add = |sum: &AtomicU64, old: u64, new: u64| {
            if new != old {
                sum.fetch_add(new.wrapping_sub(old), Relaxed);
            }
        };
        add(&self.entries, old.entries as u64, shard.live as u64);
        add(&self.queued, old.queued as u64, shard.probation.len() as u64);
        add(&self.ghost_clock, old.ghost_clock, shard.ghost.evictions);
        (old.entries, old.queued) = (shard.live, shard.probation.len());
        if shard.queue_clock != old.queue_clock {
            self.queue_clock.fetch_add(shard.queue_clock.wrapping_sub(old.queue_clock), Relaxed);
        }
        for (at, new) in [shard.ghost_hit_rate, shard.near_miss_rate].into_iter().enumerate() {
            if new != old.rates[at] {
                // This can lose another writer's sample, which a moving average tolerates.
                let change = new.wrapping_sub(old.rates[at]).cast_signed() << old.sample_shift;
                let rate = &self.rates[at];
                rate.store(rate.load(Relaxed).saturating_add_signed(change), Relaxed);
            }
        }
    }
}

impl<'a> Search<'a> {
    pub(crate) const fn new(weight: &'a Weight, written: u64) -> Self {
        Self { weight, written, visits: 0, skips: 0, hand: None }
    }

    /// Returns the index of the shard to pass to [`visit`](Self::visit).
    #[inline]
    pub(crate) fn next_shard(&mut self) -> usize {
        let Weight { entries, queued, cursor, hand, shards, .. } = self.weight;
        self.visits += 1;
        let is_main = queued.load(Relaxed) <= probation_max(entries.load(Relaxed));
        self.hand = (is_main && !self.is_exhausted()).then(|| hand.load(Relaxed));
        // The number of shards is a power of two.
        self.hand.unwrap_or_else(|| cursor.fetch_add(1, Relaxed)) as usize & (shards - 1)
    }

    /// Evicts an entry of the shard, if it is that entry's turn.
    pub(crate) fn visit<V: Send + Sync + 'static>(
        &mut self,
        shard: &mut Shard<V>,
        context: &WriteContext<'_, V>,
        is_written_shard: bool,
    ) {
        let live = shard.live;
        if let Some(hand) = self.hand {
            if self.advance_hand(shard, context) {
                shard.counts.evictions += 1;
            } else {
                // If this fails, another writer has passed the hand on.
                let next = hand.wrapping_add(1);
                let _ = self.weight.hand.compare_exchange(hand, next, Relaxed, Relaxed);
            }
        } else if !shard.probation.is_empty() {
            self.advance_probation(shard, context);
        } else if self.is_exhausted() && (!is_written_shard || live > 1) {
            shard.evict(context);
        }
        if shard.live < live {
            (self.visits, self.skips) = (0, 0);
        }
    }

    const fn is_exhausted(&self) -> bool {
        self.visits > LAPS_MAX * self.weight.shards
    }

    /// Evicts or promotes the shard's oldest probationary entry, if it is in the oldest quarter of
    /// the store's. Finding the very oldest would take a visit to every shard.
    fn advance_probation<V: Send + Sync + 'static>(
        &mut self,
        shard: &mut Shard<V>,
        context: &WriteContext<'_, V>,
    ) {
        let queued = self.weight.queued.load(Relaxed);
        let age_min = if self.is_exhausted() { 0 } else { queued * 3 / 4 + 1 };
        let before = (shard.live, shard.main_len);
        // Continues past the elements of removed entries.
        while (shard.live, shard.main_len) == before
            && let Some(&Probationer { hash, time_and_slot, .. }) = shard.probation.front()
            && u64::from(shard.queue_clock.wrapping_sub(time_and_slot & !(TICK - 1)) / TICK)
                >= age_min
        {
            self.visits = 0;
            if hash != self.written {
                shard.counts.evictions += u64::from(shard.evict_probationary(context));
            } else if let Some((bucket, slot)) = shard.pop_probation(context) {
                shard.promote(bucket, slot);
            }
        }
    }

    /// Evicts a main entry, or returns `false` if the hand reaches the end of the shard first.
    fn advance_hand<V: Send + Sync + 'static>(
        &mut self,
        shard: &mut Shard<V>,
        context: &WriteContext<'_, V>,
    ) -> bool {
        let buckets = if shard.main_len == 0 { 0 } else { shard.buckets_in_use(context) };
        let Location { bucket: first, mut slot } = shard.hand;
        for (index, bucket) in context.buckets[..buckets].iter().enumerate().skip(first) {
            for slot in bucket.main_slots_from(slot) {
                let mark = bucket.mark(slot);
                if (mark == 0 || self.skips >= SKIPS_MAX)
                    && bucket.node(slot, context.guard).is_some_and(|it| it.hash() != self.written)
                {
                    shard.hand = Location { bucket: index, slot: slot + 1 };
                    shard.take(context, bucket, slot, RemovalCause::Evicted);
                    return true;
                }
                bucket.set_mark(slot, mark.saturating_sub(1));
                self.skips += 1;
            }
            slot = 0;
        }
        shard.hand = Location { bucket: 0, slot: 0 };
        false
    }
}

fn probation_max(entries: u64) -> u64 {
    (entries / PROBATION_DIVISOR as u64).max(1)
}
