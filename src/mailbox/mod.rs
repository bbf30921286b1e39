//! The event loop's mailbox: a bounded queue of requests from other threads.
//!
//! Callers use it to obtain and wait for consistency tokens, wait for acknowledgements, exchange
//! RPC messages and sleep without an async runtime. The event loop drains it once per iteration,
//! in `peer::requests`. It also shares the member list that those callers need.

mod ack_log;
mod acks;
mod intents;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::oneshot;
use weft_cache::sync::{Home, woken};
use weft_cache::{BootTime, TimeSource};
use weft_proto::event::Marks;
use weft_proto::id::{Label, Namespace, Origin, PeerId};
use weft_proto::wire::note::Targets;

pub use self::ack_log::{AckEvent, AckEvents};
pub(crate) use self::ack_log::{AckLog, AckResult};
pub(crate) use self::acks::{AckReport, AckRequest, AckSlot, Quorum, Reach};
pub(crate) use self::intents::{Intent, IntentReply, IntentStep, IntentSteps};
use crate::tree::CollectTree as _;
use crate::types::{Behind, ConsistencyToken, PublishError};

/// The maximum number of requests in the mailbox. Further ones are rejected.
const REQUESTS_MAX: usize = 4_096;
/// The maximum number of acknowledgement waits. Further calls are rejected before they publish.
pub(crate) const ACKS_MAX: usize = 4_096;
/// Longer timers are clamped to this, like the other timeouts of a call.
const TIMER_MAX: Duration = Duration::from_secs(60 * 60);
/// The longest wait for a token. A forged token may never be reached, and a record that has not
/// arrived after this long is not expected to arrive.
const TOKEN_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// A request to the event loop.
pub(crate) enum Request {
    /// Issues a token that covers all records queued before this request.
    Issue(oneshot::Sender<ConsistencyToken>),
    /// Like `Issue`, but the token also covers everything that this peer has applied.
    IssueFull(oneshot::Sender<ConsistencyToken>),
    /// Sends an RPC request.
    Call(RpcCall),
    /// Sends the response to an incoming RPC request.
    Respond(RpcId, Vec<u8>),
    /// Returns the applied position of each stream, or `None` while the peer is joining.
    Positions(oneshot::Sender<Option<Marks>>),
    /// Waits for acknowledgements of all records queued before this request.
    Ack(AckRequest),
    /// Calls `on_reached` once the token is reached, or drops it at the deadline.
    Reach {
        token: ConsistencyToken,
        /// Measured on the event loop's clock.
        deadline: BootTime,
        on_reached: OnReached,
    },
    /// Drops the sender at the deadline.
    Sleep(BootTime, oneshot::Sender<()>),
}

/// Called by the event loop when a token is reached, and dropped without a call if it is not.
pub(crate) type OnReached = Box<dyn FnOnce() + Send>;

/// An outgoing RPC request.
#[derive(Debug)]
pub(crate) struct RpcCall {
    /// The responder, which may be this peer.
    pub(crate) to: PeerId,
    pub(crate) namespace: Namespace,
    pub(crate) request: Vec<u8>,
    /// Dropped if the request fails.
    pub(crate) reply: oneshot::Sender<Vec<u8>>,
}

/// The requester and its request ID.
pub(crate) type RpcId = (Origin, u64);

/// The details of a member that are needed to validate targets and acknowledgement quorums.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownMember {
    pub(crate) id: PeerId,
    pub(crate) zone: Label,
    pub(crate) is_own: bool,
    /// Whether the member can acknowledge records: it is live and is not this peer.
    pub(crate) can_ack: bool,
}

/// The queue of requests that wait for the event loop.
pub(crate) struct Mailbox {
    requests: Mutex<Vec<Request>>,
    closed: AtomicBool,
    waker: OnceLock<Box<dyn Fn() + Send + Sync>>,
    acks: Arc<AckLog>,
    pub(crate) intents: IntentSteps,
    /// The members that can be targeted, can acknowledge records or can receive RPCs.
    pub(super) members: ArcSwap<Vec<KnownMember>>,
    /// The region that issued tokens are labelled with.
    region: OnceLock<Label>,
    /// The process that runs the event loop, for detecting forks.
    home: Home,
}

impl Mailbox {
    /// Creates a mailbox without an event loop. In a standalone mesh it stays that way, because
    /// every change is applied immediately.
    pub(crate) fn new() -> Self {
        let (requests, closed) = (Mutex::new(Vec::new()), AtomicBool::new(false));
        Self {
            requests,
            closed,
            waker: OnceLock::new(),
            acks: Arc::default(),
            intents: IntentSteps::default(),
            members: ArcSwap::default(),
            region: OnceLock::new(),
            home: Home::here(),
        }
    }

