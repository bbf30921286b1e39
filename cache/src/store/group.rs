//! Atomic multi-key writes, invalidations, transactions and reads.
//!
//! A multi-key write is validated by the fence, like a single write: it stores all values or
//! removes all keys. A transaction is validated by conditions on the cached versions: it applies
//! all changes or none.
//!
//! A writer locks all affected shards in ascending order. A multi-key read takes no lock and works
//! like a seqlock: it loads the count of finished groups before reading, and the count of started
//! groups afterwards. If they are equal, no group changed anything in between. Bulk invalidations
//! count as groups. Single-key reads and removals do not take part in this protocol.

use weft_proto::id::KeyHash;

use super::ownership::Incoming;
use super::{Store, lock};
use crate::clock::Tick;
use crate::entry::{Entry, EntryMeta, Version};
use crate::error::{NotStored, TooHeavy};
use crate::fence::{FenceSeq, Ticket};
use crate::raw::NodeRef;
use crate::shard::{Shard, WriteContext};
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::atomic::{AtomicU64, fence};
use crate::sync::{Guard, INTERLEAVED, MutexGuard, pin};

/// Optimistic attempts of a multi-key read before it locks the shards. Conflicts are frequent (one
/// read in a few) only when group writes run back to back.
const OPTIMISTIC_READS_MAX: usize = if INTERLEAVED { 2 } else { 8 };

/// A change to one key in an atomic multi-key operation.
pub struct Change<'a, V> {
    /// The key's hash.
    pub hash: KeyHash,
    /// The key.
    pub key: &'a [u8],
    /// The new value, or `None` to remove the key.
    pub value: Option<V>,
}

/// A precondition of a transaction: the version that a key must have.
#[derive(Clone, Copy, Debug)]
pub struct Condition<'a> {
    /// The key's hash.
    pub hash: KeyHash,
    /// The key.
    pub key: &'a [u8],
    /// The expected version, or `None` if the key must be absent.
    pub version: Option<Version>,
}

/// The reason a transaction did not commit. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotCommitted {
    /// A condition does not hold.
    Condition {
        /// The index of the failed condition.
        place: usize,
        /// The key's actual version, or `None` if it is absent.
        found: Option<Version>,
    },
    /// See [`NotStored::TooHeavy`].
    TooHeavy {
        /// The value's weight.
        weight: u32,
        /// The store's maximum total weight.
        max: u64,
    },
}

/// Seqlock counters: the numbers of started and finished group writes.
#[derive(Default)]
pub(super) struct GroupSeqLock {
    started: AtomicU64,
    finished: AtomicU64,
}

impl GroupSeqLock {
    /// Runs `change` so that multi-key reads see all or none of it. For the sake of a read that
    /// has run out of attempts, `change` must run under the locks of all affected shards, or under
    /// the fence's lock for bulk invalidations.
    pub(super) fn atomically<R>(&self, change: impl FnOnce() -> R) -> R {
        // Relaxed is enough: slots and stamps are written with Release after this, so a reader that
        // sees a change also sees this increment.
        self.started.fetch_add(1, Relaxed);
        let result = change();
        // Pairs with the Acquire load in `find_all`: a reader that counts this group sees all of
        // its changes.
        self.finished.fetch_add(1, Release);
        result
    }
}

/// The locked shards of a multi-key operation.
struct LockedShards<'a, V> {
    store: &'a Store<V>,
    guard: &'a Guard,
    /// Sorted by shard index.
    shards: Vec<(usize, MutexGuard<'a, Shard<V>>)>,
}

impl<V: Send + Sync + 'static> LockedShards<'_, V> {
    fn change<R>(
        &mut self,
        hash: KeyHash,
        change: impl FnOnce(&mut Shard<V>, &WriteContext<'_, V>) -> R,
    ) -> R {
        let Self { store, guard, shards } = self;
        let index = store.shard_of(hash);
        let position = shards.binary_search_by_key(&index, |&(index, _)| index);
        let (_, shard) =
            &mut shards[position.expect("invariant: every shard of the group is locked")];
        store.with_locked_shard((shard, index), guard, change)
    }

    /// Returns the number of entries that key invalidations have removed from these shards.
    fn invalidated(&self) -> u64 {
        self.shards.iter().map(|(_, shard)| shard.counts.invalidated).sum()
    }

    /// Removes the entries with this hash, and fences out its in-flight loads and writes.
    fn remove(&mut self, hash: KeyHash, seq: FenceSeq) {
        let store = self.store;
        self.change(hash, |shard, context| {
            store.fence.stamp(hash, seq);
            shard.remove(context, hash.0);
        });
    }

    /// Fences out the loads that began during a group, and may have read one of its old values.
    fn restamp(&self, hashes: &[u64]) {
        if hashes.len() > 1 {
            let seq = self.store.fence.advance();
            hashes.iter().for_each(|&hash| self.store.fence.stamp(KeyHash(hash), seq));
        }
    }
}

impl<V> Drop for LockedShards<'_, V> {
    fn drop(&mut self) {
        self.shards.clear();
        self.guard.collect_if_due();
    }
}

