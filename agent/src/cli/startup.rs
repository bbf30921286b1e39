//! Keeps systemd from restarting an agent that works but is not ready, such as the first of a mesh.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::notify::{Topic, is_managed, notify, set_status};
use super::output::printable;
use crate::http::Admin;

/// Most starts take less, and so report only their readiness.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Allows a stall as long as the shipped unit's watchdog does after the start.
const EXTENSION: Duration = Duration::from_secs(30);

/// Awaits `start`. During the wait, extends the start timeout while the event loop responds, and
/// shows the closed gates in `systemctl status`.
pub(super) async fn report_during<T>(admin: &Admin, start: impl Future<Output = T>) -> T {
    let mut start = pin!(start);
    let mut shown = String::new();
    loop {
        if let Ok(result) = timeout(REPORT_INTERVAL, &mut start).await {
            if !shown.is_empty() {
                set_status(Topic::Readiness, "");
            }
            return result;
        }
        if is_managed() && admin.refresh().await {
            notify(&format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
            let reasons = admin.gates().into_iter().filter_map(|gate| gate.reason);
            let reasons = Vec::from_iter(reasons).join("; ");
            if !reasons.is_empty() && reasons != shown {
                set_status(Topic::Readiness, &format!("not ready: {}", printable(&reasons)));
                shown = reasons;
            }
        }
    }
}
