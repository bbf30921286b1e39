//! Entry placement and S3-FIFO eviction within one shard.
//!
//! Everything here runs under the shard's lock. Readers take part only by setting access marks.
//!
//! New entries join a probationary FIFO queue of 5% of the capacity. At its end, an entry that was
//! hit twice is promoted to the main set. The others are evicted and recorded in the ghost cache,
//! and are promoted directly if they return. The main set uses CLOCK in hash order instead of
//! S3-FIFO's second queue: the hand evicts entries that were not hit since its last pass. While the
//! shard has free capacity, all entries go to the main set, so a cyclic scan larger than the cache
//! still gets some hits. Probation also promotes every entry while many keys return just after it,
//! which makes the policy follow recency when the working set drifts.
//!
//! The queue identifies slots by their contents and skips those that have changed, so removing an
//! entry does not touch the queue. `weight` extends the policy to stores that are limited by
//! weight, and `resize` fits the bucket array to the entries.

mod resize;
mod weight;

use std::collections::VecDeque;
use std::{iter, ptr};

use super::clock::Tick;
use super::deadlines::{Deadlines, GROUP_BUCKETS};
use super::ghost::Ghost;
use super::lease::is_leased;
use super::raw::{
    Bucket, Buckets, Fingerprint, Garbage, Location, NodeRef, OwnedNode, RetiredNodes, SHARDS_MAX,
    SLOTS, Table, Word, prefetch_for_write,
};
use super::removal::RemovalCause;
use crate::sync::{Guard, INTERLEAVED};
use weight::Shared;

pub(super) use weight::{Search, Weight};

/// Minimum capacity of a shard. Hashes are not spread perfectly evenly, so smaller shards cause
/// more evictions before the store is full (a few percent at 1,000 entries per shard).
const SHARD_ENTRIES_MIN: usize = if INTERLEAVED { 2 } else { 1_024 };
/// The probationary queue holds `1 / PROBATION_DIVISOR` of the capacity.
const PROBATION_DIVISOR: usize = 20;
/// Number of entries per primary bucket in a full shard. At this load, one bucket in twenty
/// overflows its cache line and is linked to an overflow bucket.
pub(super) const ENTRIES_PER_BUCKET: usize = 4;
/// Hits that a probationary entry needs to be promoted.
const PROMOTION_HITS_MIN: u32 = 2;
/// Maximum number of buckets that the CLOCK hand visits for one eviction. If all their entries were
/// hit recently, the last one is evicted.
const HAND_BUCKETS_MAX: usize = 256;
/// Fixed-point scale of `ghost_hit_rate`: its value when every insertion is a ghost hit.
const GHOST_RATE_SCALE: u32 = 1 << 16;
/// The `ghost_hit_rate` above which the shard is thrashing. A cyclic scan approaches the full scale,
/// while keys that are popular only briefly reach half of it, because each is inserted twice.
const GHOST_RATE_THRASHING: u32 = GHOST_RATE_SCALE / 4 * 3;
/// Number of insertions over which `ghost_hit_rate` is smoothed.
const GHOST_RATE_WINDOW: u32 = 64;
/// The `near_miss_rate` above which probation evicts nothing. The rate then falls, so that just
/// enough entries are evicted to measure it.
const NEAR_MISS_RATE_MAX: u32 = GHOST_RATE_SCALE / 16;
/// Near misses are rarer than ghost hits, and need a longer window.
const NEAR_MISS_WINDOW: u32 = 256;
/// One step of `queue_clock`, which leaves the lowest byte for a slot.
const TICK: u32 = 1 << u8::BITS;

/// Per-shard statistics, updated under the shard's lock.
#[derive(Clone, Copy, Default)]
#[repr(C)] // see `Shard`
pub(super) struct Counts {
    pub(super) invalidated: u64,
    pub(super) writes: u64,
    pub(super) writes_overtaken: u64,
    pub(super) fills: u64,
    pub(super) fills_refused: u64,
    pub(super) evictions: u64,
    pub(super) expired: u64,
    pub(super) pushed: u64,
    pub(super) replaced: u64,
    /// Insertions of a key that was in the ghost cache.
    pub(super) ghost_hits: u64,
    /// The ghost hits that were fills.
    pub(super) capacity_misses: u64,
}

