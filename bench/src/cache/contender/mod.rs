//! The caches under comparison ("contenders"), behind a common trait.
//!
//! Each contender is used as its documentation recommends, with default settings except for
//! capacity and hasher. The benchmark loop is monomorphised per contender, so the trait adds no
//! per-operation cost.

mod bounds;
mod candidate;
mod third_party;
mod weft_adapter;

use super::slice::{Plan, Slice, Storm};
use super::types::{Key, Value};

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
    /// Inserts a value that was loaded after a miss.
    fn fill(&self, key: &K, value: &V);
    /// Inserts a value, replacing any existing one.
    fn overwrite(&self, key: &K, value: &V);
    /// Removes an entry.
    fn remove(&self, key: &K);
    /// Returns the actual number of entries, which may exceed the capacity. Contenders that cannot
    /// count their entries look up each of `keys`.
    fn resident(&self, keys: &[K]) -> usize;
    /// Completes any deferred maintenance.
    fn settle(&self) {}
}

/// A contender together with the benchmark loops monomorphised for it.
pub(crate) trait Driven<K: Key, V: Value>: Contender<K, V> {
    /// Runs one timed slice.
    fn slice(&self, plan: &Plan<'_, K, V>) -> Slice;
    /// Runs one reader thread concurrently with one thread that removes entries.
    fn storm(&self, plan: &Plan<'_, K, V>, removes_per_second: u64) -> Storm;
    /// Replays a trace on one thread, filling after each miss. Returns the number of hits.
    fn replay(&self, trace: &[u32], key: fn(u32) -> K, value: &V) -> u64;
}

impl<K: Key, V: Value, C: Contender<K, V>> Driven<K, V> for C {
    fn slice(&self, plan: &Plan<'_, K, V>) -> Slice {
        super::slice::run(self, plan)
    }

    fn storm(&self, plan: &Plan<'_, K, V>, removes_per_second: u64) -> Storm {
        super::slice::storm(self, plan, removes_per_second)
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
    Ours,
    /// A third-party cache with eviction.
    Peer,
    /// A prototype of an alternative design for Weft's cache.
    Candidate,
    /// A map that accepts writes but never evicts.
    Map,
    /// A contender that supports only reads.
    ReadOnly,
}

/// An empty contender, or the error that prevented building it.
pub(crate) type Made<K, V> = anyhow::Result<Box<dyn Driven<K, V>>>;

/// Builds a contender with the given capacity.
pub(crate) type Make<K, V> = fn(Capacity) -> Made<K, V>;

/// Sizing options for a contender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// Maximum number of entries.
    pub(crate) entries: usize,
    /// Use one shard if the contender allows it, so that hit ratios reflect only the eviction
    /// policy.
    pub(crate) undivided: bool,
}

/// A contender's name, category and constructor.
pub(crate) struct Entrant<K: Key, V: Value> {
    /// The name shown in reports.
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) make: Make<K, V>,
}

/// Weft with default settings.
pub(crate) const WEFT: &str = "weft";
/// Weft with a time to live.
pub(crate) const WITH_TTL: &str = "weft+ttl";
/// Weft with a time to live and a time to idle.
pub(crate) const WITH_IDLE: &str = "weft+ttl+idle";
/// Weft with bounded staleness.
pub(crate) const WITH_MAX_STALENESS: &str = "weft+max_stale";
/// The upper bound that read throughput is compared with.
pub(crate) const PLAIN: &str = "HashMap";

/// Returns all contenders in report order.
#[must_use]
pub(crate) fn all<K: Key, V: Value>() -> Vec<Entrant<K, V>> {
    use Kind::{Candidate, Map, Ours, Peer, ReadOnly};
    let row = |name, kind, make| Entrant { name, kind, make };
    vec![
        row(WEFT, Ours, weft_adapter::weft as Make<K, V>),
        row("moka", Peer, third_party::moka),
        row("quick_cache", Peer, third_party::quick_cache),
        row("scc::HashCache", Peer, third_party::hash_cache),
        row("TinyUFO", Peer, third_party::tinyufo),
        row("foyer-s3fifo", Peer, third_party::foyer_s3fifo),
        row("foyer-wtinylfu", Peer, third_party::foyer_wtinylfu),
        row("HashIndex+entries", Candidate, candidate::hash_index),
        row("papaya", Map, bounds::papaya),
        row("scc::HashIndex", Map, bounds::hash_index),
        row(PLAIN, ReadOnly, bounds::plain),
        row("driver", ReadOnly, bounds::driver),
    ]
}

/// Returns Weft with and without each setting that adds a check to a hit.
#[must_use]
pub(crate) fn forms<K: Key, V: Value>() -> Vec<Entrant<K, V>> {
    let row = |name, make| Entrant { name, kind: Kind::Ours, make };
    vec![
        row(WEFT, weft_adapter::weft as Make<K, V>),
        row(WITH_TTL, weft_adapter::with_ttl),
        row(WITH_IDLE, weft_adapter::with_idle),
        row(WITH_MAX_STALENESS, weft_adapter::with_max_staleness),
    ]
}

/// Returns a description of each contender, for inclusion in the results.
#[must_use]
pub(crate) fn legend() -> Vec<(&'static str, &'static str)> {
    vec![
        (WEFT, "weft::Cache through its public API"),
        ("moka", "moka::sync::Cache 0.12, W-TinyLFU; clones on a hit"),
        ("quick_cache", "quick_cache::sync::Cache 0.7; clones on a hit"),
        ("scc::HashCache", "scc 3, 32-way LRU; rounds its capacity up to a power of two"),
        ("TinyUFO", "TinyUFO 0.9, default (fast) variant, built-in hasher; clones on a hit"),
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
    ]
}

#[cfg(test)]
mod tests;
