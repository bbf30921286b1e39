//! `GET /v1/events`: the unfiltered browser events of a namespace, for a backend to relay.

use std::sync::Arc;

use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use serde::Deserialize;
use weft_proto::id::Namespace;

use crate::http::browser_events::{EventStream, Subject};
use crate::http::error::ApiError;
use crate::http::guard::AuthenticatedRequest;
use crate::http::state::Admin;

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct EventsQuery {
    namespace: String,
}

pub(super) async fn events(
    State(admin): State<Admin>,
    Extension(authenticated): Extension<Arc<AuthenticatedRequest>>,
    headers: HeaderMap,
    query: Result<Query<EventsQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(EventsQuery { namespace }) =
        query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    Namespace::new(&namespace).map_err(|error| ApiError::bad_request(error.to_string()))?;
    // The request's guard protects the connection from eviction.
    let permit = Box::new((admin.begin_watch()?, authenticated));
    let allows = |_: Subject<'_>| true;
    Ok(EventStream { mesh: admin.mesh, namespace, allows, _permit: permit }.respond(&headers).await)
}
