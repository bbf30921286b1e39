//! The stream of server-sent events that keeps a browser's cache coherent with one namespace.
//!
//! `docs/guide/browser.md` specifies the events. The stream has no buffer: a slow client is served
//! from the repair log, and receives `reset` if the log no longer has its records.

mod changes;

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};
use weft::{ConsistencyToken, Mesh, Watch, WatchFilter};

use self::changes::Changes;
pub use self::changes::Subject;
use super::error::ApiError;
use super::limits::{HORIZON_AGE_MAX, KEEPALIVE_INTERVAL, TOKEN_TIMEOUT};
use super::stream::{CATCH_UP_INTERVAL, ChunkSource, encode_event, event_stream, last_event_id};

/// The version of the event format.
const FORMAT: u8 = 1;
/// A stream ends after this long, so that the application authorises the client again.
const LIFETIME: Duration = Duration::from_secs(300);
/// The interval between attempts to send a `ping` while the horizon is too old.
const HORIZON_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of one stream.
pub(crate) struct EventStream<F> {
    pub(crate) mesh: Mesh,
    pub(crate) namespace: String,
    pub(crate) allows: F,
    /// Released when the stream ends.
    pub(crate) _permit: Box<dyn Send>,
}

impl<F: Fn(Subject<'_>) -> bool + Send + 'static> EventStream<F> {
    /// Responds with the events after the position in the request's `headers`.
    pub(crate) async fn respond(self, headers: &HeaderMap) -> Response {
        let Some(events) = Events::start(self, headers).await else {
            return refusal(
                StatusCode::SERVICE_UNAVAILABLE,
                "cannot stream invalidations: this peer has left its mesh; use a running one",
            );
        };
        event_stream(events)
    }
}

/// Returns an error response with the JSON body of the admin API.
pub(crate) fn refusal(status: StatusCode, message: &str) -> Response {
    ApiError::new(status, message).into_response()
}

#[derive(Serialize)]
struct EventData<'a> {
    format: u8,
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<&'a BTreeSet<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tags: Option<&'a BTreeSet<String>>,
    token: String,
}

struct Events<F> {
    stream: EventStream<F>,
    watch: Watch,
    /// Covers the records that the client has been told about.
    token: ConsistencyToken,
    /// Whether the client's position was missing or unusable.
    must_reset: bool,
    ping_at: Instant,
    ends_at: Instant,
    horizon_age_max: Duration,
}

impl<F: Fn(Subject<'_>) -> bool + Send + 'static> Events<F> {
    async fn start(stream: EventStream<F>, headers: &HeaderMap) -> Option<Self> {
        let mesh = &stream.mesh;
        let header = |name| headers.get(name)?.to_str().ok();
        let mut cursor = last_event_id(headers);
        // This peer's tokens replace the client's, so they must cover at least as much.
        if let Some(token) = header("weft-token").and_then(|token| token.parse().ok())
            && mesh.reached(&token, TOKEN_TIMEOUT).await.is_err()
        {
            cursor = None;
        }
        let must_reset = cursor.is_none();
        // A prefix filter requests the writers' keys, and omits lease renewals.
        let filter = WatchFilter::namespace(&stream.namespace).prefix("");
        let watch = mesh.watch(cursor.into_iter().fold(filter, WatchFilter::after)).await;
        watch.cursor()?;
        let (token, now) = (mesh.token().await.ok()?.exhaustive(), Instant::now());
        Some(Self {
            stream,
            watch,
            token,
            must_reset,
            ping_at: now,
            ends_at: now + LIFETIME,
            horizon_age_max: HORIZON_AGE_MAX,
        })
    }

    /// Waits for a record until a `ping` is due, and collects all that are ready. The flag is
    /// `true` if none is left.
    async fn collect(&mut self) -> (Changes, bool) {
        let mut changes = Changes::default();
        changes.is_reset = std::mem::take(&mut self.must_reset);
        let mut next = self.watch.next().now_or_never();
        if next.is_none() && !changes.is_reset && Instant::now() < self.ping_at {
            next = timeout_at(self.ping_at.min(self.ends_at), self.watch.next()).await.ok();
        }
        while let Some(event) = next {
            let Some(event) = event else {
                self.ends_at = Instant::now();
                return (changes, false);
            };
            if let Some(record) = changes.add(&event, &self.stream.namespace, &self.stream.allows) {
                self.token.include(record.peer, record.boot, record.seq);
            }
            if changes.is_full() {
                return (changes, false);
            }
            next = self.watch.next().now_or_never();
        }
        (changes, true)
    }

    /// Returns `true` if a `ping` is due and would be truthful, and schedules the next attempt.
    fn take_ping(&mut self) -> bool {
        let now = Instant::now();
        if now < self.ping_at {
            return false;
        }
        let is_too_old = |age| age > self.horizon_age_max;
        let (is_current, interval) = if self.watch.is_behind() {
            (false, CATCH_UP_INTERVAL)
        } else if self.stream.mesh.horizon().age.is_some_and(is_too_old) {
            (false, HORIZON_INTERVAL)
        } else {
            (true, KEEPALIVE_INTERVAL)
        };
        self.ping_at = now + interval;
        is_current
    }

    fn encode(&self, kind: &str, changes: Option<&Changes>) -> String {
        let (keys, tags) = changes.map(|changes| (&changes.keys, &changes.tags)).unzip();
        let data = EventData { format: FORMAT, kind, keys, tags, token: self.token.to_string() };
        encode_event(&self.watch, &data)
    }
}

impl<F: Fn(Subject<'_>) -> bool + Send + 'static> ChunkSource for Events<F> {
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        while Instant::now() < self.ends_at {
            let (changes, is_drained) = self.collect().await;
            let mut chunk = String::new();
            if changes.is_reset {
                // The records behind a reset may be unknown. If the request fails, the old token is
                // still the best available.
                if let Ok(token) = self.stream.mesh.token().await {
                    self.token = token.exhaustive();
                }
                chunk += &self.encode("reset", None);
            } else if !(changes.keys.is_empty() && changes.tags.is_empty()) {
                chunk += &self.encode("invalidate", Some(&changes));
            }
            if is_drained && self.take_ping() {
                chunk += &self.encode("ping", None);
            }
            if !chunk.is_empty() {
                return Some(chunk.into_bytes());
            }
            tokio::task::yield_now().await;
        }
        None
    }
}

#[cfg(test)]
mod tests;
