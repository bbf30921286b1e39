//! The caches under comparison ("contenders"), behind a common trait.
//!
//! Each contender is used as its documentation recommends, with default settings except for
//! capacity and hasher. The benchmark loop is monomorphised per contender, so the trait adds no
//! per-operation cost.

mod bounds;
mod candidate;
mod loading;
pub(super) mod slice;
mod third_party;
mod weft_adapter;

use std::time::Duration;

use self::slice::{Plan, SliceResult, StormResult};
use super::types::{Key, Text, Value};

/// Weft's capacity if none is set.
pub(crate) const DEFAULT_CAPACITY: usize = 1_000_000;

/// Long enough that nothing expires during a run, so that only the expiry checks are measured.
const ONE_DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The mean of [`size_of_entry`].
const SIZE_MEAN_BYTES: u64 = 4_080;

/// A cache of keys `K` and values `V`.
pub(crate) trait Contender<K: Key, V: Value>: Sync {
    /// Inserts entries before measurement starts.
    fn preload(&mut self, keys: &[K], values: &[V]) {
        for (key, value) in keys.iter().zip(values) {
            self.fill(key, value);
        }
    }
    /// Reads a value, without cloning it if the contender allows that, and returns one of its
    /// bytes.
    fn borrow(&self, key: &K) -> Option<u8>;
    /// Returns a handle to the value that outlives the entry.
    fn cloned(&self, key: &K) -> Option<V>;
    /// Like `cloned`, but Weft uses the call of the README's example, with a loader that fails.
    #[inline]
    fn read_through(&self, key: &K) -> Option<V> {
        self.cloned(key)
    }
    /// Inserts a value that was loaded after a miss.
    fn fill(&self, key: &K, value: &V);
    /// Returns a handle to the value, after storing `loaded` if the key is missing. The contenders
    /// of [`loading()`] use their single-flight calls.
    fn load(&self, key: &K, loaded: V) -> V {
        self.cloned(key).unwrap_or_else(|| {
            self.fill(key, &loaded);
            loaded
        })
    }
    /// Inserts a value, replacing any existing one.
    fn overwrite(&self, key: &K, value: &V);
    /// Removes an entry.
    fn remove(&self, key: &K);
    /// Returns the actual number of entries, which may exceed the capacity. Contenders that cannot
    /// count their entries look up each of `keys`.
    fn resident(&self, keys: &[K]) -> usize;
    /// Completes any deferred maintenance.
    fn run_pending_tasks(&self) {}
}

/// A contender together with the benchmark loops monomorphised for it.
pub(crate) trait Benchmark<K: Key, V: Value>: Contender<K, V> {
    /// Runs one timed slice.
    fn slice(&self, plan: &Plan<'_, K, V>) -> SliceResult;
    /// Runs one reader thread concurrently with one thread that removes entries.
    fn storm(&self, plan: &Plan<'_, K, V>, removes_per_second: u64) -> StormResult;
    /// Replays a trace on one thread, filling after each miss. Returns the number of hits.
    fn replay(&self, trace: &[u32], key: fn(u32) -> K, value: &V) -> u64;
}

impl<K: Key, V: Value, C: Contender<K, V>> Benchmark<K, V> for C {
    fn slice(&self, plan: &Plan<'_, K, V>) -> SliceResult {
        slice::run(self, plan)
    }

    fn storm(&self, plan: &Plan<'_, K, V>, removes_per_second: u64) -> StormResult {
        slice::storm(self, plan, removes_per_second)
    }

    fn replay(&self, trace: &[u32], key: fn(u32) -> K, value: &V) -> u64 {
        let mut hits = 0;
        for &access in trace {
            let key = key(access);
            if self.borrow(&key).is_some() {
                hits += 1;
            } else {
                self.fill(&key, value);
            }
        }
        hits
    }
}

/// The category of a contender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Weft.
    Weft,
    /// A third-party cache with eviction.
    Competitor,
    /// A prototype of an alternative design for Weft's cache.
    Prototype,
    /// A map that accepts writes but never evicts.
    Map,
    /// A contender that supports only reads.
    ReadOnly,
}

/// An empty contender, or the error that prevented building it.
pub(crate) type BuildResult<K, V> = anyhow::Result<Box<dyn Benchmark<K, V>>>;

/// Builds a contender with the given capacity.
pub(crate) type Factory<K, V> = fn(Capacity) -> BuildResult<K, V>;

/// Builds contenders that share what an application has only once.
pub(crate) type SharedFactory<K, V> = Box<dyn Fn(Capacity) -> BuildResult<K, V>>;

/// Sizing options for a contender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// Maximum number of entries.
    pub(crate) entries: usize,
    /// Use one shard if the contender allows it, so that hit ratios reflect only the eviction
    /// policy.
    pub(crate) single_shard: bool,
}

