//! Contender adapter for Weft's public cache API.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use tokio::runtime::{Builder, Runtime};
use weft::{Cache, CacheBuilder, Mesh};

use super::super::hash::CLUSTER;
use super::super::types::{Key, Value};
use super::loading::drive;
use super::{
    BuildResult, Capacity, Contender, ONE_DAY, SIZE_MEAN_BYTES, SharedFactory, size_of_entry,
};

/// The capacity that the guide sets beside `max_weight`.
const WEIGHTED_CAPACITY_MIN: usize = 100_000;

/// A Weft cache with the mesh and runtime that it needs.
struct WeftCache<V: Value> {
    cache: Cache<V>,
    _host: Arc<Host>,
}

/// A standalone mesh.
struct Host {
    mesh: Mesh,
    /// Keeps the mesh's background tasks running during measurement.
    _runtime: Runtime,
}

impl Host {
    fn start() -> anyhow::Result<Arc<Self>> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mesh =
            runtime.block_on(Mesh::standalone(CLUSTER).start()).context("cannot start Weft")?;
        Ok(Arc::new(Self { mesh, _runtime: runtime }))
    }
}

/// Starts a mesh, and returns a factory like [`with_ttl`] whose caches share it.
pub(super) fn in_one_mesh<K: Key, V: Value>() -> anyhow::Result<SharedFactory<K, V>> {
    let host = Host::start()?;
    Ok(Box::new(move |capacity| {
        build_in(Arc::clone(&host), capacity, |builder| builder.time_to_live(ONE_DAY))
    }))
}

/// Builds a cache without expiry in a standalone mesh.
pub(super) fn weft<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    build(capacity, |builder| builder)
}

/// Builds a cache with a time to live.
pub(super) fn with_ttl<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    build(capacity, |builder| builder.time_to_live(ONE_DAY))
}

/// Builds a cache with a time to live and a time to idle.
pub(super) fn with_idle<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    build(capacity, |builder| builder.time_to_live(ONE_DAY).time_to_idle(ONE_DAY))
}

/// Builds a cache whose writers drop removed values.
pub(super) fn with_drop_inline<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    build(capacity, |builder| builder.drop_inline(true))
}

/// Builds a cache with bounded staleness.
pub(super) fn with_max_staleness<K: Key, V: Value>(capacity: Capacity) -> BuildResult<K, V> {
    build(capacity, |builder| builder.max_staleness(ONE_DAY))
}

/// Builds a cache that reaches its weight limit well before its capacity.
pub(super) fn weighted(capacity: Capacity) -> BuildResult<u64, u64> {
    let max = capacity.entries as u64 * SIZE_MEAN_BYTES;
    let entries = WEIGHTED_CAPACITY_MIN.max(2 * capacity.entries);
    let weigh = |key: &[u8], _: &u64| size_of_entry(key);
    build(Capacity { entries, ..capacity }, |builder| builder.max_weight(max, weigh))
}

fn build<K: Key, V: Value>(
    capacity: Capacity,
    configure: impl FnOnce(CacheBuilder<V>) -> CacheBuilder<V>,
) -> BuildResult<K, V> {
    build_in(Host::start()?, capacity, configure)
}

fn build_in<K: Key, V: Value>(
    host: Arc<Host>,
    capacity: Capacity,
    configure: impl FnOnce(CacheBuilder<V>) -> CacheBuilder<V>,
) -> BuildResult<K, V> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    // Relaxed: the counter only needs to return distinct values.
    let namespace = format!("bench{}", NEXT.fetch_add(1, Ordering::Relaxed));
    // As in the other caches, entries expire only if the scenario asks for that.
    let builder = host.mesh.cache_builder(&namespace).time_to_live(Duration::MAX);
    let cache = configure(builder.capacity(capacity.entries)).build()?;
    Ok(Box::new(WeftCache { cache, _host: host }))
}

impl<K: Key, V: Value> Contender<K, V> for WeftCache<V> {
    #[inline]
    fn borrow(&self, key: &K) -> Option<u8> {
        self.cache.with(key.bytes(), |entry| entry.value().touch())
    }

    #[inline]
    fn cloned(&self, key: &K) -> Option<V> {
        self.cache.get(key.bytes())
    }

    #[inline]
    fn read_through(&self, key: &K) -> Option<V> {
        drive(self.cache.read_through(key.bytes(), async || Err(()))).ok()
    }

    #[inline]
    fn fill(&self, key: &K, value: &V) {
        self.cache.reserve(key.bytes()).fill(value.clone());
    }

    #[inline]
    fn load(&self, key: &K, loaded: V) -> V {
        let load = self.cache.get_or_load(key.bytes(), async move || Ok::<_, Infallible>(loaded));
        drive(load).expect("invariant: the key is short and the loader succeeds")
    }

    #[inline]
    fn overwrite(&self, key: &K, value: &V) {
        let write = self.cache.begin_write(key.bytes()).try_now();
        write.expect("invariant: a standalone mesh accepts every write").insert(value.clone());
    }

    #[inline]
    fn remove(&self, key: &K) {
        self.cache.invalidate(key.bytes()).local().expect("key should be within the length limit");
    }

    fn resident(&self, _keys: &[K]) -> usize {
        self.cache.len()
    }
}
