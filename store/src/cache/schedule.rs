//! The pacing of periodic warm-ups and consistency checks.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Shorter intervals are raised to this, so that an empty or failing run cannot become a busy loop.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The largest jitter and the shortest pause are this fraction of the interval.
const SLACK_DIVISOR: u32 = 10;

/// Spaces the runs of one periodic task.
pub(super) struct Schedule {
    interval: Duration,
    run_started: Instant,
}

impl Schedule {
    /// Creates a schedule whose first run starts now.
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval: interval.max(INTERVAL_MIN), run_started: Instant::now() }
    }

    /// Waits until the next run is due. Call this when a run has ended.
    ///
    /// Jitter separates peers that started together. It only shortens the interval, so that an
    /// interval below a TTL stays below it. A run that overran is still followed by a pause.
    pub(super) async fn wait(&mut self) {
        let slack = self.interval / SLACK_DIVISOR;
        let period = self.interval.saturating_sub(slack.mul_f64(fastrand::f64()));
        sleep(period.saturating_sub(self.run_started.elapsed()).max(slack)).await;
        self.run_started = Instant::now();
    }
}
