//! Send schedule of a rate-limited run.
//!
//! Deadlines are computed from the start time, not from the previous wake-up, so a late wake-up
//! does not delay later records. Sleeping is implemented in [`crate::sys`].

use crate::sys;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A schedule of evenly spaced deadlines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pacer {
    start: u64,
    rate: u64,
}

impl Pacer {
    /// Creates a schedule of `rate` deadlines per second from `start` (monotonic nanoseconds). With
    /// a rate of 0, every deadline is `start`.
    #[must_use]
    pub(crate) const fn new(start: u64, rate: u64) -> Self {
        Self { start, rate }
    }

    /// Returns deadline `index`, rounded down to a nanosecond. Rounding errors do not accumulate.
    #[must_use]
    pub(crate) const fn due(&self, index: u64) -> u64 {
        if self.rate == 0 {
            return self.start;
        }
        let seconds = index / self.rate;
        let remainder = index % self.rate;
        self.start + seconds * NANOS_PER_SECOND + remainder * NANOS_PER_SECOND / self.rate
    }

    /// Sleeps until deadline `index`. Returns immediately if it has passed or the rate is 0.
    pub(crate) fn wait(&self, index: u64) {
        let due = self.due(index);
        // A late publisher catches up without a system call for each record.
        if self.rate > 0 && sys::monotonic_nanos() < due {
            sys::sleep_until(due);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_do_not_drift() {
        let pacer = Pacer::new(500, 3);
        let due: Vec<u64> = (0..4).map(|index| pacer.due(index)).collect();
        assert_eq!(due, [500, 333_333_833, 666_667_166, 1_000_000_500]);
        assert_eq!(pacer.due(3_000_000), 500 + 1_000_000 * NANOS_PER_SECOND);
    }

    #[test]
    fn zero_rate_is_due_immediately() {
        assert_eq!(Pacer::new(7, 0).due(1_000_000), 7);
    }

    #[test]
    fn wait_never_returns_early() {
        let start = sys::monotonic_nanos();
        let pacer = Pacer::new(start, 1_000);
        pacer.wait(5);
        assert!(sys::monotonic_nanos() >= pacer.due(5));
    }
}
