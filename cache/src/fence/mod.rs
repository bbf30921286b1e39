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
//! | Unattached or bare entries | A tag invalidation, or the end of a lease | Dead at once |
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
mod freeze;
mod pending;
mod unattached;

use std::sync::Arc;
use std::time::Duration;

use crossbeam::utils::CachePadded;
use weft_proto::id::KeyHash;
use weft_proto::shards::{SHARDS, ShardSet, shard_of};

use crate::pattern::Pattern;
use crate::raw::{NoMemory, NodeRef, SHARDS_MAX, Zeroed, prefetch, prefetch_for_write};
use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use crate::sync::{Home, INTERLEAVED, Mutex, MutexGuard, PoisonError};
use pending::{Full, PendingInvalidations};
use unattached::UnattachedStamp;

pub(super) use changed_keys::ChangedKeys;
pub use freeze::Frozen;
pub(super) use unattached::{Reach, Unattached};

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
/// The distance between consecutive fence numbers. The low bits of a ticket's number, and so of its
/// entry's, are marks. They change the result of no comparison with a stamp, so hits need not mask
/// them, and they take no space in an entry.
pub(super) const SEQ_STEP: u64 = 32;
/// Marks a value from another region.
const OTHER_REGION: u64 = 1;
/// Marks a value whose tags are unknown.
const UNATTACHED: u64 = 2;
/// Marks a value that is presumed to have no other tags, until the store finds otherwise.
const BARE: u64 = 4;
/// Marks a value from a load that had no way to attach tags.
const PLAIN: u64 = 8;
/// Marks a value that a write or a push supplied, and that so cannot have come from a lagging replica.
const WRITTEN: u64 = 16;

/// The fence's counter at the start of a load or write, used to detect later invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the ticket is needed to store the result of the load or write"]
pub struct Ticket {
    pub(super) seq: u64,
    /// The start time, in nanoseconds since the cache was created. Precise only if the store has a
    /// staleness bound.
    pub(super) started_at: u64,
}

impl Ticket {
    /// Backdates the ticket, for a load that began `by` earlier in a cache that had applied every
    /// invalidation this cache has applied so far.
    pub const fn earlier(self, by: Duration) -> Self {
        // The cast truncates only durations of centuries.
        Self { started_at: self.started_at.saturating_sub(by.as_nanos() as u64), ..self }
    }

    /// Marks the value that is stored with this ticket as having come from another region. See
    /// [`CacheStats::federation_hits`](crate::CacheStats::federation_hits).
    pub const fn for_other_region(self) -> Self {
        Self { seq: self.seq | OTHER_REGION, ..self }
    }

    /// Marks the value's tags as unknown, so that the invalidation of any tag removes it.
    pub(crate) const fn unattached(self) -> Self {
        Self { seq: self.seq | UNATTACHED, ..self }
    }

    pub(super) const fn bare(self) -> Self {
        Self { seq: self.seq | BARE, ..self }
    }

    pub(super) const fn plain(self) -> Self {
        Self { seq: self.seq | PLAIN, ..self }
    }

    pub(super) const fn written(self) -> Self {
        Self { seq: self.seq | WRITTEN, ..self }
    }
}

pub(super) const fn is_written(fence_seq: u64) -> bool {
    fence_seq & WRITTEN != 0
}

/// Returns `true` if the entry with this fence number came from a load that could attach no tags.
#[inline]
pub(super) const fn is_plain(fence_seq: u64) -> bool {
    fence_seq & PLAIN != 0
}

/// Returns `true` if the tags of the entry with this fence number are unknown.
#[inline]
pub(super) const fn is_unattached(fence_seq: u64) -> bool {
    fence_seq & UNATTACHED != 0
}

/// Returns `true` if the entry with this fence number came from another region.
#[inline]
pub(super) const fn is_from_other_region(fence_seq: u64) -> bool {
    fence_seq & OTHER_REGION != 0
}

/// The fence number of one invalidation, or of a batch of invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FenceSeq(pub(super) u64);

/// The fence number at the start of a sweep. The sweep handles all bulk invalidations up to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SweepStart(u64);

/// A guard that blocks bulk invalidations.
pub(super) struct BulkGuard<'a> {
    fence: &'a Fence,
    pending: MutexGuard<'a, PendingInvalidations>,
}

impl BulkGuard<'_> {
    /// Returns `true` if an earlier bulk invalidation covers the entry.
    pub(super) fn covers<V>(&self, node: NodeRef<'_, V>) -> bool {
        let (fence_seq, pending) = (node.fence_seq(), &self.pending);
        node.tags().iter().any(|&tag| pending.tag_since(tag, fence_seq))
            || pending.key_since(node.key(), fence_seq)
            || self.fence.flushed_since(KeyHash(node.hash()), fence_seq)
    }
}

