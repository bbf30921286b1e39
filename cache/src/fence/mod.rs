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
//! | Area (a protocol hash shard) | A flush; a clear stamps all areas | Dead at once |
//! | Tag and its bucket | A tag invalidation | Dead at once |
//! | Prefix or pattern | Its invalidation | Dead at once |
//!
//! Hash bucket stamps are written and compared under the lock of the bucket's shard (see `store`).
//! This orders a fill and a removal of one key: an earlier fill is removed, and a later fill sees
//! the stamp. The other stamps are written under one lock that readers rarely take. Each entry
//! carries the number it was created with, readers compare it, and a sweep reclaims the memory.
//!
//! Existing entries are matched exactly by area, tags and key (see `unswept`), until a completed
//! sweep makes the comparison unnecessary. Loads are matched by bucket, so a collision between two
//! keys or tags causes a rejected fill, never a stale hit.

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

/// Bits of a hash that choose its bucket.
const BUCKET_BITS: u32 = if INTERLEAVED { 4 } else { 16 };
/// Stamps of one store: half a megabyte. With a million invalidations a second and loads of 10 ms,
/// one load in seven is overtaken by another key of its bucket.
const BUCKETS: usize = 1 << BUCKET_BITS;
/// Where those bits lie: apart from those that choose a place within a shard, the lowest, and from
/// those that tell entries of one place apart, the highest.
const BUCKET_SHIFT: u32 = 32;
/// Stamps of tags: half a megabyte. What was said of keys holds for loads
/// that end up with tags. For entries they only tell that there is no need to look closer.
const TAG_BUCKETS: usize = if INTERLEAVED { 4 } else { 1 << 16 };

/// The fence's counter at the start of a load or write, used to detect later invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the ticket is needed to store the result of the load or write"]
pub struct Ticket {
    pub(super) n0: u64,
    /// When that was, in nanoseconds since the cache was made, if its policy asks.
    pub(super) began: u64,
}

impl Ticket {
    /// Backdates the ticket, for a load that began `by` earlier in a cache that had applied every
    /// invalidation this cache has applied so far.
    pub const fn earlier(self, by: Duration) -> Self {
        // Truncation: that many years are the beginning.
        Self { began: self.began.saturating_sub(by.as_nanos() as u64), ..self }
    }
}

/// The number of one invalidation, or of a batch of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark(pub(super) u64);

/// What a sweep that began will have seen: everything up to this number, but for keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Swept(u64);

/// Invalidations of more than a key are held off while this is held.
pub(super) struct HeldOff<'a> {
    fence: &'a Fence,
    unswept: MutexGuard<'a, Unswept>,
}

impl HeldOff<'_> {
    /// Whether one of those that came before covers an entry.
    pub(super) fn covers<V>(&self, node: NodeRef<'_, V>) -> bool {
        let (born, unswept) = (node.born(), &self.unswept);
        node.tags().iter().any(|&tag| unswept.tag_since(tag, born))
            || unswept.key_since(node.key(), born)
            || self.fence.area_since(KeyHash(node.hash()), born)
    }
}

pub(super) struct Fence {
    /// Numbers given to invalidations so far. Shared with the fence [beside](Self::beside), if there is one.
    counter: Arc<CachePadded<AtomicU64>>,
    /// The latest invalidation, but of a key, whose entries are not swept; 0 if there is none.
    /// Apart from the counter: every hit reads it.
    due: CachePadded<AtomicU64>,
    /// Whatever an invalidation up to this one covered is swept.
    settled: AtomicU64,
    buckets: Zeroed<AtomicU64>,
    areas: Zeroed<AtomicU64>,
    tags: Zeroed<AtomicU64>,
    /// The latest invalidation of a prefix or a pattern.
    spelt: AtomicU64,
    /// Invalidations, but of keys, take their numbers under this lock: so a sweep that begins has
    /// seen all that are below its own.
    unswept: Mutex<Unswept>,
    /// How often everything was invalidated because there were more tags or prefixes than are told
    /// apart.
    overflows: AtomicU64,
    /// Patterns that counted as their prefix, because too many waited for a sweep.
    patterns_widened: AtomicU64,
    /// Which keys, exactly, where an earlier process is to be gone on from.
    pub(super) noted: Option<Noted>,
    home: Home,
}

/// The bucket of a hash; shards are unions of whole buckets.
pub(super) fn bucket(hash: KeyHash) -> usize {
    // Widening: the mask leaves 16 bits.
    (hash.0 >> BUCKET_SHIFT) as usize & (BUCKETS - 1)
}

impl Fence {
    pub(super) fn new() -> Result<Self, NoMemory> {
        Self::counting(Arc::new(CachePadded::new(AtomicU64::new(0))))
    }

    /// Another one for the same entries: their numbers mean the same to both.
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

    /// A load begins now. Acquire, with [`advance`](Self::advance): whoever sees an invalidation's
    /// number reads a source in which the change it announces is visible, and reads it later.
    pub(super) fn begin(&self, began: u64) -> Ticket {
        Ticket { n0: self.counter.load(Acquire), began }
    }

    /// As [`begin`](Self::begin), with a number that nobody else has.
    pub(super) fn begin_apart(&self, began: u64) -> Ticket {
        Ticket { n0: self.advance().0, began }
    }

    /// An invalidation, or a batch of them, begins now. Loads that began before have lower tickets.
    /// Release, with [`begin`](Self::begin).
    pub(super) fn advance(&self) -> Mark {
        Mark(self.counter.fetch_add(1, AcqRel) + 1)
    }

