//! `POST /v1/lease` grants or revokes a lease; `POST /v1/publish` sends a message to watchers.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use weft::PublishError;

use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::limits::PUBLISH_TIMEOUT;
use crate::http::params;
use crate::http::state::Admin;
use crate::http::types::InvalidateResponse;

/// The body of `POST /v1/lease`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct LeaseRequest {
    pub(crate) namespace: String,
    /// The lease's name.
    pub(crate) name: String,
    /// The lifetime of the lease from now, up to 30 days. 0 revokes it.
    pub(crate) lifetime_ms: u64,
}

/// The body of `POST /v1/publish`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct MessageRequest {
    pub(crate) namespace: String,
    /// The key that the message refers to.
    pub(crate) key: String,
    /// The payload as text. Binary payloads use `message_hex` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) message_hex: Option<String>,
}

pub(super) async fn lease(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<LeaseRequest>,
) -> Result<Json<InvalidateResponse>, ApiError> {
    let LeaseRequest { namespace, name, lifetime_ms } = request;
    let lease = admin.mesh.lease(&namespace, &name);
    let call = match lifetime_ms {
        0 => lease.revoke(),
        _ => lease.grant(Duration::from_millis(lifetime_ms)),
    };
    publish_with_timeout(call).await
}

pub(super) async fn publish(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<MessageRequest>,
) -> Result<Json<InvalidateResponse>, ApiError> {
    let MessageRequest { namespace, key, message, message_hex } = request;
    let message = params::bytes("message", message, message_hex)?;
    publish_with_timeout(admin.mesh.publish(&namespace, key, message)).await
}

/// Runs a publish call, waiting at most [`PUBLISH_TIMEOUT`] for queue capacity.
async fn publish_with_timeout(
    call: impl IntoFuture<Output = Result<(), PublishError>>,
) -> Result<Json<InvalidateResponse>, ApiError> {
    let result = tokio::time::timeout(PUBLISH_TIMEOUT, call.into_future()).await;
    match result.unwrap_or(Err(PublishError::Backpressure)) {
        Ok(()) => Ok(Json(InvalidateResponse::new(1))),
        Err(
            error @ (PublishError::Backpressure
            | PublishError::Closed
            | PublishError::TooManyLeases { .. }),
        ) => Err(ApiError::unavailable(error.to_string())),
        Err(error) => Err(ApiError::bad_request(error.to_string())),
    }
}
