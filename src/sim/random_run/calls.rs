//! A minimal executor for the workload's asynchronous calls, such as loads and waits for
//! consistency tokens or acknowledgements.
//!
//! The calls are futures of the production library. A waker queues its call's ID, and the call is
//! polled again at the same virtual instant, so no async runtime is needed.

use std::convert::Infallible;
use std::future::poll_fn;
use std::mem::take;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use weft_proto::id::{Origin, Seq};

use super::items::Item;
use super::{Run, ZONES};
use crate::ops::{AckError, Acks};
use crate::replicated::ReplicatedError;
use crate::sim::checker::Says;
use crate::sim::injected_bugs::Plant;
use crate::sim::options::PeerAt;
use crate::types::{Behind, ConsistencyToken, LoadError, PublishError};

/// The number of tokens that applications keep. The oldest is replaced first.
const TOKENS_MAX: usize = 8;
/// The range of timeouts for calls that wait for a token or for acknowledgements.
const PATIENCE: std::ops::Range<Duration> = Duration::from_millis(1)..Duration::from_secs(4);

/// The required acknowledgements: the number of peers (`None` for all live ones) and of zones.
type Wanted = (Option<usize>, usize);

/// A consistency token, with the minimum versions that it guarantees.
#[derive(Clone)]
pub(super) struct HeldToken {
    token: ConsistencyToken,
    key: u32,
    /// For each key, the newest version that the issuing peer had published when the token was
    /// requested.
    least: Arc<[u32]>,
}

pub(super) type Answer<T, E> = Pin<Box<dyn Future<Output = Result<T, E>>>>;

/// A call in flight.
pub(super) struct Call {
    pub(super) at: PeerAt,
    pub(super) does: Does,
}

/// The expected result of a read with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expects {
    Anything,
    /// The mesh is healthy, so the peer must reach the token.
    Reached,
    /// The peer cannot have received the write, so the read must time out.
    Behind,
}

/// A read from the source that completes later.
#[derive(Default)]
pub(super) struct Reading {
    found: OnceLock<Item>,
    waiting: Mutex<Vec<Waker>>,
}

impl Reading {
    /// Completes the read. It has no waiters if the caller joined another in-flight load.
    pub(super) fn end(&self, found: Item) {
        self.found.get_or_init(|| found);
        let waiting = take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        waiting.into_iter().for_each(Waker::wake);
    }

    pub(super) async fn found(&self) -> Item {
        poll_fn(|context| match self.found.get() {
            Some(found) => Poll::Ready(found.clone()),
            None => {
                let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
                waiting.push(context.waker().clone());
                Poll::Pending
            }
        })
        .await
    }
}

pub(super) enum Does {
    /// Waits until other peers have applied what was just published. `head` is the publisher's
    /// latest record at the time of the call.
    Ack {
        wanted: Wanted,
        only: Option<&'static str>,
        head: (Origin, Seq),
        answer: Answer<Acks, AckError>,
    },
    /// Writes a replicated value.
    Hold { answer: Answer<(), ReplicatedError> },
    /// Requests a token for a write that was just published.
    Issue { key: u32, least: Arc<[u32]>, answer: Answer<ConsistencyToken, PublishError> },
    /// Reads a key through the cache. `floors` has the minimum version for each caller.
    Load { key: u32, floors: Vec<u32>, answer: Answer<Item, LoadError<Infallible>> },
    /// Serves another peer's load request.
    Answer { key: u32, answer: Pin<Box<dyn Future<Output = ()>>> },
    /// Reads a key with a consistency token.
    Read { key: u32, least: u32, expects: Expects, answer: Answer<Option<Item>, Behind> },
}

/// The IDs of the calls that are ready to be polled.
#[derive(Debug, Default)]
pub(super) struct Woken(Mutex<Vec<u32>>);

impl Woken {
    fn pop(&self) -> Option<u32> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop()
    }
}

