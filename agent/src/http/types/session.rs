//! JSON types of the dashboard's sign-in: `POST /v1/sessions/codes` and `POST /v1/sessions`.
//!
//! The types hold secrets, so none implements `Debug`.

use serde::{Deserialize, Serialize};

/// The response to `POST /v1/sessions/codes`, which takes no parameters.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct CodeResponse {
    pub(crate) schema: u32,
    /// Opens one session. The sign-in URL ends in `/#code=CODE`.
    pub(crate) code: String,
    pub(crate) expires_in_ms: u64,
}

/// The body of `POST /v1/sessions`. An unknown, used or expired code gets 401.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct SessionRequest {
    pub(crate) code: String,
}

/// The response to a [`SessionRequest`].
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct SessionResponse {
    pub(crate) schema: u32,
    /// Sent as `Authorization: Bearer TOKEN`. A route that needs a session returns 401 once it has
    /// expired, and a route that sessions may not use returns 403.
    pub(crate) token: String,
    pub(crate) expires_in_ms: u64,
}
