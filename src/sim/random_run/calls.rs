//! A minimal executor for the workload's asynchronous calls, such as loads and waits for
//! consistency tokens or acknowledgements.
//!
//! The calls are futures of the production library. A waker queues its call's ID, and the call is
//! polled again at the same virtual instant, so no async runtime is needed.

use std::convert::Infallible;
use std::future::poll_fn;
use std::mem::take;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use weft_proto::id::{Origin, Seq};

use super::items::Item;
use super::{Run, ZONES};
use crate::ops::{AckError, Acks};
use crate::replicated::ReplicatedError;
use crate::sim::checker::InvalidateOptions;
use crate::sim::injected_bugs::Plant;
use crate::sim::options::PeerAt;
use crate::types::{Behind, ConsistencyToken, LoadError, PublishError};

/// The number of tokens that applications keep. The oldest is replaced first.
const TOKENS_MAX: usize = 8;
/// The range of timeouts for calls that wait for a token or for acknowledgements.
const CALL_TIMEOUT: std::ops::Range<Duration> = Duration::from_millis(1)..Duration::from_secs(4);

/// The required acknowledgements: the number of peers (`None` for all live ones) and of zones.
type Quorum = (Option<usize>, usize);

/// A consistency token, with the minimum versions that it guarantees.
#[derive(Clone)]
pub(super) struct IssuedToken {
    token: ConsistencyToken,
    key: u32,
    /// For each key, the newest version that the issuing peer had published when the token was
    /// requested.
    min_versions: Arc<[u32]>,
}

pub(super) type CallFuture<T, E> = Pin<Box<dyn Future<Output = Result<T, E>>>>;

/// A call in flight.
pub(super) struct Call {
    pub(super) peer: PeerAt,
    pub(super) kind: CallKind,
}

/// The expected result of a read with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Any,
    /// The mesh is healthy, so the peer must reach the token.
    Reached,
    /// The peer cannot have received the write, so the read must time out.
    Behind,
}

/// A read from the source that completes later.
#[derive(Default)]
pub(super) struct SourceRead {
    /// Whether the source has been read, although the value may still be on its way.
    pub(super) has_read: AtomicBool,
    value: OnceLock<Item>,
    wakers: Mutex<Vec<Waker>>,
}

impl SourceRead {
    /// Completes the read. It has no waiters if the caller joined another in-flight load.
    pub(super) fn complete(&self, value: Item) {
        self.value.get_or_init(|| value);
        let wakers = take(&mut *self.wakers.lock().unwrap_or_else(PoisonError::into_inner));
        wakers.into_iter().for_each(Waker::wake);
    }

    pub(super) async fn wait(&self) -> Item {
        poll_fn(|context| match self.value.get() {
            Some(value) => Poll::Ready(value.clone()),
            None => {
                let mut wakers = self.wakers.lock().unwrap_or_else(PoisonError::into_inner);
                wakers.push(context.waker().clone());
                Poll::Pending
            }
        })
        .await
    }
}

pub(super) enum CallKind {
    /// Waits until other peers have applied what was just published. `head` is the publisher's
    /// latest record at the time of the call.
    Ack {
        quorum: Quorum,
        only_zone: Option<&'static str>,
        head: (Origin, Seq),
        future: CallFuture<Acks, AckError>,
    },
    /// Writes a replicated value.
    ReplicatedWrite { future: CallFuture<(), ReplicatedError> },
    /// Requests a token for a write that was just published.
    IssueToken {
        key: u32,
        min_versions: Arc<[u32]>,
        future: CallFuture<ConsistencyToken, PublishError>,
    },
    /// Reads a key through the cache. `floors` has the minimum version for each caller.
    Load { key: u32, floors: Vec<u32>, future: CallFuture<Item, LoadError<Infallible>> },
    /// Serves another peer's load request.
    ServeLoad { key: u32, future: Pin<Box<dyn Future<Output = ()>>> },
    /// Reads a key with a consistency token.
    Read {
        key: u32,
        min_version: u32,
        expected: Expected,
        future: CallFuture<Option<Item>, Behind>,
    },
}

/// The IDs of the calls that are ready to be polled.
#[derive(Debug, Default)]
pub(super) struct ReadyQueue(Mutex<Vec<u32>>);

impl ReadyQueue {
    fn pop(&self) -> Option<u32> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop()
    }
}

