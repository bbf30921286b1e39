//! The server-sent events of one client process.
//!
//! The stream has no buffer: a slow client is served from the repair log, and receives `reset` if
//! the log no longer has its records.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use axum::http::header::CONNECTION;
use axum::response::Response;
use futures_util::FutureExt as _;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep_until};
use weft::{Cursor, Watch, WatchEvent, WatchFilter};

use super::ClientCaches;
use super::changes::{Change, Changes};
use super::intents::Presence;
use super::standing::VERDICT_LIFETIME;
use crate::http::error::ApiError;
use crate::http::stream::{CATCH_UP_INTERVAL, ChunkSource, encode_event, event_stream};

/// The version of the event format.
const FORMAT: u8 = 1;
/// Clients stop caching when three pings are missing, so this bounds their staleness.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Responds with the invalidations of `namespaces` after `cursor`. The intents of `client` stay open
/// while the stream lasts.
pub(in crate::http) fn respond(
    caches: Arc<ClientCaches>,
    namespaces: Vec<String>,
    cursor: Option<Cursor>,
    client: Option<String>,
) -> Result<Response, ApiError> {
    let _slot = caches.take_slot()?;
    let _presence = client.map(|client| caches.intents.attend(client));
    let (watch, round, ping_at) = (None, None, Instant::now());
    let mut response = event_stream(Events {
        caches,
        namespaces,
        cursor,
        watch,
        round,
        ping_at,
        _slot,
        _presence,
    });
    // Only the stream's slot counts this connection, so it must not outlive that.
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Ok(response)
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Event {
    Reset,
    Invalidate {
        changes: Vec<Change>,
    },
    Ping {
        may_cache: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        problem: Option<String>,
    },
}

#[derive(Serialize)]
struct Versioned {
    format: u8,
    #[serde(flatten)]
    event: Event,
}

struct Events {
    caches: Arc<ClientCaches>,
    namespaces: Vec<String>,
    /// Where the watch starts.
    cursor: Option<Cursor>,
    /// Started after the response, so that many clients can connect at once without each holding
    /// one of the request slots.
    watch: Option<Watch>,
    /// The round that waits for this stream, or the next one. A stalled client has none.
    round: Option<watch::Receiver<()>>,
    ping_at: Instant,
    _slot: OwnedSemaphorePermit,
    _presence: Option<Presence>,
}

impl ChunkSource for Events {
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let Self { caches, namespaces, cursor, watch, round, ping_at, .. } = self;
        let mut changes = Changes::default();
        let watch = if let Some(watch) = watch {
            watch
        } else {
            changes.is_reset = cursor.is_none();
            // A prefix filter requests the writers' keys, and omits lease renewals.
            let filter = WatchFilter::namespaces(namespaces.clone()).prefix("");
            let filter = cursor.take().into_iter().fold(filter, WatchFilter::after);
            watch.insert(caches.mesh.watch(filter).await)
        };
        loop {
            let waiting = round.get_or_insert_with(|| caches.next_round().subscribe());
            let is_ping_due = *ping_at <= Instant::now();
            let verdict =
                if is_ping_due { Some(caches.standing.verdict(&caches.mesh).await) } else { None };
            let is_drained = drain(watch, &mut changes, namespaces)?;
            let is_current = is_drained && !watch.is_behind();

            let Changes { list, is_reset, .. } = std::mem::take(&mut changes);
            let mut events = Vec::new();
            if is_reset {
                events.push(Event::Reset);
            } else if !list.is_empty() {
                events.push(Event::Invalidate { changes: list });
            }
            if let Some(problem) = verdict.filter(|_| is_current).map(|it| it.problem) {
                let may_cache = problem.is_none();
                *ping_at =
                    Instant::now() + if may_cache { PING_INTERVAL } else { VERDICT_LIFETIME };
                events.push(Event::Ping { may_cache, problem });
            }
            // A round that has ended has dropped its sender.
            if is_current && (!events.is_empty() || waiting.has_changed().unwrap_or(true)) {
                *round = None;
            }
            if !events.is_empty() {
                let encode = |event| encode_event(watch, &Versioned { format: FORMAT, event });
                return Some(events.into_iter().map(encode).collect::<String>().into_bytes());
            }

            if !is_drained {
                tokio::task::yield_now().await;
            } else if let Some(waiting) = round
                && let Some(event) = wait(watch, waiting, is_current, *ping_at).await
            {
                changes.add(event?, namespaces);
            }
        }
    }
}

/// Adds the events that are ready. Returns whether none is left, or `None` if the peer has left.
fn drain(watch: &mut Watch, changes: &mut Changes, namespaces: &[String]) -> Option<bool> {
    while !changes.is_full() {
        let Some(event) = watch.next().now_or_never() else { return Some(true) };
        changes.add(event?, namespaces);
    }
    Some(false)
}

/// Waits for the watch's next result, but only until a ping or a round needs an answer.
async fn wait(
    watch: &mut Watch,
    round: &watch::Receiver<()>,
    is_current: bool,
    ping_at: Instant,
) -> Option<Option<WatchEvent>> {
    // The caller's receiver must still show the change afterwards.
    let mut round = round.clone();
    // A watch can catch up without an event.
    let deadline = if is_current { ping_at } else { Instant::now() + CATCH_UP_INTERVAL };
    tokio::select! {
        biased;
        event = watch.next() => Some(event),
        _ = round.changed(), if is_current => None,
        () = sleep_until(deadline) => None,
    }
}
