//! The schema version and the error body, which all routes share.

use serde::{Deserialize, Serialize};

/// The version of every document here.
pub(crate) const SCHEMA: u32 = 1;

/// Any refusal.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ErrorBody {
    pub(crate) error: String,
    /// How many keys of an invalidation had been published before it failed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) published: Option<usize>,
}