struct CallWaker {
    id: u32,
    ready: Arc<ReadyQueue>,
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.ready.0.lock().unwrap_or_else(PoisonError::into_inner).push(self.id);
    }
}

impl Run {
    /// Requests a consistency token after a write of `key`.
    pub(super) fn request_token(&mut self, peer: PeerAt, key: u32) {
        let min_versions = self.checker.published_by(peer).into();
        let future = Box::pin(self.sim.token(peer));
        self.checker.awaited(peer);
        self.call(Call { peer, kind: CallKind::IssueToken { key, min_versions, future } });
    }

    fn head_of(&self, peer: PeerAt) -> (Origin, Seq) {
        let node = self.sim.node(peer);
        (node.origin(), node.applied_of(node.origin()))
    }

    fn draw_quorum(&mut self) -> (Quorum, Duration) {
        let peers = 1 + self.rng.below(3);
        let peers = self.rng.chance(0.5).then_some(peers);
        ((peers, self.rng.below(3)), self.rng.time(CALL_TIMEOUT))
    }

    /// Waits for acknowledgements of everything that a peer has published.
    pub(super) fn wait_for_acks(&mut self, peer: PeerAt) {
        let ((peers, zones), timeout) = self.draw_quorum();
        let peers = peers.unwrap_or(1);
        let future = self.sim.acked(peer, peers).zones(zones).timeout(timeout).into_future();
        self.call(Call {
            peer,
            kind: CallKind::Ack {
                quorum: (Some(peers), zones),
                only_zone: None,
                head: self.head_of(peer),
                future,
            },
        });
    }

    /// Invalidates a key whose source has changed, and waits for acknowledgements.
    ///
    /// Returns false if nothing was published, because too few peers are live or the queue is full.
    pub(super) fn invalidate_acked(&mut self, peer: PeerAt, key: u32, version: u32) -> bool {
        let (quorum, timeout) = self.draw_quorum();
        let (cache, text) =
            (Arc::clone(&self.caches[peer.0]), self.key_names[key as usize].clone());
        let queued = self.sim.queue(peer).len();
        // A call that waited for queue capacity would publish at a time unknown to the checker.
        if self.sim.queue(peer).in_use() >= self.sim.queue(peer).capacity() {
            return false;
        }
        let future = Box::pin(async move {
            let call = cache.invalidate(text);
            let acked = match quorum.0 {
                Some(peers) => call.acked(peers),
                None => call.acked_by_all(),
            };
            acked.zones(quorum.1).timeout(timeout).await
        });
        self.call(Call {
            peer,
            kind: CallKind::Ack { quorum, only_zone: None, head: self.head_of(peer), future },
        });
        let is_published = self.sim.queue(peer).len() > queued;
        if is_published {
            self.checker.published(&self.sim, peer, key, version);
            self.checker.awaited(peer);
        }
        is_published
    }

    /// Invalidates an unchanged key in one zone only, and waits for one peer there to acknowledge
    /// it.
    pub(super) fn invalidate_in_zone(&mut self, peer: PeerAt) {
        let (key, zone) = (self.pick_key(), *self.rng.pick(&ZONES));
        let timeout = self.rng.time(CALL_TIMEOUT);
        let queue = self.sim.queue(peer);
        if zone.is_empty() || queue.in_use() >= queue.capacity() {
            return;
        }
        let queued = queue.len();
        let (cache, text) =
            (Arc::clone(&self.caches[peer.0]), self.key_names[key as usize].clone());
        let any_zone_ack = self.sim.acked(peer, 1).timeout(timeout);
        let outsiders_count = self.plan.plant == Some(Plant::OutsidersCount);
        let future = Box::pin(async move {
            let invalidation = cache.invalidate(text).only_zones([zone]);
            if outsiders_count {
                invalidation.await?;
                return any_zone_ack.await;
            }
            invalidation.acked(1).timeout(timeout).await
        });
        let only_zone = Some(zone);
        self.call(Call {
            peer,
            kind: CallKind::Ack {
                quorum: (Some(1), 0),
                only_zone,
                head: self.head_of(peer),
                future,
            },
        });
        if self.sim.queue(peer).len() > queued {
            let version = self.checker.read_source(key);
            let options = InvalidateOptions { zone: only_zone, ..InvalidateOptions::default() };
            self.checker.published_with(&self.sim, peer, (key, version), options);
        }
    }