/// A contender's name, category and constructor.
pub(crate) struct ContenderSpec<K: Key, V: Value> {
    /// The name shown in reports.
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) build: Factory<K, V>,
}

/// Weft with default settings.
pub(crate) const WEFT: &str = "weft";
/// A second cache like [`WEFT`], which shows how far equal contenders differ.
pub(crate) const COPY: &str = "weft-copy";
/// Weft whose writers drop removed values.
pub(crate) const WITH_DROP_INLINE: &str = "weft+drop_inline";
/// The fastest competitor that keeps to its capacity.
pub(crate) const QUICK: &str = "quick_cache";
/// Weft with a time to live.
pub(crate) const WITH_TTL: &str = "weft+ttl";
/// Weft with a time to live and a time to idle.
pub(crate) const WITH_IDLE: &str = "weft+ttl+idle";
/// Weft with bounded staleness.
pub(crate) const WITH_MAX_STALENESS: &str = "weft+max_stale";
/// Weft and moka, limited by the total size of their entries.
pub(crate) const WEIGHTED: [&str; 2] = ["weft+weight", "moka+weight"];
/// The upper bound that read throughput is compared with.
pub(crate) const PLAIN: &str = "HashMap";

/// Returns all contenders in report order.
#[must_use]
pub(crate) fn all<K: Key, V: Value>() -> Vec<ContenderSpec<K, V>> {
    use Kind::{Competitor, Map, Prototype, ReadOnly, Weft};
    let spec = |name, kind, build| ContenderSpec { name, kind, build };
    vec![
        spec(WEFT, Weft, weft_adapter::weft as Factory<K, V>),
        spec("moka", Competitor, third_party::moka),
        spec(QUICK, Competitor, third_party::quick_cache),
        spec("scc::HashCache", Competitor, third_party::hash_cache),
        spec("TinyUFO", Competitor, third_party::tinyufo),
        spec("foyer-s3fifo", Competitor, third_party::foyer_s3fifo),
        spec("foyer-wtinylfu", Competitor, third_party::foyer_wtinylfu),
        spec("HashIndex+entries", Prototype, candidate::hash_index),
        spec("papaya", Map, bounds::papaya),
        spec("scc::HashIndex", Map, bounds::hash_index),
        spec(PLAIN, ReadOnly, bounds::plain),
        spec("driver", ReadOnly, bounds::driver),
    ]
}

/// Returns Weft with and without each setting that adds a check to a hit.
#[must_use]
pub(crate) fn weft_variants<K: Key, V: Value>() -> Vec<ContenderSpec<K, V>> {
    let spec = |name, build| ContenderSpec { name, kind: Kind::Weft, build };
    vec![
        spec(WEFT, weft_adapter::weft as Factory<K, V>),
        spec(WITH_TTL, weft_adapter::with_ttl),
        spec(WITH_IDLE, weft_adapter::with_idle),
        spec(WITH_MAX_STALENESS, weft_adapter::with_max_staleness),
    ]
}

