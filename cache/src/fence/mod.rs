//! The fence: a logical clock that orders loads and invalidations.
//!
//! A load that began before an invalidation is never stored after it, and an entry that an
//! invalidation covers is never returned after it.
//!
//! Every invalidation takes the next number from a counter and stamps its target with that number
//! before it removes anything. A load reads the counter when it begins, and its value is stored
//! only if no stamp that covers its key is higher.
//!
//! | Target | Stamped by | Existing entries |
//! | --- | --- | --- |
//! | Hash bucket | A key invalidation or a write | Removed under the same lock |
//! | Hash shard (of the protocol) | A flush; a clear stamps all of them | Dead at once |
//! | Tag and its bucket | A tag invalidation | Dead at once |
//! | Prefix or pattern | Its invalidation | Dead at once |
//!
//! Hash bucket stamps are written and compared under the lock of the bucket's shard (see `store`).
//! This orders a fill and a removal of one key: an earlier fill is removed, and a later fill sees
//! the stamp. The other stamps are written under one lock that readers rarely take. Each entry
//! carries the number it was created with, readers compare it, and a sweep reclaims the memory.
//!
//! Existing entries are matched exactly by hash shard, tags and key (see `pending`), until a
//! completed sweep makes the comparison unnecessary. Loads are matched by bucket, so a collision
//! between two keys or tags causes a rejected fill, never a stale hit.

mod changed_keys;
mod pending;

use std::sync::Arc;
use std::time::Duration;

use crossbeam::utils::CachePadded;
use weft_proto::id::KeyHash;
use weft_proto::shards::{SHARDS, ShardSet, shard_of};

use crate::pattern::Pattern;
use crate::raw::{NoMemory, NodeRef, Zeroed, prefetch};
use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use crate::sync::{Home, INTERLEAVED, Mutex, MutexGuard, PoisonError};
use pending::{Full, Unswept};

pub(super) use changed_keys::Noted;

/// Number of hash bits that select a fence bucket.
const BUCKET_BITS: u32 = if INTERLEAVED { 4 } else { 16 };
/// Number of key stamps per store (512 KiB). With a million invalidations per second and loads of
/// 10 ms, one load in seven is overtaken by another key in its bucket.
const BUCKETS: usize = 1 << BUCKET_BITS;
/// Position of the bucket bits. They overlap neither the low bits, which select a bucket within a
/// table shard, nor the high bits, which form the slot fingerprint.
const BUCKET_SHIFT: u32 = 32;
/// Number of tag stamps per store (512 KiB). Loads with tags suffer collisions at the same rate as
/// described for [`BUCKETS`]. For existing entries, these stamps only filter out most exact checks.
const TAG_BUCKETS: usize = if INTERLEAVED { 4 } else { 1 << 16 };

/// The fence's counter at the start of a load or write, used to detect later invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the ticket is needed to store the result of the load or write"]
pub struct Ticket {
    pub(super) n0: u64,
    /// The start time, in nanoseconds since the cache was created. Precise only if the store has a
    /// staleness bound.
    pub(super) began: u64,
}

impl Ticket {
    /// Backdates the ticket, for a load that began `by` earlier in a cache that had applied every
    /// invalidation this cache has applied so far.
    pub const fn earlier(self, by: Duration) -> Self {
        // The cast truncates only durations of centuries.
        Self { began: self.began.saturating_sub(by.as_nanos() as u64), ..self }
    }
}

/// The fence number of one invalidation, or of a batch of invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark(pub(super) u64);

/// The fence number at the start of a sweep. The sweep handles all bulk invalidations up to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Swept(u64);

/// A guard that blocks bulk invalidations.
pub(super) struct HeldOff<'a> {
    fence: &'a Fence,
    unswept: MutexGuard<'a, Unswept>,
}

impl HeldOff<'_> {
    /// Returns `true` if an earlier bulk invalidation covers the entry.
    pub(super) fn covers<V>(&self, node: NodeRef<'_, V>) -> bool {
        let (born, unswept) = (node.born(), &self.unswept);
        node.tags().iter().any(|&tag| unswept.tag_since(tag, born))
            || unswept.key_since(node.key(), born)
            || self.fence.area_since(KeyHash(node.hash()), born)
    }
}