    /// Stamps the bucket of `hash`. Under the lock of its shard, hence no exchange is needed; marks
    /// come in any order there, and a stamp never falls. Who finds a later one takes a new number: a value that was
    /// pushed with the later one was not read since, as one that is loaded is, and may be older than this change.
    /// Release, with [`overtaken`](Self::overtaken).
    pub(super) fn stamp(&self, hash: KeyHash, mark: Mark) {
        let stamp = &self.buckets[bucket(hash)];
        let mark = if stamp.load(Relaxed) <= mark.0 { mark } else { self.advance() };
        stamp.store(mark.0, Release);
        if let Some(noted) = &self.noted {
            noted.add(hash);
        }
    }

    /// Asks for the memory of a stamp that will be written.
    pub(super) fn prefetch(&self, hash: KeyHash) {
        prefetch(&raw const self.buckets[bucket(hash)]);
    }

    /// Invalidates areas; all that is there is dead when this returns.
    pub(super) fn invalidate_areas(&self, chosen: &ShardSet) {
        let _unswept = self.unswept();
        let mark = self.advance();
        self.stamp_areas(chosen, mark);
        self.due.store(mark.0, Release);
    }

    /// As [`invalidate_areas`](Self::invalidate_areas), in a fork: without the lock, which orders this
    /// and sweeps, of which there are none.
    pub(super) fn forsake(&self, chosen: &ShardSet) {
        let mark = self.advance();
        self.stamp_areas(chosen, mark);
        self.due.store(mark.0, Release);
    }

    /// Invalidates a tag; all that has it is dead when this returns. Returns whether there is room for
    /// many more before a sweep.
    pub(super) fn invalidate_tag(&self, tag: u32) -> bool {
        let mut unswept = self.unswept();
        let mark = self.advance();
        self.tags[tag as usize % TAG_BUCKETS].store(mark.0, Release);
        let added = unswept.add_tag(tag, mark.0);
        self.added(unswept, mark, added)
    }

    /// Invalidates a prefix; all that begins with it is dead when this returns. Returns as
    /// [`invalidate_tag`](Self::invalidate_tag).
    pub(super) fn invalidate_prefix(&self, prefix: &[u8]) -> bool {
        self.invalidate_spelt(|unswept, mark| unswept.add_prefix(prefix, mark))
    }

    /// As [`invalidate_prefix`](Self::invalidate_prefix), with a pattern.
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

    /// Without room for what was to be added, this is an invalidation of everything.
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
        // Last: a thread that sees it compares with all of the above.
        self.due.store(mark.0, Release);
        let has_room = !unswept.is_crowded();
        drop(unswept);
        drop(covered); // perhaps much, while readers wait for the lock
        has_room
    }

    /// Has invalidations of more than a key wait. Under the locks of shards, as readers take it.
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

    /// A sweep begins; to be told when it has seen every entry.
    pub(super) fn sweep_begins(&self) -> Swept {
        let mut unswept = self.unswept();
        let began = self.counter.load(Relaxed);
        unswept.sweep_begins(began);
        Swept(began)
    }

    /// The sweep has removed all that was dead when it began, and whoever found it before is gone:
    /// a reader that found an entry compares it afterwards.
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

    /// Whether an invalidation, but of its key, has come over this entry. Acquire, with the Release
    /// of who invalidates: an invalidation that returned before the caller came is seen.
    #[inline]
    pub(super) fn is_dead<V>(&self, node: NodeRef<'_, V>) -> bool {
        self.due.load(Acquire) > node.born() && self.covered(node)
    }

    #[cold]
    fn covered<V>(&self, node: NodeRef<'_, V>) -> bool {
        let born = node.born();
        // What is settled has no entries left. It can't be settled what this one is covered by: its
        // reader would be waited for.
        let since = self.settled.load(Relaxed).max(born);
        // What can't be asked is dead.
        let unswept = || {
            if self.home.is_here() { Some(self.unswept()) } else { self.unswept.try_lock().ok() }
        };
        let tagged = self.bucket_of_tags_since(node.tags(), since)
            && unswept()
                .is_none_or(|held| node.tags().iter().any(|&tag| held.tag_since(tag, since)));
        tagged
            || (self.spelt.load(Acquire) > since
                && unswept().is_none_or(|held| held.key_since(node.key(), since)))
            // Last: what there was no more room for has become a stamp here.
            || self.area_since(KeyHash(node.hash()), born)
    }

    /// Whether an invalidation over `hash` has come since the load began. Decides a fill under the
    /// lock of its shard, together with [`covers`](Self::covers). Without it, it still tells a caller
    /// of every invalidation that returned before the caller came (Acquire, with the stamps' Release).
    pub(super) fn overtaken(&self, hash: KeyHash, ticket: Ticket) -> bool {
        self.buckets[bucket(hash)].load(Acquire) > ticket.n0 || self.area_since(hash, ticket.n0)
    }

    /// Whether a tag, a prefix or a pattern over a load's entry was invalidated since it began.
    pub(super) fn covers(&self, key: &[u8], tags: &[u32], ticket: Ticket) -> bool {
        self.bucket_of_tags_since(tags, ticket.n0)
            || (self.spelt.load(Acquire) > ticket.n0
                && self.unswept().key_since_load(key, ticket.n0))
    }

    /// Whether the area of a hash was invalidated after `since`.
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
