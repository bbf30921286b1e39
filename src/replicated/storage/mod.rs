//! Storage of one replicated namespace: encoded values, ordered by key hash.
//!
//! Only the event loop writes, applying versioned writes and anti-entropy results. Any thread can
//! read. The hash range is divided into 4,096 leaves. Each leaf has a fingerprint, which two
//! replicas compare to find where they differ.
//!
//! A deleted or expired value leaves a tombstone for one minute, so that older writes that arrive
//! late lose against it. Correctness depends on the causal context, not on tombstones.
//!
//! The cost of a write is logarithmic in the number of entries. Expiry has no index: each chunk and
//! shard knows a time before which none of its entries is due. No application code runs under the
//! locks.

mod cut;
mod join;
mod shard;

use std::mem;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use smallvec::SmallVec;
use weft_cache::sync::drop_later;
use weft_proto::rng::mix;

use self::cut::Cut;
pub(super) use self::join::JoinChange;
use self::shard::{Position, Shard};
use super::budget::Budget;
use super::causal::conflicts_in;
use super::causal_context::Dot;
use super::entry::{Bucket, Entry, Stamp};
use super::expiry::{self, NEVER, tombstone_deadline};
use super::feed::Followers;
use super::history::History;
use super::pruned_clocks::PrunedClocks;
use crate::bugs::CausalBug;

/// The highest bits of a hash select its leaf (W-70).
const LEAF_BITS: u32 = 12;
pub(super) const LEAVES: usize = 1 << LEAF_BITS;
/// The number of locks. A shard is also one group of leaves in anti-entropy.
const SHARDS: usize = 64;
const LEAVES_PER_SHARD: usize = LEAVES / SHARDS;
/// The bits in which the hashes of one shard differ.
const SHARD_HASH_MASK: u64 = u64::MAX / SHARDS as u64;
/// How many accesses to [prefetch](Storage::prefetch) at a time: about 16 KiB of cache lines.
pub(super) const PREFETCH_GROUP: usize = 32;
/// A smaller replica stays in the processor's cache.
const PREFETCH_ENTRIES_MIN: usize = 1_024;
/// The tombstones that a namespace may keep even if others have used up the [`Budget`].
const OWN_TOMBSTONE_BYTES: usize = 64 << 10;

/// The entries of one replica.
#[derive(Debug)]
pub(crate) struct Storage {
    shards: Box<[RwLock<Shard>]>,
    /// No entry expires before this time, and none in a shard before the shard's, which changes
    /// under its lock. Sequentially consistent, so that recomputing the first misses no write.
    due: AtomicU64,
    shard_dues: [AtomicU64; SHARDS],
    pub(super) budget: Arc<Budget>,
    /// Entries with this version or a lower one are deleted.
    cleared_version: AtomicU64,
    count: AtomicUsize,
    bytes: AtomicUsize,
    /// The total size of all tombstones.
    tombstone_bytes: AtomicUsize,
    /// Whether tombstones outlive their minute while they use less than half of their limit.
    /// Relaxed: it publishes no other data.
    keeps_tombstones: AtomicBool,
    history: Option<History>,
    followers: Followers,
    /// In a causal namespace, the number of times that a key gained a concurrent sibling.
    conflicts: Option<AtomicU64>,
    pub(super) pruned_clocks: PrunedClocks,
    cut: Mutex<Cut>,
    /// Spares writes that lock. Relaxed: it is set by the thread that writes, or under its lock.
    has_cut: AtomicBool,
    /// The number of the state at which the changed hashes were last taken.
    epoch: Mutex<u64>,
}

/// The difference between two numbered states of a replica.
#[derive(Debug, Default)]
pub(super) struct Changed {
    pub(super) since: u64,
    pub(super) until: u64,
    /// By shard. `None` for the first state, after a `clear`, and if they are too many to list.
    pub(super) hashes: Option<Vec<Vec<u64>>>,
}

pub(super) const fn leaf_of(hash: u64) -> usize {
    (hash >> (u64::BITS - LEAF_BITS)) as usize
}

const fn shard_of(hash: u64) -> usize {
    leaf_of(hash) / LEAVES_PER_SHARD
}

