//! Cluster-wide single-flight: on a miss, asks the peer that ranks first for the key.
//!
//! That peer returns its cached value or loads it, with its tags and remaining time to live.
//!
//! Invariants:
//!
//! - A response reflects everything the requester has applied. The request carries a consistency
//!   token, which the responder reaches first. The requester's fence handles later invalidations.
//! - A peer asks only peers that rank above it for the key (rendezvous hashing), so no two peers
//!   wait for each other, even if their member lists differ.
//! - Every load gets the whole hard timeout. A requester does not abandon a live responder before
//!   that has passed, and the time it waited does not count against the load that takes over.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::error::Error;
use std::pin::pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use weft_cache::sync::woken;
use weft_cache::{BootTime, TAGS_MAX, TimeSource, is_lease};
use weft_proto::error::DropReason;
use weft_proto::id::{Boot, KeyHash, Origin, PeerId, Seq};
use weft_proto::rng::mix;
use weft_proto::wire::bytes::{Reader, Write as _};

use super::failures::Lately;
use super::loader::{Answered, Fault};
use super::{FetchError, LoadingCache};
use crate::cache::{Answer, Cache, Kept, Shared};
use crate::mailbox::{Ask, Request, TokenRequests};
use crate::registry::AnyCache as _;
use crate::rpc::{Listener, NOBODY, Question, YOURSELF};
use crate::types::{Codec, ConsistencyToken, check_key};

/// The number of unresponsive peers after which the requester loads the key itself.
const SILENT_MAX: usize = 2;
/// How long a peer is skipped after it failed to respond or its load timed out.
const SILENT_FOR: Duration = Duration::from_secs(10);
/// How long a peer is skipped if it does not serve loads for the namespace.
const NOBODY_FOR: Duration = Duration::from_secs(60);
/// How long a peer is skipped after its load failed. It may use a different source, or a different
/// network path to it.
const FAILED_FOR: Duration = Duration::from_secs(1);
/// The number of requests that a cache serves concurrently.
const ANSWERS_MAX: usize = 1_024;
/// How long the responder may take to reach the request's consistency token.
const CATCHES_UP: Duration = Duration::from_secs(2);
/// How long after the hard timeout a response may still arrive. Covers several retransmissions.
const RESPONSE_MARGIN: Duration = Duration::from_secs(1);
/// How long to wait for the request's consistency token before loading locally. A new peer's first
/// records, which the token covers, can be held back this long.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The precision with which a cache knows the age of a value.
const EXACT: Duration = Duration::from_millis(50);
/// The maximum length of the error message in a response.
const ERROR_BYTES_MAX: usize = 1_024;

/// The first byte of a response that carries a value. [`NO_HANDLER`] and [`DECLINED`] are also
/// valid responses.
const VALUE: u8 = 2;
/// Followed by the error message.
const FAILED: u8 = 3;
/// Followed by the responder's hard timeout in nanoseconds. Requesters that predate this response
/// treat it as silence and ask the next peer.
const TIMED_OUT: u8 = 4;
/// Encodes an unlimited age or time to live.
const ANY: u64 = u64::MAX;

/// A cache's state for requesting loads from other peers and serving theirs.
pub(crate) struct Others<V> {
    codec: Box<dyn Codec<V>>,
    /// The cache's staleness bound.
    bound: Option<Duration>,
    hard_timeout: Duration,
    /// The peers to skip, and until when, in nanoseconds since system boot.
    silent: Mutex<BTreeMap<PeerId, u64>>,
    /// An injected bug: responds without waiting for the request's consistency token.
    #[cfg(feature = "planted")]
    pub(crate) is_hasty: bool,
}

/// A request for the value of a key. Times are in nanoseconds.
#[derive(Debug, PartialEq, Eq)]
struct Wanted<'a> {
    codec: &'a str,
    /// The maximum age, at the time of the request, of a value that is already cached.
    max_age: u64,
    /// The maximum age of any returned value, including the result of an in-flight load. Set if the
    /// requester has a staleness bound, or has applied an invalidation that other peers may not
    /// have.
    since: u64,
    /// The records that the requester has applied.
    token: ConsistencyToken,
    key: &'a [u8],
}

