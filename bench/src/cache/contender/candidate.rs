//! Prototype of Weft's cache on a third-party map, `scc::HashIndex`.
//!
//! It exists to re-evaluate the choice of a custom hash table and is not a usable cache. It
//! includes the per-operation cost of Weft's entries and invalidation fence, and minimal eviction.
//! It omits tags, prefixes, weights, ghost entries and admission, all of which would add cost.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use scc::hash_index::Entry as Slot;

use super::super::hash::BuildWeftHasher;
use super::super::types::{Key, Value};
use super::{BuildResult, Capacity, Contender};

/// Number of eviction queues. Each has its own lock and an equal share of the capacity.
const SHARDS: usize = 64;
/// Number of invalidation stamps, indexed by key hash.
const STAMPS: usize = 1 << 16;
/// Saturation value of an entry's access counter.
const FREQUENCY_MAX: u8 = 3;

/// An eviction queue item: the entry's fence value, which distinguishes it from earlier entries for
/// the same key, and the key.
type Queued<K> = (u64, <K as Key>::Owned);

/// A value with the same header as Weft's entries.
struct Entry<V> {
    /// Stands in for the version, weight, fill time and TTL. Never read.
    _unused_header: [u32; 6],
    inserted_at: u64,
    expires: AtomicU32,
    frequency: AtomicU8,
    value: V,
}

impl<V: Clone> Clone for Entry<V> {
    /// The map clones entries when it resizes.
    fn clone(&self) -> Self {
        Self {
            expires: AtomicU32::new(self.expires.load(Relaxed)),
            frequency: AtomicU8::new(self.frequency.load(Relaxed)),
            value: self.value.clone(),
            ..*self
        }
    }
}

struct Candidate<K: Key, V: Value> {
    map: scc::HashIndex<K::Owned, Entry<V>, BuildWeftHasher>,
    hasher: BuildWeftHasher,
    /// Keys in insertion order.
    queues: Box<[Mutex<VecDeque<Queued<K>>>]>,
    shard_lens: Box<[AtomicUsize]>,
    shard_capacity: usize,
    stamps: Box<[AtomicU64]>,
    fence: AtomicU64,
    coarse_clock: AtomicU32,
}

/// Builds the prototype: `scc::HashIndex` with Weft's entry header and fence, and CLOCK eviction.
pub(super) fn hash_index<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    Ok(Box::new(Candidate::<K, V> {
        map: scc::HashIndex::with_capacity_and_hasher(capacity.entries, BuildWeftHasher::new()),
        hasher: BuildWeftHasher::new(),
        queues: (0..SHARDS).map(|_| Mutex::default()).collect(),
        shard_lens: (0..SHARDS).map(|_| AtomicUsize::new(0)).collect(),
        shard_capacity: capacity.entries.div_ceil(SHARDS),
        stamps: (0..STAMPS).map(|_| AtomicU64::new(0)).collect(),
        fence: AtomicU64::new(1),
        coarse_clock: AtomicU32::new(0),
    }))
}

impl<K: Key, V: Value> Candidate<K, V> {
    fn read<R>(&self, key: &K, read: impl Fn(&V) -> R) -> Option<R> {
        let found = self.map.peek_with(key.lookup(), |_, entry| {
            if entry.expires.load(Relaxed) <= self.coarse_clock.load(Relaxed) {
                return None;
            }
            let frequency = entry.frequency.load(Relaxed);
            if frequency < FREQUENCY_MAX {
                entry.frequency.store(frequency + 1, Relaxed);
            }
            Some(read(&entry.value))
        });
        found.flatten()
    }

    fn put(&self, key: &K, value: &V, inserted_at: u64, is_write: bool) {
        let hash = self.hasher.hash_one(key.lookup());
        // Truncating the hash is harmless, because any shard and stamp will do.
        let (shard, stamp) = (hash as usize % SHARDS, &self.stamps[(hash >> 40) as usize % STAMPS]);
        let entry = |frequency| Entry {
            _unused_header: [0; 6],
            inserted_at,
            expires: AtomicU32::new(u32::MAX),
            frequency: AtomicU8::new(frequency),
            value: value.clone(),
        };
        match self.map.entry_sync(key.owned()) {
            slot if is_write && stamp.fetch_max(inserted_at, Relaxed) > inserted_at => drop(slot),
            slot if !is_write && stamp.load(Relaxed) > inserted_at => drop(slot),
            Slot::Occupied(mut slot) => {
                let existing = slot.get();
                let new = Entry {
                    inserted_at: existing.inserted_at,
                    ..entry(existing.frequency.load(Relaxed))
                };
                slot.update(new);
            }
            Slot::Vacant(slot) => {
                drop(slot.insert_entry(entry(0)));
                self.shard_lens[shard].fetch_add(1, Relaxed);
                self.enqueue_and_evict(shard, inserted_at, key.owned());
            }
        }
    }

    /// Enqueues a new key, then evicts until the shard is within its capacity.
    fn enqueue_and_evict(&self, shard: usize, inserted_at: u64, key: K::Owned) {
        let mut queue = self.queues[shard].lock().unwrap_or_else(PoisonError::into_inner);
        queue.push_back((inserted_at, key));
        // Removed keys stay in the queue until they reach its front, so bound its length too.
        while self.shard_lens[shard].load(Relaxed) > self.shard_capacity
            || queue.len() > 2 * self.shard_capacity
        {
            let Some((inserted_at, key)) = queue.pop_front() else { return };
            let accessed = self.map.peek_with(&key, |_, entry| {
                let frequency = entry.frequency.load(Relaxed);
                entry.frequency.store(frequency.saturating_sub(1), Relaxed);
                (entry.inserted_at == inserted_at).then_some(frequency > 0)
            });
            match accessed.flatten() {
                Some(true) => queue.push_back((inserted_at, key)),
                Some(false)
                    if self.map.remove_if_sync(&key, |entry| entry.inserted_at == inserted_at) =>
                {
                    self.shard_lens[shard].fetch_sub(1, Relaxed);
                }
                _ => {}
            }
        }
    }
}

impl<K: Key, V: Value> Contender<K, V> for Candidate<K, V> {
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.read(key, Value::touch)
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.read(key, V::clone)
    }

    #[inline]
    fn fill(&self, key: &K, value: &V) {
        self.put(key, value, self.fence.load(Relaxed), false);
    }

    #[inline]
    fn overwrite(&self, key: &K, value: &V) {
        self.put(key, value, self.fence.fetch_add(1, Relaxed), true);
    }

    #[inline]
    fn remove(&self, key: &K) {
        let hash = self.hasher.hash_one(key.lookup());
        let stamp = self.fence.fetch_add(1, Relaxed) + 1;
        // Truncating the hash is harmless, as in `put`.
        self.stamps[(hash >> 40) as usize % STAMPS].fetch_max(stamp, Relaxed);
        if self.map.remove_sync(key.lookup()) {
            self.shard_lens[hash as usize % SHARDS].fetch_sub(1, Relaxed);
        }
    }

    fn resident(&self, _keys: &[K]) -> usize {
        self.map.len()
    }
}