/// The invalidation counter and stamps of one store.
pub(super) struct Fence {
    /// The latest fence number. Shared with the [sibling](Self::sibling) fence, if there is one.
    counter: Arc<CachePadded<AtomicU64>>,
    /// The number of the latest bulk invalidation that is not yet swept, or 0 if there is none.
    /// Kept off the counter's cache line because every hit reads it.
    due: CachePadded<AtomicU64>,
    /// All entries covered by invalidations up to this number have been swept.
    settled: AtomicU64,
    buckets: Zeroed<AtomicU64>,
    areas: Zeroed<AtomicU64>,
    tags: Zeroed<AtomicU64>,
    /// The number of the latest prefix or pattern invalidation.
    spelt: AtomicU64,
    /// Bulk invalidations take their numbers under this lock, so a starting sweep sees all of them
    /// that have a number up to its own.
    unswept: Mutex<Unswept>,
    /// Number of times that too many pending tags or prefixes caused a full invalidation.
    overflows: AtomicU64,
    /// Number of patterns widened to their prefix because too many were pending.
    patterns_widened: AtomicU64,
    /// The exact set of changed keys, if the store will restore a snapshot.
    pub(super) noted: Option<Noted>,
    home: Home,
}

/// Returns the fence bucket of a hash. All hashes of one bucket belong to the same table shard.
pub(super) fn bucket(hash: KeyHash) -> usize {
    // The mask leaves at most 16 bits.
    (hash.0 >> BUCKET_SHIFT) as usize & (BUCKETS - 1)
}

impl Fence {
    pub(super) fn new() -> Result<Self, NoMemory> {
        Self::counting(Arc::new(CachePadded::new(AtomicU64::new(0))))
    }

    /// Creates a second fence for the same entries. The two share a counter, so their numbers are
    /// comparable.
    pub(super) fn beside(&self) -> Result<Self, NoMemory> {
        Self::counting(Arc::clone(&self.counter))
    }

    fn counting(counter: Arc<CachePadded<AtomicU64>>) -> Result<Self, NoMemory> {
        Ok(Self {
            counter,
            due: CachePadded::new(AtomicU64::new(0)),
            settled: AtomicU64::new(0),
            buckets: Zeroed::new(BUCKETS)?,
            areas: Zeroed::new(SHARDS)?,
            tags: Zeroed::new(TAG_BUCKETS)?,
            spelt: AtomicU64::new(0),
            unswept: Mutex::new(Unswept::default()),
            overflows: AtomicU64::new(0),
            patterns_widened: AtomicU64::new(0),
            noted: None,
            home: Home::here(),
        })
    }

    /// Returns a ticket for a load that starts now.
    ///
    /// The Acquire load pairs with [`advance`](Self::advance): a load that sees an invalidation's
    /// number reads the source afterwards, and sees the change that caused the invalidation.
    pub(super) fn begin(&self, began: u64) -> Ticket {
        Ticket { n0: self.counter.load(Acquire), began }
    }

    /// Like [`begin`](Self::begin), but the ticket's number is unique.
    pub(super) fn begin_apart(&self, began: u64) -> Ticket {
        Ticket { n0: self.advance().0, began }
    }

    /// Takes the number for an invalidation or a batch of invalidations. Loads that started earlier
    /// have lower tickets. The Release half pairs with the load in [`begin`](Self::begin).
    pub(super) fn advance(&self) -> Mark {
        Mark(self.counter.fetch_add(1, AcqRel) + 1)
    }

    /// Stamps the bucket of `hash`. The caller must hold the lock of its shard, so no
    /// read-modify-write operation is needed.
    ///
    /// Writers can acquire that lock out of order, and a stamp must never decrease. If the bucket
    /// already has a later stamp, this takes a new number instead of keeping that stamp. Unlike a
    /// loaded value, a value pushed with the later number was not read from the source afterwards,
    /// so it may predate this change and must be rejected.
    ///
    /// The Release store pairs with the load in [`overtaken`](Self::overtaken).
    pub(super) fn stamp(&self, hash: KeyHash, mark: Mark) {
        let stamp = &self.buckets[bucket(hash)];
        let mark = if stamp.load(Relaxed) <= mark.0 { mark } else { self.advance() };
        stamp.store(mark.0, Release);
        if let Some(noted) = &self.noted {
            noted.add(hash);
        }
    }