/// An element of the probationary queue.
struct Probationer {
    word: Word,
    hash: u64,
    /// A shard has at most 2^24 buckets. The narrow types keep the element at three words.
    bucket: u32,
    /// The `queue_clock` at which the element was queued, plus the slot.
    time_and_slot: u32,
}

impl Probationer {
    /// Returns the entry's bucket and slot, if it is still in the table and on probation.
    #[inline]
    fn slot<'g, V>(&self, buckets: &'g [Bucket<V>]) -> Option<(&'g Bucket<V>, usize)> {
        let (bucket, slot) = (&buckets[self.bucket as usize], (self.time_and_slot % TICK) as usize);
        (bucket.word(slot) == self.word && !bucket.is_main(slot)).then_some((bucket, slot))
    }
}

/// The state outside the shard's lock that a writer needs.
pub(super) struct WriteContext<'a, V> {
    pub(super) table: &'a Table<V>,
    /// The shard's index, and its current array.
    pub(super) index: usize,
    pub(super) buckets: Buckets<'a, V>,
    pub(super) garbage: &'a Garbage<V>,
    pub(super) guard: &'a Guard,
    /// Whether entries have weights. If not, an entry can be removed without reading its node.
    pub(super) is_weighted: bool,
    /// Whether removals must compare the full hash. Either there is no source from which to reload
    /// an entry removed by mistake, or the array is small, and its buckets tell fewer hashes apart.
    pub(super) is_exact: bool,
}

/// The writer-side state of one table shard: occupancy, eviction order and retired nodes.
///
/// The fields that a removal writes come first and share one cache line with the lock. A thread
/// that applies invalidations then takes only that line away from the threads that insert.
#[repr(C)]
pub(super) struct Shard<V> {
    retired: RetiredNodes<V>,
    live: usize,
    /// Number of entries in the main set.
    main_len: usize,
    pub(super) counts: Counts,
    probation: VecDeque<Probationer>,
    probation_max: usize,
    /// Advances by [`TICK`] for each queued element, and wraps around.
    queue_clock: u32,
    /// New entries skip probation while the shard has fewer entries than this.
    spare_below: usize,
    /// A ghost hit is a near miss if fewer evictions than this have followed its own.
    near_miss_age: u64,
    ghost: Ghost,
    /// Moving average of the fraction of insertions that were ghost hits.
    ghost_hit_rate: u32,
    /// The same for the ghost hits that a probationary queue of twice the length would have avoided.
    near_miss_rate: u32,
    hand: Location,
    /// Whether `skip_referenced` aged the last entry that it skipped.
    aged_last: bool,
    capacity: usize,
    /// Number of overflow buckets in use.
    overflow: usize,
    weight: u64,
    /// Whether another entry of average weight would exceed the store's weight limit.
    is_overweight: bool,
    /// `None` until the store first comes close to its weight limit. Boxed, as few stores do.
    shared: Option<Box<Shared>>,
    pub(super) deadlines: Deadlines,
}

/// Returns the number of shards for a store's capacity, which is a power of two.
pub(super) fn shards_for(capacity: usize) -> usize {
    1 << (capacity / SHARD_ENTRIES_MIN).clamp(1, SHARDS_MAX).ilog2()
}

