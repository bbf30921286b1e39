//! Limits the wait for a response, so that a key for which the server hangs delays others little.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::http_client::REQUEST_TIMEOUT;

const WAIT_MIN: Duration = Duration::from_secs(1);
const WAIT_FACTOR: u32 = 4;
/// This exceeds the interval between retries, so a key that is merely slow succeeds at its next.
const MEMORY: Duration = Duration::from_secs(300);

/// The slowest recent success of all connections of a sink, and when it ended.
#[derive(Clone, Default)]
pub(super) struct Patience(Arc<Mutex<Option<(Duration, Instant)>>>);

impl Patience {
    pub(super) fn limit(&self) -> Duration {
        let wait = self.slowest().map_or(REQUEST_TIMEOUT, |(slowest, _)| slowest * WAIT_FACTOR);
        wait.clamp(WAIT_MIN, REQUEST_TIMEOUT)
    }

    /// Notes a success, even one that nothing waits for any more.
    pub(super) fn record(&self, started_at: Instant, now: Instant) {
        let (mut slowest, duration) = (self.slowest(), now - started_at);
        if slowest.is_none_or(|(slowest, at)| duration >= slowest || now > at + MEMORY) {
            *slowest = Some((duration, now));
        }
    }

    fn slowest(&self) -> MutexGuard<'_, Option<(Duration, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_follows_the_slowest_recent_success() {
        let (patience, start) = (Patience::default(), Instant::now());
        assert_eq!(patience.limit(), REQUEST_TIMEOUT);
        for (from, to, limit) in [(0, 0, 1), (1, 3, 8), (70, 70, 8), (80, 89, 10), (400, 400, 1)] {
            patience.record(start + Duration::from_secs(from), start + Duration::from_secs(to));
            assert_eq!(patience.limit().as_secs(), limit);
        }
    }
}
