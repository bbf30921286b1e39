//! Counters of warm-ups, consistency checks and suppressed read errors.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft::status::Figure;

/// The counters of one cache.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) warm_ups: RunCounts,
    pub(super) checks: RunCounts,
    pub(super) errors_as_misses: AtomicU64,
}

impl Counts {
    pub(super) fn metrics(&self) -> [Figure; 5] {
        let Self { warm_ups, checks, errors_as_misses } = self;
        [
            ("weft_store_warm_ups_total", &warm_ups.finished, "Warm-ups, including failed ones."),
            ("weft_store_warm_ups_failed_total", &warm_ups.failed, "Warm-ups that failed."),
            (
                "weft_store_checks_total",
                &checks.finished,
                "Consistency checks, including failed ones.",
            ),
            ("weft_store_checks_failed_total", &checks.failed, "Consistency checks that failed."),
            (
                "weft_store_errors_as_misses_total",
                errors_as_misses,
                "Failed reads that were reported as misses.",
            ),
        ]
        .map(|(name, count, help)| (name, count.load(Relaxed), help))
    }
}

/// Counts the finished runs of one kind.
#[derive(Debug, Default)]
pub(super) struct RunCounts {
    finished: AtomicU64,
    failed: AtomicU64,
}

impl RunCounts {
    pub(super) fn record<T, E>(&self, result: &Result<T, E>) {
        self.finished.fetch_add(1, Relaxed);
        self.failed.fetch_add(result.is_err().into(), Relaxed);
    }
}
