//! Ratios between contenders that ran in the same rounds.
//!
//! A disturbance that lasts longer than a round slows both sides of a pair alike, and the median
//! ignores the shorter ones.

use anyhow::bail;
use serde::Serialize;

use crate::stats::median;
use crate::target::RatioRange;

/// How far two identical contenders may differ in a valid run.
const COPIES_DIFFERENCE_MAX: f64 = 0.05;
/// The standard deviations on each side of a 95 % confidence interval.
const CONFIDENCE_DEVIATIONS: f64 = 1.96;

/// A median with its 95 % confidence interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Estimate {
    pub(crate) median: f64,
    pub(crate) interval: RatioRange,
}

impl Estimate {
    /// Assumes no distribution: the number of samples below the true median is binomial. With fewer
    /// than eight samples, the interval is their range.
    pub(crate) fn of(samples: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = samples.into_iter().filter(|it| it.is_finite()).collect();
        sorted.sort_by(f64::total_cmp);
        let (median, count) = (median(sorted.iter().copied())?, sorted.len() as f64);
        // The cast rounds down, which widens the interval, and saturates at zero.
        let outside = ((count - CONFIDENCE_DEVIATIONS * count.sqrt() - 1.0) / 2.0) as usize;
        let interval = RatioRange { min: sorted[outside], max: sorted[sorted.len() - 1 - outside] };
        Some(Self { median, interval })
    }

    /// Estimates the speed of a contender relative to a baseline, from their costs in each round.
    pub(crate) fn of_speed(costs: &[f64], baseline_costs: &[f64]) -> Option<Self> {
        Self::of(costs.iter().zip(baseline_costs).map(|(cost, baseline)| baseline / cost))
    }

    /// Checks this ratio between two copies of Weft in the workload `what`.
    pub(crate) fn check_copies(self, what: &str) -> anyhow::Result<()> {
        let difference = self.median.max(1.0 / self.median) - 1.0;
        if difference > COPIES_DIFFERENCE_MAX {
            bail!(
                "the run is rejected: in {what}, two copies of Weft differ by {:.1} %, more than \
                 {:.0} %; repeat it on a quieter machine, or with more --rounds",
                difference * 100.0,
                COPIES_DIFFERENCE_MAX * 100.0
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_has_the_binomial_ranks() {
        let interval = |count: u32| Estimate::of((1..=count).rev().map(f64::from));
        let expected =
            |median, min, max| Some(Estimate { median, interval: RatioRange { min, max } });
        assert_eq!(interval(100), expected(50.5, 40.0, 61.0));
        assert_eq!(interval(3), expected(2.0, 1.0, 3.0));
        assert_eq!((interval(1), interval(0)), (expected(1.0, 1.0, 1.0), None));
    }

    #[test]
    fn pairing_cancels_disturbances_of_whole_rounds() {
        let baseline: Vec<f64> = (1..=21).map(f64::from).collect();
        let mut costs: Vec<f64> = baseline.iter().map(|cost| cost / 2.0).collect();
        costs[3] *= 10.0;
        let ratio = Estimate::of_speed(&costs, &baseline).expect("there are rounds");
        assert_eq!((ratio.median, ratio.interval), (2.0, RatioRange { min: 2.0, max: 2.0 }));
    }

    #[test]
    fn copies_that_differ_in_either_direction_reject_the_run() {
        let check = |ratio| Estimate::of([ratio]).expect("there is a sample").check_copies("x");
        assert!(check(1.04).is_ok() && check(0.96).is_ok() && check(0.94).is_err());
        let error = check(1.06).expect_err("6 % is too much").to_string();
        assert!(error.contains("in x, two copies of Weft differ by 6.0 %"), "{error}");
    }
}
