//! Latency histograms, percentiles and medians.

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::task::Quantiles;

/// Significant digits kept of each latency, which limits the error to 0.1 %.
const PRECISION_DIGITS: u8 = 3;
/// One hour, which is longer than any run.
const LATENCY_NANOS_MAX: u64 = 3_600 * 1_000_000_000;
pub(crate) const NANOS_PER_MICRO: f64 = 1_000.0;

/// Returns an empty histogram for latencies of up to one hour, in nanoseconds.
#[must_use]
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, PRECISION_DIGITS)
        .expect("invariant: valid bounds and precision")
}

/// Rounds to `digits` decimal places, to drop precision that a measurement does not have.
pub(crate) fn rounded(value: f64, digits: i32) -> f64 {
    let scale = 10_f64.powi(digits);
    (value * scale).round() / scale
}

/// Converts a count to `f64`. Exact up to 2^53.
pub(crate) const fn to_f64(count: u64) -> f64 {
    count as f64
}

fn quantile(histogram: &Histogram<u64>, quantile: f64, unit: f64) -> f64 {
    rounded(to_f64(histogram.value_at_quantile(quantile)) / unit, 2)
}

/// Returns p50 and p99, divided by `unit`.
#[must_use]
pub(crate) fn quantiles(histogram: &Histogram<u64>, unit: f64) -> Quantiles {
    Quantiles { p50: quantile(histogram, 0.5, unit), p99: quantile(histogram, 0.99, unit) }
}

/// Returns p50 and p99 of a histogram of nanoseconds, in microseconds.
#[must_use]
pub(crate) fn quantiles_us(histogram: &Histogram<u64>) -> Quantiles {
    quantiles(histogram, NANOS_PER_MICRO)
}

/// A latency distribution in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Latency {
    pub p50: f64,
    pub p99: f64,
    pub p999: f64,
    pub(crate) max: f64,
}

/// Summarises a histogram of nanoseconds.
#[must_use]
pub(crate) fn latency(histogram: &Histogram<u64>) -> Latency {
    let percentile = |fraction| quantile(histogram, fraction, NANOS_PER_MICRO);
    Latency {
        p50: percentile(0.5),
        p99: percentile(0.99),
        p999: percentile(0.999),
        max: percentile(1.0),
    }
}

/// Returns the median, or `None` if there are no values. For an even count, it is the mean of the
/// two middle values.
#[must_use]
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut sorted: Vec<f64> = values.into_iter().collect();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        count if count % 2 == 1 => Some(sorted[middle]),
        _ => Some(f64::midpoint(sorted[middle - 1], sorted[middle])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_empty_odd_and_even_inputs() {
        assert_eq!(median([]), None);
        assert_eq!(median([3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median([4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }
}
