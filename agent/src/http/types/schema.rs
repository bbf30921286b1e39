//! The schema version and the error body, which all routes share.

use serde::{Deserialize, Serialize};

/// The schema version of every JSON document.
pub(crate) const SCHEMA: u32 = 1;

/// The body of every error response.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ErrorBody {
    /// A description for humans, which is abridged if it exceeds 2 KiB.
    pub(crate) error: String,
    /// The number of keys that were published before the request failed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) published: Option<usize>,
    /// The machine-readable cause, on the `/v1/strong` routes: `invalid`, `conflict`, `refused`,
    /// `session_expired`, `not_configured`, `unavailable`, `indeterminate` or `full`.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) code: Option<String>,
    /// The voters that did not answer this agent.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub(crate) unreachable: Vec<String>,
}