    /// Attaches the event loop. `waker` wakes it, and must not lose a call made just before it
    /// sleeps.
    pub(crate) fn open(&self, waker: Box<dyn Fn() + Send + Sync>) {
        // Called once, because a mesh has only one event loop.
        let _ = self.waker.set(waker);
    }

    /// Sets this peer's region, if regions are separate meshes.
    pub(crate) fn set_region(&self, region: Label) {
        // Called once, before the mesh starts.
        let _ = self.region.set(region);
    }

    /// Returns the region that issues this peer's tokens, if regions are separate.
    pub(crate) fn region(&self) -> Option<&str> {
        self.region.get().map(Label::as_str)
    }

    /// Takes all queued requests. Called by the event loop.
    pub(crate) fn take(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Fails all queued and future requests, because the event loop has ended.
    pub(crate) fn close(&self) {
        self.closed.store(true, Release); // Pairs with the load in `is_closed`.
        // Dropping the queued requests closes their reply channels.
        drop(self.take());
        drop(self.intents.drain());
    }

    /// Replaces the member list. Called by the event loop.
    pub(crate) fn set_members(&self, members: Vec<KnownMember>) {
        self.members.store(Arc::new(members));
    }

    /// Returns the number of targeted peers that can acknowledge, and their zones.
    pub(super) fn ack_candidates(&self, targets: Option<&Targets>) -> (usize, BTreeSet<Label>) {
        let members = self.members.load();
        let is_candidate = |member: &&KnownMember| {
            let targeted = targets.is_none_or(|all| all.include(member.id, &member.zone));
            member.can_ack && targeted
        };
        let zones = members.iter().filter(is_candidate).map(|member| member.zone.clone());
        (
            members.iter().filter(is_candidate).count(),
            zones.filter(|zone| !zone.as_str().is_empty()).collect_tree(),
        )
    }

    /// Returns `true` if `peer` is a known member. A standalone mesh accepts any peer.
    pub(super) fn knows_peer(&self, peer: PeerId) -> bool {
        !self.has_loop() || self.members.load().iter().any(|member| member.id == peer)
    }

    /// Returns `true` if a known member is in `zone`. A standalone mesh accepts any zone.
    pub(super) fn knows_zone(&self, zone: &Label) -> bool {
        let is_in_zone = |member: &KnownMember| !zone.as_str().is_empty() && member.zone == *zone;
        !self.has_loop() || self.members.load().iter().any(is_in_zone)
    }

    /// Reserves a slot for an acknowledgement wait, before its record is published. Returns `None`
    /// if [`ACKS_MAX`] callers are waiting already.
    pub(super) fn reserve_ack_slot(&self) -> Option<AckSlot> {
        let increment = |acks| (acks < ACKS_MAX).then_some(acks + 1);
        self.acks.waiting.try_update(Relaxed, Relaxed, increment).ok()?;
        Some(AckSlot(Arc::clone(&self.acks)))
    }

    pub(crate) fn ack_log(&self) -> &AckLog {
        &self.acks
    }

    /// Returns `true` if an event loop is attached, and so there may be other peers.
    pub(super) fn has_loop(&self) -> bool {
        self.waker.get().is_some()
    }

    /// Returns `false` in a fork of the process that created the mailbox.
    pub(super) fn is_here(&self) -> bool {
        self.home.is_here()
    }

    /// Returns `true` if an event loop is attached and running.
    pub(crate) fn is_open(&self) -> bool {
        self.has_loop() && !self.is_closed()
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Acquire) || !self.is_here()
    }

    /// Queues a request. Returns `false` if no event loop is running or the mailbox is full.
    pub(crate) fn send(&self, request: Request) -> bool {
        // These are bounded elsewhere: by a reserved slot, or by the incoming RPC that they answer.
        let is_exempt = matches!(request, Request::Ack(_) | Request::Respond(..));
        let max = if is_exempt { usize::MAX } else { REQUESTS_MAX };
        let Some(waker) = self.waker.get() else { return false };
        // In a fork, the lock may be held forever.
        if !self.is_here() {
            return false;
        }
        {
            let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
            // Checked under the lock, because `close` sets the flag and then drains the queue.
            if self.is_closed() || requests.len() >= max {
                return false;
            }
            requests.push(request);
        }
        waker();
        true
    }

    /// Returns a token that covers everything this peer has published so far.
    ///
    /// Fails with [`PublishError::Closed`] if the event loop has ended, and with
    /// [`PublishError::Backpressure`] if the mailbox is full.
    pub(crate) async fn issue(&self) -> Result<ConsistencyToken, PublishError> {
        self.issue_with(Request::Issue).await
    }

