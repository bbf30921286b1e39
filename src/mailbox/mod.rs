//! The event loop's mailbox: a bounded queue of requests from other threads.
//!
//! Callers use it to obtain and wait for consistency tokens, wait for acknowledgements, exchange
//! RPC messages and sleep without an async runtime. The event loop drains it once per iteration,
//! in `peer::requests`. It also shares the member list that those callers need.

mod ack_log;
mod acks;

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
pub(crate) use self::acks::{AckPlace, AckReport, AckRequest, Wanted};
use crate::types::{Behind, ConsistencyToken, PublishError};

/// Requests that wait for the loop, or for records to arrive. Beyond it they are refused.
const REQUESTS_MAX: usize = 4_096;
/// Callers who wait for acknowledgements. Beyond it they are refused before they publish.
pub(crate) const ACKS_MAX: usize = 4_096;

/// What the loop is asked.
pub(crate) enum Request {
    /// A token for everything that was queued before this.
    Issue(oneshot::Sender<ConsistencyToken>),
    /// As this, for everything that is applied here.
    IssueWhole(oneshot::Sender<ConsistencyToken>),
    /// A question for another peer.
    Ask(Ask),
    /// The answer to one of another peer.
    Answer(Of, Vec<u8>),
    /// How far each stream is applied; nothing from a joiner.
    Marks(oneshot::Sender<Option<Marks>>),
    /// To say who has applied everything that was queued before this.
    Ack(AckRequest),
    /// To say when all of a token is applied; dropped when that is not so at the deadline.
    Reach {
        /// What has to be applied.
        token: ConsistencyToken,
        /// On the loop's clock.
        deadline: BootTime,
        reached: OnReached,
    },
    /// Drops the sender at the deadline.
    Sleep(BootTime, oneshot::Sender<()>),
}

/// Called by the event loop when a token is reached, and dropped without a call if it is not.
pub(crate) type OnReached = Box<dyn FnOnce() + Send>;

/// A question for another peer.
#[derive(Debug)]
pub(crate) struct Ask {
    /// This peer may ask itself, too.
    pub(crate) to: PeerId,
    pub(crate) namespace: Namespace,
    pub(crate) question: Vec<u8>,
    /// Dropped when there can't be an answer any more.
    pub(crate) answer: oneshot::Sender<Vec<u8>>,
}

/// Which question of which process.
pub(crate) type Of = (Origin, u64);

/// A member, as far as it takes to know who can be named, and who can confirm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownMember {
    pub(crate) id: PeerId,
    pub(crate) zone: Label,
    pub(crate) is_own: bool,
    /// Whether it is live, and another than this peer.
    pub(crate) confirms: bool,
}

/// Where requests lie until the loop takes them.
pub(crate) struct TokenRequests {
    requests: Mutex<Vec<Request>>,
    closed: AtomicBool,
    waker: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// Callers who wait for acknowledgements, and what became of others.
    acks: Arc<AckLog>,
    /// Who could be named, or give some, or be asked.
    pub(super) members: ArcSwap<Vec<KnownMember>>,
    /// What tokens say that they are of.
    region: OnceLock<Label>,
    /// Where the loop is.
    home: Home,
}

impl TokenRequests {
    /// For a mesh of one process, where everything is applied at once, or one whose loop is yet to
    /// start.
    pub(crate) fn new() -> Self {
        let (requests, closed) = (Mutex::new(Vec::new()), AtomicBool::new(false));
        Self {
            requests,
            closed,
            waker: OnceLock::new(),
            acks: Arc::default(),
            members: ArcSwap::default(),
            region: OnceLock::new(),
            home: Home::here(),
        }
    }

    /// A loop starts. `waker` makes it look here; it remembers a call that comes before it sleeps.
    pub(crate) fn open(&self, waker: Box<dyn Fn() + Send + Sync>) {
        // Called once, by the one loop of the mesh; another would be told of nothing.
        let _ = self.waker.set(waker);
    }

