//! JSON type of a sink in `GET /v1/status`.

use serde::{Deserialize, Serialize};

/// The state of a sink on this agent. The counters start with the agent.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SinkStatus {
    pub(crate) name: String,
    pub(crate) namespace: String,
    /// The target's address, without secrets.
    pub(crate) target: String,
    /// Whether this agent delivers.
    pub(crate) active: bool,
    /// The candidate that this agent considers elected.
    pub(crate) elected: Option<String>,
    /// Whether this agent is active and its last attempt failed.
    pub(crate) failing: bool,
    pub(crate) delivered: u64,
    pub(crate) pending: u64,
    pub(crate) failures: u64,
    pub(crate) refused: u64,
    pub(crate) gaps: u64,
    pub(crate) last_error: Option<String>,
    pub(crate) last_refusal: Option<String>,
    pub(crate) last_gap: Option<String>,
}

impl SinkStatus {
    /// A sink is inactive until the peer is ready, and after its runner has ended.
    pub(crate) const fn state(&self) -> &'static str {
        match (self.active, self.failing, &self.elected) {
            (true, true, _) => "failing",
            (true, false, _) => "active",
            (false, _, Some(_)) => "standby",
            (false, _, None) => "inactive",
        }
    }
}
