//! What became of callers who waited for other regions, and whether that is healthy.

use std::time::Duration;

/// Callers of one peer who waited for other regions, since it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OperationStats {
    /// They wait now.
    pub pending: u64,
    /// Enough regions came as far as they wanted.
    pub met: u64,
    /// Not in time.
    pub timed_out: u64,
    /// They were refused, or could not publish.
    pub failed: u64,
    /// They stopped waiting.
    pub abandoned: u64,
    /// How long those waited that were met, all together.
    pub waited: Duration,
}

/// Beyond what [`OperationStats`] are not healthy.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct HealthRules {
    /// The least [success rate](OperationStats::success_rate): 0.95.
    pub success_rate: f64,
    /// The most that wait at a time: 1,000.
    pub pending: u64,
    /// The longest [mean latency](OperationStats::mean_latency): 5 s.
    pub latency: Duration,
}

impl Default for HealthRules {
    fn default() -> Self {
        Self { success_rate: 0.95, pending: 1_000, latency: Duration::from_secs(5) }
    }
}

impl OperationStats {
    /// `met / (met + timed_out + failed)`, and 1 before there are any.
    #[must_use]
    pub fn success_rate(&self) -> f64 {
        match self.met + self.timed_out + self.failed {
            0 => 1.0,
            ended => self.met as f64 / ended as f64,
        }
    }

    /// `waited / met`.
    #[must_use]
    pub fn mean_latency(&self) -> Duration {
        self.waited.div_f64(self.met.max(1) as f64)
    }

    /// What has happened since an earlier look: health is about the last minutes.
    #[must_use]
    pub const fn since(&self, earlier: &Self) -> Self {
        Self {
            pending: self.pending,
            met: self.met.saturating_sub(earlier.met),
            timed_out: self.timed_out.saturating_sub(earlier.timed_out),
            failed: self.failed.saturating_sub(earlier.failed),
            abandoned: self.abandoned.saturating_sub(earlier.abandoned),
            waited: self.waited.saturating_sub(earlier.waited),
        }
    }

    /// A sentence for each rule that is broken; none if all is well.
    #[must_use]
    pub fn problems(&self, rules: &HealthRules) -> Vec<String> {
        let (rate, pending, latency) = (self.success_rate(), self.pending, self.mean_latency());
        let problems = [
            (rate < rules.success_rate).then(|| format!("only {:.1} % are met", rate * 100.0)),
            (pending > rules.pending).then(|| format!("{pending} wait")),
            (latency > rules.latency).then(|| format!("they take {latency:.1?}")),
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
    fn each_rule_is_kept_at_its_limit_and_broken_beyond_it() {
        let (rules, seconds) = (HealthRules::default(), Duration::from_secs);
        assert!(OperationStats::default().problems(&rules).is_empty());
        let waited = seconds(475);
        let well = OperationStats {
            pending: 1_000,
            met: 95,
            timed_out: 3,
            failed: 2,
            abandoned: 50,
            waited,
        };
        assert_eq!((well.success_rate(), well.mean_latency()), (0.95, seconds(5)));
        assert!(well.problems(&rules).is_empty());
        let ill =
            OperationStats { pending: 1_001, met: 96, failed: 5, waited: seconds(528), ..well };
        assert_eq!(ill.problems(&rules), ["only 92.3 % are met", "1001 wait", "they take 5.5s"]);
        let lately = ill.since(&well);
        assert_eq!((lately.success_rate(), lately.mean_latency()), (0.25, seconds(53)));
    }
}