    /// Prefetches a stamp that is about to be written.
    pub(super) fn prefetch(&self, hash: KeyHash) {
        prefetch(&raw const self.buckets[bucket(hash)]);
    }

    /// Invalidates hash shards. Their entries are dead when this returns.
    pub(super) fn invalidate_areas(&self, chosen: &ShardSet) {
        let _unswept = self.unswept();
        let mark = self.advance();
        self.stamp_areas(chosen, mark);
        self.due.store(mark.0, Release);
    }

    /// Like [`invalidate_hash_shards`](Self::invalidate_hash_shards), but for a forked child. Skips
    /// the lock, which only orders invalidations against sweeps, and a child never sweeps.
    pub(super) fn forsake(&self, chosen: &ShardSet) {
        let mark = self.advance();
        self.stamp_areas(chosen, mark);
        self.due.store(mark.0, Release);
    }

    /// Invalidates a tag. Entries with the tag are dead when this returns.
    ///
    /// Returns `false` if the pending set is filling up and the next sweep should not wait.
    pub(super) fn invalidate_tag(&self, tag: u32) -> bool {
        let mut unswept = self.unswept();
        let mark = self.advance();
        self.tags[tag as usize % TAG_BUCKETS].store(mark.0, Release);
        let added = unswept.add_tag(tag, mark.0);
        self.added(unswept, mark, added)
    }

    /// Invalidates a key prefix. Matching entries are dead when this returns. The result is the
    /// same as for [`invalidate_tag`](Self::invalidate_tag).
    pub(super) fn invalidate_prefix(&self, prefix: &[u8]) -> bool {
        self.invalidate_spelt(|unswept, mark| unswept.add_prefix(prefix, mark))
    }

    /// Like [`invalidate_prefix`](Self::invalidate_prefix), but for a pattern.
    pub(super) fn invalidate_pattern(&self, pattern: &Pattern) -> bool {
        self.invalidate_spelt(|unswept, mark| {
            if unswept.add_pattern(pattern, mark) {
                return Ok(());
            }
            self.patterns_widened.fetch_add(1, Relaxed);
            unswept.add_prefix(pattern.prefix(), mark)
        })
    }

    fn invalidate_spelt(&self, add: impl FnOnce(&mut Unswept, u64) -> Result<(), Full>) -> bool {
        let mut unswept = self.unswept();
        let mark = self.advance();
        self.spelt.store(mark.0, Release);
        let added = add(&mut unswept, mark.0);
        self.added(unswept, mark, added)
    }

    /// Publishes a bulk invalidation. If it did not fit in the pending set, invalidates everything.
    fn added(
        &self,
        mut unswept: MutexGuard<'_, Unswept>,
        mark: Mark,
        added: Result<(), Full>,
    ) -> bool {
        let covered = added.is_err().then(|| {
            self.stamp_areas(&ShardSet::ALL, mark);
            self.overflows.fetch_add(1, Relaxed);
            std::mem::take(&mut *unswept)
        });
        // Store this last. Pairs with the Acquire load in `is_dead`, so a reader that sees it also
        // sees the stamps above.
        self.due.store(mark.0, Release);
        let has_room = !unswept.is_crowded();
        drop(unswept);
        drop(covered); // may be large, and readers may be waiting for the lock
        has_room
    }

