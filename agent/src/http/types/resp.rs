//! JSON type of the Redis-protocol server's state in `GET /v1/status`.

use serde::{Deserialize, Serialize};

use super::health::Gate;

/// The state and statistics of an agent's Redis-protocol server. `docs/reference/metrics.md`
/// defines the counters, which start with the agent.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct RespStatus {
    /// The bound addresses, each `IP:PORT` or `unix:PATH`.
    pub(crate) listen: Vec<String>,
    /// `false` once the server is shutting down.
    pub(crate) running: bool,
    /// Whether the databases are still loading.
    pub(crate) loading: bool,
    /// Whether reads are refused because the agent may lag by more than `resp-max-staleness`.
    pub(crate) stale: bool,
    /// The name of the agent that executes writes, if there is one.
    pub(crate) leader: Option<String>,
    pub(crate) is_leader: bool,
    pub(crate) leader_changes: u64,
    /// The number of agents that serve Redis clients, including this one.
    pub(crate) agents: usize,
    pub(crate) connections: usize,
    pub(crate) connections_total: u64,
    pub(crate) connections_rejected: u64,
    pub(crate) commands: u64,
    pub(crate) errors: u64,
    pub(crate) forwarded: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) keys: usize,
    pub(crate) used_bytes: usize,
    /// The limit on `used_bytes` that is in effect, or zero if there is none.
    pub(crate) max_bytes: usize,
    pub(crate) expired: u64,
    pub(crate) evicted: u64,
    pub(crate) tracked_keys: usize,
}

impl RespStatus {
    /// Returns the `resp` readiness gate. It ignores the leader, because reads need none.
    pub(crate) fn gate(&self) -> Gate {
        let reason = if self.running {
            "the Redis-protocol server is loading its databases"
        } else {
            "the Redis-protocol server is shutting down"
        };
        Gate::new("resp", self.running && !self.loading, reason)
    }
}