struct CallWaker {
    id: u32,
    woken: Arc<Woken>,
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.woken.0.lock().unwrap_or_else(PoisonError::into_inner).push(self.id);
    }
}

impl Run {
    /// Requests a consistency token after a write of `key`.
    pub(super) fn ask_for_token(&mut self, at: PeerAt, key: u32) {
        let least = self.judge.published_by(at).into();
        let answer = Box::pin(self.sim.token(at));
        self.call(Call { at, does: Does::Issue { key, least, answer } });
    }

    fn head_of(&self, at: PeerAt) -> (Origin, Seq) {
        let node = self.sim.node(at);
        (node.origin(), node.applied_of(node.origin()))
    }

    fn draw_wanted(&mut self) -> (Wanted, Duration) {
        let peers = 1 + self.draw.below(3);
        let peers = self.draw.chance(0.5).then_some(peers);
        ((peers, self.draw.below(3)), self.draw.time(PATIENCE))
    }

    /// Waits for acknowledgements of everything that a peer has published.
    pub(super) fn ask_for_acks(&mut self, at: PeerAt) {
        let ((peers, zones), timeout) = self.draw_wanted();
        let peers = peers.unwrap_or(1);
        let answer = self.sim.acked(at, peers).zones(zones).timeout(timeout).into_future();
        self.call(Call {
            at,
            does: Does::Ack {
                wanted: (Some(peers), zones),
                only: None,
                head: self.head_of(at),
                answer,
            },
        });
    }

    /// Invalidates a key whose source has changed, and waits for acknowledgements.
    ///
    /// Returns false if nothing was published, because too few peers are live or the queue is full.
    pub(super) fn invalidate_acked(&mut self, at: PeerAt, key: u32, version: u32) -> bool {
        let (wanted, timeout) = self.draw_wanted();
        let (cache, text) = (Arc::clone(&self.caches[at.0]), self.spelt[key as usize].clone());
        let queued = self.sim.queue(at).len();
        // A call that waited for queue capacity would publish at a time unknown to the checker.
        if self.sim.queue(at).in_use() >= self.sim.queue(at).capacity() {
            return false;
        }
        let answer = Box::pin(async move {
            let call = cache.invalidate(text);
            let acked = match wanted.0 {
                Some(peers) => call.acked(peers),
                None => call.acked_by_all(),
            };
            acked.zones(wanted.1).timeout(timeout).await
        });
        self.call(Call {
            at,
            does: Does::Ack { wanted, only: None, head: self.head_of(at), answer },
        });
        let is_published = self.sim.queue(at).len() > queued;
        if is_published {
            self.judge.published(&self.sim, at, key, version);
        }
        is_published
    }

    /// Invalidates an unchanged key in one zone only, and waits for one peer there to acknowledge
    /// it.
    pub(super) fn drop_in_zone(&mut self, at: PeerAt) {
        let (key, zone) = (self.any_key(), *self.draw.pick(&ZONES));
        let timeout = self.draw.time(PATIENCE);
        let queue = self.sim.queue(at);
        if zone.is_empty() || queue.in_use() >= queue.capacity() {
            return;
        }
        let queued = queue.len();
        let (cache, text) = (Arc::clone(&self.caches[at.0]), self.spelt[key as usize].clone());
        let anybody = self.sim.acked(at, 1).timeout(timeout);
        let all_count = self.plan.plant == Some(Plant::OutsidersCount);
        let answer = Box::pin(async move {
            let dropped = cache.invalidate(text).only_zones([zone]);
            if all_count {
                dropped.await?;
                return anybody.await;
            }
            dropped.acked(1).timeout(timeout).await
        });
        let only = Some(zone);
        self.call(Call {
            at,
            does: Does::Ack { wanted: (Some(1), 0), only, head: self.head_of(at), answer },
        });
        if self.sim.queue(at).len() > queued {
            let version = self.judge.read_source(key);
            let says = Says { zone: only, ..Says::default() };
            self.judge.published_saying(&self.sim, at, (key, version), says);
        }
    }

