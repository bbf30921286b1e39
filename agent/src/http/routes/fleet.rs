//! `GET /v1/fleet`: the state of all peers, as one document or as server-sent events.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderName};
use axum::response::{IntoResponse as _, Response};
use tokio::sync::{OwnedSemaphorePermit, watch};

use crate::http::error::ApiError;
use crate::http::fleet::Snapshot;
use crate::http::limits::{FLEET_SETTLE_TIMEOUT, FLEET_STREAMS_MAX};
use crate::http::state::Admin;
use crate::http::stream::{ChunkBody, ChunkSource};

const EVENT_STREAM: &str = "text/event-stream";

pub(super) async fn fleet(
    State(admin): State<Admin>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if accept.to_ascii_lowercase().contains(EVENT_STREAM) {
        return stream(&admin);
    }
    let mut documents = admin.fleet.subscribe(&admin.mesh);
    // After the timeout, the members that have not been asked yet are reported as pending.
    let settled = async { documents.wait_for(|snapshot| snapshot.is_settled).await.is_ok() };
    let _ = tokio::time::timeout(FLEET_SETTLE_TIMEOUT, settled).await;
    let json = documents.borrow().json.clone();
    if json.is_empty() {
        return Err(ApiError::unavailable("the fleet view is not ready; retry in a second"));
    }
    Ok(([(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")], json).into_response())
}

fn stream(admin: &Admin) -> Result<Response, ApiError> {
    let permit = Arc::clone(&admin.fleet_streams).try_acquire_owned().map_err(|_| {
        ApiError::unavailable(format!(
            "{FLEET_STREAMS_MAX} fleet streams are open; close a dashboard or use another agent"
        ))
    })?;
    let mut documents = admin.fleet.subscribe(&admin.mesh);
    if !documents.borrow().json.is_empty() {
        documents.mark_changed();
    }
    let headers = [
        (CONTENT_TYPE, EVENT_STREAM),
        (CACHE_CONTROL, "no-store"),
        // Without this, nginx holds events back until its buffer is full.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    Ok((headers, Body::new(ChunkBody::new(Events { documents, _permit: permit }))).into_response())
}

/// Sends the latest document. A slow reader skips those that it has missed.
struct Events {
    documents: watch::Receiver<Snapshot>,
    _permit: OwnedSemaphorePermit,
}

impl ChunkSource for Events {
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        self.documents.changed().await.ok()?;
        let json = self.documents.borrow_and_update().json.clone();
        Some([b"event: fleet\ndata: ", &json[..], b"\n\n"].concat())
    }
}
