//! What is counted, as callers see it.

use std::time::Duration;

use weft_proto::time::Times;

use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::Relaxed;

/// What a cache holds, and what it has done since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct CacheStats {
    /// Entries held now.
    pub entries: u64,
    /// The most entries it will hold.
    pub capacity: u64,
    /// Lookups that found a value.
    pub hits: u64,
    /// Lookups that found none.
    pub misses: u64,
    /// Values stored by a write.
    pub writes: u64,
    /// Writes whose value was not stored, because another or an invalidation came after they began.
    pub writes_overtaken: u64,
    /// Values stored by a fill: a load, or a reservation.
    pub fills: u64,
    /// Fills not stored, because an invalidation came after they began.
    pub fills_refused: u64,
    /// Entries removed by invalidations, local ones and those of other peers.
    pub invalidated: u64,
    /// Entries removed to make room.
    pub evictions: u64,
    /// Entries removed because their time was up, or because everything like them was invalidated.
    pub expired: u64,
    /// Changes of other peers that came with the new value: see `CacheBuilder::push` in `weft`.
    pub pushed: u64,
    /// Of these, how many values took the place of an older one here.
    pub replaced: u64,
    /// Loads that have ended, those among them that failed, and values that were shown though they were stale.
    pub loads: u64,
    /// See `loads`.
    pub loads_failed: u64,
    /// Those that another peer did: see `LoadingBuilder::once_per_cluster` in `weft`.
    pub loads_by_others: u64,
    /// How long they took.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub load_times: Times,
    /// See `loads`.
    pub stale: u64,
    /// How often everything was invalidated because more tags or prefixes were than are told apart:
    /// some tens of thousands of prefixes, or a million tags, within a fifth of a second.
    pub overflows: u64,
    /// Patterns that were invalidated as if only the part before their first wildcard stood there, because
    /// 64 others waited for a sweep, which takes a fifth of a second for a million entries.
    pub patterns_widened: u64,
    /// Grants and keep-alives of leases that had no effect here, because 65,536 others were alive. What was to
    /// hang on them is not stored.
    pub leases_refused: u64,
    /// What the entries weigh, if the namespace weighs them.
    pub weight: u64,
    /// Values that were removed and whose `Drop` has not run yet, where that is the application's
    /// code. When too many do, the cache stores nothing new.
    pub leaving: u64,
}

/// Loads, counted where they end.
#[derive(Default)]
pub(super) struct LoadCounts {
    /// By how long they took, as [`Times`] has them. No lock: in a fork it might be held for ever.
    ended: [AtomicU64; Times::BOUNDS.len() + 1],
    nanos: AtomicU64,
    failed: AtomicU64,
    by_others: AtomicU64,
    stale: AtomicU64,
}

impl LoadCounts {
    pub(super) fn ended(&self, failed: bool, after: Duration) {
        self.ended[Times::place_of(after)].fetch_add(1, Relaxed);
        self.nanos.fetch_add(u64::try_from(after.as_nanos()).unwrap_or(u64::MAX), Relaxed);
        self.failed.fetch_add(u64::from(failed), Relaxed);
    }

    pub(super) fn showed_stale(&self) {
        self.stale.fetch_add(1, Relaxed);
    }

    pub(super) fn was_by_other(&self) {
        self.by_others.fetch_add(1, Relaxed);
    }

    pub(super) fn tell(&self, stats: &mut CacheStats) {
        let Self { ended, nanos, failed, by_others, stale } = self;
        let counts = std::array::from_fn(|at| ended[at].load(Relaxed));
        stats.load_times = Times::of(counts, Duration::from_nanos(nanos.load(Relaxed)));
        stats.loads = stats.load_times.total().0;
        [stats.loads_failed, stats.loads_by_others, stats.stale] =
            [failed, by_others, stale].map(|count| count.load(Relaxed));
    }
}

impl CacheStats {
    /// `hits / (hits + misses)`, and 0 before there are any.
    #[must_use]
    pub fn hit_rate(&self) -> f64 {
        self.hits as f64 / self.hits.saturating_add(self.misses).max(1) as f64
    }

    /// All that is counted, as metrics: name, number and what it says. A field that is not here does not compile.
    /// Names that end in `_total` are counters, the others gauges.
    #[must_use]
    pub const fn figures(&self) -> [(&'static str, u64, &'static str); 22] {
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
            stale,
            weight,
            leaving,
            overflows,
            patterns_widened,
            leases_refused,
        } = self;
        [
            ("weft_cache_hits_total", hits, "Reads that found a value."),
            ("weft_cache_misses_total", misses, "Reads that found none."),
            ("weft_cache_writes_total", writes, "Values stored by writes."),
            (
                "weft_cache_writes_overtaken_total",
                writes_overtaken,
                "Writes overtaken by another or by an invalidation, and not stored.",
            ),
            ("weft_cache_fills_total", fills, "Values stored by loads."),
            (
                "weft_cache_fills_refused_total",
                fills_refused,
                "Loads overtaken by an invalidation and not stored.",
            ),
            ("weft_cache_invalidated_total", invalidated, "Values removed by invalidations."),
            ("weft_cache_evictions_total", evictions, "Values evicted for room."),
            ("weft_cache_expired_total", expired, "Values removed because their time was up."),
            ("weft_cache_pushed_total", pushed, "Changes that came with the new value."),
            (
                "weft_cache_replaced_total",
                replaced,
                "Older values replaced by what came with a change.",
            ),
            ("weft_cache_loads_total", loads, "Loads that have ended."),
            ("weft_cache_loads_failed_total", loads_failed, "Loads that failed."),
            ("weft_cache_loads_by_others_total", loads_by_others, "Loads that another peer did."),
            ("weft_cache_stale_total", stale, "Stale values that stood in for new ones."),
            (
                "weft_cache_overflows_total",
                overflows,
                "Times everything was invalidated: more tags or prefixes than are told apart.",
            ),
            (
                "weft_cache_patterns_widened_total",
                patterns_widened,
                "Patterns that took along all that begins as they do: too many came at once.",
            ),
            (
                "weft_cache_leases_refused_total",
                leases_refused,
                "Grants and keep-alives of leases for which there was no room.",
            ),
            ("weft_cache_entries", entries, "Values held."),
            ("weft_cache_limit_entries", capacity, "Most values that it holds."),
            ("weft_cache_values_leaving", leaving, "Values removed, whose Drop has not run yet."),
            ("weft_cache_weight", weight, "What the values weigh, where the cache weighs them."),
        ]
    }
}