impl<V: Send + Sync + 'static> Shard<V> {
    /// Creates a shard for at most `capacity` entries. `capacity` must be at least 1.
    pub(super) fn new(capacity: usize) -> Self {
        let probation_max = (capacity / PROBATION_DIVISOR).max(1);
        Self {
            probation: VecDeque::new(),
            probation_max,
            queue_clock: 0,
            spare_below: capacity - probation_max,
            near_miss_age: probation_max as u64,
            ghost: Ghost::new(capacity),
            ghost_hit_rate: 0,
            near_miss_rate: 0,
            hand: Location { bucket: 0, slot: 0 },
            aged_last: false,
            live: 0,
            main_len: 0,
            capacity,
            overflow: 0,
            weight: 0,
            is_overweight: false,
            shared: None,
            deadlines: Deadlines::new(),
            retired: RetiredNodes::new(),
            counts: Counts::default(),
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.live
    }

    /// Inserts a node, replacing any entry with the same key, and evicts if the shard is full.
    /// This must be the last use of `context`.
    pub(super) fn put(&mut self, context: &WriteContext<'_, V>, node: OwnedNode<V>) {
        let new = node.as_ref();
        let (hash, deadline) = (new.hash(), sweep_deadline(new));
        self.retired.prefetch();
        let size = context.buckets.size();
        let (home, existing) =
            (size.home(hash), find(&context.buckets, hash, new.key(), context.guard));
        let old_weight = existing.map_or(0, |(_, old)| u64::from(old.weight()));
        let (location, is_main) = match existing {
            Some((location, _)) => {
                let bucket = &context.buckets[location.bucket];
                bucket.record_hit(location.slot);
                (location, bucket.is_main(location.slot))
            }
            None => {
                self.prefetch_eviction(context, hash);
                let Some(location) = self.allocate_slot(context, home) else {
                    let buckets = context.table.buckets(context.index, context.guard);
                    return self.put(&WriteContext { buckets, ..*context }, node);
                };
                self.live += 1;
                let is_main = self.has_spare_capacity() || self.should_readmit(context, hash);
                context.buckets[location.bucket].set_mark(location.slot, 0);
                context.buckets[location.bucket].set_main(location.slot, is_main);
                self.main_len += usize::from(is_main);
                (location, is_main)
            }
        };
        self.weight = self.weight - old_weight + u64::from(new.weight());
        self.deadlines.lower(home, size.primary(), deadline);
        let bucket = &context.buckets[location.bucket];
        if let Some(old) = bucket.set(location.slot, Fingerprint::from_hash(hash), node) {
            let old = (old, RemovalCause::Replaced);
            self.retired.push(old, old_weight, context.guard, context.garbage);
        }
        if !is_main {
            // A replaced probationary entry is queued again. Its old queue element no longer
            // matches the slot and is skipped.
            self.probation.push_back(Probationer {
                word: bucket.word(location.slot),
                hash,
                bucket: location.bucket as u32,
                time_and_slot: self.queue_clock | location.slot as u32,
            });
            self.queue_clock = self.queue_clock.wrapping_add(TICK);
        }
        self.enforce_capacity(context);
    }

    /// Prefetches the memory that admitting `hash` and evicting another entry will write.
    #[inline]
    fn prefetch_eviction(&self, context: &WriteContext<'_, V>, hash: u64) {
        if self.has_spare_capacity() {
            return;
        }
        self.ghost.prefetch(hash);
        if let (Some(oldest), Some(newest)) = (self.probation.front(), self.probation.back()) {
            // The last byte of the element that will be queued next.
            prefetch_for_write(ptr::from_ref(newest).wrapping_add(2).wrapping_byte_sub(1));
            prefetch_for_write(&raw const context.buckets[oldest.bucket as usize]);
            self.ghost.prefetch(oldest.hash);
        }
    }

    /// Removes every entry that may have this hash.
    ///
    /// Unless the context is exact, only fingerprints are compared, so about one removal in tens of
    /// thousands also removes an unrelated entry. Reading the full hash would cost more than the
    /// resulting misses.
    #[inline]
    pub(super) fn remove(&mut self, context: &WriteContext<'_, V>, hash: u64) {
        let fingerprint = Fingerprint::from_hash(hash);
        for bucket in context.buckets.chain(hash).buckets() {
            for slot in bucket.matching(fingerprint) {
                let is_other = context.is_exact
                    && bucket.node(slot, context.guard).is_some_and(|node| node.hash() != hash);
                if !is_other {
                    self.counts.invalidated += 1;
                    self.take(context, bucket, slot, RemovalCause::Invalidated);
                }
            }
        }
    }

    /// Calls `visit` for every entry with this hash.
    pub(super) fn for_each<'g>(
        &self,
        context: &WriteContext<'g, V>,
        hash: u64,
        mut visit: impl FnMut(NodeRef<'g, V>),
    ) {
        let fingerprint = Fingerprint::from_hash(hash);
        for bucket in context.buckets.chain(hash).buckets() {
            let candidates = (0..SLOTS)
                .filter_map(|slot| bucket.node_matching(slot, fingerprint, context.guard));
            candidates.filter(|node| node.hash() == hash).for_each(&mut visit);
        }
    }

    /// Removes the entries of one group of chains for which `removal_cause` returns a cause.
    pub(super) fn sweep(
        &mut self,
        context: &WriteContext<'_, V>,
        group: usize,
        removal_cause: impl Fn(NodeRef<'_, V>) -> Option<RemovalCause>,
    ) {
        let (first, mut earliest) = (group * GROUP_BUCKETS, Tick::NEVER);
        for bucket in context.buckets.chains(first, GROUP_BUCKETS) {
            for slot in 0..SLOTS {
                let Some(node) = bucket.node(slot, context.guard) else { continue };
                if let Some(cause) = removal_cause(node) {
                    self.counts.expired += 1;
                    self.take(context, bucket, slot, cause);
                } else {
                    earliest = earliest.min(sweep_deadline(node));
                }
            }
        }
        self.deadlines.clear(group);
        self.deadlines.lower(first, context.buckets.size().primary(), earliest);
    }

    /// Evicts one entry, if there is one.
    pub(super) fn evict(&mut self, context: &WriteContext<'_, V>) {
        while self.live > 0 {
            let from_probation = self.probation.len() > self.probation_max || self.main_len == 0;
            let evicted = if from_probation {
                self.evict_probationary(context)
            } else {
                self.evict_main(context)
            };
            if evicted {
                self.counts.evictions += 1;
                return;
            }
        }
    }

    /// Defers reclamation of the retired nodes without waiting for a full batch.
    pub(super) fn flush_retired(&mut self, context: &WriteContext<'_, V>) {
        self.retired.flush(context.guard, context.garbage);
    }

    /// Returns the key's entry, even if it is dead.
    pub(super) fn get<'g>(
        &self,
        context: &WriteContext<'g, V>,
        hash: u64,
        key: &[u8],
    ) -> Option<NodeRef<'g, V>> {
        find(&context.buckets, hash, key, context.guard).map(|(_, node)| node)
    }

    /// Returns a free slot in the chain that starts at `home`, or `None` if the array has grown.
    #[inline]
    fn allocate_slot(&mut self, context: &WriteContext<'_, V>, home: usize) -> Option<Location> {
        let has_room = !self.is_crowded(context.buckets.size());
        let free = has_room.then(|| context.buckets.free_slot(home, &mut self.overflow)).flatten();
        free.or_else(|| self.make_room(context, home))
    }

    /// Grows the array if possible. Otherwise, a full chain loses its least frequently hit entry.
    #[cold]
    fn make_room(&mut self, context: &WriteContext<'_, V>, home: usize) -> Option<Location> {
        if self.grow(context) {
            return None;
        }
        let free = context.buckets.free_slot(home, &mut self.overflow);
        Some(free.unwrap_or_else(|| self.evict_from_chain(context, home)))
    }

    fn evict_from_chain(&mut self, context: &WriteContext<'_, V>, home: usize) -> Location {
        let location = iter::successors(Some(home), |&bucket| context.buckets[bucket].next())
            .flat_map(|bucket| (0..SLOTS).map(move |slot| Location { bucket, slot }))
            .min_by_key(|location| context.buckets[location.bucket].mark(location.slot))
            .expect("invariant: a bucket has slots");
        self.counts.evictions += 1;
        self.take(context, &context.buckets[location.bucket], location.slot, RemovalCause::Evicted);
        location
    }

    fn enforce_capacity(&mut self, context: &WriteContext<'_, V>) {
        while self.live > self.capacity {
            self.evict(context);
        }
        // The shard is within its capacity, so entries that leave the queue are promoted.
        while self.probation.len() > self.probation_max {
            if let Some((bucket, slot)) = self.pop_probation(context) {
                self.promote(bucket, slot);
            }
        }
    }

    /// Returns `true` if the free capacity exceeds the probationary queue's share, in which case
    /// new entries skip probation.
    const fn has_spare_capacity(&self) -> bool {
        self.live < self.spare_below
    }

    /// Returns `true` if a new entry was evicted too early and should go straight to the main set.
    ///
    /// When most insertions are ghost hits, as in a cyclic scan larger than the cache, promoting
    /// them all would only make them evict each other. An entry is then promoted only if the hand
    /// finds an unreferenced entry to replace.
    fn should_readmit(&mut self, context: &WriteContext<'_, V>, hash: u64) -> bool {
        let age = self.ghost.take(hash);
        let (is_ghost_hit, is_near_miss) =
            (age.is_some(), age.is_some_and(|age| age < self.near_miss_age));
        self.counts.ghost_hits += u64::from(is_ghost_hit);
        self.ghost_hit_rate = smoothed(self.ghost_hit_rate, is_ghost_hit, GHOST_RATE_WINDOW);
        self.near_miss_rate = smoothed(self.near_miss_rate, is_near_miss, NEAR_MISS_WINDOW);
        let is_thrashing = self.ghost_hit_rate > GHOST_RATE_THRASHING
            && (self.live > self.capacity || self.is_overweight);
        is_ghost_hit && !(is_thrashing && self.main_len > 0 && self.skip_referenced(context))
    }

    /// Advances the hand to the next main entry, which must exist. If that entry is referenced,
    /// skips it and returns `true`. Every second skipped entry is aged.
    fn skip_referenced(&mut self, context: &WriteContext<'_, V>) -> bool {
        loop {
            let Location { bucket: index, slot } = self.hand;
            let bucket = &context.buckets[index];
            if let Some(slot) = bucket.main_slots_from(slot).next() {
                let mark = bucket.mark(slot);
                if mark == 0 {
                    if self.live <= self.capacity {
                        // An eviction by weight would look in another shard.
                        self.counts.evictions += 1;
                        self.take(context, bucket, slot, RemovalCause::Evicted);
                    }
                    return false;
                }
                self.aged_last = !self.aged_last;
                bucket.set_mark(slot, mark - u32::from(self.aged_last));
                self.hand.slot = slot + 1;
                return true;
            }
            self.hand = self.next_bucket(context);
        }
    }

    const fn buckets_in_use(&self, context: &WriteContext<'_, V>) -> usize {
        context.buckets.size().primary() + self.overflow
    }

    const fn next_bucket(&self, context: &WriteContext<'_, V>) -> Location {
        Location { bucket: (self.hand.bucket + 1) % self.buckets_in_use(context), slot: 0 }
    }

    /// Pops the probationary queue, and returns the entry's location if it is still in the table.
    fn pop_probation<'d>(
        &mut self,
        context: &WriteContext<'d, V>,
    ) -> Option<(&'d Bucket<V>, usize)> {
        self.probation.pop_front()?.slot(*context.buckets)
    }

    /// Evicts or promotes the oldest probationary entry. Returns `true` if it was evicted.
    fn evict_probationary(&mut self, context: &WriteContext<'_, V>) -> bool {
        let Some(hash) = self.probation.front().map(|queued_entry| queued_entry.hash) else {
            return false;
        };
        let Some((bucket, slot)) = self.pop_probation(context) else { return false };
        let is_drifting =
            self.near_miss_rate > NEAR_MISS_RATE_MAX && self.ghost_hit_rate <= GHOST_RATE_THRASHING;
        if is_drifting || bucket.mark(slot) >= PROMOTION_HITS_MIN {
            self.promote(bucket, slot);
            return false;
        }
        self.ghost.insert(hash);
        self.take(context, bucket, slot, RemovalCause::Evicted);
        true
    }

    fn promote(&mut self, bucket: &Bucket<V>, slot: usize) {
        bucket.set_mark(slot, 0);
        bucket.set_main(slot, true);
        self.main_len += 1;
    }

    /// Runs the CLOCK hand to evict a main entry. Returns `false` if there is none.
    fn evict_main(&mut self, context: &WriteContext<'_, V>) -> bool {
        let buckets = self.buckets_in_use(context);
        let mut last_visited = None;
        let mut steps = 0;
        while steps < HAND_BUCKETS_MAX || last_visited.is_none() {
            let Location { bucket: index, slot } = self.hand;
            let bucket = &context.buckets[index];
            for slot in bucket.main_slots_from(slot) {
                let mark = bucket.mark(slot);
                if mark == 0 {
                    self.hand.slot = slot + 1;
                    self.take(context, bucket, slot, RemovalCause::Evicted);
                    return true;
                }
                bucket.set_mark(slot, mark - 1);
                last_visited = Some(Location { bucket: index, slot });
            }
            self.hand = self.next_bucket(context);
            steps += 1;
            if steps > buckets && last_visited.is_none() {
                return false;
            }
        }
        // Every entry visited was referenced. Evict the last one, to bound the work.
        let Some(Location { bucket, slot }) = last_visited else { return false };
        self.take(context, &context.buckets[bucket], slot, RemovalCause::Evicted);
        true
    }

    /// Removes and retires the entry in a slot, whether it is probationary or main.
    #[inline]
    fn take(
        &mut self,
        context: &WriteContext<'_, V>,
        bucket: &Bucket<V>,
        slot: usize,
        cause: RemovalCause,
    ) {
        let mut weight = 0;
        if context.is_weighted
            && let Some(node) = bucket.node(slot, context.guard)
        {
            weight = u64::from(node.weight());
            self.weight -= weight;
        }
        let Some(old) = bucket.take(slot) else { return };
        self.live -= 1;
        self.main_len -= usize::from(bucket.is_main(slot));
        bucket.set_main(slot, false);
        bucket.set_mark(slot, 0);
        self.retired.push((old, cause), weight, context.guard, context.garbage);
    }

    #[cfg(any(test, feature = "interleaved"))]
    pub(super) fn check_invariants(&self, context: &WriteContext<'_, V>) {
        let (mut live, mut main_len, mut weight) = (0, 0, 0);
        for bucket in *context.buckets {
            for slot in 0..SLOTS {
                let Some(node) = bucket.node(slot, context.guard) else {
                    // The mark is not checked, because a reader may set it after the slot is freed.
                    assert!(!bucket.is_main(slot), "free slot is flagged as main");
                    continue;
                };
                let found = find(&context.buckets, node.hash(), node.key(), context.guard);
                assert!(found.is_some(), "entry is not in the chain of its hash");
                let (group, due) = (
                    context.buckets.size().home(node.hash()) / GROUP_BUCKETS,
                    sweep_deadline(node),
                );
                // A hit can change an expiry without the lock, but only one that is not fixed.
                let is_fixed = due != Tick::NEVER && due == node.expires_max();
                assert!(!is_fixed || self.deadlines.is_due(group, due), "entry has no deadline");
                live += 1;
                main_len += usize::from(bucket.is_main(slot));
                weight += u64::from(node.weight());
                let word = bucket.word(slot);
                let queued = self.probation.iter().any(|queued_entry| queued_entry.word == word);
                assert!(bucket.is_main(slot) || queued, "probationary entry is not queued");
            }
        }
        assert_eq!((live, main_len), (self.live, self.main_len));
        assert!(!context.is_weighted || weight == self.weight);
        assert!(self.live <= self.capacity && self.probation.len() <= self.probation_max);
    }
}

