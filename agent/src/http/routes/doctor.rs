//! Routes that question other peers: the doctor, the canary matrix and a peer's links.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use serde::Deserialize;

use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::state::Admin;
use crate::http::types::{CanaryDocument, DoctorDocument, LinksDocument, RunRequest};

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct LinksQuery {
    /// The peer to ask. Defaults to the responding peer.
    peer: Option<String>,
}

/// Handles `POST /v1/doctor`.
pub(super) async fn doctor(
    State(admin): State<Admin>,
    JsonBody(RunRequest {}): JsonBody<RunRequest>,
) -> Result<Json<DoctorDocument>, ApiError> {
    admin.doctor.examine(&admin.mesh).await.map(Json).ok_or_else(unresponsive)
}

/// Handles `POST /v1/fleet/canary`.
pub(super) async fn canary(
    State(admin): State<Admin>,
    JsonBody(RunRequest {}): JsonBody<RunRequest>,
) -> Result<Json<CanaryDocument>, ApiError> {
    admin.doctor.canary(&admin.mesh).await.map(Json).ok_or_else(unresponsive)
}

/// Handles `GET /v1/fleet/links`.
pub(super) async fn links(
    State(admin): State<Admin>,
    query: Result<Query<LinksQuery>, QueryRejection>,
) -> Result<Json<LinksDocument>, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::bad_request(rejection.body_text()))?;
    let own = admin.mesh.status().name;
    let peer = query.peer.unwrap_or_else(|| own.clone());
    if peer != own && !admin.mesh.members().iter().any(|member| member.name == peer) {
        let message = format!("no member is named {peer:?}; `weft members` lists them");
        return Err(ApiError::new(StatusCode::NOT_FOUND, message));
    }
    admin.doctor.links(&admin.mesh, &peer).await.map(Json).ok_or_else(unresponsive)
}

fn unresponsive() -> ApiError {
    ApiError::unavailable(
        "this peer did not answer its own diagnostic request, because it is overloaded \
         or its event loop has stopped; retry, or ask another agent",
    )
}