impl<'a> Wanted<'a> {
    fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u8(u8::try_from(self.codec.len()).unwrap_or_default());
        out.extend_from_slice(self.codec.as_bytes());
        out.put_u64(self.max_age);
        out.put_u64(self.since);
        out.put_u32(
            u32::try_from(self.token.marks().len())
                .expect("invariant: the number of streams fits in a u32"),
        );
        for (origin, seq) in self.token.marks() {
            [origin.peer.0, origin.boot.0, seq.0].into_iter().for_each(|word| out.put_u64(word));
        }
        out.extend_from_slice(self.key);
        out
    }

    fn read(bytes: &'a [u8]) -> Result<Self, DropReason> {
        let mut reader = Reader::new(bytes);
        let len = reader.u8()?;
        let codec = std::str::from_utf8(reader.take(len.into())?);
        let (max_age, since, marks) = (reader.u64()?, reader.u64()?, reader.u32()?);
        let mark = |_| {
            let origin = Origin { peer: PeerId(reader.u64()?), boot: Boot(reader.u64()?) };
            Ok((origin, Seq(reader.u64()?)))
        };
        let marks = (0..marks).map(mark).collect::<Result<Vec<_>, DropReason>>()?;
        if !marks.is_sorted_by(|(one, _), (next, _)| one < next) {
            return Err(DropReason::BadSection);
        }
        let (codec, token) = (codec.unwrap_or_default(), ConsistencyToken::whole(marks));
        Ok(Self { codec, max_age, since, token, key: reader.rest() })
    }
}

/// A response that carries a value. Times are in nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Given<'a> {
    /// How long before the request arrived the value's load began.
    before: u64,
    /// The remaining time to live.
    left: u64,
    /// Whether the requester may store the value.
    is_stored: bool,
    tags: Vec<u32>,
    value: &'a [u8],
}

impl<'a> Given<'a> {
    fn bytes(&self) -> Vec<u8> {
        let mut out = vec![VALUE];
        [self.before, self.left].into_iter().for_each(|time| out.put_u64(time));
        out.put_u8(u8::from(self.is_stored));
        out.put_u8(
            u8::try_from(self.tags.len()).expect("invariant: an entry has at most TAGS_MAX tags"),
        );
        self.tags.iter().for_each(|&tag| out.put_u32(tag));
        out.extend_from_slice(self.value);
        out
    }

    /// Decodes the bytes that follow the [`VALUE`] byte.
    fn read(bytes: &'a [u8]) -> Result<Self, DropReason> {
        let mut reader = Reader::new(bytes);
        let (before, left) = (reader.u64()?, reader.u64()?);
        let is_stored = reader.u8()? != 0;
        let tags = (0..reader.u8()?).map(|_| reader.u32()).collect::<Result<_, _>>()?;
        Ok(Self { before, left, is_stored, tags, value: reader.rest() })
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(ANY)
}

/// Returns the output of `future`, or `None` if `timer` completes first.
async fn before<T>(timer: impl Future<Output = ()>, future: impl Future<Output = T>) -> Option<T> {
    match select(pin!(future), pin!(timer)).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

/// Returns the response to a request whose load failed on this peer.
fn failure_response(error: &FetchError) -> Vec<u8> {
    match error {
        // These say nothing about the source, so the requester's own load may succeed.
        FetchError::Busy(_) | FetchError::Recursive | FetchError::NoAnswer => YOURSELF.to_vec(),
        FetchError::TimedOut(after) => {
            let mut response = vec![TIMED_OUT];
            response.put_u64(nanos(*after));
            response
        }
        FetchError::Key(_) | FetchError::Source(_) | FetchError::Panicked => {
            let text = error.to_string();
            [&[FAILED], &text.as_bytes()[..text.len().min(ERROR_BYTES_MAX)]].concat()
        }
    }
}

fn source_error(text: &str) -> Arc<dyn Error + Send + Sync> {
    Box::<dyn Error + Send + Sync>::from(text).into()
}

/// Guards a request to a peer. When dropped, marks the peer to be skipped for `backoff`.
struct Asking<'a, V> {
    others: &'a Others<V>,
    to: PeerId,
    time: &'a TimeSource,
    silent_for: Duration,
}

impl<V> Drop for Asking<'_, V> {
    fn drop(&mut self) {
        if !self.silent_for.is_zero() {
            let until = self.time.now().as_nanos().saturating_add(nanos(self.silent_for));
            self.others.silent().insert(self.to, until);
        }
    }
}