    /// Regions are separate, and this is ours.
    pub(crate) fn set_region(&self, region: Label) {
        // Once, before the mesh starts.
        let _ = self.region.set(region);
    }

    /// The region whose tokens these are, where regions are separate.
    pub(crate) fn region(&self) -> Option<&str> {
        self.region.get().map(Label::as_str)
    }

    /// What was asked since the last call. For the loop.
    pub(crate) fn take(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The loop has ended: nothing is answered any more.
    pub(crate) fn close(&self) {
        self.closed.store(true, Release); // partner: `ask`
        // Callers that asked before are told by the end of their channels.
        drop(self.take());
    }

    /// Members came or went. For the loop.
    pub(crate) fn set_members(&self, members: Vec<KnownMember>) {
        self.members.store(Arc::new(members));
    }

    /// How many live peers there are to confirm anything, and the zones that they name.
    pub(super) fn who_confirms(&self, targets: Option<&Targets>) -> (usize, BTreeSet<Label>) {
        let members = self.members.load();
        let meant = |member: &&KnownMember| {
            let targeted = targets.is_none_or(|all| all.include(member.id, &member.zone));
            member.confirms && targeted
        };
        let zones = members.iter().filter(meant).map(|member| member.zone.clone());
        (
            members.iter().filter(meant).count(),
            zones.filter(|zone| !zone.as_str().is_empty()).collect(),
        )
    }

    /// Whether a peer is known; in a mesh of one everybody is.
    pub(super) fn knows_peer(&self, peer: PeerId) -> bool {
        !self.has_loop() || self.members.load().iter().any(|member| member.id == peer)
    }

    /// Whether any peer names this zone; as [`knows_peer`](Self::knows_peer).
    pub(super) fn knows_zone(&self, zone: &Label) -> bool {
        let names = |member: &KnownMember| !zone.as_str().is_empty() && member.zone == *zone;
        !self.has_loop() || self.members.load().iter().any(names)
    }

    /// A place for somebody who will publish something and wait for acknowledgements of it.
    /// Returns `None` if [`ACKS_MAX`] callers are waiting already.
    pub(super) fn place_for_ack(&self) -> Option<AckPlace> {
        let more = |acks| (acks < ACKS_MAX).then_some(acks + 1);
        self.acks.waiting.fetch_update(Relaxed, Relaxed, more).ok()?;
        Some(AckPlace(Arc::clone(&self.acks)))
    }

    /// What became of acknowledgements.
    pub(crate) fn ack_log(&self) -> &AckLog {
        &self.acks
    }

    /// Whether there is a loop, and so others to hear of anything.
    pub(super) fn has_loop(&self) -> bool {
        self.waker.get().is_some()
    }

    /// Whether the loop, if there is one, is in this process.
    pub(super) fn is_here(&self) -> bool {
        self.home.is_here()
    }

    /// Whether there is a loop, and it runs.
    pub(crate) fn is_open(&self) -> bool {
        self.has_loop() && !self.is_closed()
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Acquire) || !self.is_here()
    }

    /// False when too much waits already, or the loop has ended; for who has a place, only the latter.
    pub(crate) fn ask(&self, request: Request) -> bool {
        // Those have a place, or there is somebody for whom they are.
        let has_place = matches!(request, Request::Ack(_) | Request::Answer(..));
        let max = if has_place { usize::MAX } else { REQUESTS_MAX };
        let Some(waker) = self.waker.get() else { return false };
        // In a fork the lock may be held for ever.
        if !self.is_here() {
            return false;
        }
        {
            let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
            // Asked under the lock: `close` empties the list after it has set this.
            if self.is_closed() || requests.len() >= max {
                return false;
            }
            requests.push(request);
        }
        waker();
        true
    }

