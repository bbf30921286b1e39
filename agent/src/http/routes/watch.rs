//! `GET /v1/watch`: streams applied records, in sequence order for each origin.
//!
//! Each event is a JSON object, sent as an NDJSON line, a server-sent event or a WebSocket message.
//! The last event of each chunk has a cursor. A client resumes at any agent of the mesh by passing
//! that cursor as `after` or `Last-Event-ID`.
//!
//! There is no per-client buffer: a slow client is served from the record log. Records that the log
//! has already evicted are reported by a `lagged` event.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use axum::Extension;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, UPGRADE};
use axum::http::{HeaderMap, HeaderName, Method};
use axum::response::{IntoResponse as _, Response};
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::upgrade::OnUpgrade;
use hyper_tungstenite::HyperWebsocket;
use hyper_tungstenite::tungstenite::Message;
use hyper_tungstenite::tungstenite::protocol::WebSocketConfig;
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use weft::{Cursor, Watch, WatchFilter};
use weft_proto::id::Namespace;

use crate::http::error::ApiError;
use crate::http::guard::AuthenticatedRequest;
use crate::http::limits::{
    CURSOR_BYTES_MAX, KEEPALIVE_INTERVAL, WATCH_CHUNK_BYTES, WEBSOCKET_MESSAGE_BYTES_MAX,
};
use crate::http::params;
use crate::http::state::Admin;
use crate::http::stream::{ChunkBody, ChunkSource};
use crate::http::types::{SCHEMA, WatchLine, WatchLineWithCursor};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const SSE_CONTENT_TYPE: &str = "text/event-stream";

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct WatchQuery {
    /// Selects one namespace instead of all.
    namespace: Option<String>,
    /// Selects one key, of up to 32,000 bytes.
    key: Option<String>,
    key_hex: Option<String>,
    /// Selects the keys with this prefix, of up to 32,000 bytes.
    prefix: Option<String>,
    prefix_hex: Option<String>,
    /// Selects the keys that match this glob pattern.
    pattern: Option<String>,
    /// Omits key invalidations that carry only a hash, even though their key may match. It has no
    /// effect with `key`.
    #[serde(default)]
    named_only: bool,
    /// Selects records by their topic, `KIND.REGION.NAMESPACE`. `KIND` is `invalidation`,
    /// `replication` or `message`. `*` matches one word, and a final `#` matches the rest.
    topic: Option<String>,
    /// The cursor after which to resume. `0` starts at the oldest record in the agent's log.
    after: Option<String>,
}

pub(super) async fn watch(
    State(admin): State<Admin>,
    Extension(authenticated): Extension<Arc<AuthenticatedRequest>>,
    headers: HeaderMap,
    query: Result<Query<WatchQuery>, QueryRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let header_contains = |name, word: &str| {
        let value = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        value.to_ascii_lowercase().contains(word)
    };
    let socket = header_contains(UPGRADE, "websocket").then(|| handshake(request)).transpose()?;
    let filter = filter(query, &headers)?;
    let permit = admin.begin_watch()?;
    let is_sse = socket.is_none() && header_contains(ACCEPT, SSE_CONTENT_TYPE);
    let events = Events {
        watch: admin.mesh.watch(filter).await,
        pending: Some(WatchLine::Hello { schema: SCHEMA, peer: admin.mesh.status().name }),
        is_sse,
        ended: false,
        _permit: permit,
        _authenticated: authenticated,
    };
    if let Some((response, socket)) = socket {
        tokio::spawn(serve_websocket(socket, events));
        return Ok(response);
    }
    let content_type = if is_sse { SSE_CONTENT_TYPE } else { "application/x-ndjson" };
    let headers = [(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-store")];
    Ok((headers, Body::new(ChunkBody::new(events))).into_response())
}

/// Returns the response that accepts a WebSocket, and the socket, which opens once that is sent.
fn handshake(request: Request) -> Result<(Response, HyperWebsocket), ApiError> {
    if request.method() != Method::GET
        || request.extensions().get::<OnUpgrade>().is_none()
        || !hyper_tungstenite::is_upgrade_request(&request)
    {
        return Err(ApiError::bad_request(
            "a WebSocket needs an HTTP/1.1 GET with `Connection: upgrade` and `Upgrade: websocket`",
        ));
    }
    let config = WebSocketConfig::default().max_message_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX));
    let (response, socket) = hyper_tungstenite::upgrade(request, Some(config))
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    Ok((response.map(|_| Body::empty()), socket))
}

