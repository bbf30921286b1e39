//! `GET /v1/caches/events`: the invalidations of all caches of one client process.

use std::sync::Arc;

use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use serde::Deserialize;
use weft_proto::id::Namespace;
use weft_proto::limits::KEY_REQUESTS_MAX;

use crate::http::client_caches::{Intents, respond};
use crate::http::error::ApiError;
use crate::http::serve::Connection;
use crate::http::state::Admin;
use crate::http::stream::last_event_id;

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct CacheEventsQuery {
    /// The names of 1 to 256 caches, separated by spaces.
    namespaces: String,
}

pub(super) async fn events(
    State(admin): State<Admin>,
    connection: Option<Extension<Arc<Connection>>>,
    headers: HeaderMap,
    query: Result<Query<CacheEventsQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let namespaces = Vec::from_iter(query.namespaces.split(' ').map(str::to_owned));
    if namespaces.len() > KEY_REQUESTS_MAX {
        let count = namespaces.len();
        let message = format!("too many namespaces: {count}, at most {KEY_REQUESTS_MAX}");
        return Err(ApiError::bad_request(message));
    }
    for name in &namespaces {
        Namespace::new(name).map_err(|error| ApiError::bad_request(error.to_string()))?;
    }
    let client = headers.get("weft-client").map(|id| String::from_utf8_lossy(id.as_bytes()).into());
    client.iter().try_for_each(|client: &String| Intents::check_client(client))?;
    let response = respond(admin.client_caches, namespaces, last_event_id(&headers), client)?;
    connection.inspect(|connection| connection.detach());
    Ok(response)
}