    /// Reacts to a member that joined or rejoined by waiting for acknowledgements, either of
    /// earlier records or of a new invalidation.
    pub(super) fn on_member_up(&mut self, peer: PeerAt) {
        if !self.sim.is_alive(peer) || self.sim.is_paused(peer) || self.leaving.contains(&peer) {
            return;
        }
        if self.rng.chance(0.3) {
            return self.wait_for_acks(peer);
        }
        let key = self.pick_key();
        let version = self.checker.commit(key);
        self.invalidate_acked(peer, key, version);
    }

    /// Starts a read with a token, which any peer may have issued.
    pub(super) fn read_at_least(
        &mut self,
        peer: PeerAt,
        issued: &IssuedToken,
        key: u32,
        (expected, timeout): (Expected, Option<Duration>),
    ) {
        let timeout = timeout.unwrap_or_else(|| self.rng.time(CALL_TIMEOUT));
        let cache = Arc::clone(&self.caches[peer.0]);
        let text = self.key_names[key as usize].clone();
        // Round-trip the token through text, as if it were sent in an HTTP header.
        let token: ConsistencyToken =
            issued.token.to_string().parse().expect("token round-trips through text");
        let ignores_token = self.plan.plant == Some(Plant::TokensIgnored);
        let future: CallFuture<Option<Item>, Behind> = Box::pin(async move {
            if ignores_token {
                Ok(cache.get(text))
            } else {
                cache.get_at_least(text, &token, timeout).await
            }
        });
        let min_version = issued.min_versions[key as usize];
        self.call(Call { peer, kind: CallKind::Read { key, min_version, expected, future } });
    }

    /// Handles a cache miss by joining an in-flight load, or starting one that ends with
    /// `source_read`.
    pub(super) fn read_through(&mut self, peer: PeerAt, key: u32, source_read: Arc<SourceRead>) {
        let floor = self.checker.floor(&self.sim, peer, key);
        if self.plan.plant == Some(Plant::LoadsShared) {
            let in_flight = self.calls.iter_mut().flatten().filter(|call| call.peer == peer);
            for call in in_flight {
                if let CallKind::Load { key: load_key, floors, .. } = &mut call.kind
                    && *load_key == key
                {
                    floors.push(floor);
                    return;
                }
            }
        }
        let (cache, text) =
            (Arc::clone(&self.caches[peer.0]), self.key_names[key as usize].clone());
        let source_reads = Arc::clone(&self.source_reads);
        let load = async move || {
            // A caller that has waited for an overtaken load starts its own only afterwards.
            let is_late = source_read.has_read.load(Relaxed);
            Ok(if is_late { source_reads.begin(peer, key) } else { source_read }.wait().await)
        };
        let future = Box::pin(async move { cache.get_or_load(text, load).await });
        self.call(Call { peer, kind: CallKind::Load { key, floors: vec![floor], future } });
    }

    /// Picks one of the kept tokens, and a key to read with it.
    pub(super) fn pick_token(&mut self) -> Option<(IssuedToken, u32)> {
        if self.tokens.is_empty() {
            return None;
        }
        let issued = self.rng.pick(&self.tokens).clone();
        let key = if self.rng.chance(0.7) { issued.key } else { self.pick_key() };
        Some((issued, key))
    }

    /// Returns the most recently issued token.
    pub(super) fn last_token(&self) -> Option<IssuedToken> {
        self.tokens.last().cloned()
    }

    pub(super) fn call(&mut self, call: Call) {
        let peer = call.peer;
        let id = self.free_calls.pop().unwrap_or_else(|| {
            self.calls.push(None);
            u32::try_from(self.calls.len() - 1).expect("call count fits in u32")
        });
        self.calls[id as usize] = Some(call);
        self.poll_call(id);
        self.sim.wake(peer);
    }

    /// Polls every call that has been woken.
    pub(super) fn poll_ready_calls(&mut self) {
        while let Some(id) = self.ready_calls.pop() {
            self.poll_call(id);
        }
    }