/// The invalidation counter and stamps of one store.
pub(super) struct Fence {
    /// The latest fence number. Shared with the [sibling](Self::sibling) fence, if there is one.
    counter: Arc<CachePadded<AtomicU64>>,
    /// The number of the latest bulk invalidation that is not yet swept, or 0 if there is none.
    /// Kept off the counter's cache line because every hit reads it.
    latest_unswept: CachePadded<AtomicU64>,
    /// All entries covered by invalidations up to this number have been swept.
    swept_through: AtomicU64,
    buckets: Zeroed<AtomicU64>,
    hash_shards: Zeroed<AtomicU64>,
    tags: Zeroed<AtomicU64>,
    unattached: UnattachedStamp<UNATTACHED>,
    bare: UnattachedStamp<BARE>,
    /// The highest number that a new ticket gets. See `freeze`.
    ticket_max: CachePadded<AtomicU64>,
    /// The number of the latest prefix or pattern invalidation.
    latest_prefix: AtomicU64,
    latest_tag: AtomicU64,
    /// Bulk invalidations take their numbers under this lock, so a starting sweep sees all of them
    /// that have a number up to its own.
    pending: Mutex<PendingInvalidations>,
    /// Number of times that too many pending tags or prefixes caused a full invalidation.
    overflows: AtomicU64,
    /// Number of patterns widened to their prefix because too many were pending.
    patterns_widened: AtomicU64,
    /// The exact set of changed keys, if the store will restore a snapshot.
    pub(super) changed_keys: Option<ChangedKeys>,
    home: Home,
}

/// Returns the fence bucket of a hash. All hashes of one bucket belong to the same table shard.
pub(super) fn bucket(hash: KeyHash) -> usize {
    // The mask leaves at most 16 bits.
    (hash.0 >> BUCKET_SHIFT) as usize & (BUCKETS - 1)
}

/// Returns the index of a hash's stamp. The stamps of one table shard are adjacent, so writers to
/// different shards share no cache line, and a batch that is sorted by shard stays in a few pages.
#[inline]
fn stamp_index(hash: KeyHash) -> usize {
    bucket(hash) % SHARDS_MAX * (BUCKETS / SHARDS_MAX) + bucket(hash) / SHARDS_MAX
}

impl Fence {
    pub(super) fn new() -> Result<Self, NoMemory> {
        Self::with_counter(Arc::new(CachePadded::new(AtomicU64::new(0))))
    }

    /// Creates a second fence for the same entries. The two share a counter, so their numbers are
    /// comparable.
    pub(super) fn sibling(&self) -> Result<Self, NoMemory> {
        Self::with_counter(Arc::clone(&self.counter))
    }

    fn with_counter(counter: Arc<CachePadded<AtomicU64>>) -> Result<Self, NoMemory> {
        Ok(Self {
            counter,
            latest_unswept: CachePadded::new(AtomicU64::new(0)),
            swept_through: AtomicU64::new(0),
            buckets: Zeroed::new(BUCKETS)?,
            hash_shards: Zeroed::new(SHARDS)?,
            tags: Zeroed::new(TAG_BUCKETS)?,
            unattached: UnattachedStamp::default(),
            bare: UnattachedStamp::default(),
            ticket_max: CachePadded::new(AtomicU64::new(freeze::THAWED)),
            latest_prefix: AtomicU64::new(0),
            latest_tag: AtomicU64::new(0),
            pending: Mutex::new(PendingInvalidations::default()),
            overflows: AtomicU64::new(0),
            patterns_widened: AtomicU64::new(0),
            changed_keys: None,
            home: Home::here(),
        })
    }

    /// Returns a ticket for a load that starts now.
    ///
    /// The Acquire load pairs with [`advance`](Self::advance): a load that sees an invalidation's
    /// number reads the source afterwards, and sees the change that caused the invalidation.
    #[inline]
    pub(super) fn begin(&self, started_at: u64) -> Ticket {
        Ticket { seq: self.counter.load(Acquire).min(self.ticket_max.load(Acquire)), started_at }
    }

    /// Returns the number of the latest tag invalidation, including any that has returned.
    pub(super) fn latest_tag(&self) -> u64 {
        self.latest_tag.load(Acquire)
    }

    /// Like [`begin`](Self::begin), but the ticket's number is unique.
    pub(super) fn begin_unique(&self, started_at: u64) -> Ticket {
        Ticket { seq: self.advance().0, started_at }
    }