/// Returns the caches that have single-flight loads. All but quick_cache, which has no expiry, get
/// a time to live.
#[must_use]
pub(crate) fn loading<V: Value>() -> Vec<ContenderSpec<Text, V>> {
    let spec = |name, kind, build| ContenderSpec { name, kind, build };
    vec![
        spec(WEFT, Kind::Weft, weft_adapter::with_ttl as Factory<Text, V>),
        spec("moka", Kind::Competitor, third_party::moka_with_ttl),
        spec(QUICK, Kind::Competitor, loading::quick_cache),
    ]
}

/// Returns a factory for the contender of [`loading()`] that has this name. Weft's caches share one
/// mesh, which starts now.
pub(crate) fn shared_factory<V: Value>(name: &str) -> anyhow::Result<SharedFactory<Text, V>> {
    match loading().into_iter().find(|spec| spec.name == name) {
        Some(spec) if spec.kind == Kind::Weft => weft_adapter::in_one_mesh(),
        Some(spec) => Ok(Box::new(spec.build)),
        None => anyhow::bail!("no cache is named {name:?}"),
    }
}

/// Returns the contenders for values of an application's type.
#[must_use]
pub(crate) fn for_structs<K: Key, V: Value>() -> Vec<ContenderSpec<K, V>> {
    let spec = |name, kind, build| ContenderSpec { name, kind, build };
    vec![
        spec(WEFT, Kind::Weft, weft_adapter::weft as Factory<K, V>),
        spec(WITH_DROP_INLINE, Kind::Weft, weft_adapter::with_drop_inline),
        spec("moka", Kind::Competitor, third_party::moka),
        spec(QUICK, Kind::Competitor, third_party::quick_cache),
    ]
}

/// Returns the caches whose weight limit suffices for the given number of entries of average size.
#[must_use]
pub(crate) fn weighted() -> [ContenderSpec<u64, u64>; 2] {
    [
        ContenderSpec { name: WEIGHTED[0], kind: Kind::Weft, build: weft_adapter::weighted },
        ContenderSpec {
            name: WEIGHTED[1],
            kind: Kind::Competitor,
            build: third_party::moka_weighted,
        },
    ]
}

/// Returns a power of two from 128 bytes to 16 KiB. The traces have no sizes, so this is a hash of
/// the key, and unrelated to its popularity.
fn size_of_entry(key: &[u8]) -> u32 {
    let mix = |hash: u64, &byte| {
        (hash ^ hash >> 29 ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    };
    128 << (key.iter().fold(1, mix) >> 61)
}

/// Returns a description of each contender, for inclusion in the results.
#[must_use]
pub(crate) fn legend() -> Vec<(&'static str, &'static str)> {
    vec![
        (WEFT, "weft::Cache through its public API"),
        ("moka", "moka::sync::Cache 0.12, W-TinyLFU; clones on a hit"),
        ("quick_cache", "quick_cache::sync::Cache 1.0; clones on a hit"),
        ("scc::HashCache", "scc 3, 32-way LRU; rounds its capacity up to a power of two"),
        ("TinyUFO", "TinyUFO 0.10, default (fast) variant, built-in hasher; clones on a hit"),
        ("foyer-s3fifo", "foyer-memory 0.22, S3-FIFO; a hit returns a reference-counted handle"),
        (
            "foyer-wtinylfu",
            "foyer-memory 0.22, W-TinyLFU; a hit returns a reference-counted handle",
        ),
        ("HashIndex+entries", "prototype: Weft's entries and invalidation fence on scc::HashIndex"),
        ("papaya", "papaya 0.2, presized; upper bound (no eviction)"),
        ("scc::HashIndex", "scc 3; upper bound (no eviction)"),
        (PLAIN, "std::collections::HashMap; upper bound (read-only)"),
        ("driver", "benchmark loop and one key hash; upper bound (no lookup)"),
        (WEIGHTED[0], "weft::Cache with max_weight; entries of 128 bytes to 16 KiB"),
        (WEIGHTED[1], "moka with a weigher; entries of 128 bytes to 16 KiB"),
    ]
}

#[cfg(test)]
mod tests;
