//! Consistency tokens for read-your-writes across peers, and the request queue to the event loop.
//!
//! The event loop assigns sequence numbers, so a token is requested after the write and costs one
//! loop iteration. Writes that need no token pay nothing.
//!
//! A token is a truncated version vector: the sequence number of its peer's latest record, plus the
//! positions of the streams that this peer applied most recently. A reader has reached the token
//! once it has applied all of those positions. Any value that it then finds was stored after the
//! write, because the invalidation removed the old entry and fenced loads in flight.

mod ack_log;

pub use self::ack_log::{AckEvent, AckEvents};
pub(crate) use self::ack_log::{AckLog, AckResult};

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use thiserror::Error;
use tokio::sync::oneshot;
use weft_proto::event::Marks;
use weft_proto::id::{Boot, Label, Origin, PeerId, Seq};
use weft_proto::wire::note::Targets;

use crate::cache::Cache;
use crate::ops::{AckError, AckRequest, KnownMember};
use crate::rpc::{Ask, Question, REACHED};
use crate::types::PublishError;
use weft_cache::sync::{Home, woken};
use weft_cache::{BootTime, TimeSource};

/// Marks in one token: the writer's own, and those of the streams that moved last. As text it stays
/// far below what an HTTP header may take.
pub(crate) const TOKEN_MARKS_MAX: usize = 16;
/// Requests that wait for the loop, or for records to arrive. Beyond it they are refused.
const REQUESTS_MAX: usize = 4_096;
/// Callers who wait for acknowledgements. Beyond it they are refused before they publish.
const ACKS_MAX: usize = 4_096;
/// The longest anybody waits for a token, which may be forged and never come true: a record that has
/// not arrived after this is waited for in vain.
const PATIENCE_MAX: Duration = Duration::from_secs(60);
/// Before the marks of a token's text; another way to write them will have another number.
const PREFIX: &str = "w1-";
/// Hexadecimal digits of one mark: peer, boot and number.
const MARK_DIGITS: usize = 48;

/// An opaque token that provides read-your-writes consistency across peers.
///
/// Get a token after a write from [`Mesh::token`](crate::Mesh::token) or
/// [`Invalidate::token`](crate::Invalidate::token). On any peer, [`Cache::get_at_least`] then waits
/// until that write has been applied before it reads the cache.
///
/// A token converts to and from an ASCII string that fits in an HTTP header or a cookie. Do not
/// interpret the string or compare tokens to order writes.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use std::time::Duration;
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let users = mesh.cache::<String>("users")?;
/// users.write_through("ann", async || Ok::<_, std::io::Error>("Ann".to_owned())).await?;
/// let token = mesh.token().await?;
/// // On another peer, parse the token from the client's request.
/// let token: weft::ConsistencyToken = token.to_string().parse()?;
/// let ann = users.get_at_least("ann", &token, Duration::from_millis(50)).await?;
/// assert_eq!(ann.as_deref(), Some("Ann"));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(alias("read_your_writes", "session_token"))]
pub struct ConsistencyToken {
    marks: Vec<(Origin, Seq)>,
    /// Whose streams these are, where regions are separate.
    region: Option<Label>,
}

impl ConsistencyToken {
    /// Of these marks; more than [`TOKEN_MARKS_MAX`] are cut off, the first ones stay.
    pub(crate) fn new(marks: impl IntoIterator<Item = (Origin, Seq)>) -> Self {
        Self { marks: marks.into_iter().take(TOKEN_MARKS_MAX).collect(), region: None }
    }

    /// Of all of these, for another peer: it would be no text for a header.
    pub(super) const fn whole(marks: Vec<(Origin, Seq)>) -> Self {
        Self { marks, region: None }
    }

    /// Returns the region that issued the token, if
    /// [regions are separate](crate::MeshBuilder::separate_regions).
    ///
    /// To use the token in another region, first wait for it with `Regions::arrived_here`.
    #[must_use]
    pub fn region(&self) -> Option<&str> {
        self.region.as_ref().map(Label::as_str)
    }

