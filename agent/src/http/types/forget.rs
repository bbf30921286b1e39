//! JSON types of `POST /v1/forget`.

use serde::{Deserialize, Serialize};

/// `POST /v1/forget`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForgetRequest {
    /// The peer's name.
    pub(crate) peer: String,
}

/// The answer to [`ForgetRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForgetAnswer {
    pub(crate) schema: u32,
    /// Streams that no longer hold the horizon back.
    pub(crate) forgotten: usize,
    /// Why there was nothing to forget.
    pub(crate) reason: Option<Unforgotten>,
}

/// Why nothing of a peer was forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unforgotten {
    /// It is a live member.
    Live,
    /// It has left, or was forgotten before: nobody waits for it.
    Over,
    /// No member of that name is known.
    Unknown,
}