impl<V> Others<V> {
    fn silent(&self) -> MutexGuard<'_, BTreeMap<PeerId, u64>> {
        self.silent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<V: Clone + Send + Sync + 'static> Others<V> {
    pub(crate) fn new(
        codec: Box<dyn Codec<V>>,
        bound: Option<Duration>,
        hard_timeout: Duration,
    ) -> Self {
        Self {
            codec,
            bound,
            hard_timeout,
            silent: Mutex::default(),
            #[cfg(feature = "planted")]
            is_hasty: false,
        }
    }

    pub(super) fn codec_name(&self) -> &str {
        self.codec.name()
    }

    /// Returns the live peers that rank above this one for a key, highest first, except those that
    /// are being skipped.
    fn in_turn(&self, requests: &TokenRequests, hash: KeyHash, now: BootTime) -> Vec<PeerId> {
        let place = |peer: PeerId| mix(hash.0 ^ mix(peer.0));
        let members = requests.members.load();
        let Some(own) = members.iter().find(|member| member.is_own) else { return Vec::new() };
        let mut silent = self.silent();
        silent.retain(|_, until| *until > now.as_nanos());
        let comes_first = |peer| place(peer) > place(own.id) && !silent.contains_key(&peer);
        let live = members.iter().filter(|member| member.confirms).map(|member| member.id);
        let mut peers: Vec<PeerId> = live.filter(|&peer| comes_first(peer)).collect();
        peers.sort_unstable_by_key(|&peer| Reverse(place(peer)));
        peers
    }

    /// Gets a key's value from another peer. Returns `None` if this peer should load it.
    ///
    /// Call this after the local flight has begun. `sleep` creates timers.
    pub(super) async fn ask<S: Future<Output = ()>>(
        &self,
        shared: &Shared<V>,
        (hash, key): (KeyHash, &[u8]),
        max_age: Option<Duration>,
        sleep: impl Fn(Duration) -> S,
    ) -> Option<Answered<V>> {
        let (requests, time) = (shared.registry().token_requests(), shared.registry().time());
        let peers = self.in_turn(requests, hash, time.now());
        if peers.is_empty() || shared.keeps_to_itself(key) {
            return None;
        }
        let (codec, max_age) = (self.codec.name(), max_age.map_or(ANY, nanos));
        // A token cannot cover changes that have been applied locally but not yet queued. Pairs
        // with the increment in `Shared::begin_change`.
        if shared.changing.load(SeqCst) > 0 {
            return None;
        }
        let token = before(sleep(TOKEN_TIMEOUT.min(self.hard_timeout)), requests.issue_whole())
            .await?
            .ok()?;
        let since = match shared.dropped_alone.load(Relaxed) {
            0 => ANY,
            dropped => time.now().as_nanos().saturating_sub(dropped),
        };
        let since = self.bound.map_or(ANY, nanos).min(since);
        let question = Wanted { codec, max_age, since, token, key }.bytes();
        let mut silent = 0;
        for to in peers {
            // The backoff also applies if this future is dropped while it waits for the response.
            let mut asking = Asking { others: self, to, time: &time, silent_for: SILENT_FOR };
            let (answer, answered) = oneshot::channel();
            let (namespace, question) = (shared.space.name.clone(), question.clone());
            if !requests.ask(Request::Ask(Ask { to, namespace, question, answer })) {
                return None;
            }
            // The event loop detects a dead responder. This timer catches one whose tasks are
            // stalled.
            let timer = sleep(self.hard_timeout.saturating_add(RESPONSE_MARGIN));
            let answer =
                before(timer, woken(answered)).await.and_then(Result::ok).unwrap_or_default();
            asking.silent_for = Duration::ZERO;
            match answer.split_first() {
                Some((&VALUE, given)) => return self.take(shared, given).map(Ok),
                Some((&FAILED, text)) => {
                    asking.silent_for = FAILED_FOR;
                    return Some(Err(Fault::Source(source_error(&String::from_utf8_lossy(text)))));
                }
                Some((&TIMED_OUT, limit)) => {
                    asking.silent_for = SILENT_FOR;
                    // With a longer timeout than the responder's, a local load may still finish.
                    let had_time = Reader::new(limit).u64().ok()? >= nanos(self.hard_timeout);
                    return had_time.then_some(Err(Fault::TimedOut(self.hard_timeout)));
                }
                _ if answer == YOURSELF => return None,
                _ if answer == NOBODY => asking.silent_for = NOBODY_FOR,
                _ => {
                    asking.silent_for = SILENT_FOR;
                    silent += 1;
                }
            }
            if silent == SILENT_MAX {
                return None;
            }
        }
        None
    }