    fn poll_call(&mut self, id: u32) {
        let Some(mut call) = self.calls[id as usize].take() else { return };
        let waker = Waker::from(Arc::new(CallWaker { id, ready: Arc::clone(&self.ready_calls) }));
        let mut context = Context::from_waker(&waker);
        let peer = call.peer;
        // Calls of a dead process are dropped.
        let is_done = !self.sim.is_alive(peer)
            || match &mut call.kind {
                CallKind::Ack { quorum, only_zone, head, future } => {
                    match future.as_mut().poll(&mut context) {
                        Poll::Pending => false,
                        Poll::Ready(result) => {
                            if let Ok(acks) | Err(AckError::Unconfirmed { acks, .. }) = &result {
                                self.checker.check_awaited_seq(&self.sim, peer, acks, *head);
                            }
                            match result {
                                Ok(acks) => self
                                    .checker
                                    .check_acks(&self.sim, peer, &acks, *quorum, *only_zone),
                                Err(AckError::Unconfirmed { acks, .. }) => {
                                    self.checker.check_acks(
                                        &self.sim,
                                        peer,
                                        &acks,
                                        (None, 0),
                                        *only_zone,
                                    );
                                }
                                Err(_) => {}
                            }
                            true
                        }
                    }
                }
                CallKind::ServeLoad { key, future } => {
                    // The other peer's request counts as an access for the time to idle.
                    self.last_access.insert((peer, *key), self.sim.clock_at(peer));
                    future.as_mut().poll(&mut context).is_ready()
                }
                CallKind::ReplicatedWrite { future } => {
                    future.as_mut().poll(&mut context).is_ready()
                }
                CallKind::IssueToken { key, min_versions, future } => {
                    match future.as_mut().poll(&mut context) {
                        Poll::Pending => false,
                        Poll::Ready(token) => {
                            if let Ok(token) = token {
                                self.keep_token(IssuedToken {
                                    token,
                                    key: *key,
                                    min_versions: Arc::clone(min_versions),
                                });
                            }
                            true
                        }
                    }
                }
                CallKind::Load { key, floors, future } => {
                    match future.as_mut().poll(&mut context) {
                        Poll::Pending => false,
                        Poll::Ready(Err(error)) => unreachable!("loads are infallible: {error}"),
                        Poll::Ready(Ok(item)) => {
                            if let Some(version) = self.check_expiry(peer, *key, Some(item)) {
                                for &floor in &*floors {
                                    self.checker.check_load(&self.sim, peer, *key, version, floor);
                                }
                            }
                            true
                        }
                    }
                }
                CallKind::Read { key, min_version, expected, future } => {
                    match future.as_mut().poll(&mut context) {
                        Poll::Pending => false,
                        Poll::Ready(read) => {
                            self.check_token_read(peer, (*key, *min_version), *expected, read);
                            true
                        }
                    }
                }
            };
        if self.plan.loads_once {
            // The call may have queued a request or a response for another peer.
            self.sim.wake(peer);
        }
        if is_done {
            self.free_calls.push(id);
        } else {
            self.calls[id as usize] = Some(call);
        }
    }

    fn keep_token(&mut self, issued: IssuedToken) {
        if self.tokens.len() == TOKENS_MAX {
            self.tokens.remove(0);
        }
        self.tokens.push(issued);
    }

    /// Returns whether a read that is expected to time out is still waiting.
    pub(super) fn has_overdue_read(&self) -> bool {
        let is_waiting = |call: &Call| matches!(call.kind, CallKind::Read { expected, .. } if expected == Expected::Behind);
        self.calls.iter().flatten().any(is_waiting)
    }

    fn check_token_read(
        &mut self,
        peer: PeerAt,
        (key, min_version): (u32, u32),
        expected: Expected,
        read: Result<Option<Item>, Behind>,
    ) {
        let read = read.map(|value| self.check_expiry(peer, key, value));
        let is_unexpected = match expected {
            Expected::Any => false,
            Expected::Reached => read.is_err(),
            Expected::Behind => read.is_ok(),
        };
        if is_unexpected {
            let text = format!("{peer:?} returned {read:?} for a token; expected {expected:?}");
            self.checker.report(&self.sim, &text);
        }
        match read {
            Ok(Some(version)) => {
                self.checker.check_hit(&self.sim, peer, key, version);
                self.checker.check_token_read(&self.sim, peer, key, version, min_version);
            }
            Ok(None) => self.load(peer, key),
            // A timeout is allowed. The application would read the source and cache nothing.
            Err(Behind) => {}
        }
    }
}
