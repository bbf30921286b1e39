//! Statistics and health thresholds for cross-region operations.

use std::time::Duration;

/// Outcomes of this peer's waits for writes to reach other regions, counted since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OperationStats {
    /// The number of waits in progress.
    pub pending: u64,
    /// Waits that succeeded: enough regions reached the requested stage.
    pub met: u64,
    /// Waits that timed out.
    pub timed_out: u64,
    /// Waits that were rejected, or whose write could not be published.
    pub failed: u64,
    /// Waits that the caller cancelled.
    pub abandoned: u64,
    /// The total duration of all successful waits.
    pub waited: Duration,
    /// The part of `timed_out` whose timeouts were too short to say anything about the links.
    pub(crate) impatient: u64,
}

/// Thresholds that [`OperationStats::problems`] and [`Mesh::health`](crate::Mesh::health) check.
///
/// The health verdict applies them to the last five minutes. The success rate ignores timeouts
/// below 900 ms. It counts only after ten failed waits, and the latency after ten successful ones.
/// Neither counts while the waits of the last five to ten seconds meet it.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct HealthRules {
    /// The minimum [success rate](OperationStats::success_rate). Defaults to 0.95.
    pub success_rate: f64,
    /// The maximum number of waits in progress. Defaults to 1,000.
    pub pending: u64,
    /// The maximum [mean latency](OperationStats::mean_latency). Defaults to 5 seconds.
    pub latency: Duration,
}

impl Default for HealthRules {
    fn default() -> Self {
        Self { success_rate: 0.95, pending: 1_000, latency: Duration::from_secs(5) }
    }
}

/// The error for [`HealthRules`] whose success rate is not between 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
#[error("the success rate of the health rules is {0}, but must be between 0 and 1, such as 0.95")]
pub struct InvalidHealthRules(f64);

impl HealthRules {
    pub(crate) fn validate(&self) -> Result<(), InvalidHealthRules> {
        let is_valid = (0.0..=1.0).contains(&self.success_rate);
        if is_valid { Ok(()) } else { Err(InvalidHealthRules(self.success_rate)) }
    }
}

impl OperationStats {
    /// Returns `met / (met + timed_out + failed)`, or 1.0 if that sum is zero.
    #[must_use]
    pub fn success_rate(&self) -> f64 {
        match self.met + self.timed_out + self.failed {
            0 => 1.0,
            finished => self.met as f64 / finished as f64,
        }
    }

    /// Returns the mean duration of a successful wait, `waited / met`, or zero if there were none.
    #[must_use]
    pub fn mean_latency(&self) -> Duration {
        self.waited.div_f64(self.met.max(1) as f64)
    }

    /// Returns the change since an `earlier` sample, for judging health over a recent interval.
    ///
    /// `pending` is a gauge and keeps its current value.
    #[must_use]
    pub const fn since(&self, earlier: &Self) -> Self {
        Self {
            pending: self.pending,
            met: self.met.saturating_sub(earlier.met),
            timed_out: self.timed_out.saturating_sub(earlier.timed_out),
            failed: self.failed.saturating_sub(earlier.failed),
            abandoned: self.abandoned.saturating_sub(earlier.abandoned),
            waited: self.waited.saturating_sub(earlier.waited),
            impatient: self.impatient.saturating_sub(earlier.impatient),
        }
    }

    /// Returns one message for each threshold in `rules` that is violated, or none if healthy.
    #[must_use]
    pub fn problems(&self, rules: &HealthRules) -> Vec<String> {
        let (rate, pending, latency) = (self.success_rate(), self.pending, self.mean_latency());
        let problems = [
            (rate < rules.success_rate).then(|| format!("success rate is {:.1}%", rate * 100.0)),
            (pending > rules.pending).then(|| format!("{pending} operations are pending")),
            (latency > rules.latency).then(|| format!("mean latency is {latency:.1?}")),
        ];
        problems.into_iter().flatten().collect()
    }

    pub(crate) fn by_result(&self) -> Vec<(&'static str, u64)> {
        let Self { met, timed_out, failed, abandoned, .. } = *self;
        vec![("met", met), ("timed_out", timed_out), ("failed", failed), ("abandoned", abandoned)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_rules_pass_at_their_limits_and_fail_beyond() {
        let (rules, seconds) = (HealthRules::default(), Duration::from_secs);
        assert!(OperationStats::default().problems(&rules).is_empty());
        let waited = seconds(475);
        let healthy = OperationStats {
            pending: 1_000,
            met: 95,
            timed_out: 3,
            failed: 2,
            abandoned: 50,
            impatient: 0,
            waited,
        };
        assert_eq!((healthy.success_rate(), healthy.mean_latency()), (0.95, seconds(5)));
        assert!(healthy.problems(&rules).is_empty());
        let unhealthy =
            OperationStats { pending: 1_001, met: 96, failed: 5, waited: seconds(528), ..healthy };
        assert_eq!(
            unhealthy.problems(&rules),
            ["success rate is 92.3%", "1001 operations are pending", "mean latency is 5.5s"]
        );
        let recent = unhealthy.since(&healthy);
        assert_eq!((recent.success_rate(), recent.mean_latency()), (0.25, seconds(53)));
    }
}
