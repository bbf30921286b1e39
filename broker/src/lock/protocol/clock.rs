//! The clock of lock deadlines, and timers on it.

use std::sync::Arc;
use std::time::Duration;

/// Tokio's timers stop while the host is suspended, so a timer reads the clock at least this often.
const SLEEP_MAX: Duration = Duration::from_millis(250);

/// A monotonic clock that counts the time in suspend.
#[derive(Clone)]
pub(crate) struct Clock(Arc<dyn Fn() -> Duration + Send + Sync>);

impl Clock {
    pub(crate) fn new(now: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self(Arc::new(now))
    }

    pub(super) fn now(&self) -> Duration {
        (self.0)()
    }

    pub(super) async fn sleep_until(&self, time: Duration) {
        while let Some(rest) = time.checked_sub(self.now()).filter(|rest| !rest.is_zero()) {
            tokio::time::sleep(rest.min(SLEEP_MAX)).await;
        }
    }
}