fn filter(query: WatchQuery, headers: &HeaderMap) -> Result<WatchFilter, ApiError> {
    let bad_request = |error: &dyn ToString| ApiError::bad_request(error.to_string());
    let mut filter = match query.namespace {
        None => WatchFilter::all(),
        Some(name) => {
            Namespace::new(&name).map_err(|error| bad_request(&error))?;
            WatchFilter::namespace(name)
        }
    };
    let key = params::optional_key("key", query.key, query.key_hex)?;
    let prefix = params::optional_key("prefix", query.prefix, query.prefix_hex)?;
    filter = match (key, prefix, query.pattern) {
        (None, None, None) => filter,
        (Some(key), None, None) => filter.key(key),
        (None, Some(prefix), None) => filter.prefix(prefix),
        (None, None, Some(pattern)) => {
            filter.pattern(pattern).map_err(|error| bad_request(&error))?
        }
        _ => return Err(bad_request(&"key, prefix and pattern are mutually exclusive")),
    };
    if query.named_only {
        filter = filter.named_only();
    }
    if let Some(topic) = &query.topic {
        filter = filter.topic(topic).map_err(|error| bad_request(&error))?;
    }
    // A browser reconnects to the same URL and sends its position in `Last-Event-ID`, so the header
    // takes precedence over `after`.
    let last_event_id = headers.get(LAST_EVENT_ID).map(|id| id.to_str().unwrap_or("?").to_owned());
    match last_event_id.filter(|id| !id.is_empty()).or(query.after) {
        None => Ok(filter),
        Some(cursor) => {
            Ok(filter.after(cursor.parse::<Cursor>().map_err(|error| bad_request(&error))?))
        }
    }
}

/// Encodes the events of a [`Watch`] as response chunks.
struct Events {
    watch: Watch,
    /// A line to send before the next event.
    pending: Option<WatchLine>,
    /// Whether to encode server-sent events instead of NDJSON.
    is_sse: bool,
    ended: bool,
    /// Counts this stream against the limit on watch streams.
    _permit: OwnedSemaphorePermit,
    /// Protects the connection from eviction.
    _authenticated: Arc<AuthenticatedRequest>,
}

impl ChunkSource for Events {
    /// Waits for one event, then adds those that are already available, up to the chunk size.
    ///
    /// This method is cancel safe: it consumes no event until its only wait has finished.
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        if self.ended {
            return None;
        }
        let mut chunk = Vec::new();
        let mut line = match self.pending.take() {
            Some(line) => line,
            None => match tokio::time::timeout(KEEPALIVE_INTERVAL, self.watch.next()).await {
                Ok(Some(event)) => event.into(),
                Ok(None) => self.end(),
                Err(_) => WatchLine::Keepalive,
            },
        };
        while !self.ended && chunk.len() < WATCH_CHUNK_BYTES {
            // Poll without awaiting: cancellation at an await would lose the events taken so far.
            let mut context = Context::from_waker(Waker::noop());
            let Poll::Ready(event) = pin!(self.watch.next()).poll(&mut context) else { break };
            let next = event.map_or_else(|| self.end(), WatchLine::from);
            self.write(&mut chunk, std::mem::replace(&mut line, next), None);
        }
        // The cursor is the position after the last event of the chunk.
        let cursor = self.watch.cursor().map(Cursor::to_string);
        self.write(&mut chunk, line, cursor.filter(|text| text.len() <= CURSOR_BYTES_MAX));
        Some(chunk)
    }
}

impl Events {
    fn end(&mut self) -> WatchLine {
        self.ended = true;
        WatchLine::End
    }

    fn write(&self, chunk: &mut Vec<u8>, line: WatchLine, cursor: Option<String>) {
        const INFALLIBLE: &str = "serialising a watch event to a Vec cannot fail";
        if !self.is_sse {
            serde_json::to_writer(&mut *chunk, &WatchLineWithCursor { line, cursor })
                .expect(INFALLIBLE);
            chunk.push(b'\n');
            return;
        }
        if matches!(line, WatchLine::Keepalive) {
            // An SSE comment. The `id` after it updates the client's cursor without an event.
            chunk.push(b':');
        } else {
            chunk.extend_from_slice(b"data: ");
            serde_json::to_writer(&mut *chunk, &line).expect(INFALLIBLE);
        }
        let id = cursor.map_or_else(String::new, |cursor| format!("\nid: {cursor}"));
        chunk.extend_from_slice(id.as_bytes());
        chunk.extend_from_slice(b"\n\n");
    }
}

/// Sends each line as a WebSocket message until the stream ends or the client disconnects.
async fn serve_websocket(socket: HyperWebsocket, mut events: Events) {
    let Ok(mut socket) = socket.await else { return };
    loop {
        let chunk = tokio::select! {
            chunk = events.next_chunk() => chunk,
            // Client messages are ignored. Receiving detects a disconnect and responds to pings.
            message = socket.next() => match message {
                Some(Ok(_)) => continue,
                Some(Err(_)) | None => return,
            },
        };
        let Some(chunk) = chunk else { break };
        for line in String::from_utf8_lossy(&chunk).lines() {
            if socket.send(Message::Text(line.into())).await.is_err() {
                return;
            }
        }
    }
    // The client may be gone already.
    let _ = socket.send(Message::Close(None)).await;
}
