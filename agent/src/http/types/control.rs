//! JSON types of the routes that control the agent process.

use serde::{Deserialize, Serialize};

/// The body of `POST /v1/leave` and `POST /v1/reload`, which is `{}`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct EmptyRequest {}

/// The response to `POST /v1/leave`, sent just before the agent exits.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct LeaveResponse {
    pub(crate) schema: u32,
    /// The name of the peer that has left.
    pub(crate) name: String,
    /// Whether another peer confirmed all of its records, or it had published none.
    pub(crate) delivered: bool,
    /// The reason, if the agent exits with a code other than 0.
    pub(crate) problem: Option<String>,
}

/// The response to `POST /v1/reload`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ReloadResponse {
    pub(crate) schema: u32,
    /// The settings that changed and are now in effect.
    pub(crate) applied: Vec<String>,
    /// The settings that differ from those in effect, and that only a restart applies.
    pub(crate) restart_required: Vec<String>,
    /// Likely mistakes in the configuration.
    pub(crate) warnings: Vec<String>,
}

/// The body of `POST /v1/log-level`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct LogLevelRequest {
    /// A filter in the syntax of the `log` setting.
    pub(crate) filter: String,
}

/// The response to `GET /v1/log-level` and `POST /v1/log-level`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct LogLevelResponse {
    pub(crate) schema: u32,
    /// The filter in effect.
    pub(crate) filter: String,
}
