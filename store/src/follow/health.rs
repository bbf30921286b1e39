//! Warns and invalidates while a follower has no proof that events reach it.
//!
//! Without events, only invalidating the whole namespace bounds staleness. To keep one broken
//! connection from emptying every cache, a disconnected follower first asks through the mesh
//! whether another follower still listens to the same server. The request names the last publisher
//! whose heartbeat it received. A publisher's ID belongs to one connection, so only followers of
//! that server know it. It also names the feed's ID, if the follower has learnt one without listening.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use weft::watch::Applied;
use weft::{WatchEvent, WatchFilter};

use super::election::Invalidation;
use super::feed::{Fault, FaultKind};
use super::publish::Publisher;
use super::random_id;

/// How long a fault may last before the first invalidation, which allows for reconnecting.
const RECONNECT_GRACE: Duration = Duration::from_secs(2);

/// The same while the server is down, when reloading an invalidated value would fail. The grace is
/// limited because the application may have moved to another server.
pub(super) const SERVER_DOWN_GRACE: Duration = Duration::from_secs(30);

/// The time between invalidations during a fault.
pub(super) const INVALIDATE_INTERVAL: Duration = Duration::from_secs(5);

/// The time between warnings about an unchanged fault.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// How long a disconnected follower waits for another follower's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How many recent publishers a follower remembers. Forgetting one only causes invalidations.
const PUBLISHERS_MAX: usize = 64;

/// The namespace of the messages between followers. A key is a publisher's ID, a nonce and
/// optionally a feed's ID.
const MESSAGE_NAMESPACE: &str = "weft-followers";
const REQUEST: &[u8] = b"listening?";
const RESPONSE: &[u8] = b"listening";

/// The state of a follower that outlives its sessions.
pub(super) struct Health<'a> {
    publisher: Publisher<'a>,
    address: String,
    fault: &'a watch::Sender<Option<Fault>>,
    /// The key of the request that awaits a response.
    request: watch::Sender<Option<String>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Whether to invalidate the namespace as soon as the follower listens again.
    needs_catch_up: bool,
    /// The server that the follower last listened to.
    server: Option<String>,
    last_publisher: Option<u64>,
    /// The feed that the follower last connected to.
    feed: Option<u64>,
    /// The publishers whose heartbeats the current session has received, oldest first.
    publishers: VecDeque<u64>,
}

impl<'a> Health<'a> {
    pub(super) fn new(publisher: Publisher<'a>, address: String, needs_catch_up: bool) -> Self {
        Self {
            publisher,
            address,
            fault: &publisher.report.fault,
            request: watch::Sender::new(None),
            state: Mutex::new(State { needs_catch_up, ..State::default() }),
        }
    }

    pub(super) fn connected(&self, feed: Option<u64>) {
        self.state().feed = feed;
    }

    /// Records proof that the events of `server` arrive. Returns whether the caller must invalidate
    /// the namespace, because no other follower can be trusted to have covered the time before.
    pub(super) fn listening(&self, server: &str) -> bool {
        if self.fault.send_if_modified(|fault| fault.take().is_some()) {
            let (namespace, address) = (self.publisher.label(), &self.address);
            tracing::info!(namespace, address, "receiving database change notifications again");
        }
        let mut state = self.state();
        if state.server.replace(server.to_owned()).is_some_and(|previous| previous != server) {
            (state.needs_catch_up, state.last_publisher) = (true, None);
        }
        std::mem::take(&mut state.needs_catch_up)
    }

    pub(super) fn unverified(&self, fault: Fault) {
        self.require_catch_up();
        self.report(fault);
    }

    pub(super) fn disconnected(&self, fault: Fault) {
        self.state().publishers.clear();
        self.report(fault);
    }

    pub(super) fn require_catch_up(&self) {
        self.state().needs_catch_up = true;
    }

    pub(super) fn heartbeat_from(&self, publisher: u64) {
        let mut state = self.state();
        state.last_publisher = Some(publisher);
        if !state.publishers.contains(&publisher) {
            if state.publishers.len() == PUBLISHERS_MAX {
                state.publishers.pop_front();
            }
            state.publishers.push_back(publisher);
        }
    }