    /// Like [`issue`](Self::issue), but also covers every record that this peer has applied,
    /// whatever its origin and age.
    pub(super) async fn issue_full(&self) -> Result<ConsistencyToken, PublishError> {
        self.issue_with(Request::IssueFull).await
    }

    async fn issue_with(
        &self,
        request: fn(oneshot::Sender<ConsistencyToken>) -> Request,
    ) -> Result<ConsistencyToken, PublishError> {
        if self.waker.get().is_none() {
            return Ok(ConsistencyToken::default());
        }
        let (reply, token) = oneshot::channel();
        if !self.send(request(reply)) {
            return Err(if self.is_closed() {
                PublishError::Closed
            } else {
                PublishError::Backpressure
            });
        }
        let token = woken(token).await.map_err(|_| PublishError::Closed)?;
        Ok(token.issued_in(self.region.get().cloned()))
    }

    /// Sleeps for `duration` on the event loop's clock, which needs no async runtime. Never
    /// completes if the mailbox rejects the request.
    pub(super) async fn sleep(&self, clock: &TimeSource, duration: Duration) {
        let (timer, elapsed) = oneshot::channel();
        if !self.send(Request::Sleep(deadline_after(clock, duration), timer)) {
            return std::future::pending().await;
        }
        let _ = woken(elapsed).await;
    }

    /// Returns a channel that closes after `duration`, at most [`TIMER_MAX`], on the event loop's
    /// clock. It closes at once if the mailbox rejects the request, so it never outlasts a timeout.
    pub(crate) fn timer(&self, clock: &TimeSource, duration: Duration) -> oneshot::Receiver<()> {
        let (timer, elapsed) = oneshot::channel();
        if !duration.is_zero() {
            self.send(Request::Sleep(deadline_after(clock, duration.min(TIMER_MAX)), timer));
        }
        elapsed
    }

    /// Waits up to `timeout`, and at most [`TOKEN_TIMEOUT_MAX`], until this peer has reached
    /// `token`.
    pub(crate) async fn reach_within(
        &self,
        token: &ConsistencyToken,
        clock: &TimeSource,
        timeout: Duration,
    ) -> Result<(), Behind> {
        self.reach(token, deadline_after(clock, timeout.min(TOKEN_TIMEOUT_MAX))).await
    }

    /// Waits until this peer has reached `token`. Fails with [`Behind`] at `deadline`, which is
    /// measured on the event loop's clock.
    pub(crate) async fn reach(
        &self,
        token: &ConsistencyToken,
        deadline: BootTime,
    ) -> Result<(), Behind> {
        if token.positions().is_empty() {
            return Ok(());
        }
        let (caller, is_reached) = oneshot::channel();
        // The send fails if the caller has stopped waiting.
        let on_reached = Box::new(move || caller.send(()).unwrap_or_default());
        if !self.send(Request::Reach { token: token.clone(), deadline, on_reached }) {
            return Err(Behind);
        }
        woken(is_reached).await.map_err(|_| Behind)
    }
}

fn deadline_after(clock: &TimeSource, duration: Duration) -> BootTime {
    let deadline = Duration::from_nanos(clock.now().as_nanos()) + duration;
    BootTime::from_nanos(u64::try_from(deadline.as_nanos()).unwrap_or(u64::MAX))
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").field("closed", &self.closed).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, Seq};

    use super::*;

    #[tokio::test]
    async fn close_fails_pending_and_later_requests() {
        let mailbox = Arc::new(Mailbox::new());
        mailbox.open(Box::new(|| {}));
        let caller = Arc::clone(&mailbox);
        let pending = tokio::spawn(async move { caller.issue().await });
        while mailbox.requests.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        mailbox.close();
        assert_eq!(pending.await.unwrap(), Err(PublishError::Closed));
        assert_eq!(mailbox.issue().await, Err(PublishError::Closed));
        let token = ConsistencyToken::new([(Origin { peer: PeerId(1), boot: Boot(1) }, Seq(1))]);
        assert_eq!(mailbox.reach(&token, BootTime::from_nanos(u64::MAX)).await, Err(Behind));
    }

    #[tokio::test]
    async fn full_mailbox_rejects_requests() {
        let mailbox = Mailbox::new();
        mailbox.open(Box::new(|| {}));
        for _ in 0..REQUESTS_MAX {
            assert!(mailbox.send(Request::Issue(oneshot::channel().0)));
        }
        assert_eq!(mailbox.issue().await, Err(PublishError::Backpressure));
        assert_eq!(mailbox.take().len(), REQUESTS_MAX);
        assert!(mailbox.send(Request::Issue(oneshot::channel().0)));
    }
}
