//! Upper bounds on cache speed: maps without eviction, and the benchmark loop without a lookup.

use std::collections::HashMap;

use super::super::hash::BuildWeftHasher;
use super::super::types::{Key, Value};
use super::{BuildResult, Capacity, Contender};

/// Builds a papaya map, presized so that resizing is not measured.
pub(super) fn papaya<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    let map = papaya::HashMap::builder()
        .capacity(capacity.entries)
        .hasher(BuildWeftHasher::new())
        .build();
    Ok(Box::new(Papaya::<K, V>(map)))
}

struct Papaya<K: Key, V: Value>(papaya::HashMap<K::Owned, V, BuildWeftHasher>);

impl<K: Key, V: Value> Contender<K, V> for Papaya<K, V> {
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.0.pin().get(key.lookup()).map(Value::touch)
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.0.pin().get(key.lookup()).cloned()
    }

    #[inline]
    fn fill(&self, key: &K, value: &V) {
        self.0.pin().insert(key.owned(), value.clone());
    }

    #[inline]
    fn overwrite(&self, key: &K, value: &V) {
        self.fill(key, value);
    }

    #[inline]
    fn remove(&self, key: &K) {
        self.0.pin().remove(key.lookup());
    }

    fn resident(&self, _keys: &[K]) -> usize {
        self.0.len()
    }
}

/// Builds scc's read-optimised map.
pub(super) fn hash_index<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    let map = scc::HashIndex::with_capacity_and_hasher(capacity.entries, BuildWeftHasher::new());
    Ok(Box::new(Index::<K, V>(map)))
}

struct Index<K: Key, V: Value>(scc::HashIndex<K::Owned, V, BuildWeftHasher>);

impl<K: Key, V: Value> Contender<K, V> for Index<K, V> {
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.0.peek_with(key.lookup(), |_, value| value.touch())
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.0.peek_with(key.lookup(), |_, value| value.clone())
    }

    #[inline]
    fn fill(&self, key: &K, value: &V) {
        self.0.insert_sync(key.owned(), value.clone()).ok();
    }

    #[inline]
    fn overwrite(&self, key: &K, value: &V) {
        match self.0.entry_sync(key.owned()) {
            scc::hash_index::Entry::Occupied(mut entry) => entry.update(value.clone()),
            scc::hash_index::Entry::Vacant(entry) => drop(entry.insert_entry(value.clone())),
        }
    }

    #[inline]
    fn remove(&self, key: &K) {
        self.0.remove_sync(key.lookup());
    }

    fn resident(&self, _keys: &[K]) -> usize {
        self.0.len()
    }
}

/// Builds a standard `HashMap`, which is read-only after preloading.
pub(super) fn plain<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    let map = HashMap::with_capacity_and_hasher(capacity.entries, BuildWeftHasher::new());
    Ok(Box::new(Plain::<K, V>(map)))
}

struct Plain<K: Key, V: Value>(HashMap<K::Owned, V, BuildWeftHasher>);

impl<K: Key, V: Value> Contender<K, V> for Plain<K, V> {
    fn preload(&mut self, keys: &[K], values: &[V]) {
        self.0.extend(keys.iter().map(Key::owned).zip(values.iter().cloned()));
    }

    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.0.get(key.lookup()).map(Value::touch)
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.0.get(key.lookup()).cloned()
    }

    /// The map is read-only after preloading, so `fill`, `overwrite` and `remove` do nothing.
    fn fill(&self, _key: &K, _value: &V) {}

    fn overwrite(&self, _key: &K, _value: &V) {}

    fn remove(&self, _key: &K) {}

    fn resident(&self, _keys: &[K]) -> usize {
        self.0.len()
    }
}

/// Builds a contender that only hashes the key, to measure the benchmark loop's overhead.
pub(super) fn driver<K: Key, V: Value>(_capacity: Capacity) -> BuildResult<K, V> {
    Ok(Box::new(Driver { hash: BuildWeftHasher::new() }))
}

struct Driver {
    hash: BuildWeftHasher,
}

impl<K: Key, V: Value> Contender<K, V> for Driver {
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        Some(self.hash.hash_key(key.bytes().as_ref()).to_le_bytes()[0])
    }

    /// Hashes the key. There is no value to clone.
    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        std::hint::black_box(self.hash.hash_key(key.bytes().as_ref()));
        None
    }

    fn fill(&self, _key: &K, _value: &V) {}

    fn overwrite(&self, _key: &K, _value: &V) {}

    fn remove(&self, _key: &K) {}

    fn resident(&self, _keys: &[K]) -> usize {
        0
    }
}
