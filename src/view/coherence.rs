//! Statistics that are derived from the counters of all caches of a peer.

use super::metrics::Metrics;

impl Metrics {
    /// Returns the number of times that a consistency check found an entry of an open cache to
    /// differ from its source. See [`CacheStats::violations`](crate::CacheStats::violations).
    #[must_use]
    pub fn coherence_violations(&self) -> u64 {
        self.caches.iter().map(|(_, stats)| stats.violations).sum()
    }

    /// Returns `1 - coherence_violations / records_issued`, but at least 0.
    ///
    /// A peer that has published nothing returns 1 until the first violation, and then 0.
    #[must_use]
    pub fn coherence_efficiency(&self) -> f64 {
        (1.0 - self.coherence_violations() as f64 / self.records_issued.max(1) as f64).max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use weft_cache::CacheStats;

    use super::*;

    #[test]
    fn coherence_efficiency_is_exact_and_stays_in_range() {
        let efficiency = |records_issued, violations| {
            let mut stats = CacheStats::default();
            stats.violations = violations;
            let caches = vec![("a".into(), stats), ("b".into(), stats)];
            Metrics { records_issued, caches, ..Metrics::default() }.coherence_efficiency()
        };
        let cases = [(0, 0), (0, 1), (8, 1), (8, 5)];
        let found =
            Vec::from_iter(cases.map(|(records, violations)| efficiency(records, violations)));
        assert_eq!(found, [1.0, 0.0, 0.75, 0.0]);
    }
}