/// A change whose value has been weighed.
struct WeighedChange<'a, V: Send + Sync + 'static> {
    hash: KeyHash,
    key: &'a [u8],
    incoming: Option<Incoming<'a, V>>,
    /// In a transaction, the tags of the value that it replaces.
    kept_tags: Box<[u32]>,
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Looks up several keys in order, and calls `read` with each entry found. The results reflect
    /// either all or none of each atomic multi-key change and of each bulk invalidation.
    pub fn with_all<R>(
        &self,
        keys: &[(KeyHash, &[u8])],
        mut read: impl FnMut(Entry<'_, V>) -> R,
    ) -> Vec<Option<R>> {
        let guard = pin();
        let found = self.find_all(keys, &guard);
        if self.policies.are_hits_observed() {
            // Observe only the final attempt.
            let now = Tick::at(self.clock.nanos());
            found.iter().flatten().for_each(|&node| self.observe_hit(node, now));
        }
        let counted = found.into_iter().map(|node| {
            self.counters.record_lookup(&guard);
            if node.is_none() {
                self.counters.record_miss(&guard);
            }
            node.map(|node| read(Entry::new(node, &self.clock)))
        });
        counted.collect()
    }

    fn find_all<'g>(
        &'g self,
        keys: &[(KeyHash, &[u8])],
        guard: &'g Guard,
    ) -> Vec<Option<NodeRef<'g, V>>> {
        let find =
            || -> Vec<_> { keys.iter().map(|&(hash, key)| self.find(hash, key, guard)).collect() };
        for _ in 0..OPTIMISTIC_READS_MAX {
            // Pairs with the Release increment in `atomically`.
            let finished = self.groups.finished.load(Acquire);
            let found = find();
            // Pairs with the Release writes of the slots. See `atomically`.
            fence(Acquire);
            if self.groups.started.load(Relaxed) == finished {
                return found;
            }
        }
        if !self.is_here() {
            // The process forked during a group, which stays half applied in the child.
            return vec![None; keys.len()];
        }
        let _locked = self.lock_shards(keys.iter().map(|&(hash, _)| hash), guard);
        let found = find();
        // Bulk invalidations lock no shard, and a lookup may need their lock, so they can only be
        // blocked afterwards. One that has hidden an entry from `find` is complete by then.
        let bulk = self.fence.block_bulk();
        found.into_iter().map(|node| node.filter(|&node| !bulk.covers(node))).collect()
    }

    /// Invalidates several keys atomically.
    pub fn remove_all(&self, hashes: &[u64]) {
        if !self.is_here() {
            return self.apply(hashes);
        }
        self.remove_group(hashes);
    }

    /// Removes the hashes atomically, and returns the number of entries removed.
    pub(super) fn remove_group(&self, hashes: &[u64]) -> u64 {
        let seq = self.fence.advance();
        let guard = pin();
        let keys = || hashes.iter().map(|&hash| KeyHash(hash));
        let mut shards = self.lock_shards(keys(), &guard);
        let before = shards.invalidated();
        self.groups.atomically(|| keys().for_each(|hash| shards.remove(hash, seq)));
        shards.restamp(hashes);
        shards.invalidated() - before
    }

    /// Completes a multi-key write atomically. Take `ticket` before changing the source.
    ///
    /// # Errors
    /// Returns [`NotStored`] if a value was rejected, for example because its key was invalidated
    /// or written after `ticket` was taken. All keys are then invalidated.
    pub fn write_all(
        &self,
        ticket: Ticket,
        changes: Vec<Change<'_, V>>,
        meta: EntryMeta<'_>,
    ) -> Result<(), NotStored> {
        let hashes: Vec<u64> = changes.iter().map(|change| change.hash.0).collect();
        let weighed = self.weigh_all(changes).map_err(NotStored::from);
        let weighed = weighed.and_then(|weighed| meta.check().map(|()| weighed));
        let weighed = weighed.inspect_err(|_| self.remove_all(&hashes))?;
        let seq = self.fence.advance();
        let guard = pin();
        {
            let mut shards = self.lock_shards(weighed.iter().map(|change| change.hash), &guard);
            let is_overtaken = |change: &WeighedChange<'_, V>| {
                self.fence.overtaken(change.hash, ticket)
                    || self.fence.covers(change.key, meta.tags, ticket)
            };
            if weighed.iter().any(is_overtaken) {
                self.groups.atomically(|| {
                    for change in &weighed {
                        shards.remove(change.hash, seq);
                        shards.change(change.hash, |shard, _| shard.counts.writes_overtaken += 1);
                    }
                });
                shards.restamp(&hashes);
                return Err(NotStored::Overtaken);
            }
            self.replace(&mut shards, weighed, meta, ticket, (seq, false));
            shards.restamp(&hashes);
        }
        self.finish_group(&hashes);
        Ok(())
    }

    /// Atomically applies all changes if all conditions hold, and returns the new version.
    ///
    /// The store must have [versions](crate::Settings::has_versions). Do not call this while
    /// [`is_clogged`](Self::is_clogged) returns `true`.
    ///
    /// # Errors
    /// Returns [`NotCommitted`] if a condition fails or a value is too heavy. Nothing is changed.
    pub fn commit(
        &self,
        conditions: &[Condition<'_>],
        changes: Vec<Change<'_, V>>,
    ) -> Result<Version, NotCommitted> {
        let hashes: Vec<u64> = changes.iter().map(|change| change.hash.0).collect();
        let mut weighed = self.weigh_all(changes)?;
        for change in &mut weighed {
            change.kept_tags = self.tags_to_keep(change.hash, change.key);
        }
        let guard = pin();
        let version = {
            let conditioned = conditions.iter().map(|condition| condition.hash);
            let written = weighed.iter().map(|change| change.hash);
            let mut shards = self.lock_shards(conditioned.chain(written), &guard);
            // Order bulk invalidations entirely before or after the transaction.
            let bulk = self.fence.block_bulk();
            for (place, &Condition { hash, key, version }) in conditions.iter().enumerate() {
                let found = shards.change(hash, |shard, context| {
                    let current = shard.get(context, hash.0, key);
                    let current =
                        current.filter(|&node| !self.is_expired(node) && !bulk.covers(node));
                    current.map(|node| Version(node.fence_seq()))
                });
                if found != version {
                    return Err(NotCommitted::Condition { place, found });
                }
            }
            let seq = self.fence.advance();
            let ticket = Ticket { seq: seq.0, started_at: self.now_nanos() };
            let meta = EntryMeta::default();
            self.replace(&mut shards, weighed, meta, ticket, (seq, true));
            shards.restamp(&hashes);
            Version(seq.0)
        };
        self.finish_group(&hashes);
        Ok(version)
    }

    /// Applies all changes atomically.
    ///
    /// All old values are removed before the first new one is inserted, unless `in_place` is set.
    /// In that case values are overwritten, so a key that has a value before and after is never
    /// absent.
    fn replace(
        &self,
        shards: &mut LockedShards<'_, V>,
        changes: Vec<WeighedChange<'_, V>>,
        meta: EntryMeta<'_>,
        ticket: Ticket,
        (seq, in_place): (FenceSeq, bool),
    ) {
        self.groups.atomically(|| {
            for WeighedChange { hash, incoming, .. } in &changes {
                shards.change(*hash, |shard, context| {
                    self.fence.stamp(*hash, seq);
                    if in_place && incoming.is_some() {
                        return;
                    }
                    let invalidated = shard.counts.invalidated;
                    shard.remove(context, hash.0);
                    if incoming.is_some() {
                        // A replaced entry does not count as invalidated.
                        shard.counts.invalidated = invalidated;
                    }
                });
            }
            for WeighedChange { hash, key, incoming, kept_tags } in changes {
                let Some(incoming) = incoming else { continue };
                let weight = incoming.weight;
                let meta = if in_place { EntryMeta { tags: &kept_tags, ..meta } } else { meta };
                let node = self.new_node(hash, key, incoming.take(), meta, weight, ticket);
                shards.change(hash, |shard, context| {
                    shard.counts.writes += 1;
                    shard.put(context, node);
                });
            }
        });
    }

    fn weigh_all<'a>(
        &'a self,
        changes: Vec<Change<'a, V>>,
    ) -> Result<Vec<WeighedChange<'a, V>>, TooHeavy> {
        // Wrap every value before calling the weigher, which may panic.
        let wrap = |Change { hash, key, value }| {
            let incoming = value.map(|value| Incoming::new(value, &self.garbage));
            WeighedChange { hash, key, incoming, kept_tags: Box::default() }
        };
        let mut weighed: Vec<_> = changes.into_iter().map(wrap).collect();
        let mut total_weight = 0;
        for WeighedChange { key, incoming, .. } in &mut weighed {
            if let Some(incoming) = incoming {
                total_weight += u64::from(self.weigh(key, incoming)?);
            }
        }
        // If the values do not fit together, eviction would break up the group.
        match &self.settings.weigher {
            Some((_, max)) if total_weight > *max => {
                Err(TooHeavy { weight: u32::try_from(total_weight).unwrap_or(u32::MAX), max: *max })
            }
            _ => Ok(weighed),
        }
    }

    /// Locks the shards of `hashes` in ascending order, which prevents deadlock between groups.
    fn lock_shards<'a>(
        &'a self,
        hashes: impl Iterator<Item = KeyHash>,
        guard: &'a Guard,
    ) -> LockedShards<'a, V> {
        let mut indices: Vec<usize> = hashes.map(|hash| self.shard_of(hash)).collect();
        indices.sort_unstable();
        indices.dedup();
        let shards = indices.into_iter().map(|index| (index, lock(&self.shards[index])));
        LockedShards { store: self, guard, shards: shards.collect() }
    }

    /// Frees nodes and enforces the weight limit after a group write.
    fn finish_group(&self, hashes: &[u64]) {
        // The first call does all the evictions, and spares the entry that was stored last.
        hashes.iter().rev().for_each(|&hash| self.finish_insertion(KeyHash(hash)));
    }
}

impl From<TooHeavy> for NotCommitted {
    fn from(TooHeavy { weight, max }: TooHeavy) -> Self {
        Self::TooHeavy { weight, max }
    }
}