    /// Takes the number for an invalidation or a batch of invalidations. Loads that started earlier
    /// have lower tickets. The Release half pairs with the load in [`begin`](Self::begin).
    #[inline]
    pub(super) fn advance(&self) -> FenceSeq {
        FenceSeq(self.counter.fetch_add(SEQ_STEP, AcqRel) + SEQ_STEP)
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
    #[inline]
    pub(super) fn stamp(&self, hash: KeyHash, seq: FenceSeq) {
        let stamp = &self.buckets[stamp_index(hash)];
        let seq = if stamp.load(Relaxed) <= seq.0 { seq } else { self.advance() };
        stamp.store(seq.0, Release);
        if let Some(changed_keys) = &self.changed_keys {
            changed_keys.insert(hash);
        }
    }

    /// Prefetches a stamp that is about to be compared.
    #[inline]
    pub(super) fn prefetch(&self, hash: KeyHash) {
        prefetch(&raw const self.buckets[stamp_index(hash)]);
    }

    /// Prefetches a stamp that is about to be written.
    #[inline]
    pub(super) fn prefetch_for_stamp(&self, hash: KeyHash) {
        prefetch_for_write(&raw const self.buckets[stamp_index(hash)]);
    }

    /// Prefetches the counter before an [`advance`](Self::advance).
    #[inline]
    pub(super) fn prefetch_counter(&self) {
        prefetch_for_write(Arc::as_ptr(&self.counter));
    }

    /// Invalidates hash shards. Their entries are dead when this returns.
    pub(super) fn invalidate_hash_shards(&self, shards: &ShardSet) {
        let _pending = self.pending();
        let seq = self.advance();
        self.stamp_hash_shards(shards, seq);
        self.latest_unswept.store(seq.0, Release);
    }

    /// Like [`invalidate_hash_shards`](Self::invalidate_hash_shards), but for a forked child. Skips
    /// the lock, which only orders invalidations against sweeps, and a child never sweeps.
    pub(super) fn invalidate_after_fork(&self, shards: &ShardSet) {
        let seq = self.advance();
        self.stamp_hash_shards(shards, seq);
        self.latest_unswept.store(seq.0, Release);
    }

    /// Invalidates a tag. Entries with the tag are dead when this returns.
    ///
    /// Returns `false` if the pending set is filling up and the next sweep should not wait.
    pub(super) fn invalidate_tag(&self, tag: u32, reach: Reach) -> bool {
        let mut pending = self.pending();
        let seq = self.stamp_tag(tag);
        self.unattached.stamp(reach.unattached, seq);
        self.bare.stamp(reach.bare, seq);
        let added = pending.add_tag(tag, seq.0);
        self.publish_bulk(pending, seq, added)
    }

    /// Rejects the loads in flight that return a tag, but keeps the entries that have it.
    pub(super) fn refuse_tag(&self, tag: u32) {
        let _pending = self.pending();
        self.stamp_tag(tag);
    }

    /// Rejects all loads in flight, but keeps the entries.
    pub(super) fn refuse_all(&self) {
        let mut pending = self.pending();
        let seq = self.advance();
        pending.refuse_loads(seq.0);
        self.latest_prefix.store(seq.0, Release);
    }

    /// The caller must hold the lock for bulk invalidations.
    fn stamp_tag(&self, tag: u32) -> FenceSeq {
        let seq = self.advance();
        self.latest_tag.store(seq.0, Release);
        self.tags[tag as usize % TAG_BUCKETS].store(seq.0, Release);
        seq
    }

    /// Invalidates a key prefix. Matching entries are dead when this returns. The result is the
    /// same as for [`invalidate_tag`](Self::invalidate_tag).
    pub(super) fn invalidate_prefix(&self, prefix: &[u8]) -> bool {
        self.invalidate_by_key(|pending, seq| pending.add_prefix(prefix, seq))
    }

    /// Like [`invalidate_prefix`](Self::invalidate_prefix), but for a pattern.
    pub(super) fn invalidate_pattern(&self, pattern: &Pattern) -> bool {
        self.invalidate_by_key(|pending, seq| {
            if pending.add_pattern(pattern, seq) {
                return Ok(());
            }
            self.patterns_widened.fetch_add(1, Relaxed);
            pending.add_prefix(pattern.prefix(), seq)
        })
    }

    fn invalidate_by_key(
        &self,
        add: impl FnOnce(&mut PendingInvalidations, u64) -> Result<(), Full>,
    ) -> bool {
        let mut pending = self.pending();
        let seq = self.advance();
        self.latest_prefix.store(seq.0, Release);
        let added = add(&mut pending, seq.0);
        self.publish_bulk(pending, seq, added)
    }

    /// Publishes a bulk invalidation. If it did not fit in the pending set, invalidates everything.
    fn publish_bulk(
        &self,
        mut pending: MutexGuard<'_, PendingInvalidations>,
        seq: FenceSeq,
        added: Result<(), Full>,
    ) -> bool {
        let discarded = added.is_err().then(|| {
            self.stamp_hash_shards(&ShardSet::ALL, seq);
            self.overflows.fetch_add(1, Relaxed);
            std::mem::take(&mut *pending)
        });
        // Store this last. Pairs with the Acquire load in `is_dead`, so a reader that sees it also
        // sees the stamps above.
        self.latest_unswept.store(seq.0, Release);
        let can_wait = !pending.is_half_full();
        drop(pending);
        drop(discarded); // may be large, and readers may be waiting for the lock
        can_wait
    }

    /// Blocks bulk invalidations until the guard is dropped. Take it after any shard locks, which
    /// is the order that readers use.
    pub(super) fn block_bulk(&self) -> BulkGuard<'_> {
        BulkGuard { fence: self, pending: self.pending() }
    }

