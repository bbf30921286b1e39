//! Cache statistics and the metrics derived from them.

use std::time::Duration;

use weft_proto::time::Times;

use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::Relaxed;

/// A snapshot of a cache's size and activity.
///
/// Counters are cumulative since the cache was created. They are summed shard by shard, so a
/// snapshot taken during concurrent writes is approximate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct CacheStats {
    /// Current number of entries, including expired or invalidated entries that the background
    /// sweep has not removed yet.
    pub entries: u64,
    /// Maximum number of entries.
    pub capacity: u64,
    /// Lookups that found a value.
    pub hits: u64,
    /// Lookups that found no value.
    pub misses: u64,
    /// Hits on a value that was written in another region, and was pushed or replicated to this
    /// one. A subset of [`hits`](Self::hits).
    pub federation_hits: u64,
    /// Fills of a key that had recently been evicted, which a larger capacity or weight limit
    /// might have avoided. A subset of [`fills`](Self::fills).
    ///
    /// This is a lower bound. The cache remembers only the keys that it evicted soon after storing
    /// them, for 1.5 times as many evictions as it has entries.
    pub capacity_misses: u64,
    /// Current number of keys that exceed the threshold of their [`HotTtl`](crate::HotTtl), whether
    /// or not they are cached.
    pub hot_keys: u64,
    /// Values stored by writes.
    pub writes: u64,
    /// Writes whose value was not stored because another write or an invalidation arrived after
    /// they began.
    pub writes_overtaken: u64,
    /// Values stored by fills, that is, by loads or reservations.
    pub fills: u64,
    /// Fills that were not stored because an invalidation arrived after they began.
    pub fills_refused: u64,
    /// Entries removed by key invalidations, whether local or from other peers.
    ///
    /// Entries removed by bulk invalidations are counted in [`expired`](Self::expired).
    pub invalidated: u64,
    /// Entries evicted to stay within the capacity or the weight limit.
    pub evictions: u64,
    /// Entries removed by the background sweep because they expired or were covered by a bulk
    /// invalidation (of a tag, a prefix, a pattern or the whole namespace).
    pub expired: u64,
    /// Invalidations from other peers that carried the new value. See `CacheBuilder::push` in
    /// `weft`.
    pub pushed: u64,
    /// Pushed values that replaced an older cached value. A subset of [`pushed`](Self::pushed).
    pub replaced: u64,
    /// Values from other regions that were stored: pushed values, and replicated values when they
    /// are first read.
    pub federation_values: u64,
    /// Key invalidations received from other peers, excluding cascades and pushed values.
    pub keys_received: u64,
    /// Entries that those invalidations removed or marked as stale.
    pub keys_matched: u64,
    /// Times that a consistency check found an entry to differ from its source, or an audit found
    /// it to differ from other peers' copies. An entry that stays wrong is counted by every check.
    pub violations: u64,
    /// Loads that have finished, including failed loads.
    pub loads: u64,
    /// Loads that failed. A subset of [`loads`](Self::loads).
    pub loads_failed: u64,
    /// Loads whose value was supplied by another peer. See `LoadingBuilder::once_per_cluster` in
    /// `weft`.
    pub loads_by_others: u64,
    /// Histogram of load durations. Not serialized.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub load_times: Times,
    /// Stale values served in place of fresh ones.
    pub stale: u64,
    /// Times the whole cache was invalidated because there were too many pending tag or prefix
    /// invalidations to track.
    ///
    /// This takes tens of thousands of prefixes, or about a million tags, before the background
    /// sweep completes.
    pub overflows: u64,
    /// Pattern invalidations that were widened to their literal prefix (the part before the first
    /// wildcard) because 64 other patterns were waiting for the background sweep.
    pub patterns_widened: u64,
    /// Lease grants and keep-alives that this cache rejected because it already had 65,536 active
    /// leases. Entries attached to a rejected lease are not stored.
    pub leases_refused: u64,
    /// Total weight of the entries, or 0 if the cache has no weigher.
    pub weight: u64,
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(crate) weight_max: Option<u64>,
    /// Removed values whose `Drop` has not run yet, for value types whose `Drop` runs application
    /// code. While this backlog is too large, the cache stores no new values.
    pub leaving: u64,
}

/// Load statistics, updated when a load finishes.
#[derive(Default)]
pub(super) struct LoadCounters {
    /// Histogram of load durations, with the buckets of [`Times`]. Atomics are used because a lock
    /// could stay locked forever in a forked child.
    durations: [AtomicU64; Times::BOUNDS.len() + 1],
    nanos: AtomicU64,
    failed: AtomicU64,
    by_others: AtomicU64,
    stale: AtomicU64,
}

