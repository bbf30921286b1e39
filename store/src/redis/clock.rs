//! Converts the deadline of a write to the server's clock, which need not agree with this host's.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Allows for two clocks to drift apart by 0.1 %, since NTP slews each by up to 500 ppm.
const DRIFT_DIVISOR: u32 = 1_000;

/// The server's last reported time, and when that report arrived.
#[derive(Default)]
pub(super) struct ServerClock(Mutex<Option<(Duration, Instant)>>);

impl ServerClock {
    pub(super) fn update(&self, unix_ms: u64) {
        let reading = (Duration::from_millis(unix_ms), Instant::now());
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(reading);
    }

    /// Returns a time in Unix milliseconds that the server's clock has reached at `local`. Without
    /// a reading that is zero, so the server refuses the write and reports its time.
    pub(super) fn reached_by(&self, local: Instant) -> u128 {
        let last = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.map_or(0, |(reading, received_at)| {
            let elapsed = local.saturating_duration_since(received_at);
            reading.saturating_add(elapsed - elapsed / DRIFT_DIVISOR).as_millis()
        })
    }
}
