//! The schema version and the error body, which all routes share.

use serde::{Deserialize, Serialize};

/// The schema version of every JSON document.
pub(crate) const SCHEMA: u32 = 1;

/// The body of every error response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ErrorBody {
    pub(crate) error: String,
    /// The number of keys that were published before the request failed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) published: Option<usize>,
    /// The machine-readable cause, on the `/v1/strong` routes.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) code: Option<String>,
    /// The voters that did not answer this agent.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub(crate) unreachable: Vec<String>,
}
