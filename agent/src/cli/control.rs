//! The agent's side of `weft leave`, `weft reload` and `weft log-level`.

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, watch};
use tracing::info;

use super::reloader::Reloader;
use crate::config::parse_log_filter;
use crate::http::types::{LeaveResponse, ReloadResponse};
use crate::http::{Control, ReloadError};
use crate::telemetry::logs::LogFilter;

/// Connects the admin interface to the agent's main task.
pub(super) struct AgentControl {
    reloader: Reloader,
    log: LogFilter,
    leave_requested: Notify,
    /// The result of the shutdown, once it has ended.
    left: watch::Sender<Option<LeaveResponse>>,
}

impl AgentControl {
    pub(super) fn new(reloader: Reloader, log: LogFilter) -> Self {
        Self { reloader, log, leave_requested: Notify::new(), left: watch::Sender::new(None) }
    }

    /// Waits until a client asks the agent to leave.
    pub(super) async fn leave_requested(&self) {
        self.leave_requested.notified().await;
    }

    /// Responds to the clients that wait for the shutdown, whatever started it.
    pub(super) fn report_left(&self, response: LeaveResponse) {
        self.left.send_replace(Some(response));
    }
}

impl Control for AgentControl {
    fn leave(&self) -> BoxFuture<'_, LeaveResponse> {
        self.leave_requested.notify_one();
        Box::pin(async {
            let mut left = self.left.subscribe();
            let response = left.wait_for(Option::is_some).await.ok().and_then(|left| left.clone());
            response.expect("invariant: the sender lives as long as `self`")
        })
    }

    fn reload(&self) -> BoxFuture<'_, Result<ReloadResponse, ReloadError>> {
        Box::pin(self.reloader.reload())
    }

    fn log_filter(&self) -> String {
        self.log.get()
    }

    fn set_log_filter(&self, filter: &str) -> Result<(), String> {
        let filter = parse_log_filter(filter)?;
        // Logged first, so that a log that falls silent ends with the reason.
        info!(filter, "changing the log filter");
        self.log.set(&filter)
    }
}
