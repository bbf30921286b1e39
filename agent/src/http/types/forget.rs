//! JSON types of `POST /v1/forget`.

use serde::{Deserialize, Serialize};

/// The body of `POST /v1/forget`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct ForgetRequest {
    /// The peer's name.
    pub(crate) peer: String,
}

/// The response to a [`ForgetRequest`].
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ForgetResponse {
    pub(crate) schema: u32,
    /// The number of streams that the horizon stopped waiting for.
    pub(crate) forgotten: usize,
    /// The reason, if `forgotten` is 0.
    pub(crate) reason: Option<NotForgottenReason>,
}

/// The reason why a [`ForgetRequest`] had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum NotForgottenReason {
    /// The peer is a live member.
    Live,
    /// The peer has left or was already forgotten, so the horizon does not wait for it.
    Over,
    /// No member of that name is known.
    Unknown,
}
