//! The operations on the agent process that the admin interface offers.

use futures_util::future::BoxFuture;

use crate::http::types::{LeaveResponse, ReloadResponse};

/// Controls the process that runs a peer. A service that embeds a mesh controls its own process, so
/// only the agent implements this.
pub(crate) trait Control: Send + Sync {
    /// Starts a graceful shutdown, which continues if the future is dropped, and waits for its end.
    fn leave(&self) -> BoxFuture<'_, LeaveResponse>;

    /// Rereads the configuration. Changes nothing on error.
    fn reload(&self) -> BoxFuture<'_, Result<ReloadResponse, ReloadError>>;

    /// Returns the log filter in effect.
    fn log_filter(&self) -> String;

    /// Replaces the log filter until the next reload. The error describes the expected syntax.
    fn set_log_filter(&self, filter: &str) -> Result<(), String>;
}

/// The reason why a reload changed nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReloadError {
    /// The agent would not start with this configuration.
    #[error("{0}")]
    Invalid(String),
    #[error("the configuration could not be read in time; check its file system and retry")]
    Stalled,
}
