//! Atomic multi-key writes, invalidations, transactions and reads.
//!
//! A multi-key write is validated by the fence, like a single write: it stores all values or
//! removes all keys. A transaction is validated by conditions on the cached versions: it applies
//! all changes or none.
//!
//! A writer locks all affected shards in ascending order. A multi-key read takes no lock and works
//! like a seqlock: it loads the count of finished groups before reading, and the count of started
//! groups afterwards. If they are equal, no group changed anything in between. Single-key reads and
//! removals do not take part in this protocol.

use weft_proto::id::KeyHash;

use super::ownership::Given;
use super::{Store, lock};
use crate::entry::{Entry, EntryMeta, Version};
use crate::error::{NotStored, TooHeavy};
use crate::fence::{Mark, Ticket};
use crate::raw::NodeRef;
use crate::shard::{Freed, Shard, WriteContext};
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::atomic::{AtomicU64, fence};
use crate::sync::{Guard, INTERLEAVED, MutexGuard, pin};

/// Optimistic attempts of a multi-key read before it locks the shards. Conflicts are frequent (one
/// read in a few) only when group writes run back to back.
const TRIES: usize = if INTERLEAVED { 2 } else { 8 };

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
pub(super) struct Groups {
    begun: AtomicU64,
    ended: AtomicU64,
}

