//! Helpers shared by the integration tests of several packages.
//!
//! This crate does not depend on Weft, so any package can use it as a dev-dependency.

pub mod admin_socket;
pub mod certificates;
pub mod faketime;
pub mod ports;
pub mod postgres;
pub mod proxy;
pub mod seeds;
pub mod servers;

use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Blocks the current thread until `condition` returns `true`.
///
/// # Panics
///
/// Panics with `description` if the condition does not hold within `timeout`.
#[track_caller]
pub fn wait_until(description: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < timeout, "timed out after {timeout:?}: {description}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until `condition` returns `true`, letting other tasks run in the meantime.
///
/// # Panics
///
/// Panics with `description` if the condition does not hold within `timeout`, even if a call of
/// `condition` is still pending.
pub async fn wait_until_async(
    description: &str,
    timeout: Duration,
    mut condition: impl AsyncFnMut() -> bool,
) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let result = tokio::time::timeout(timeout, polling).await;
    assert!(result.is_ok(), "timed out after {timeout:?}: {description}");
}