    /// Without what its peer had only seen. That may have had another name at first.
    #[cfg(feature = "regions")]
    pub(crate) fn own_part(mut self, began_as: PeerId) -> Self {
        let own = self.marks.first().map(|(origin, _)| origin.peer);
        self.marks.retain(|(origin, _)| origin.peer == began_as || Some(origin.peer) == own);
        self
    }

    /// What has to be applied.
    pub(crate) fn marks(&self) -> &[(Origin, Seq)] {
        &self.marks
    }
}

impl fmt::Display for ConsistencyToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(PREFIX)?;
        for (origin, seq) in &self.marks {
            write!(f, "{:016x}{:016x}{:016x}", origin.peer.0, origin.boot.0, seq.0)?;
        }
        self.region.iter().try_for_each(|region| write!(f, "-{region}"))
    }
}

/// An error returned when a string cannot be parsed as a [`ConsistencyToken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid consistency token: it is malformed or from an incompatible version of Weft")]
pub struct InvalidToken;

impl FromStr for ConsistencyToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let text = text.strip_prefix(PREFIX).ok_or(InvalidToken)?;
        let (digits, region) = match text.split_once('-') {
            None => (text, None),
            Some((digits, region)) => (digits, Some(Label::new(region).map_err(|_| InvalidToken)?)),
        };
        if region.as_ref().is_some_and(|region| region.as_str().is_empty()) {
            return Err(InvalidToken);
        }
        let sane = digits.len() <= MARK_DIGITS * TOKEN_MARKS_MAX
            && digits.len().is_multiple_of(MARK_DIGITS)
            && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        if !sane {
            return Err(InvalidToken);
        }
        let number =
            |at: usize| u64::from_str_radix(&digits[at..at + 16], 16).map_err(|_| InvalidToken);
        let mark = |at: usize| {
            let origin = Origin { peer: PeerId(number(at)?), boot: Boot(number(at + 16)?) };
            Ok((origin, Seq(number(at + 32)?)))
        };
        let marks = (0..digits.len()).step_by(MARK_DIGITS).map(mark).collect::<Result<_, _>>()?;
        Ok(Self { marks, region })
    }
}

/// An error returned when this peer did not catch up with a [`ConsistencyToken`] in time.
///
/// The cached value may be older than the token's write, so read from the source instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("this peer has not caught up with the consistency token; read from the source instead")]
pub struct Behind;

/// What the loop is asked.
#[derive(Debug)]
pub(crate) enum Request {
    /// A token for everything that was queued before this.
    Issue(oneshot::Sender<ConsistencyToken>),
    /// As this, for everything that is applied here.
    IssueWhole(oneshot::Sender<ConsistencyToken>),
    /// A question for another peer.
    Ask(Ask),
    /// The answer to one of another peer.
    Answer((Origin, u64), Vec<u8>),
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
        /// Who is told.
        reached: Who,
    },
}

/// Who waits for a token. Dropped, it is told that the caches here are behind.
#[derive(Debug)]
pub(crate) enum Who {
    Caller(oneshot::Sender<()>),
    Peer(Question),
}

impl Who {
    /// It is reached.
    pub(super) fn tell(self) {
        match self {
            // It may have stopped waiting.
            Self::Caller(caller) => drop(caller.send(())),
            Self::Peer(question) => question.answer(REACHED.to_vec()),
        }
    }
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

/// A place among those who wait for acknowledgements.
#[derive(Debug)]
pub(super) struct AckPlace(pub(super) Arc<AckLog>);

impl Drop for AckPlace {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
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
    ///
    /// # Errors
    /// [`AckError::TooMany`].
    pub(super) fn place_for_ack(&self) -> Result<AckPlace, AckError> {
        let more = |acks| (acks < ACKS_MAX).then_some(acks + 1);
        let taken = self.acks.waiting.fetch_update(Relaxed, Relaxed, more);
        taken.map_err(|_| AckError::TooMany { max: ACKS_MAX })?;
        Ok(AckPlace(Arc::clone(&self.acks)))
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
        Ok(ConsistencyToken { region: self.region.get().cloned(), ..token })
    }