    /// Reacts to a member that joined or rejoined by waiting for acknowledgements, either of
    /// earlier records or of a new invalidation.
    pub(super) fn greet(&mut self, at: PeerAt) {
        if !self.sim.is_alive(at) || self.sim.is_paused(at) || self.leaving.contains(&at) {
            return;
        }
        if self.draw.chance(0.3) {
            return self.ask_for_acks(at);
        }
        let key = self.any_key();
        let version = self.judge.commit(key);
        self.invalidate_acked(at, key, version);
    }

    /// Starts a read with a token, which any peer may have issued.
    pub(super) fn read_at_least(
        &mut self,
        at: PeerAt,
        held: &HeldToken,
        key: u32,
        (expects, patience): (Expects, Option<Duration>),
    ) {
        let patience = patience.unwrap_or_else(|| self.draw.time(PATIENCE));
        let cache = Arc::clone(&self.caches[at.0]);
        let text = self.spelt[key as usize].clone();
        // Round-trip the token through text, as if it were sent in an HTTP header.
        let token: ConsistencyToken =
            held.token.to_string().parse().expect("token round-trips through text");
        let hasty = self.plan.plant == Some(Plant::TokensIgnored);
        let answer: Answer<Option<Item>, Behind> = Box::pin(async move {
            if hasty {
                Ok(cache.get(text))
            } else {
                cache.get_at_least(text, &token, patience).await
            }
        });
        let least = held.least[key as usize];
        self.call(Call { at, does: Does::Read { key, least, expects, answer } });
    }

    /// Handles a cache miss by joining an in-flight load, or starting one that ends with
    /// `source_read`.
    pub(super) fn read_through(&mut self, at: PeerAt, key: u32, reading: Arc<Reading>) {
        let floor = self.judge.floor(&self.sim, at, key);
        if self.plan.plant == Some(Plant::LoadsShared) {
            let under_way = self.calls.iter_mut().flatten().filter(|call| call.at == at);
            for call in under_way {
                if let Does::Load { key: loads, floors, .. } = &mut call.does
                    && *loads == key
                {
                    floors.push(floor);
                    return;
                }
            }
        }
        let (cache, text) = (Arc::clone(&self.caches[at.0]), self.spelt[key as usize].clone());
        let answer = Box::pin(async move {
            cache.get_or_load(text, async move || Ok(reading.found().await)).await
        });
        self.call(Call { at, does: Does::Load { key, floors: vec![floor], answer } });
    }

    /// Picks one of the kept tokens, and a key to read with it.
    pub(super) fn any_token(&mut self) -> Option<(HeldToken, u32)> {
        if self.tokens.is_empty() {
            return None;
        }
        let held = self.draw.pick(&self.tokens).clone();
        let key = if self.draw.chance(0.7) { held.key } else { self.any_key() };
        Some((held, key))
    }

    /// Returns the most recently issued token.
    pub(super) fn last_token(&self) -> Option<HeldToken> {
        self.tokens.last().cloned()
    }

    pub(super) fn call(&mut self, call: Call) {
        let at = call.at;
        let id = self.free_calls.pop().unwrap_or_else(|| {
            self.calls.push(None);
            u32::try_from(self.calls.len() - 1).expect("call count fits in u32")
        });
        self.calls[id as usize] = Some(call);
        self.go_on(id);
        self.sim.wake(at);
    }

    /// Polls every call that has been woken.
    pub(super) fn go_on_with_calls(&mut self) {
        while let Some(id) = self.woken.pop() {
            self.go_on(id);
        }
    }

