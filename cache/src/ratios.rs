//! Statistics that are derived from the counters of [`CacheStats`].

use crate::settings::CAPACITY_MAX;
use crate::stats::CacheStats;

/// More capacity is suggested if at least one lookup in this many is a capacity miss. A smaller
/// gain in hit rate seldom pays for twice the memory.
const LOOKUPS_PER_CAPACITY_MISS: u64 = 20;

impl CacheStats {
    /// Returns the fraction of lookups that found a value from this region:
    /// `(hits - federation_hits) / (hits + misses)`, or 0 before the first lookup.
    #[must_use]
    pub fn local_hit_rate(&self) -> f64 {
        ratio(self.hits.saturating_sub(self.federation_hits), self.lookups())
    }

    /// Returns the fraction of the remaining lookups that found a value from another region:
    /// `federation_hits / (federation_hits + misses)`, or 0 if there were none.
    #[must_use]
    pub fn federation_hit_rate(&self) -> f64 {
        ratio(self.federation_hits, self.federation_hits.saturating_add(self.misses))
    }

    /// Returns the hits per value received from another region:
    /// `federation_hits / federation_values`, or 0 before the first value.
    ///
    /// Below 1, values cross regions more often than this peer reads them.
    #[must_use]
    pub fn federation_efficiency(&self) -> f64 {
        ratio(self.federation_hits, self.federation_values)
    }

    /// Returns the fraction of key invalidations and pushed values from other peers that changed an
    /// entry: `(keys_matched + replaced) / (keys_received + pushed)`, or 1 if none has arrived.
    #[must_use]
    pub fn processing_efficiency(&self) -> f64 {
        match self.keys_received.saturating_add(self.pushed) {
            0 => 1.0,
            received => ratio(self.keys_matched.saturating_add(self.replaced), received).min(1.0),
        }
    }

    /// Returns twice the capacity if at least 5% of all lookups were
    /// [capacity misses](Self::capacity_misses), and otherwise `None`.
    ///
    /// `None` does not prove that the cache is large enough, because that counter is a lower bound.
    /// A cache with a weight limit also returns `None` if its capacity suffices for twice its
    /// entries; see [`suggested_max_weight`](Self::suggested_max_weight).
    #[must_use]
    pub fn suggested_capacity(&self) -> Option<u64> {
        let doubled = self.capacity.saturating_mul(2).min(CAPACITY_MAX as u64);
        let is_limit = self.weight_max.is_none() || self.entries > self.capacity / 2;
        (self.is_too_small() && is_limit && doubled > self.capacity).then_some(doubled)
    }

    /// Returns twice the weight limit if at least 5% of all lookups were
    /// [capacity misses](Self::capacity_misses) and the entries weigh more than half of the limit,
    /// and otherwise `None`.
    #[must_use]
    pub fn suggested_max_weight(&self) -> Option<u64> {
        self.weight_max.filter(|max| self.is_too_small() && self.weight > max / 2)?.checked_mul(2)
    }

    const fn is_too_small(&self) -> bool {
        let threshold = self.lookups().div_ceil(LOOKUPS_PER_CAPACITY_MISS);
        threshold > 0 && self.capacity_misses >= threshold
    }

    const fn lookups(&self) -> u64 {
        self.hits.saturating_add(self.misses)
    }
}

fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ratios(stats: &CacheStats) -> Vec<f64> {
        let (local, federation) = (stats.local_hit_rate(), stats.federation_hit_rate());
        let efficiencies = [stats.federation_efficiency(), stats.processing_efficiency()];
        [stats.hit_rate(), local, federation].into_iter().chain(efficiencies).collect()
    }

    #[test]
    fn ratios_are_exact_and_defined_without_activity() {
        assert_eq!(ratios(&CacheStats::default()), [0.0, 0.0, 0.0, 0.0, 1.0]);
        let stats = CacheStats {
            hits: 90,
            misses: 10,
            federation_hits: 40,
            federation_values: 16,
            keys_received: 30,
            keys_matched: 4,
            pushed: 20,
            replaced: 11,
            ..CacheStats::default()
        };
        assert_eq!(ratios(&stats), [0.9, 0.5, 0.8, 2.5, 0.3]);
    }

    #[test]
    fn suggested_capacity_starts_at_five_percent() {
        let suggest = |capacity, misses, capacity_misses| {
            CacheStats { capacity, misses, capacity_misses, ..CacheStats::default() }
                .suggested_capacity()
        };
        assert_eq!([suggest(64, 100, 4), suggest(64, 100, 5)], [None, Some(128)]);
        assert_eq!([suggest(64, 0, 0), suggest(CAPACITY_MAX as u64, 100, 100)], [None, None]);
    }
}