    /// Decodes a value response. Returns `None` if it is invalid or unusable on this peer.
    fn take(&self, shared: &Shared<V>, given: &[u8]) -> Option<Answer<V>> {
        let Given { before, left, is_stored, tags, value } = Given::read(given).ok()?;
        // Lease identifiers are local to each peer.
        if tags.len() > TAGS_MAX || tags.iter().any(|&tag| is_lease(tag)) {
            return None;
        }
        let value = self.codec.decode(value).ok()?;
        shared.store.count_load_by_other();
        let ttl = (left != ANY).then(|| Duration::from_nanos(left));
        let before = Duration::from_nanos(before);
        let kept = Kept::Given { tags: tags.into(), ttl, before };
        Some(Answer { value, kept: if is_stored { kept } else { Kept::GivenAlone } })
    }

    /// Responds to another peer's request with the cached value, or with the result of `load`.
    ///
    /// `load` receives the key and whether it must bypass cached values.
    pub(super) async fn answer<L>(
        &self,
        shared: &Shared<V>,
        question: Question,
        load: impl Fn(Box<[u8]>, bool) -> L,
    ) where
        L: Future<Output = Result<V, FetchError>>,
    {
        let now = || shared.registry().time().now().as_nanos();
        let (bytes, arrived) = (question.bytes().to_vec(), now());
        // A peer that sends requests is responsive again.
        self.silent().remove(&question.asker());
        let Ok(Wanted { codec, max_age, since, token, key }) = Wanted::read(&bytes) else {
            return;
        };
        if codec != self.codec.name() || check_key(key).is_err() {
            return;
        }
        let deadline = BootTime::from_nanos(arrived.saturating_add(nanos(CATCHES_UP)));
        #[cfg(feature = "planted")]
        let token = if self.is_hasty { ConsistencyToken::default() } else { token };
        let reached = shared.registry().token_requests().reach(&token, deadline).await;
        if reached.is_err() || shared.keeps_to_itself(key) {
            return question.answer(YOURSELF.to_vec());
        }
        let hash = shared.hash(key);
        let mut found = self.find(shared, (hash, key), arrived, max_age.min(since));
        // Ages are not precise enough to show that a load began within such a short limit.
        if found.is_none() && since < nanos(EXACT) {
            return question.answer(YOURSELF.to_vec());
        }
        // An in-flight load may have begun too early for the age limit, but the next one cannot.
        for _ in 0..if since == ANY { 1 } else { 2 } {
            if found.is_some() {
                break;
            }
            let loaded = match load(key.into(), max_age == 0 || since != ANY).await {
                Ok(loaded) => loaded,
                Err(error) => return question.answer(failure_response(&error)),
            };
            found = self.find(shared, (hash, key), arrived, since);
            if found.is_none() && since == ANY {
                // The value was not stored, because the loader said so or an invalidation overtook
                // it.
                let (before, left, is_stored) = (0, ANY, false);
                let given = Given { before, left, is_stored, tags: Vec::new(), value: &[] };
                found = Some((loaded, given));
            }
        }
        let answer = found.and_then(|(value, given)| {
            let hangs = given.tags.first().is_some_and(|&tag| is_lease(tag));
            let value = self.codec.encode(&value).ok().filter(|_| !hangs)?;
            Some(Given { value: &value, ..given }.bytes())
        });
        question.answer(answer.unwrap_or_else(|| YOURSELF.to_vec()));
    }

