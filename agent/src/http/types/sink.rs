//! JSON types of a sink in `GET /v1/status`, and of `/v1/sinks/*`.

use serde::{Deserialize, Serialize};

/// The state of a sink on this agent. The counters start with the agent. They are defined in
/// `docs/reference/metrics.md`. The `last_` fields remain after a recovery.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct SinkStatus {
    pub(crate) name: String,
    pub(crate) namespace: String,
    /// The target's address, without secrets.
    pub(crate) target: String,
    /// Whether this agent delivers.
    pub(crate) active: bool,
    /// The candidate that this agent considers elected. `null` while this agent is not a candidate.
    pub(crate) elected: Option<String>,
    /// Whether the target accepted nothing in this agent's last attempt.
    pub(crate) failing: bool,
    pub(crate) delivered: u64,
    pub(crate) pending: u64,
    pub(crate) lag_ms: u64,
    pub(crate) set_aside: u64,
    /// Whether any candidate has reported a gap or a refusal that was not dismissed.
    pub(crate) incomplete: bool,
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

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct SinkRequest {
    pub(crate) sink: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct SkipRequest {
    pub(crate) sink: String,
    #[serde(default)]
    pub(crate) keys: Vec<String>,
    #[serde(default)]
    pub(crate) keys_hex: Vec<String>,
    #[serde(default)]
    pub(crate) all: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct SinkResponse {
    pub(crate) schema: u32,
    /// The number of keys and prefixes that are being retried or were skipped, or the number of
    /// findings that were dismissed.
    pub(crate) count: usize,
}

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct SetAsideDocument {
    pub(crate) schema: u32,
    pub(crate) keys: Vec<SetAsideKey>,
}

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct SetAsideKey {
    /// `key` or `prefix`.
    pub(crate) kind: String,
    /// The key as text, with invalid UTF-8 replaced.
    pub(crate) key: String,
    pub(crate) key_hex: String,
    pub(crate) reason: String,
}