impl Groups {
    /// Runs `change` so that multi-key reads see all or none of it. The caller must hold the locks
    /// of all affected shards.
    fn as_one<R>(&self, change: impl FnOnce() -> R) -> R {
        // Relaxed is enough: the slots are written with Release after this, so a reader that sees a
        // changed slot also sees this increment.
        self.begun.fetch_add(1, Relaxed);
        let changed = change();
        // Pairs with the Acquire load in `find_all`: a reader that counts this group sees all of
        // its changes.
        self.ended.fetch_add(1, Release);
        changed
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
        change: impl FnOnce(&mut Shard<V>, &WriteContext<'_, V>, usize) -> R,
    ) -> R {
        let Self { store, guard, shards } = self;
        let number = store.shard_of(hash);
        let place = shards.binary_search_by_key(&number, |&(number, _)| number);
        let (_, shard) = &mut shards[place.expect("invariant: every shard of the group is locked")];
        let (context, first) = (store.context(number, guard), store.first_of(hash));
        store.change_locked(shard, &context, |shard, context| change(shard, context, first))
    }

    /// Removes the entries with this hash, and fences out its in-flight loads and writes.
    fn remove(&mut self, hash: KeyHash, mark: Mark) {
        let store = self.store;
        self.change(hash, |shard, context, first| {
            store.fence.stamp(hash, mark);
            shard.remove(context, first, hash.0);
        });
    }
}

/// A change whose value has been weighed.
struct Weighed<'a, V: Send + Sync + 'static> {
    hash: KeyHash,
    key: &'a [u8],
    given: Option<Given<'a, V>>,
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Looks up several keys in order, and calls `read` with each entry found. The results reflect
    /// either all or none of each atomic multi-key change.
    pub fn with_all<R>(
        &self,
        keys: &[(KeyHash, &[u8])],
        mut read: impl FnMut(Entry<'_, V>) -> R,
    ) -> Vec<Option<R>> {
        let guard = pin();
        let found = self.find_all(keys, &guard);
        let counted = found.into_iter().map(|node| {
            self.stripes.look(&guard);
            if node.is_none() {
                self.stripes.miss(&guard);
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
        for _ in 0..TRIES {
            // Pairs with the Release increment in `atomically`.
            let ended = self.groups.ended.load(Acquire);
            let found = find();
            // Pairs with the Release writes of the slots. See `atomically`.
            fence(Acquire);
            if self.groups.begun.load(Relaxed) == ended {
                return found;
            }
        }
        if !self.is_here() {
            // The process forked during a group write, which stays half applied in the child.
            return vec![None; keys.len()];
        }
        let _locked = self.lock_shards(keys.iter().map(|&(hash, _)| hash), guard);
        find()
    }

    /// Invalidates several keys atomically.
    pub fn remove_all(&self, hashes: &[u64]) {
        if !self.is_here() {
            return self.apply(hashes);
        }
        let mark = self.fence.advance();
        let guard = pin();
        let hashes = || hashes.iter().map(|&hash| KeyHash(hash));
        let mut shards = self.lock_shards(hashes(), &guard);
        self.groups.as_one(|| hashes().for_each(|hash| shards.remove(hash, mark)));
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
        let mark = self.fence.advance();
        let guard = pin();
        let _freed = {
            let mut shards = self.lock_shards(weighed.iter().map(|change| change.hash), &guard);
            let is_late = |change: &Weighed<'_, V>| {
                self.fence.overtaken(change.hash, ticket)
                    || self.fence.covers(change.key, meta.tags, ticket)
            };
            if weighed.iter().any(is_late) {
                self.groups.as_one(|| {
                    for change in &weighed {
                        shards.remove(change.hash, mark);
                        shards
                            .change(change.hash, |shard, _, _| shard.counts.writes_overtaken += 1);
                    }
                });
                return Err(NotStored::Overtaken);
            }
            self.replace(&mut shards, weighed, meta, ticket, (mark, false))
        };
        self.shed_weight_of(&hashes);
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
        let weighed = self.weigh_all(changes)?;
        let guard = pin();
        let (version, _freed) = {
            let conditioned = conditions.iter().map(|condition| condition.hash);
            let written = weighed.iter().map(|change| change.hash);
            let mut shards = self.lock_shards(conditioned.chain(written), &guard);
            // Order bulk invalidations entirely before or after the transaction.
            let broad = self.fence.hold_off();
            for (place, &Condition { hash, key, version }) in conditions.iter().enumerate() {
                let found = shards.change(hash, |shard, context, first| {
                    let held = shard.held(context, first, hash.0, key);
                    let held = held.filter(|&node| !self.is_over(node) && !broad.covers(node));
                    held.map(|node| Version(node.born()))
                });
                if found != version {
                    return Err(NotCommitted::Condition { place, found });
                }
            }
            let mark = self.fence.advance();
            let ticket = Ticket { n0: mark.0, began: self.moment() };
            let meta = EntryMeta::default();
            (Version(mark.0), self.replace(&mut shards, weighed, meta, ticket, (mark, true)))
        };
        self.shed_weight_of(&hashes);
        Ok(version)
    }

    /// Applies all changes atomically. The caller must drop the result after unlocking.
    ///
    /// All old values are removed before the first new one is inserted, unless `in_place` is set.
    /// In that case values are overwritten, so a key that has a value before and after is never
    /// absent.
    fn replace(
        &self,
        shards: &mut LockedShards<'_, V>,
        changes: Vec<Weighed<'_, V>>,
        meta: EntryMeta<'_>,
        ticket: Ticket,
        (mark, in_place): (Mark, bool),
    ) -> Vec<Freed<V>> {
        self.groups.as_one(|| {
            for Weighed { hash, given, .. } in &changes {
                shards.change(*hash, |shard, context, first| {
                    self.fence.stamp(*hash, mark);
                    if in_place && given.is_some() {
                        return;
                    }
                    let invalidated = shard.counts.invalidated;
                    shard.remove(context, first, hash.0);
                    if given.is_some() {
                        // A replaced entry does not count as invalidated.
                        shard.counts.invalidated = invalidated;
                    }
                });
            }
            let put = |Weighed { hash, key, given }: Weighed<'_, V>| {
                let given = given?;
                let weight = given.weight;
                let node = self.node(hash, key, given.take(), meta, weight, ticket);
                Some(shards.change(hash, |shard, context, first| {
                    shard.counts.writes += 1;
                    shard.put(context, first, node);
                    shard.free_some(context)
                }))
            };
            changes.into_iter().filter_map(put).collect()
        })
    }

    fn weigh_all<'a>(
        &'a self,
        changes: Vec<Change<'a, V>>,
    ) -> Result<Vec<Weighed<'a, V>>, TooHeavy> {
        // Wrap every value before calling the weigher, which may panic.
        let take = |Change { hash, key, value }| {
            let given = value.map(|value| Given::new(value, &self.garbage));
            Weighed { hash, key, given }
        };
        let mut weighed: Vec<_> = changes.into_iter().map(take).collect();
        let mut all = 0;
        for Weighed { key, given, .. } in &mut weighed {
            if let Some(given) = given {
                all += u64::from(self.weigh(key, given)?);
            }
        }
        // If the values do not fit together, eviction would break up the group.
        match &self.settings.weigher {
            Some((_, max)) if all > *max => {
                Err(TooHeavy { weight: u32::try_from(all).unwrap_or(u32::MAX), max: *max })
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
        let mut numbers: Vec<usize> = hashes.map(|hash| self.shard_of(hash)).collect();
        numbers.sort_unstable();
        numbers.dedup();
        let shards = numbers.into_iter().map(|number| (number, lock(&self.shards[number])));
        LockedShards { store: self, guard, shards: shards.collect() }
    }

    /// Enforces the weight limit after a group write.
    fn shed_weight_of(&self, hashes: &[u64]) {
        if let Some(&last) = hashes.last() {
            self.shed_weight(self.shard_of(KeyHash(last)));
        }
    }
}

impl From<TooHeavy> for NotCommitted {
    fn from(TooHeavy { weight, max }: TooHeavy) -> Self {
        Self::TooHeavy { weight, max }
    }
}
