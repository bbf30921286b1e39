//! Percentiles, and the verdict on a target.

/// Returns the sample that `percent` % of `samples` precede. There must be at least one.
pub(super) fn percentile(samples: &mut [f64], percent: usize) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[(samples.len() - 1) * percent / 100]
}

pub(super) const fn verdict(is_met: bool) -> &'static str {
    if is_met { "Yes" } else { "No" }
}
