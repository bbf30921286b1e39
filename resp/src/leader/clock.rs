//! Converts a deadline to another agent's monotonic clock, without relying on wall clocks.

use std::time::Duration;

/// Allows for two clocks to drift apart by 0.1 %, since NTP slews each by up to 500 ppm.
const DRIFT_DIVISOR: u32 = 1_000;

/// A reading of another agent's clock, and the local time at which it arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteClock {
    pub(crate) reading: Duration,
    pub(crate) received_at: Duration,
}

impl RemoteClock {
    /// Returns a time that the other clock has reached when this agent's shows `local`. The longer
    /// the reading travelled and the older it is, the earlier the result.
    pub(crate) fn reached_by(self, local: Duration) -> Duration {
        let allowance = local.abs_diff(self.received_at) / DRIFT_DIVISOR;
        self.reading.saturating_add(local).saturating_sub(self.received_at + allowance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_allows_for_offset_and_drift() {
        let seconds = Duration::from_secs;
        let clock = RemoteClock { reading: seconds(1_500), received_at: seconds(3_000) };
        for (local, remote) in [(3_000, 1_500), (5_000, 3_498), (2_000, 499), (0, 0)] {
            assert_eq!(clock.reached_by(seconds(local)), seconds(remote));
        }
    }
}
