//! The systemd watchdog (`sd_watchdog_enabled(3)`), which restarts an agent that has stalled.

use std::convert::Infallible;
use std::time::Duration;

use tracing::{info, warn};
use weft::Mesh;

use super::notify::notify;

/// Keep-alive messages per timeout. With three, the loop can stall for two thirds of the timeout
/// without causing a restart.
const PINGS_PER_TIMEOUT: u32 = 3;
/// Bounds the load on the event loop, which builds its status for each message.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Sends keep-alive messages while the mesh event loop responds, if systemd expects them.
///
/// This runs on the thread of the admin interface, so a stall there also stops the messages.
pub(super) async fn run(mesh: &Mesh) -> Infallible {
    let variable = |name| std::env::var(name).ok();
    let (usec, pid) = (variable("WATCHDOG_USEC"), variable("WATCHDOG_PID"));
    match timeout(usec.as_deref(), pid.as_deref(), std::process::id()) {
        Ok(Some(timeout)) => {
            info!(?timeout, "systemd watchdog enabled");
            loop {
                mesh.refresh().await;
                if mesh.is_running() {
                    notify("WATCHDOG=1");
                }
                tokio::time::sleep((timeout / PINGS_PER_TIMEOUT).max(INTERVAL_MIN)).await;
            }
        }
        Ok(None) => {}
        Err(name) => warn!("{name} is not a positive integer, so the systemd watchdog is ignored"),
    }
    std::future::pending().await
}

/// Returns the timeout if the watchdog applies to `own_pid`, or the name of an invalid variable.
fn timeout(
    usec: Option<&str>,
    pid: Option<&str>,
    own_pid: u32,
) -> Result<Option<Duration>, &'static str> {
    let positive = |text: &str| text.trim().parse::<u64>().ok().filter(|&number| number > 0);
    let Some(usec) = usec else { return Ok(None) };
    let timeout = Duration::from_micros(positive(usec).ok_or("WATCHDOG_USEC")?);
    let pid = pid.map(|pid| positive(pid).ok_or("WATCHDOG_PID")).transpose()?;
    // Another ID means that the variables were inherited from a supervised parent.
    Ok(pid.is_none_or(|pid| pid == u64::from(own_pid)).then_some(timeout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchdog_applies_only_to_the_named_process() {
        let thirty = Ok(Some(Duration::from_secs(30)));
        assert_eq!(timeout(Some("30000000"), None, 7), thirty);
        assert_eq!(timeout(Some("30000000"), Some("7"), 7), thirty);
        assert_eq!(timeout(Some("30000000"), Some("8"), 7), Ok(None));
        assert_eq!(timeout(None, Some("7"), 7), Ok(None));
        for usec in ["", "0", "-1", "30s", "18446744073709551616"] {
            assert_eq!(timeout(Some(usec), Some("7"), 7), Err("WATCHDOG_USEC"), "{usec}");
        }
        assert_eq!(timeout(Some("1"), Some("self"), 7), Err("WATCHDOG_PID"));
    }
}
