//! Asks members for their summaries while anyone views the fleet, and at no other time.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Bytes;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};
use weft::Mesh;
use weft::inspect::InspectError;

use super::document::document;
use super::tracker::{ROUND_TICKS, Tracker};
use crate::http::types::{Broker, MemberRow, Members};

/// The interval at which the member list is checked, which bounds the delay of a state change.
const TICK: Duration = Duration::from_millis(200);
/// The poller outlives its last viewer by this long, so that a client that polls finds it running.
const LINGER: Duration = Duration::from_secs(3);
/// Bounds a request to a peer that keeps reporting progress. Silence fails after about a second.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of requests that [`ask_all`] has in flight.
const ASKS_MAX: usize = 64;

/// A fleet document, serialised once for all viewers.
#[derive(Clone, Debug, Default)]
pub(in crate::http) struct Snapshot {
    /// Empty until the first document is ready.
    pub(in crate::http) json: Bytes,
    /// Whether every live member has been asked, and enough time has passed to measure rates.
    pub(in crate::http) is_settled: bool,
}

/// Starts the poller on demand and shares its documents.
#[derive(Clone, Default)]
pub(in crate::http) struct Fleet(Arc<Mutex<Option<Running>>>);

struct Running {
    documents: watch::Sender<Snapshot>,
    viewed_at: Instant,
}

/// Empties the slot when the poller ends, even by a panic or with its runtime.
struct PollerGuard {
    fleet: Fleet,
    documents: watch::Sender<Snapshot>,
}

impl Fleet {
    /// Returns a receiver of documents, which closes once the peer has stopped.
    pub(in crate::http) fn subscribe(&self, mesh: &Mesh) -> watch::Receiver<Snapshot> {
        let mut slot = self.slot();
        if let Some(running) = &mut *slot {
            running.viewed_at = Instant::now();
            return running.documents.subscribe();
        }
        let (documents, receiver) = watch::channel(Snapshot::default());
        *slot = Some(Running { documents: documents.clone(), viewed_at: Instant::now() });
        drop(slot);
        tokio::spawn(poll(mesh.clone(), PollerGuard { fleet: self.clone(), documents }));
        receiver
    }

    fn slot(&self) -> MutexGuard<'_, Option<Running>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PollerGuard {
    /// Returns `false` if the last viewer left long enough ago. A later one starts a new poller.
    fn is_wanted(&self) -> bool {
        let mut slot = self.fleet.slot();
        if let Some(running) = slot.as_mut().filter(|_| !self.documents.is_closed()) {
            running.viewed_at = Instant::now();
        }
        slot.take_if(|running| running.viewed_at.elapsed() >= LINGER).is_none()
    }
}

impl Drop for PollerGuard {
    fn drop(&mut self) {
        self.fleet.slot().take_if(|running| running.documents.same_channel(&self.documents));
    }
}

async fn poll(mesh: Mesh, guard: PollerGuard) {
    // Times derive from one reading of the wall clock, so that they never run backwards.
    let (started, unix) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH));
    let now_ms = || (unix.clone().unwrap_or_default() + started.elapsed()).as_millis() as u64;
    let (inspector, status) = (mesh.inspector(), mesh.status());
    let mut tracker = Tracker::new(&status.cluster, &status.region, now_ms());
    let mut replies = FuturesUnordered::new();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while guard.is_wanted() {
        tokio::select! {
            _ = ticks.tick() => {}
            Some((name, reply)) = replies.next() => {
                let name: String = name;
                tracker.record(&name, reply, now_ms());
                continue;
            }
        }
        // A stuck event loop leaves the previous member list in place.
        let _ = timeout(TICK, mesh.refresh()).await;
        tracker.broker = Broker::of(&mesh);
        let (has_changed, is_running) = (tracker.tick(members(&mesh)), mesh.is_running());
        if has_changed || !is_running {
            // The local findings make the verdict agree with the new member list.
            let own = inspector.local();
            tracker.record(&own.name.clone(), Ok(own), now_ms());
        }
        // One tick after a round begins, its replies have usually arrived.
        let is_due = tracker.ticks() % ROUND_TICKS == 2;
        if has_changed || is_due || !is_running {
            let document = document(&mut tracker, now_ms(), is_due);
            let json =
                serde_json::to_vec(&document).expect("invariant: the document is plain data");
            let is_settled = tracker.is_settled() || !is_running;
            guard.documents.send_replace(Snapshot { json: json.into(), is_settled });
        }
        if !is_running {
            return;
        }
        for (name, with_history) in tracker.take_due() {
            let inspector = inspector.clone();
            replies.push(async move {
                let reply = timeout(ASK_TIMEOUT, inspector.summary(&name, with_history)).await;
                (name, reply.unwrap_or(Err(InspectError::NoReply)))
            });
        }
    }
}

/// Returns the members, sorted by name. A standalone mesh lists none, so its only peer is added.
fn members(mesh: &Mesh) -> Vec<MemberRow> {
    let members = Members::from(mesh.members()).members;
    if !members.is_empty() {
        return members;
    }
    let status = mesh.status();
    vec![MemberRow {
        name: status.name,
        addr: status.addr,
        region: status.region,
        zone: status.zone,
        boot: status.boot,
        state: "alive".to_owned(),
        is_self: true,
        round_trip_us: 0,
        facts: BTreeMap::new(),
    }]
}

/// Calls `ask` with the name of every live member, including this peer, and returns the results
/// sorted by name.
///
/// Members that are down, and those that have not answered within `limit` in total, get
/// [`InspectError::NoReply`]. Members that have left are omitted.
pub(in crate::http) async fn ask_all<T, F>(
    mesh: &Mesh,
    limit: Duration,
    ask: impl Fn(String) -> F,
) -> Vec<(String, Result<T, InspectError>)>
where
    F: Future<Output = Result<T, InspectError>>,
{
    let deadline = Instant::now() + limit;
    let mut asks = Vec::new();
    for member in members(mesh).into_iter().filter(|member| member.state != "left") {
        let request = (member.state != "down").then(|| ask(member.name.clone()));
        asks.push(async move {
            let reply = match request.filter(|_| Instant::now() < deadline) {
                Some(request) => timeout_at(deadline, request).await.ok(),
                None => None,
            };
            (member.name, reply.unwrap_or(Err(InspectError::NoReply)))
        });
    }
    let mut results: Vec<_> = stream::iter(asks).buffer_unordered(ASKS_MAX).collect().await;
    results.sort_by(|(a, _), (b, _)| a.cmp(b));
    results
}