    /// Ends after `time`, by the loop's clock: nobody here has a timer of his own. Never, where the loop
    /// can't be asked.
    pub(super) async fn sleep(&self, clock: &TimeSource, time: Duration) {
        let end = Duration::from_nanos(clock.now().as_nanos()) + time;
        let end = BootTime::from_nanos(u64::try_from(end.as_nanos()).unwrap_or(u64::MAX));
        // Nobody's record has this number.
        let never = (Origin { peer: PeerId(u64::MAX), boot: Boot(u64::MAX) }, Seq(u64::MAX));
        let (caller, is_reached) = oneshot::channel();
        let reached = Who::Caller(caller);
        let request =
            Request::Reach { token: ConsistencyToken::new([never]), deadline: end, reached };
        if !self.ask(request) {
            return std::future::pending().await;
        }
        let _ = woken(is_reached).await; // it is not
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
        if token.marks.is_empty() {
            return Ok(());
        }
        let (caller, is_reached) = oneshot::channel();
        let reached = Who::Caller(caller);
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

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Waits until this peer has applied the writes in `token`, then looks up `key`.
    ///
    /// This provides read-your-writes consistency: a returned value was not stored before the
    /// token's write. `Ok(None)` is an ordinary miss, so load the value as usual.
    ///
    /// `patience` is the timeout, and is capped at one minute. A forged token can refer to writes
    /// that never arrive and make the call wait for the whole timeout, so keep it short for tokens
    /// from untrusted clients.
    ///
    /// # Errors
    ///
    /// Returns [`Behind`] if this peer does not catch up in time, which includes the case that the
    /// writer crashed before any peer received the write. Also returns it immediately if 16,384
    /// calls are already waiting. Read from the source in that case, because the cached value may
    /// be older than the write.
    pub async fn get_at_least(
        &self,
        key: impl AsRef<[u8]>,
        token: &ConsistencyToken,
        patience: Duration,
    ) -> Result<Option<V>, Behind> {
        let now = Duration::from_nanos(self.registry().time().now().as_nanos());
        let deadline = now + patience.min(PATIENCE_MAX);
        let deadline = BootTime::from_nanos(u64::try_from(deadline.as_nanos()).unwrap_or(u64::MAX));
        self.token_requests().reach(token, deadline).await?;
        Ok(self.get(key))
    }

    fn token_requests(&self) -> Arc<TokenRequests> {
        Arc::clone(self.registry().token_requests())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn tokens_survive_as_text(marks in prop::collection::vec(any::<[u64; 3]>(), 0..30), region in "[a-z0-9][a-z0-9-]{0,20}|") {
            let mark = |[peer, boot, seq]: [u64; 3]| {
                (Origin { peer: PeerId(peer), boot: Boot(boot) }, Seq(seq))
            };
            let region = (!region.is_empty()).then(|| Label::new(region).expect("a name"));
            let token = ConsistencyToken { region, ..ConsistencyToken::new(marks.into_iter().map(mark)) };
            prop_assert!(token.marks.len() <= TOKEN_MARKS_MAX);
            let text = token.to_string();
            prop_assert!(text.len() < 1_000 && text.is_ascii());
            prop_assert_eq!(text.parse::<ConsistencyToken>(), Ok(token));
        }

        #[test]
        fn other_text_is_refused(text in "\\PC{0,100}", digits in "[0-9a-f]{0,2000}") {
            prop_assert!(text.parse::<ConsistencyToken>().is_err() || text == "w1-");
            let marks = format!("{PREFIX}{digits}");
            let whole = digits.len() % MARK_DIGITS == 0 && digits.len() <= MARK_DIGITS * TOKEN_MARKS_MAX;
            prop_assert_eq!(marks.parse::<ConsistencyToken>().is_ok(), whole);
        }
    }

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
