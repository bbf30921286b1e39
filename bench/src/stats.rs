//! Latency histograms, percentiles and medians.

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::task::Quantiles;

/// Digits kept of each latency: errors below 0.1 %.
const PRECISION_DIGITS: u8 = 3;
/// An hour: no run lasts as long.
const LONGEST_NANOS: u64 = 3_600 * 1_000_000_000;
pub(crate) const NANOS_PER_MICRO: f64 = 1_000.0;

/// An empty histogram for nanoseconds; what is longer than an hour counts as an hour.
///
/// # Panics
/// Never: the bounds are ones that the library has.
#[must_use]
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST_NANOS, PRECISION_DIGITS)
        .expect("invariant: valid bounds and precision")
}

/// A double with `digits` after the point: measurements have no more that mean anything.
pub(crate) fn rounded(value: f64, digits: i32) -> f64 {
    let scale = 10_f64.powi(digits);
    (value * scale).round() / scale
}

/// A count as a double; exact up to 2^53.
pub(crate) const fn real(count: u64) -> f64 {
    count as f64
}

fn quantile(histogram: &Histogram<u64>, quantile: f64, unit: f64) -> f64 {
    rounded(real(histogram.value_at_quantile(quantile)) / unit, 2)
}

/// Two points of a distribution, in units of `unit`.
#[must_use]
pub(crate) fn quantiles(histogram: &Histogram<u64>, unit: f64) -> Quantiles {
    Quantiles { p50: quantile(histogram, 0.5, unit), p99: quantile(histogram, 0.99, unit) }
}

/// [`quantiles`] of nanoseconds in microseconds.
#[must_use]
pub(crate) fn quantiles_us(histogram: &Histogram<u64>) -> Quantiles {
    quantiles(histogram, NANOS_PER_MICRO)
}

/// A latency distribution in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Latency {
    /// Half are below.
    pub p50: f64,
    /// 99 in 100 are below.
    pub p99: f64,
    /// 999 in 1,000 are below.
    pub p999: f64,
    /// The longest.
    pub(crate) max: f64,
}

/// The distribution in a histogram of nanoseconds.
#[must_use]
pub(crate) fn latency(histogram: &Histogram<u64>) -> Latency {
    let at = |share| quantile(histogram, share, NANOS_PER_MICRO);
    Latency { p50: at(0.5), p99: at(0.99), p999: at(0.999), max: at(1.0) }
}

/// The middle one; of an even number the mean of the two in the middle.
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
    fn medians_are_in_the_middle() {
        assert_eq!(median([]), None);
        assert_eq!(median([3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median([4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }
}
