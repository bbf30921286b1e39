//! Rates of a peer's counters, measured on that peer's own clock.

use std::collections::BTreeMap;

use weft::inspect::{Counters, Summary};

/// A shorter interval than this would magnify the age of the counters, so it is skipped.
const INTERVAL_MIN_MS: u64 = 500;

/// The increase of a peer's [`Counters`] per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Flow {
    pub(super) issued: f64,
    pub(super) applied: f64,
    hits: f64,
    misses: f64,
}

impl Flow {
    pub(super) fn between(earlier: &Counters, later: &Counters, interval_ms: u64) -> Self {
        Self {
            issued: rate(earlier.issued, later.issued, interval_ms),
            applied: rate(earlier.applied, later.applied, interval_ms),
            hits: rate(earlier.hits, later.hits, interval_ms),
            misses: rate(earlier.misses, later.misses, interval_ms),
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            issued: self.issued + other.issued,
            applied: self.applied + other.applied,
            hits: self.hits + other.hits,
            misses: self.misses + other.misses,
        }
    }

    pub(super) fn hit_ratio(self) -> Option<f64> {
        hit_ratio(self.hits, self.misses)
    }
}

/// The rates of one peer, and the counters that its next rates are measured from.
#[derive(Debug, Default)]
pub(super) struct Rates {
    pub(super) flow: Option<Flow>,
    /// The lookups and invalidated entries per second, by namespace.
    pub(super) caches: BTreeMap<String, (f64, f64)>,
    base: Option<(u64, Counters)>,
    base_caches: BTreeMap<String, (u64, u64)>,
}

impl Rates {
    /// Returns the rates up to `summary`, which must come from the same generation of the peer.
    pub(super) fn update(self, summary: &Summary) -> Self {
        let interval = self.base.map(|(uptime_ms, _)| summary.uptime_ms.saturating_sub(uptime_ms));
        if interval.is_some_and(|ms| ms < INTERVAL_MIN_MS) {
            return self;
        }
        let counters = summary.caches.iter().map(|cache| {
            (cache.namespace.clone(), (cache.hits.saturating_add(cache.misses), cache.invalidated))
        });
        let base_caches: BTreeMap<_, _> = counters.collect();
        let caches = base_caches.iter().filter_map(|(namespace, later)| {
            let (earlier, ms) = (self.base_caches.get(namespace)?, interval?);
            Some((namespace.clone(), (rate(earlier.0, later.0, ms), rate(earlier.1, later.1, ms))))
        });
        let flow = |((_, earlier), ms)| Flow::between(&earlier, &summary.counters, ms);
        Self {
            flow: self.base.zip(interval).map(flow),
            caches: caches.collect(),
            base: Some((summary.uptime_ms, summary.counters)),
            base_caches,
        }
    }
}

/// A counter decreases when a cache is closed, which gives a rate of zero.
fn rate(earlier: u64, later: u64, interval_ms: u64) -> f64 {
    later.saturating_sub(earlier) as f64 * 1_000.0 / interval_ms.max(1) as f64
}

pub(super) fn hit_ratio(hits: f64, misses: f64) -> Option<f64> {
    (hits + misses > 0.0).then(|| hits / (hits + misses))
}
