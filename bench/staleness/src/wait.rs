//! Waiting for a condition that can fail to be evaluated.

use std::time::Duration;

use anyhow::{Context as _, Result};

/// The limit of every wait, which suits a machine that is busy with other work.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls `condition` until it holds or fails, for at most [`TIMEOUT`].
pub(crate) async fn until(
    description: &str,
    condition: impl AsyncFnMut() -> Result<bool>,
) -> Result<()> {
    every(POLL_INTERVAL, description, condition).await
}

/// Like [`until`], with another `interval` between polls.
pub(crate) async fn every(
    interval: Duration,
    description: &str,
    mut condition: impl AsyncFnMut() -> Result<bool>,
) -> Result<()> {
    let polling = async {
        while !condition().await? {
            tokio::time::sleep(interval).await;
        }
        Ok(())
    };
    let result = tokio::time::timeout(TIMEOUT, polling).await;
    result.with_context(|| format!("waiting until {description}"))?
}