    /// Blocks bulk invalidations until the guard is dropped. Take it after any shard locks, which
    /// is the order that readers use.
    pub(super) fn hold_off(&self) -> HeldOff<'_> {
        HeldOff { fence: self, unswept: self.unswept() }
    }

    fn stamp_areas(&self, chosen: &ShardSet, mark: Mark) {
        for area in chosen.iter() {
            self.areas[area].store(mark.0, Release);
        }
    }

    /// See [`CacheStats::overflows`](crate::CacheStats::overflows).
    pub(super) fn overflows(&self) -> u64 {
        self.overflows.load(Relaxed)
    }

    /// See [`CacheStats::patterns_widened`](crate::CacheStats::patterns_widened).
    pub(super) fn patterns_widened(&self) -> u64 {
        self.patterns_widened.load(Relaxed)
    }

    /// Starts a sweep. Pass the result to [`end_sweep`](Self::end_sweep) once every entry has been
    /// visited.
    pub(super) fn sweep_begins(&self) -> Swept {
        let mut unswept = self.unswept();
        let began = self.counter.load(Relaxed);
        unswept.sweep_begins(began);
        Swept(began)
    }

    /// Forgets the invalidations that a finished sweep has handled.
    ///
    /// The sweep must have removed every entry that was dead when it started, and all readers that
    /// found such an entry must have unpinned, because a reader checks the fence after finding an
    /// entry.
    pub(super) fn sweep_ended(&self, swept: Swept) {
        let mut unswept = self.unswept();
        let forgotten = unswept.sweep_ended(swept.0);
        self.settled.fetch_max(swept.0, Relaxed);
        if self.due.load(Relaxed) <= swept.0 {
            self.due.store(0, Relaxed);
        }
        drop(unswept);
        drop(forgotten);
    }

    /// Returns `true` if a bulk invalidation covers the entry.
    ///
    /// The Acquire load pairs with the invalidation's Release store, so any invalidation that
    /// returned before this call is seen.
    #[inline]
    pub(super) fn is_dead<V>(&self, node: NodeRef<'_, V>) -> bool {
        self.due.load(Acquire) > node.born() && self.covered(node)
    }

    #[cold]
    fn covered<V>(&self, node: NodeRef<'_, V>) -> bool {
        let born = node.born();
        // Swept invalidations have no entries left. One that covers this entry cannot count as
        // swept yet, because ending the sweep waits for this reader.
        let since = self.settled.load(Relaxed).max(born);
        // A forked child must not block on the lock. If it is taken, treat the entry as dead.
        let unswept = || {
            if self.home.is_here() { Some(self.unswept()) } else { self.unswept.try_lock().ok() }
        };
        let tagged = self.bucket_of_tags_since(node.tags(), since)
            && unswept()
                .is_none_or(|held| node.tags().iter().any(|&tag| held.tag_since(tag, since)));
        tagged
            || (self.spelt.load(Acquire) > since
                && unswept().is_none_or(|held| held.key_since(node.key(), since)))
            // Check this last: an overflow of the pending set turns its contents into these stamps.
            || self.area_since(KeyHash(node.hash()), born)
    }

    /// Returns `true` if the hash was invalidated after `ticket` was taken.
    ///
    /// Under the shard's lock, this and [`covers`](Self::covers) decide whether a fill is stored.
    /// Without the lock, it still reports every invalidation that returned before this call,
    /// because the Acquire loads pair with the Release stores of the stamps.
    pub(super) fn overtaken(&self, hash: KeyHash, ticket: Ticket) -> bool {
        self.buckets[bucket(hash)].load(Acquire) > ticket.n0 || self.area_since(hash, ticket.n0)
    }

    /// Returns `true` if a tag, prefix or pattern that covers a load's entry was invalidated after
    /// `ticket` was taken.
    pub(super) fn covers(&self, key: &[u8], tags: &[u32], ticket: Ticket) -> bool {
        self.bucket_of_tags_since(tags, ticket.n0)
            || (self.spelt.load(Acquire) > ticket.n0
                && self.unswept().key_since_load(key, ticket.n0))
    }

    /// Returns `true` if the hash shard of `hash` was invalidated after `since`.
    pub(super) fn area_since(&self, hash: KeyHash, since: u64) -> bool {
        self.areas[shard_of(hash)].load(Acquire) > since
    }

    fn bucket_of_tags_since(&self, tags: &[u32], since: u64) -> bool {
        tags.iter().any(|&tag| self.tags[tag as usize % TAG_BUCKETS].load(Acquire) > since)
    }

    fn unswept(&self) -> MutexGuard<'_, Unswept> {
        self.unswept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