/// Returns the first and last hash of a leaf.
pub(super) const fn leaf_range(leaf: usize) -> (u64, u64) {
    let first = (leaf as u64) << (u64::BITS - LEAF_BITS);
    (first, first | (u64::MAX >> LEAF_BITS))
}

impl Storage {
    pub(super) fn new(history: Option<History>) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| RwLock::default()).collect(),
            due: NEVER.into(),
            shard_dues: [const { AtomicU64::new(NEVER) }; SHARDS],
            budget: Arc::default(),
            cleared_version: AtomicU64::new(0),
            count: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            tombstone_bytes: AtomicUsize::new(0),
            keeps_tombstones: AtomicBool::new(false),
            history,
            followers: Followers::default(),
            conflicts: None,
            pruned_clocks: PrunedClocks::default(),
            cut: Mutex::default(),
            has_cut: AtomicBool::new(false),
            epoch: Mutex::default(),
        }
    }

    /// Returns the storage of a causal namespace, which counts conflicts.
    pub(super) fn causal() -> Self {
        let mut storage = Self::new(None);
        storage.conflicts = Some(AtomicU64::new(0));
        storage
    }

    pub(super) const fn is_causal(&self) -> bool {
        self.conflicts.is_some()
    }

    /// Returns how often a key has gained a concurrent sibling, or `None` unless the namespace is
    /// causal.
    pub(super) fn conflicts(&self) -> Option<u64> {
        self.conflicts.as_ref().map(|conflicts| conflicts.load(Relaxed))
    }

    pub(super) const fn history(&self) -> Option<&History> {
        self.history.as_ref()
    }

    pub(super) const fn followers(&self) -> &Followers {
        &self.followers
    }

    /// Returns the number of values, including expired ones that [`expire`](Self::expire) has not
    /// yet removed.
    pub(super) fn len(&self) -> usize {
        self.count.load(Relaxed)
    }

    /// Returns the size of the values that [`len`](Self::len) counts.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub(super) fn cleared_version(&self) -> u64 {
        self.cleared_version.load(Relaxed)
    }

    /// Returns the live entries of a key in a hash range, which must lie within one leaf.
    pub(crate) fn live_entries(&self, hashes: (u64, u64), key: &[u8], now: u64) -> Vec<Entry> {
        let shard = self.read(shard_of(hashes.0));
        let matching = shard.range(hashes).filter(|entry| entry.key() == key);
        matching.filter(|entry| entry.is_live(now, self.cleared_version())).cloned().collect()
    }

    /// Starts loading the memory that writes to up to [`PREFETCH_GROUP`] hashes will need.
    ///
    /// Cache misses dominate in a large replica. Each loop takes one step for all hashes, so that
    /// their misses overlap. The locks are taken first, because each waits for all earlier loads.
    pub(super) fn prefetch(&self, hashes: impl Iterator<Item = u64>) {
        if self.len() < PREFETCH_ENTRIES_MIN {
            return;
        }
        // Waiting for a lock while holding others could deadlock with a writer.
        let lock = |hash| Some((hash, self.shards[shard_of(hash)].try_read().ok()?, (0, 0)));
        let mut targets: SmallVec<_, PREFETCH_GROUP> = hashes.filter_map(lock).collect();
        for (hash, shard, _) in &targets {
            shard.prefetch_firsts(*hash);
        }
        for (hash, shard, (chunk, _)) in &mut targets {
            *chunk = shard.prefetch_chunk(*hash);
        }
        for (hash, shard, estimate) in &mut targets {
            *estimate = shard.estimate(estimate.0, *hash);
            shard.prefetch_position(*estimate, *hash);
        }
        for (hash, shard, estimate) in &targets {
            shard.prefetch_entry(*estimate, *hash);
        }
    }

    /// Returns all entries with a hash, including tombstones and expired values.
    pub(super) fn bucket(&self, hash: u64) -> Bucket {
        let shard = self.read(shard_of(hash));
        shard.bucket(&shard.locate(hash)).into()
    }

    /// Changes the entries with a hash, atomically for readers. `change` must keep them sorted.
    pub(super) fn edit<R>(&self, hash: u64, change: impl FnOnce(&mut Bucket) -> R) -> R {
        let mut shard = self.write(shard_of(hash));
        let position = shard.locate(hash);
        self.edit_at(&mut shard, (hash, position), change)
    }

    fn edit_at<R>(
        &self,
        shard: &mut Shard,
        (hash, position): (u64, Position),
        change: impl FnOnce(&mut Bucket) -> R,
    ) -> R {
        let (before, mut after) = (shard.bucket(&position), Bucket::new());
        before.iter().for_each(|entry| after.push(entry.clone()));
        let result = change(&mut after);
        let is_same = |(old, new): (&Entry, &Entry)| {
            old.deadline == new.deadline
                && old.is_tombstone == new.is_tombstone
                && old.dot() == new.dot()
        };
        if before.len() != after.len() || !before.iter().zip(after.iter()).all(is_same) {
            if self.followers.any() {
                self.followers.edited(before, &after);
            }
            if CausalBug::CountsOverwrites.is_injected() && !before.is_empty() {
                self.conflicts.as_ref().map(|conflicts| conflicts.fetch_add(1, Relaxed));
            }
            if let Some(conflicts) = self.conflicts.as_ref().filter(|_| after.len() > 1) {
                let added = conflicts_in(&after).saturating_sub(conflicts_in(before));
                conflicts.fetch_add(added as u64, Relaxed);
            }
            if self.is_causal() {
                self.pruned_clocks.record(before, &after);
            }
            let mut fingerprint_delta = 0;
            for entry in after.as_slice() {
                fingerprint_delta ^= self.track(entry);
            }
            for entry in before {
                fingerprint_delta ^= self.untrack(entry);
            }
            self.keep(hash, before);
            shard.replace(hash, position, after, fingerprint_delta);
        }
        result
    }

    /// Removes the entries of a key that match `predicate`, from a hash range within one leaf.
    pub(super) fn remove_if(
        &self,
        hashes: (u64, u64),
        key: &[u8],
        predicate: impl Fn(&Entry) -> bool,
    ) {
        let should_remove = |entry: &Entry| entry.key() == key && predicate(entry);
        let shard = self.read(shard_of(hashes.0));
        let found: Vec<u64> = shard
            .range(hashes)
            .filter(|entry| should_remove(entry))
            .map(|entry| entry.hash)
            .collect();
        drop(shard);
        for hash in found {
            self.edit(hash, |bucket| bucket.retain(|entry| !should_remove(entry)));
        }
    }

    /// Applies a write and returns the entry that it replaced, if any. If the stored entry is at
    /// least as new, keeps it and returns its stamp as the error.
    pub(super) fn put(&self, mut entry: Entry) -> Result<Option<Entry>, Stamp> {
        let mut shard = self.write(shard_of(entry.hash));
        let position = shard.locate(entry.hash);
        // The common case of one value replacing another needs no copy of the bucket. The stored
        // value has survived every clear, so the newer one does too.
        if let [stored] = shard.bucket(&position)
            && !(stored.is_tombstone || entry.is_tombstone)
            && stored.stamp < entry.stamp
            && stored.name() == entry.name()
        {
            expiry::inherit(&mut entry, stored);
            self.record_history(&entry);
            if self.followers.any() {
                self.followers.set(&entry);
            }
            if entry.size() != stored.size() {
                // Wrapping addition also subtracts.
                self.bytes.fetch_add(entry.size().wrapping_sub(stored.size()), Relaxed);
            }
            self.schedule(&entry);
            let fingerprint_delta = entry.fingerprint() ^ stored.fingerprint();
            self.keep(entry.hash, std::slice::from_ref(stored));
            return Ok(Some(shard.swap(&position, entry, fingerprint_delta)));
        }
        // Neither does a new key.
        if shard.bucket(&position).is_empty()
            && !entry.is_tombstone
            && entry.stamp.version > self.cleared_version()
        {
            self.record_history(&entry);
            if self.followers.any() {
                self.followers.set(&entry);
            }
            let fingerprint = self.track(&entry);
            self.keep(entry.hash, &[]);
            shard.replace(entry.hash, position, Bucket::from([entry]), fingerprint);
            return Ok(None);
        }
        self.edit_at(&mut shard, (entry.hash, position), |bucket| self.put_into(bucket, entry))
    }

    /// Like [`put`](Self::put), within an [`edit`](Self::edit).
    pub(super) fn put_into(
        &self,
        bucket: &mut Bucket,
        mut entry: Entry,
    ) -> Result<Option<Entry>, Stamp> {
        if entry.stamp.version <= self.cleared_version() {
            return Ok(None);
        }
        let (index, replaced) =
            match bucket.binary_search_by(|stored| stored.name().cmp(&entry.name())) {
                Ok(index) if bucket[index].stamp >= entry.stamp => return Err(bucket[index].stamp),
                Ok(index) => (index, Some(bucket.remove(index))),
                Err(index) => (index, None),
            };
        if let Some(replaced) = &replaced {
            expiry::inherit(&mut entry, replaced);
        }
        self.record_history(&entry);
        if !entry.is_tombstone || self.can_add_tombstone() {
            bucket.insert(index, entry);
        }
        Ok(replaced)
    }

    /// Permanently deletes all entries with this version or a lower one.
    pub(super) fn clear(&self, version: u64) {
        if version <= self.cleared_version.fetch_max(version, Relaxed) {
            return;
        }
        self.history.iter().for_each(|history| history.record_clear(version));
        self.followers.cleared();
        if self.clear_wholly(version) {
            return;
        }
        // Few entries survive, so rebuilding is cheaper than removing the others one by one.
        let (mut removed, bytes) = (Vec::new(), self.bytes());
        for index in 0..SHARDS {
            let mut shard = self.write(index);
            let old = self.take_shard(index, &mut shard, bytes);
            for bucket in old.buckets() {
                for entry in bucket {
                    self.untrack(entry);
                }
                let kept = bucket.iter().filter(|entry| entry.stamp.version > version);
                let kept: Bucket = kept.cloned().collect();
                if let Some(hash) = kept.first().map(|entry| entry.hash) {
                    let fingerprint = kept.iter().fold(0, |sum, entry| sum ^ self.track(entry));
                    self.followers.edited(&[], &kept);
                    let position = shard.locate(hash);
                    shard.replace(hash, position, kept, fingerprint);
                }
            }
            removed.push(old);
        }
        // Freeing a million values would stall the event loop.
        drop_later(removed);
    }

    /// Deletes all entries without visiting them. Returns `false` if some may be newer than `version`.
    fn clear_wholly(&self, version: u64) -> bool {
        if (0..SHARDS).any(|index| self.read(index).highest_version > version) {
            return false;
        }
        self.count.store(0, Relaxed);
        let bytes = self.bytes.swap(0, Relaxed);
        self.release_tombstones();
        let take = |index| self.take_shard(index, &mut self.write(index), bytes);
        drop_later(Vec::from_iter((0..SHARDS).map(take)));
        true
    }

    /// Returns the hashes whose values have changed since the last call.
    pub(super) fn take_changed(&self) -> Changed {
        let mut epoch = self.epoch.lock().unwrap_or_else(PoisonError::into_inner);
        let lists = Vec::from_iter((0..SHARDS).map(|index| self.write(index).take_changed()));
        let since = *epoch;
        *epoch += u64::from(!lists.iter().all(|list| list.as_ref().is_some_and(Vec::is_empty)));
        Changed { since, until: *epoch, hashes: lists.into_iter().collect() }
    }

    pub(super) fn keep_tombstones(&self, keeps: bool) {
        self.keeps_tombstones.store(keeps, Relaxed);
    }

    pub(super) fn can_keep_tombstones(&self) -> bool {
        self.are_tombstones_below(2)
    }

    /// Returns the earliest time at which [`expire`](Self::expire) may have work to do.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        Some(self.due.load(SeqCst)).filter(|&due| due != NEVER)
    }

    /// Turns expired values into tombstones and discards old tombstones, for at most `limit`
    /// hashes. Passes the record of each discarded entry to `on_discard`. Returns whether more may
    /// be due.
    pub(super) fn expire(&self, now: u64, limit: usize, mut on_discard: impl FnMut(Dot)) -> bool {
        if self.due.load(SeqCst) > now {
            return false;
        }
        let (mut found, mut allowance) = (Vec::new(), limit);
        for (index, due) in self.shard_dues.iter().enumerate() {
            if allowance > 0 && due.load(SeqCst) <= now {
                let mut shard = self.write(index);
                due.store(shard.take_due(now, &mut allowance, &mut found), SeqCst);
            }
        }
        found.sort_unstable();
        let mut should_keep = |entry: &mut Entry| {
            if entry.deadline > now {
                return true;
            }
            if entry.is_tombstone
                && self.keeps_tombstones.load(Relaxed)
                && self.can_keep_tombstones()
            {
                entry.deadline = tombstone_deadline(now);
                return true;
            }
            let discard_at = tombstone_deadline(entry.deadline);
            if entry.is_tombstone || discard_at <= now || !self.can_add_tombstone() {
                on_discard(entry.dot());
                return false;
            }
            *entry = entry.to_tombstone(discard_at);
            true
        };
        for (_, hash) in found {
            self.edit(hash, |bucket| bucket.retain_mut(&mut should_keep));
        }
        self.due.store(NEVER, SeqCst);
        let due = self.shard_dues.iter().fold(NEVER, |least, due| least.min(due.load(SeqCst)));
        self.due.fetch_min(due, SeqCst);
        due <= now
    }

    /// Returns a fingerprint of all values and `seed`.
    pub(super) fn fingerprint(&self, seed: u64) -> u64 {
        let leaves = (0..SHARDS).flat_map(|group| self.leaf_fingerprints(group));
        leaves.fold(seed, |sum, leaf| mix(sum ^ leaf))
    }

    /// Returns the fingerprints of the leaves in one of the 64 groups.
    pub(super) fn leaf_fingerprints(&self, group: usize) -> [u64; LEAVES_PER_SHARD] {
        self.read(group).fingerprints()
    }

    /// Passes the live entries in a hash range to `visit`, one hash at a time, until it returns
    /// `false`.
    pub(super) fn walk(
        &self,
        (lo, hi): (u64, u64),
        now: u64,
        mut visit: impl FnMut(u64, &[Entry]) -> bool,
    ) {
        let (mut next, mut live) = (Some(lo), Vec::new());
        // The lock is released after each chunk, so that a long walk does not block the writer.
        while let Some(from) = next.filter(|&from| from <= hi) {
            let shard = self.read(shard_of(from));
            let (entries, next_chunk) = shard.chunk_from(from);
            let buckets = entries.chunk_by(|entry, next| entry.hash == next.hash);
            for bucket in buckets.take_while(|bucket| bucket[0].hash <= hi) {
                live.clear();
                live.extend(
                    bucket
                        .iter()
                        .filter(|entry| entry.is_live(now, self.cleared_version()))
                        .cloned(),
                );
                if !live.is_empty() && !visit(bucket[0].hash, &live) {
                    return;
                }
            }
            next = next_chunk.or_else(|| (from | SHARD_HASH_MASK).checked_add(1));
        }
    }

    fn read(&self, shard: usize) -> RwLockReadGuard<'_, Shard> {
        self.shards[shard].read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, shard: usize) -> RwLockWriteGuard<'_, Shard> {
        self.shards[shard].write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds an entry to the totals and the due times. Returns its part of the fingerprint.
    fn track(&self, entry: &Entry) -> u64 {
        self.schedule(entry);
        if entry.is_tombstone {
            self.tombstone_bytes.fetch_add(entry.size(), Relaxed);
            self.budget.tombstone_bytes.fetch_add(entry.size(), Relaxed);
            return 0;
        }
        self.count.fetch_add(1, Relaxed);
        self.bytes.fetch_add(entry.size(), Relaxed);
        entry.fingerprint()
    }

    /// Removes an entry from the totals. Returns its part of the fingerprint.
    fn untrack(&self, entry: &Entry) -> u64 {
        if entry.is_tombstone {
            self.tombstone_bytes.fetch_sub(entry.size(), Relaxed);
            self.budget.tombstone_bytes.fetch_sub(entry.size(), Relaxed);
            return 0;
        }
        self.count.fetch_sub(1, Relaxed);
        self.bytes.fetch_sub(entry.size(), Relaxed);
        entry.fingerprint()
    }

    /// Lowers the due times to the deadline of an entry, whose shard must be locked.
    fn schedule(&self, entry: &Entry) {
        let due = &self.shard_dues[shard_of(entry.hash)];
        if entry.deadline < due.load(SeqCst) {
            due.store(entry.deadline, SeqCst);
            self.due.fetch_min(entry.deadline, SeqCst);
        }
    }

    fn record_history(&self, entry: &Entry) {
        self.history.iter().for_each(|history| history.record(entry));
    }

    fn can_add_tombstone(&self) -> bool {
        self.are_tombstones_below(1)
    }

    /// Returns whether tombstones take less than their limit, divided by `divisor`.
    fn are_tombstones_below(&self, divisor: usize) -> bool {
        self.tombstone_bytes.load(Relaxed) < OWN_TOMBSTONE_BYTES / divisor
            || self.budget.tombstone_bytes.load(Relaxed)
                < self.budget.tombstone_bytes_max() / divisor
    }

    fn release_tombstones(&self) {
        self.budget.tombstone_bytes.fetch_sub(self.tombstone_bytes.swap(0, Relaxed), Relaxed);
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        // The event loop may hold the last reference.
        drop_later(mem::take(&mut self.shards));
        self.release_tombstones();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use weft_proto::id::{Boot, Origin, PeerId};

    use super::*;
    use crate::replicated::entry::Content;

    const SECOND: u64 = 1_000_000_000;

    /// Returns a hash that puts half of the keys in one leaf, like the fields of a large map.
    fn hash_of(key: u16) -> u64 {
        if key.is_multiple_of(2) { mix(key.into()) } else { u64::from(key / 4) }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        #[test]
        fn storage_matches_model_through_writes_expiry_and_clear(
            writes in prop::collection::vec((0..3_000_u16, 0..200_u64, 0..1_500_u16), 1..3_000),
        ) {
            let (storage, mut model) = (Storage::new(None), BTreeMap::new());
            for (step, (key, ttl, action)) in (1_u64..).zip(writes) {
                let (now, version) = (step * SECOND / 10, step << 8);
                let stamp = Stamp { version, origin: Origin { peer: PeerId(1), boot: Boot(1) } };
                let content = Content { key: &key.to_be_bytes(), ..Content::default() };
                let deadline = if ttl < 100 { NEVER } else { now + ttl * SECOND };
                let entry = Entry::new(hash_of(key), stamp, step, content, deadline);
                if action == 0 {
                    storage.clear(version / 2);
                    model.retain(|_, kept: &mut Entry| kept.stamp.version > version / 2);
                } else if action < 200 {
                    storage.put(entry.to_tombstone(tombstone_deadline(now))).unwrap();
                    model.remove(&(entry.hash, key));
                } else {
                    storage.put(entry.clone()).unwrap();
                    model.insert((entry.hash, key), entry);
                }
                while storage.expire(now, 1, drop) {}
                if step % 100 != 1 {
                    continue;
                }
                model.retain(|_, entry| entry.deadline > now);
                let (mut found, mut fingerprints) = (Vec::new(), vec![0; LEAVES]);
                storage.walk((0, u64::MAX), now, |_, entries| {
                    found.extend(entries.iter().map(Entry::dot));
                    true
                });
                model.values().for_each(|entry| fingerprints[leaf_of(entry.hash)] ^= entry.fingerprint());
                prop_assert_eq!(found, model.values().map(Entry::dot).collect::<Vec<_>>());
                prop_assert_eq!(storage.bytes(), model.values().map(Entry::size).sum::<usize>());
                prop_assert!((0..SHARDS).flat_map(|group| storage.leaf_fingerprints(group)).eq(fingerprints));
            }
            storage.expire(NEVER - 1, usize::MAX, drop);
            prop_assert_eq!((storage.next_deadline(), storage.tombstone_bytes.load(Relaxed)), (None, 0));
        }
    }
}
