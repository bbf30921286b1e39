//! Measures the processor time of a request's scripts, so that a pause of the process is not
//! charged to them.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// Reading the processor time is a system call, so scripts that end this soon never do. Their time
/// until then is not counted.
const FIRST_READING_AFTER: Duration = Duration::from_millis(1);

/// A limit on the time for which the current thread may run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkClock {
    limit: Duration,
    /// The thread's processor time at the first reading.
    first_reading: Option<Duration>,
    read_at: Instant,
    /// The limit cannot be reached within this time after `read_at`.
    remaining: Duration,
}

impl WorkClock {
    pub(crate) fn start(limit: Duration) -> Self {
        let remaining = limit.min(FIRST_READING_AFTER);
        Self { limit, first_reading: None, read_at: Instant::now(), remaining }
    }

    pub(crate) fn has_run_out(&mut self) -> bool {
        let now = Instant::now();
        if now - self.read_at < self.remaining {
            return false;
        }
        let reading = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let used = reading.saturating_sub(*self.first_reading.get_or_insert(reading));
        (self.read_at, self.remaining) = (now, self.limit.saturating_sub(used));
        self.remaining.is_zero()
    }
}