    fn stamp_hash_shards(&self, shards: &ShardSet, seq: FenceSeq) {
        for hash_shard in shards.iter() {
            self.hash_shards[hash_shard].store(seq.0, Release);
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
    pub(super) fn begin_sweep(&self) -> SweepStart {
        let mut pending = self.pending();
        let seq = self.counter.load(Relaxed);
        pending.begin_sweep(seq);
        SweepStart(seq)
    }

    /// Forgets the invalidations that a finished sweep has handled.
    ///
    /// The sweep must have removed every entry that was dead when it started, and all readers that
    /// found such an entry must have unpinned, because a reader checks the fence after finding an
    /// entry.
    pub(super) fn end_sweep(&self, start: SweepStart) {
        let mut pending = self.pending();
        let forgotten = pending.end_sweep(start.0);
        self.swept_through.fetch_max(start.0, Relaxed);
        if self.latest_unswept.load(Relaxed) <= start.0 {
            self.latest_unswept.store(0, Relaxed);
        }
        drop(pending);
        drop(forgotten);
    }

    /// Returns `true` if a bulk invalidation covers the entry.
    ///
    /// The Acquire load pairs with the invalidation's Release store, so any invalidation that
    /// returned before this call is seen.
    #[inline]
    pub(super) fn is_dead<V>(&self, node: NodeRef<'_, V>) -> bool {
        self.latest_unswept.load(Acquire) > node.fence_seq() && self.is_covered(node)
    }

    #[cold]
    fn is_covered<V>(&self, node: NodeRef<'_, V>) -> bool {
        let fence_seq = node.fence_seq();
        // Swept invalidations have no entries left. One that covers this entry cannot count as
        // swept yet, because ending the sweep waits for this reader.
        let since = self.swept_through.load(Relaxed).max(fence_seq);
        // A forked child must not block on the lock. If it is taken, treat the entry as dead.
        let pending = || {
            if self.home.is_here() { Some(self.pending()) } else { self.pending.try_lock().ok() }
        };
        let tagged = self.tag_bucket_since(node.tags(), since)
            && pending().is_none_or(|set| node.tags().iter().any(|&tag| set.tag_since(tag, since)));
        tagged
            || (self.latest_prefix.load(Acquire) > since
                && pending().is_none_or(|set| set.key_since(node.key(), since)))
            // Check this last: an overflow of the pending set turns its contents into these stamps.
            || self.flushed_since(KeyHash(node.hash()), fence_seq)
    }

    /// Returns `true` if the hash was invalidated after `ticket` was taken.
    ///
    /// Under the shard's lock, this and [`covers`](Self::covers) decide whether a fill is stored.
    /// Without the lock, it still reports every invalidation that returned before this call,
    /// because the Acquire loads pair with the Release stores of the stamps.
    #[inline]
    pub(super) fn overtaken(&self, hash: KeyHash, ticket: Ticket) -> bool {
        self.buckets[stamp_index(hash)].load(Acquire) > ticket.seq
            || self.flushed_since(hash, ticket.seq)
    }

    /// Returns `true` if a tag, prefix or pattern that covers a load's entry was invalidated after
    /// `ticket` was taken.
    #[inline(always)]
    pub(super) fn covers(&self, key: &[u8], tags: &[u32], ticket: Ticket) -> bool {
        self.tag_bucket_since(tags, ticket.seq)
            || (self.latest_prefix.load(Acquire) > ticket.seq
                && self.pending().key_since_load(key, ticket.seq))
    }

    /// Returns `true` if the hash shard of `hash` was invalidated after `since`, or if that number
    /// is marked as unattached or bare and those entries were.
    #[inline]
    pub(super) fn flushed_since(&self, hash: KeyHash, since: u64) -> bool {
        self.hash_shards[shard_of(hash)].load(Acquire) > since
            || self.unattached.covers(hash, since)
            || self.bare.covers(hash, since)
    }

    #[inline]
    fn tag_bucket_since(&self, tags: &[u32], since: u64) -> bool {
        tags.iter().any(|&tag| self.tags[tag as usize % TAG_BUCKETS].load(Acquire) > since)
    }

    fn pending(&self) -> MutexGuard<'_, PendingInvalidations> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