    /// Returns the cached value if its load began at most `max_age` before the request `arrived`.
    fn find(
        &self,
        shared: &Shared<V>,
        (hash, key): (KeyHash, &[u8]),
        arrived: u64,
        before: u64,
    ) -> Option<(V, Given<'static>)> {
        let now = shared.registry().time().now().as_nanos();
        let found = shared.store.peek(hash, key, |entry| {
            let age = nanos(entry.age()?);
            let began = now.saturating_sub(age);
            let given = Given {
                before: arrived.saturating_sub(began),
                left: entry.expires_in().map_or(ANY, nanos),
                is_stored: true,
                tags: entry.tags().to_vec(),
                value: &[],
            };
            (given.before <= before).then(|| (entry.value().clone(), given))
        });
        found.flatten()
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Starts listening for other peers' load requests for this cache.
    pub(crate) fn questions(&self) -> Listener {
        self.shared.loads_once.store(true, Relaxed);
        self.registry().rpc().listen(self.namespace())
    }
}

impl<V: Clone + Send + Sync + 'static> LoadingCache<V> {
    /// Spawns the task that answers other peers. Aborting it cancels the requests in progress.
    pub(super) fn spawn_responder(&self) -> AbortHandle {
        let mut asked = self.cache.questions();
        let (shared, loading) = (Arc::downgrade(&self.cache.shared), Arc::clone(&self.loading));
        let responder = self.loading.runtime.spawn(async move {
            let mut answers = JoinSet::new();
            while let Some(question) = asked.recv().await {
                while answers.try_join_next().is_some() {}
                if answers.len() >= ANSWERS_MAX {
                    answers.join_next().await;
                }
                let Some(shared) = shared.upgrade().filter(|shared| shared.add_handle()) else {
                    return;
                };
                let cache =
                    Self { cache: Cache::new(shared), loading: Arc::clone(&loading), open: None };
                answers.spawn(async move { cache.answer(question).await });
            }
        });
        responder.abort_handle()
    }

    async fn answer(&self, question: Question) {
        let Some(others) = &self.loading.terms.others else { return };
        let load = |key: Box<[u8]>, is_anew| async move {
            let hash = self.cache.shared.hash(&key);
            // A request that was sent during the failed load may arrive only after the failure.
            if self.lately(hash) == Lately::Failed {
                let error = source_error("loading this key recently failed on another peer");
                return Err(FetchError::Source(error));
            }
            self.load_now(hash, &key, is_anew).await
        };
        others.answer(&self.cache.shared, question, load).await;
    }
}

/// Fuzz target: checks that any bytes that decode as a request or a response round-trip.
pub(crate) fn any_load(bytes: &[u8]) {
    if let Ok(wanted) = Wanted::read(bytes) {
        assert_eq!(Wanted::read(&wanted.bytes()), Ok(wanted), "request must round-trip");
    }
    if let Ok(given) = Given::read(bytes) {
        assert_eq!(Given::read(&given.bytes()[1..]), Ok(given), "response must round-trip");
    }
}

/// Entry points for the simulator, which runs loads without a tokio runtime.
#[cfg(feature = "planted")]
impl<V: Clone + Send + Sync + 'static> Cache<V> {
    pub(crate) async fn ask_others(&self, others: &Others<V>, key: &[u8]) -> Option<Answer<V>> {
        let never = |_| std::future::pending();
        others.ask(&self.shared, (self.shared.hash(key), key), None, never).await?.ok()
    }

    /// Returns the key that a load request asks for.
    pub(crate) fn asked_for(question: &Question) -> Vec<u8> {
        Wanted::read(question.bytes()).map(|wanted| wanted.key.to_vec()).unwrap_or_default()
    }

    pub(crate) async fn answer_other<L>(
        &self,
        others: &Others<V>,
        question: Question,
        load: impl Fn(Box<[u8]>, bool) -> L,
    ) where
        L: Future<Output = Result<V, FetchError>>,
    {
        others.answer(&self.shared, question, load).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_and_values_come_back_as_they_were_sent_and_others_are_refused() {
        let mark = (Origin { peer: PeerId(1), boot: Boot(2) }, Seq(3));
        let marks = (0..40).map(|peer| (Origin { peer: PeerId(peer), ..mark.0 }, mark.1));
        let token = ConsistencyToken::whole(marks.collect());
        let wanted = Wanted { codec: "raw", max_age: 7, since: 8, token, key: b"ann" };
        let bytes = wanted.bytes();
        assert_eq!(Wanted::read(&bytes), Ok(wanted));
        assert!((0..bytes.len() - 3).all(|cut| Wanted::read(&bytes[..cut]).is_err()));
        let (before, left, is_stored) = (2, 3, true);
        let given = Given { before, left, is_stored, tags: vec![4, 5], value: b"Ann" };
        let bytes = given.bytes();
        assert_eq!(Given::read(&bytes[1..]), Ok(given));
        assert!((1..bytes.len() - 3).all(|cut| Given::read(&bytes[1..cut]).is_err()));
    }
}