    /// A token for everything published here before.
    ///
    /// # Errors
    /// [`PublishError::Closed`] once the loop has ended, [`PublishError::Backpressure`] when too
    /// many ask.
    pub(crate) async fn issue(&self) -> Result<ConsistencyToken, PublishError> {
        self.issue_by(Request::Issue).await
    }

    /// As [`issue`](Self::issue), for everything that is applied here too, whoever wrote it and when.
    pub(super) async fn issue_whole(&self) -> Result<ConsistencyToken, PublishError> {
        self.issue_by(Request::IssueWhole).await
    }

    async fn issue_by(
        &self,
        request: fn(oneshot::Sender<ConsistencyToken>) -> Request,
    ) -> Result<ConsistencyToken, PublishError> {
        if self.waker.get().is_none() {
            return Ok(ConsistencyToken::default());
        }
        let (answer, token) = oneshot::channel();
        if !self.ask(request(answer)) {
            return Err(if self.is_closed() {
                PublishError::Closed
            } else {
                PublishError::Backpressure
            });
        }
        let token = woken(token).await.map_err(|_| PublishError::Closed)?;
        Ok(token.issued_in(self.region.get().cloned()))
    }

    /// Ends after `time`, by the loop's clock: nobody here has a timer of his own. Never, where the loop
    /// can't be asked.
    pub(super) async fn sleep(&self, clock: &TimeSource, time: Duration) {
        let end = Duration::from_nanos(clock.now().as_nanos()) + time;
        let end = BootTime::from_nanos(u64::try_from(end.as_nanos()).unwrap_or(u64::MAX));
        let (timer, elapsed) = oneshot::channel();
        if !self.ask(Request::Sleep(end, timer)) {
            return std::future::pending().await;
        }
        let _ = woken(elapsed).await;
    }

    /// Waits until all of a token is applied here.
    ///
    /// # Errors
    /// [`Behind`] when it is not by `deadline`, on the loop's clock.
    pub(crate) async fn reach(
        &self,
        token: &ConsistencyToken,
        deadline: BootTime,
    ) -> Result<(), Behind> {
        if token.marks().is_empty() {
            return Ok(());
        }
        let (caller, is_reached) = oneshot::channel();
        // The send fails if the caller has stopped waiting.
        let reached = Box::new(move || caller.send(()).unwrap_or_default());
        if !self.ask(Request::Reach { token: token.clone(), deadline, reached }) {
            return Err(Behind);
        }
        woken(is_reached).await.map_err(|_| Behind)
    }
}

impl fmt::Debug for TokenRequests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenRequests").field("closed", &self.closed).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, Seq};

    use super::*;

    #[tokio::test]
    async fn who_asks_a_loop_that_has_ended_is_told_and_so_is_who_waits() {
        let requests = Arc::new(TokenRequests::new());
        requests.open(Box::new(|| {}));
        let asker = Arc::clone(&requests);
        let waits = tokio::spawn(async move { asker.issue().await });
        while requests.requests.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        requests.close();
        assert_eq!(waits.await.unwrap(), Err(PublishError::Closed));
        assert_eq!(requests.issue().await, Err(PublishError::Closed));
        let token = ConsistencyToken::new([(Origin { peer: PeerId(1), boot: Boot(1) }, Seq(1))]);
        assert_eq!(requests.reach(&token, BootTime::from_nanos(u64::MAX)).await, Err(Behind));
    }

    #[tokio::test]
    async fn no_more_requests_wait_than_there_may_be() {
        let requests = TokenRequests::new();
        requests.open(Box::new(|| {}));
        for _ in 0..REQUESTS_MAX {
            assert!(requests.ask(Request::Issue(oneshot::channel().0)));
        }
        assert_eq!(requests.issue().await, Err(PublishError::Backpressure));
        assert_eq!(requests.take().len(), REQUESTS_MAX);
        assert!(requests.ask(Request::Issue(oneshot::channel().0)));
    }
}
