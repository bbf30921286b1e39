//! `POST /v1/forget`: declares a peer permanently gone, so the horizon stops waiting for it.

use axum::Json;
use axum::extract::State;

use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::limits::LOOP_TIMEOUT;
use crate::http::state::Admin;
use crate::http::types::{ForgetRequest, ForgetResponse, NotForgottenReason, SCHEMA};

pub(super) async fn forget(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<ForgetRequest>,
) -> Result<Json<ForgetResponse>, ApiError> {
    let forgotten = tokio::time::timeout(LOOP_TIMEOUT, admin.mesh.forget(&request.peer))
        .await
        .map_err(|_| {
            ApiError::unavailable(
                "the mesh event loop did not respond; the request may still take effect",
            )
        })?
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    let reason = (forgotten == 0).then(|| {
        let members = admin.mesh.members();
        match members.iter().find(|member| member.name == request.peer) {
            Some(member) if member.state.is_live() => NotForgottenReason::Live,
            Some(_) => NotForgottenReason::Over,
            None => NotForgottenReason::Unknown,
        }
    });
    Ok(Json(ForgetResponse { schema: SCHEMA, forgotten, reason }))
}
