//! `GET /v1/consumers`: whether a namespace is unused, which suggests a mistyped name.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use serde::Deserialize;
use weft_proto::id::Namespace;

use crate::http::error::ApiError;
use crate::http::state::Admin;
use crate::http::types::{ConsumersResponse, SCHEMA};

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct ConsumersQuery {
    /// The name of a cache.
    namespace: String,
}

pub(super) async fn check(
    State(admin): State<Admin>,
    query: Result<Query<ConsumersQuery>, QueryRejection>,
) -> Result<Json<ConsumersResponse>, ApiError> {
    let Query(ConsumersQuery { namespace }) =
        query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    Namespace::new(&namespace).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let clients = admin.client_caches.open_streams();
    let unused = admin.consumers.is_unused(&admin.mesh, clients, &namespace).await;
    Ok(Json(ConsumersResponse { schema: SCHEMA, unused }))
}