impl LoadCounters {
    #[inline]
    pub(super) fn record_load(&self, failed: bool, elapsed: Duration) {
        self.durations[Times::place_of(elapsed)].fetch_add(1, Relaxed);
        self.nanos.fetch_add(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX), Relaxed);
        if failed {
            self.failed.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn record_stale(&self) {
        self.stale.fetch_add(1, Relaxed);
    }

    pub(super) fn record_peer_load(&self) {
        self.by_others.fetch_add(1, Relaxed);
    }

    pub(super) fn write_to(&self, stats: &mut CacheStats) {
        let Self { durations, nanos, failed, by_others, stale } = self;
        let counts = std::array::from_fn(|index| durations[index].load(Relaxed));
        stats.load_times = Times::of(counts, Duration::from_nanos(nanos.load(Relaxed)));
        stats.loads = stats.load_times.total().0;
        [stats.loads_failed, stats.loads_by_others, stats.stale] =
            [failed, by_others, stale].map(|count| count.load(Relaxed));
    }
}

impl CacheStats {
    /// Returns `hits / (hits + misses)`, or 0 before the first lookup.
    #[must_use]
    pub fn hit_rate(&self) -> f64 {
        self.hits as f64 / self.hits.saturating_add(self.misses).max(1) as f64
    }

    /// Returns the statistics as `(metric name, value, description)` tuples.
    ///
    /// Names that end in `_total` are counters, and the others are gauges. It omits the
    /// [`load_times`](Self::load_times) histogram, which `Metrics::families` in `weft` exports.
    #[doc(alias = "metrics")]
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "a table with a row for each metric")]
    pub fn figures(&self) -> Vec<(&'static str, u64, &'static str)> {
        let &Self {
            entries,
            capacity,
            hits,
            misses,
            writes,
            writes_overtaken,
            fills,
            fills_refused,
            invalidated,
            evictions,
            expired,
            pushed,
            replaced,
            loads,
            loads_failed,
            loads_by_others,
            load_times: _,
            federation_values,
            keys_received,
            keys_matched,
            violations,
            federation_hits,
            capacity_misses,
            hot_keys,
            stale,
            weight,
            weight_max: _,
            leaving,
            overflows,
            patterns_widened,
            leases_refused,
        } = self;
        vec![
            ("weft_cache_hits_total", hits, "Lookups that found a value."),
            ("weft_cache_misses_total", misses, "Lookups that found no value."),
            ("weft_cache_writes_total", writes, "Values stored by writes."),
            (
                "weft_cache_writes_overtaken_total",
                writes_overtaken,
                "Writes not stored because of a concurrent write or invalidation.",
            ),
            ("weft_cache_fills_total", fills, "Values stored by loads and reservations."),
            (
                "weft_cache_fills_refused_total",
                fills_refused,
                "Loaded values not stored because of a concurrent invalidation.",
            ),
            ("weft_cache_invalidated_total", invalidated, "Entries removed by key invalidations."),
            (
                "weft_cache_evictions_total",
                evictions,
                "Entries evicted to stay within the capacity or weight limit.",
            ),
            (
                "weft_cache_expired_total",
                expired,
                "Entries removed after expiry or a bulk invalidation.",
            ),
            (
                "weft_cache_pushed_total",
                pushed,
                "Invalidations received that carried the new value.",
            ),
            (
                "weft_cache_replaced_total",
                replaced,
                "Cached values replaced by a newer pushed value.",
            ),
            ("weft_cache_loads_total", loads, "Loads that finished, including failed loads."),
            ("weft_cache_loads_failed_total", loads_failed, "Loads that failed."),
            (
                "weft_cache_loads_by_others_total",
                loads_by_others,
                "Loads whose value was supplied by another peer.",
            ),
            ("weft_cache_stale_total", stale, "Stale values served in place of fresh ones."),
            (
                "weft_cache_overflows_total",
                overflows,
                "Full invalidations caused by too many pending tag or prefix invalidations.",
            ),
            (
                "weft_cache_patterns_widened_total",
                patterns_widened,
                "Pattern invalidations widened to their prefix because too many were pending.",
            ),
            (
                "weft_cache_leases_refused_total",
                leases_refused,
                "Lease grants and keep-alives rejected at the limit of active leases.",
            ),
            ("weft_cache_entries", entries, "Current number of entries."),
            ("weft_cache_limit_entries", capacity, "Maximum number of entries."),
            ("weft_cache_values_leaving", leaving, "Removed values whose Drop has not run yet."),
            ("weft_cache_weight", weight, "Total weight of the entries, or 0 without a weigher."),
            (
                "weft_cache_federation_hits_total",
                federation_hits,
                "Hits on a value that was pushed or replicated from another region.",
            ),
            (
                "weft_cache_federation_values_total",
                federation_values,
                "Values from other regions that were stored.",
            ),
            (
                "weft_cache_capacity_misses_total",
                capacity_misses,
                "Loads of a recently evicted key.",
            ),
            (
                "weft_cache_hot_keys",
                hot_keys,
                "Keys that currently exceed the threshold of a hot_ttl setting.",
            ),
            (
                "weft_cache_keys_received_total",
                keys_received,
                "Key invalidations received from other peers.",
            ),
            (
                "weft_cache_keys_matched_total",
                keys_matched,
                "Entries removed or marked stale by key invalidations from other peers.",
            ),
            (
                "weft_cache_violations_total",
                violations,
                "Times that a consistency check found an entry to differ from its source.",
            ),
        ]
    }
}