    /// Invalidates during faults, and responds to other followers. Never returns.
    pub(super) async fn supervise(&self) {
        let faults = async {
            let mut fault = self.fault.subscribe();
            while fault.wait_for(Option::is_some).await.is_ok() {
                tokio::select! {
                    () = self.invalidate_periodically() => {}
                    _ = fault.wait_for(Option::is_none) => {}
                }
            }
        };
        tokio::join!(faults, self.exchange_messages());
    }

    fn report(&self, fault: Fault) {
        if self.fault.send_replace(Some(fault.clone())).as_ref() != Some(&fault) {
            self.warn(&fault);
        }
    }

    fn warn(&self, fault: &Fault) {
        tracing::warn!(
            namespace = self.publisher.label(),
            address = self.address,
            why = fault.reason,
            "not receiving database change notifications; the namespace is invalidated \
             periodically if this lasts"
        );
    }

    async fn invalidate_periodically(&self) {
        let start = Instant::now();
        let (mut warned, mut was_covered) = (start, false);
        sleep(RECONNECT_GRACE).await;
        loop {
            let Some(fault) = self.fault.borrow().clone() else { return };
            if warned.elapsed() >= WARN_INTERVAL {
                warned = Instant::now();
                self.warn(&fault);
            }
            if fault.kind == FaultKind::ServerDown && start.elapsed() < SERVER_DOWN_GRACE {
                sleep(RECONNECT_GRACE).await;
                continue;
            }
            let interval = sleep(INVALIDATE_INTERVAL);
            // An unverified follower may be the publisher, and then the others do not publish.
            let is_covered = fault.kind != FaultKind::Unverified && self.is_covered().await;
            if !is_covered {
                self.require_catch_up();
                self.publisher.publish_now(Invalidation::CatchUp);
            } else if !was_covered {
                let (namespace, address) = (self.publisher.label(), &self.address);
                tracing::info!(namespace, address, "another follower receives the notifications");
            }
            was_covered = is_covered;
            interval.await;
        }
    }

    /// Returns whether another follower confirms that it listens to this follower's server.
    async fn is_covered(&self) -> bool {
        let State { last_publisher, feed, .. } = *self.state();
        let Some(publisher) = last_publisher.or(feed) else { return false };
        let feed = feed.map(|id| format!(" {id:x}")).unwrap_or_default();
        let key = format!("{publisher:x} {:x}{feed}", random_id());
        self.request.send_replace(Some(key.clone()));
        let mut request = self.request.subscribe();
        self.publisher.mesh.publish(MESSAGE_NAMESPACE, key, REQUEST).try_now().is_ok()
            && timeout(RESPONSE_TIMEOUT, request.wait_for(Option::is_none)).await.is_ok()
    }

    async fn exchange_messages(&self) {
        let mesh = self.publisher.mesh;
        let mut watch = mesh.watch(WatchFilter::namespace(MESSAGE_NAMESPACE)).await;
        while let Some(event) = watch.next().await {
            let WatchEvent::Applied(Applied { key: Some(key), message: Some(message), .. }) = event
            else {
                continue;
            };
            let key = String::from_utf8_lossy(&key);
            if message == RESPONSE {
                self.request.send_if_modified(|own| own.take_if(|own| *own == key).is_some());
            } else if message == REQUEST && self.covers(&key) {
                // If the queue is full, the other follower is right not to rely on this one.
                let _ = mesh.publish(MESSAGE_NAMESPACE, &*key, RESPONSE).try_now();
            }
        }
    }

    /// Returns whether this follower listens to the publisher's server or feed in `request`.
    fn covers(&self, request: &str) -> bool {
        let id = |at| request.split(' ').nth(at).and_then(|id| u64::from_str_radix(id, 16).ok());
        let (is_listening, state) = (self.fault.borrow().is_none(), self.state());
        let has_feed = id(2).is_some() && id(2) == state.feed && !state.publishers.is_empty();
        is_listening && (has_feed || id(0).is_some_and(|id| state.publishers.contains(&id)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