    fn go_on(&mut self, id: u32) {
        let Some(mut call) = self.calls[id as usize].take() else { return };
        let waker = Waker::from(Arc::new(CallWaker { id, woken: Arc::clone(&self.woken) }));
        let mut context = Context::from_waker(&waker);
        let at = call.at;
        // Calls of a dead process are dropped.
        let is_done = !self.sim.is_alive(at)
            || match &mut call.does {
                Does::Ack { wanted, only, head, answer } => {
                    match answer.as_mut().poll(&mut context) {
                        Poll::Pending => false,
                        Poll::Ready(answer) => {
                            if let Ok(acks) | Err(AckError::Unconfirmed { acks, .. }) = &answer {
                                self.judge.awaited(&self.sim, at, acks, *head);
                            }
                            match answer {
                                Ok(acks) => self.judge.acked(&self.sim, at, &acks, *wanted, *only),
                                Err(AckError::Unconfirmed { acks, .. }) => {
                                    self.judge.acked(&self.sim, at, &acks, (None, 0), *only);
                                }
                                Err(_) => {}
                            }
                            true
                        }
                    }
                }
                Does::Answer { key, answer } => {
                    // The other peer's request counts as an access for the time to idle.
                    self.asked_at.insert((at, *key), self.sim.clock_at(at));
                    answer.as_mut().poll(&mut context).is_ready()
                }
                Does::Hold { answer } => answer.as_mut().poll(&mut context).is_ready(),
                Does::Issue { key, least, answer } => match answer.as_mut().poll(&mut context) {
                    Poll::Pending => false,
                    Poll::Ready(token) => {
                        if let Ok(token) = token {
                            self.keep_token(HeldToken {
                                token,
                                key: *key,
                                least: Arc::clone(least),
                            });
                        }
                        true
                    }
                },
                Does::Load { key, floors, answer } => match answer.as_mut().poll(&mut context) {
                    Poll::Pending => false,
                    Poll::Ready(Err(error)) => unreachable!("loads are infallible: {error}"),
                    Poll::Ready(Ok(item)) => {
                        if let Some(version) = self.returned(at, *key, Some(item)) {
                            for &floor in &*floors {
                                self.judge.loaded(&self.sim, at, *key, version, floor);
                            }
                        }
                        true
                    }
                },
                Does::Read { key, least, expects, answer } => {
                    match answer.as_mut().poll(&mut context) {
                        Poll::Pending => false,
                        Poll::Ready(read) => {
                            self.has_read(at, (*key, *least), *expects, read);
                            true
                        }
                    }
                }
            };
        if self.plan.loads_once {
            // The call may have queued a request or a response for another peer.
            self.sim.wake(at);
        }
        if is_done {
            self.free_calls.push(id);
        } else {
            self.calls[id as usize] = Some(call);
        }
    }

    fn keep_token(&mut self, held: HeldToken) {
        if self.tokens.len() == TOKENS_MAX {
            self.tokens.remove(0);
        }
        self.tokens.push(held);
    }

    /// Returns whether a read that is expected to time out is still waiting.
    pub(super) fn is_somebody_kept_waiting(&self) -> bool {
        let waits = |call: &Call| matches!(call.does, Does::Read { expects, .. } if expects == Expects::Behind);
        self.calls.iter().flatten().any(waits)
    }

    fn has_read(
        &mut self,
        at: PeerAt,
        (key, least): (u32, u32),
        expects: Expects,
        read: Result<Option<Item>, Behind>,
    ) {
        let read = read.map(|found| self.returned(at, key, found));
        let wrong = match expects {
            Expects::Anything => false,
            Expects::Reached => read.is_err(),
            Expects::Behind => read.is_ok(),
        };
        if wrong {
            let text = format!("{at:?} returned {read:?} for a token; expected {expects:?}");
            self.judge.find(&self.sim, &text);
        }
        match read {
            Ok(Some(version)) => {
                self.judge.hit(&self.sim, at, key, version);
                self.judge.hit_with_token(&self.sim, at, key, version, least);
            }
            Ok(None) => self.load(at, key),
            // A timeout is allowed. The application would read the source and cache nothing.
            Err(Behind) => {}
        }
    }
}