/// Returns the time from which periodic sweeps must check an entry. A lease can end at any time.
#[inline]
fn sweep_deadline<V>(node: NodeRef<'_, V>) -> Tick {
    match node.expires() {
        _ if is_leased(node) => Tick::STALE,
        // A stale value is kept until its original expiry.
        Tick::STALE => node.filled_at(),
        expires => expires,
    }
}

/// Adds a sample to a moving average of how often something happens.
const fn smoothed(rate: u32, has_happened: bool, window: u32) -> u32 {
    rate - rate / window + if has_happened { GHOST_RATE_SCALE / window } else { 0 }
}

/// Returns the key's entry and its location, even if the entry is dead.
#[inline(always)]
fn find<'g, V>(
    buckets: &Buckets<'g, V>,
    hash: u64,
    key: &[u8],
    guard: &'g Guard,
) -> Option<(Location, NodeRef<'g, V>)> {
    let fingerprint = Fingerprint::from_hash(hash);
    let mut bucket = buckets.size().home(hash);
    loop {
        for slot in buckets[bucket].matching(fingerprint) {
            if let Some(node) = buckets[bucket].node_matching(slot, fingerprint, guard)
                && node.hash() == hash
                && node.key() == key
            {
                return Some((Location { bucket, slot }, node));
            }
        }
        bucket = buckets[bucket].next()?;
    }
}
