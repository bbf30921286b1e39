//! A streaming response body with backpressure: each chunk is produced only on demand.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Frame;
use serde::Serialize;
use weft::{Cursor, Watch};

use super::limits::CURSOR_BYTES_MAX;

/// The interval between checks of whether a watch has caught up.
pub(super) const CATCH_UP_INTERVAL: Duration = Duration::from_millis(2);

/// Returns a response of server-sent events.
pub(super) fn event_stream(source: impl ChunkSource) -> Response {
    let headers = [
        (CONTENT_TYPE, "text/event-stream"),
        (CACHE_CONTROL, "no-store, no-transform"),
        // nginx would otherwise hold events back until its buffer is full.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, Body::new(ChunkBody::new(source))).into_response()
}

/// Returns a server-sent event whose ID is the position of `watch`.
pub(super) fn encode_event(watch: &Watch, data: &impl Serialize) -> String {
    let data = serde_json::to_string(data).expect("invariant: text and numbers serialise");
    // An empty ID makes the client start over when it reconnects.
    let cursor = watch.cursor().map(Cursor::to_string);
    let id = cursor.filter(|text| text.len() <= CURSOR_BYTES_MAX).unwrap_or_default();
    format!("id: {id}\ndata: {data}\n\n")
}

/// Returns the position at which a request resumes, if it has a valid one.
pub(super) fn last_event_id(headers: &HeaderMap) -> Option<Cursor> {
    headers.get("last-event-id")?.to_str().ok()?.parse().ok()
}

/// A source of body chunks. `None` ends the body.
pub(super) trait ChunkSource: Send + 'static {
    fn next_chunk(&mut self) -> impl Future<Output = Option<Vec<u8>>> + Send;
}

type NextChunk<C> = Pin<Box<dyn Future<Output = (C, Option<Vec<u8>>)> + Send>>;

/// A response body that requests the next chunk only after the previous one has been consumed. A
/// stalled client therefore stalls the source, and nothing is buffered here.
pub(super) struct ChunkBody<C> {
    next_chunk: Option<NextChunk<C>>,
}

impl<C: ChunkSource> ChunkBody<C> {
    pub(super) fn new(source: C) -> Self {
        Self { next_chunk: Some(next_chunk(source)) }
    }
}

fn next_chunk<C: ChunkSource>(mut source: C) -> NextChunk<C> {
    Box::pin(async move {
        let chunk = source.next_chunk().await;
        (source, chunk)
    })
}

impl<C: ChunkSource> HttpBody for ChunkBody<C> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(current) = &mut self.next_chunk else { return Poll::Ready(None) };
        let (source, chunk) = ready!(current.as_mut().poll(context));
        self.next_chunk = chunk.is_some().then(|| next_chunk(source));
        Poll::Ready(chunk.map(|bytes| Ok(Frame::data(bytes.into()))))
    }
}
