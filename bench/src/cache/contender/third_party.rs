//! Contender adapters for third-party caches with eviction.

use foyer_memory::{CacheBuilder, EvictionConfig, LfuConfig, S3FifoConfig};
use quick_cache::UnitWeighter;

use super::super::hash::BuildWeftHasher;
use super::super::types::{Key, Value};
use super::{BuildResult, Capacity, Contender, ONE_DAY, SIZE_MEAN_BYTES, size_of_entry};

/// Builds moka's synchronous cache.
pub(super) fn moka<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    let cache = moka::sync::Cache::builder().max_capacity(capacity.entries as u64);
    Ok(Box::new(Moka::<K, V>(cache.build_with_hasher(BuildWeftHasher::new()))))
}

/// Builds moka's synchronous cache with a time to live.
pub(super) fn moka_with_ttl<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    let cache = moka::sync::Cache::builder().max_capacity(capacity.entries as u64);
    Ok(Box::new(Moka::<K, V>(
        cache.time_to_live(ONE_DAY).build_with_hasher(BuildWeftHasher::new()),
    )))
}

/// Builds moka's synchronous cache with a weight limit.
pub(super) fn moka_weighted(capacity: Capacity) -> BuildResult<u64, u64> {
    let cache = moka::sync::Cache::builder()
        .max_capacity(capacity.entries as u64 * SIZE_MEAN_BYTES)
        .weigher(|key: &u64, _: &u64| size_of_entry(&key.bytes()));
    Ok(Box::new(Moka::<u64, u64>(cache.build_with_hasher(BuildWeftHasher::new()))))
}

struct Moka<K: Key, V: Value>(moka::sync::Cache<K::Owned, V, BuildWeftHasher>);

impl<K: Key, V: Value> Contender<K, V> for Moka<K, V> {
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.0.get(key.lookup()).map(|value| value.touch())
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.0.get(key.lookup())
    }

    #[inline]
    fn fill(&self, key: &K, value: &V) {
        self.0.insert(key.owned(), value.clone());
    }

    #[inline]
    fn overwrite(&self, key: &K, value: &V) {
        self.fill(key, value);
    }

    #[inline]
    fn load(&self, key: &K, loaded: V) -> V {
        self.0.get_with(key.owned(), || loaded)
    }

    #[inline]
    fn remove(&self, key: &K) {
        self.0.invalidate(key.lookup());
    }

    /// Counts by iterating, because moka's own count omits pending operations.
    fn resident(&self, _keys: &[K]) -> usize {
        self.0.iter().count()
    }

    fn run_pending_tasks(&self) {
        self.0.run_pending_tasks();
    }
}

/// Builds quick_cache's concurrent cache.
pub(super) fn quick_cache<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    let cache = quick_cache::sync::Cache::with(
        capacity.entries,
        capacity.entries as u64,
        UnitWeighter,
        BuildWeftHasher::new(),
        quick_cache::sync::DefaultLifecycle::default(),
    );
    Ok(Box::new(Quick::<K, V>(cache)))
}

struct Quick<K: Key, V: Value>(
    quick_cache::sync::Cache<K::Owned, V, UnitWeighter, BuildWeftHasher>,
);

impl<K: Key, V: Value> Contender<K, V> for Quick<K, V> {
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.0.get(key.lookup()).map(|value| value.touch())
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.0.get(key.lookup())
    }

    #[inline]
    fn fill(&self, key: &K, value: &V) {
        self.0.insert(key.owned(), value.clone());
    }

    #[inline]
    fn overwrite(&self, key: &K, value: &V) {
        self.fill(key, value);
    }

    #[inline]
    fn remove(&self, key: &K) {
        self.0.remove(key.lookup());
    }

    fn resident(&self, _keys: &[K]) -> usize {
        self.0.len()
    }
}

/// Builds scc's bounded map.
pub(super) fn hash_cache<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    let cache =
        scc::HashCache::with_capacity_and_hasher(0, capacity.entries, BuildWeftHasher::new());
    Ok(Box::new(HashCache::<K, V>(cache)))
}

struct HashCache<K: Key, V: Value>(scc::HashCache<K::Owned, V, BuildWeftHasher>);

impl<K: Key, V: Value> Contender<K, V> for HashCache<K, V> {
    /// Uses `get_sync`, which marks the entry as accessed. With `read_sync`, eviction would ignore
    /// reads.
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.0.get_sync(key.lookup()).map(|entry| entry.get().touch())
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.0.get_sync(key.lookup()).map(|entry| entry.get().clone())
    }

    #[inline]
    fn fill(&self, key: &K, value: &V) {
        self.0.put_sync(key.owned(), value.clone()).ok();
    }

    #[inline]
    fn overwrite(&self, key: &K, value: &V) {
        match self.0.entry_sync(key.owned()) {
            scc::hash_cache::Entry::Occupied(mut entry) => drop(entry.put(value.clone())),
            scc::hash_cache::Entry::Vacant(entry) => drop(entry.put_entry(value.clone())),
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

/// Builds TinyUFO's default variant.
pub(super) fn tinyufo<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    Ok(Box::new(Ufo::<K, V>(tinyufo::TinyUfo::new(capacity.entries, capacity.entries))))
}

/// TinyUFO stores only key hashes, so it does not need owned keys.
struct Ufo<K: Key, V: Value>(tinyufo::TinyUfo<K, V>);

impl<K: Key, V: Value> Contender<K, V> for Ufo<K, V> {
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.0.get(key).map(|value| value.touch())
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.0.get(key)
    }

    #[inline]
    fn fill(&self, key: &K, value: &V) {
        self.0.put(*key, value.clone(), 1);
    }

    #[inline]
    fn overwrite(&self, key: &K, value: &V) {
        self.fill(key, value);
    }

    #[inline]
    fn remove(&self, key: &K) {
        self.0.remove(key);
    }

    fn resident(&self, keys: &[K]) -> usize {
        keys.iter().filter(|key| self.0.get(key).is_some()).count()
    }
}

/// Builds foyer with S3-FIFO eviction.
pub(super) fn foyer_s3fifo<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    foyer(capacity, S3FifoConfig::default().into())
}

/// Builds foyer with W-TinyLFU eviction.
pub(super) fn foyer_wtinylfu<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    foyer(capacity, LfuConfig::default().into())
}

fn foyer<K: Key, V: Value>(capacity: Capacity, policy: EvictionConfig) -> BuildResult<K, V> {
    let builder = CacheBuilder::new(capacity.entries)
        .with_eviction_config(policy)
        .with_hash_builder(BuildWeftHasher::new());
    // foyer defaults to eight shards and rejects more shards than entries.
    let builder = if capacity.single_shard || capacity.entries < 8 {
        builder.with_shards(1)
    } else {
        builder
    };
    Ok(Box::new(Foyer::<K, V>(builder.build())))
}

struct Foyer<K: Key, V: Value>(foyer_memory::Cache<K::Owned, V, BuildWeftHasher>);

impl<K: Key, V: Value> Contender<K, V> for Foyer<K, V> {
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.0.get(key.lookup()).map(|entry| entry.value().touch())
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.0.get(key.lookup()).map(|entry| entry.value().clone())
    }

    #[inline]
    fn fill(&self, key: &K, value: &V) {
        drop(self.0.insert(key.owned(), value.clone()));
    }

    #[inline]
    fn overwrite(&self, key: &K, value: &V) {
        self.fill(key, value);
    }

    #[inline]
    fn remove(&self, key: &K) {
        drop(self.0.remove(key.lookup()));
    }

    fn resident(&self, _keys: &[K]) -> usize {
        self.0.entries()
    }
}
