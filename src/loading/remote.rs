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
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::sync::oneshot;
use weft_cache::flight::{Arrival, Usable};
use weft_cache::sync::woken;
use weft_cache::{BootTime, TAGS_MAX, TimeSource, is_lease};
use weft_proto::id::{KeyHash, PeerId};
use weft_proto::rng::mix;
use weft_proto::wire::bytes::{Reader, Write as _};

use super::failures::RetryState;
use super::leased::LeasedKeys;
use super::loader::{LoadResult, LoaderError};
use super::messages::{
    FAILED, LoadRequest, OVERTAKEN, RETRY, TIMED_OUT, UNLIMITED, VALUE, ValueResponse,
};
use super::{FetchError, LoadingCache};
use crate::bugs::{Bug, Bugs, StalenessBug};
use crate::cache::{Answer, Cache, FillMode, Shared};
use crate::mailbox::{Mailbox, Request, RpcCall};
use crate::registry::AnyCache as _;
use crate::rpc::{DECLINED, Listener, NO_HANDLER, RpcRequest};
use crate::runtime::{AbortHandle, TaskSet};
use crate::types::{Codec, ConsistencyToken, check_key};

/// The number of unresponsive peers after which the requester loads the key itself.
const UNRESPONSIVE_PEERS_MAX: usize = 2;
/// How long a peer is skipped after it failed to respond or its load timed out.
const UNRESPONSIVE_BACKOFF: Duration = Duration::from_secs(10);
/// How long a peer is skipped if it does not serve loads for the namespace.
const NO_HANDLER_BACKOFF: Duration = Duration::from_secs(60);
/// How long a peer is skipped after its load failed. It may use a different source, or a different
/// network path to it.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// The number of requests that a cache serves concurrently.
const CONCURRENT_REQUESTS_MAX: usize = 1_024;
/// How long the responder may take to reach the request's consistency token.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long after the hard timeout a response may still arrive. Covers several retransmissions.
const RESPONSE_MARGIN: Duration = Duration::from_secs(1);
/// How long to wait for the request's consistency token before loading locally. A new peer's first
/// records, which the token covers, can be held back this long.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The precision with which a cache knows the age of a value.
const AGE_PRECISION: Duration = Duration::from_millis(50);
/// The maximum length of the error message in a response.
const ERROR_BYTES_MAX: usize = 1_024;

/// The freshness that a load requires of a value from another peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    /// A value that is newer than the cached one.
    Newer,
    /// Like `Newer`, for a caller that has already waited for one load.
    Retry,
    /// A newly loaded value, even if the other peer has one cached.
    Reload,
}

/// A cache's state for requesting loads from other peers and serving their requests.
pub(crate) struct RemoteLoader<V> {
    codec: Box<dyn Codec<V>>,
    /// The cache's staleness bound.
    max_staleness: Option<Duration>,
    hard_timeout: Duration,
    /// The peers to skip, and until when, in nanoseconds since system boot.
    backoffs: Mutex<BTreeMap<PeerId, u64>>,
    pub(super) leased: LeasedKeys,
    pub(crate) bugs: Bugs,
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(UNLIMITED)
}

/// Returns the output of `future`, or `None` if `timer` completes first.
async fn with_timeout<T>(
    timer: impl Future<Output = ()>,
    future: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(future), pin!(timer)).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

/// Returns the response to a request whose load failed on this peer.
fn failure_response(error: &FetchError) -> Vec<u8> {
    let failed =
        |text: String| [&[FAILED], &text.as_bytes()[..text.len().min(ERROR_BYTES_MAX)]].concat();
    match error {
        // These say nothing about the source, so the requester's own load may succeed.
        FetchError::Busy(_) | FetchError::Recursive | FetchError::NoAnswer => DECLINED.to_vec(),
        FetchError::TimedOut(after) => {
            let mut response = vec![TIMED_OUT];
            response.put_u64(nanos(*after));
            response
        }
        // The requester's error adds that the loader failed.
        FetchError::Source(cause) => failed(cause.to_string()),
        FetchError::Key(_) | FetchError::Panicked => failed(error.to_string()),
    }
}

fn source_error(text: &str) -> Arc<dyn Error + Send + Sync> {
    Box::<dyn Error + Send + Sync>::from(text).into()
}

/// Guards a request to a peer. When dropped, marks the peer to be skipped for `backoff`.
struct BackoffGuard<'a, V> {
    remote: &'a RemoteLoader<V>,
    to: PeerId,
    time: &'a TimeSource,
    backoff: Duration,
}

impl<V> Drop for BackoffGuard<'_, V> {
    fn drop(&mut self) {
        if !self.backoff.is_zero() {
            let until = self.time.now().as_nanos().saturating_add(nanos(self.backoff));
            self.remote.backoffs().insert(self.to, until);
        }
    }
}

impl<V> RemoteLoader<V> {
    fn backoffs(&self) -> MutexGuard<'_, BTreeMap<PeerId, u64>> {
        self.backoffs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<V: Clone + Send + Sync + 'static> RemoteLoader<V> {
    pub(crate) fn new(
        codec: Box<dyn Codec<V>>,
        max_staleness: Option<Duration>,
        hard_timeout: Duration,
    ) -> Self {
        Self {
            codec,
            max_staleness,
            hard_timeout,
            backoffs: Mutex::default(),
            leased: LeasedKeys::new(),
            bugs: Bugs::default(),
        }
    }

    pub(super) fn codec_name(&self) -> &str {
        self.codec.name()
    }

    /// Returns the codec name in requests. It keeps a cache with `repeat_after` from sharing with one
    /// without, whose loader may read old values from other caches indefinitely.
    fn request_codec(&self, shared: &Shared<V>) -> String {
        let suffix = if shared.repeats().is_some() { "+repeat" } else { "" };
        [self.codec.name(), suffix].concat()
    }

    /// Returns the live peers that rank above this one for a key, highest first, except those that
    /// are being skipped.
    fn higher_ranked_peers(&self, mailbox: &Mailbox, hash: KeyHash, now: BootTime) -> Vec<PeerId> {
        let rank = |peer: PeerId| mix(hash.0 ^ mix(peer.0));
        let members = mailbox.members.load();
        let Some(own) = members.iter().find(|member| member.is_own) else { return Vec::new() };
        let mut backoffs = self.backoffs();
        backoffs.retain(|_, until| *until > now.as_nanos());
        let is_candidate = |peer| rank(peer) > rank(own.id) && !backoffs.contains_key(&peer);
        let live = members.iter().filter(|member| member.can_ack).map(|member| member.id);
        let mut peers: Vec<PeerId> = live.filter(|&peer| is_candidate(peer)).collect();
        peers.sort_unstable_by_key(|&peer| Reverse(rank(peer)));
        peers
    }

    /// Gets a key's value from another peer. Returns `None` if this peer should load it.
    ///
    /// Call this after the local flight has begun. `sleep` creates timers.
    pub(super) async fn fetch<S: Future<Output = ()>>(
        &self,
        shared: &Shared<V>,
        (hash, key): (KeyHash, &[u8]),
        demand: Demand,
        sleep: impl Fn(Duration) -> S,
    ) -> Option<LoadResult<V>> {
        for demand in [demand, Demand::Retry] {
            let max_cached_age =
                match (demand, shared.store.peek(hash, key, |it| it.age()).flatten()) {
                    (Demand::Newer, None) => UNLIMITED,
                    // The other peer's copy may be barely younger, and due for a refresh too.
                    (Demand::Newer, Some(age)) => nanos(age / 2),
                    (Demand::Retry, None) => RETRY,
                    (Demand::Retry | Demand::Reload, _) => 0,
                };
            if let Break(result) = self.ask(shared, (hash, key), max_cached_age, &sleep).await? {
                return Some(result);
            }
        }
        None
    }

    /// Makes one request of [`fetch`](Self::fetch). Continues if it was [overtaken](OVERTAKEN).
    async fn ask<S: Future<Output = ()>>(
        &self,
        shared: &Shared<V>,
        (hash, key): (KeyHash, &[u8]),
        max_cached_age: u64,
        sleep: impl Fn(Duration) -> S,
    ) -> Option<ControlFlow<LoadResult<V>>> {
        let (mailbox, time) = (shared.registry().mailbox(), shared.registry().time());
        let peers = self.higher_ranked_peers(mailbox, hash, time.now());
        if peers.is_empty() || shared.is_local_key(key) || self.leased.contains(hash) {
            return None;
        }
        let codec = &self.request_codec(shared);
        let requested_at = Arrival::now(&shared.store);
        // A token cannot cover changes that have been applied locally but not yet queued. Pairs
        // with the increment in `Shared::begin_change`.
        if shared.unqueued_changes.load(SeqCst) > 0 {
            return None;
        }
        let token = with_timeout(sleep(TOKEN_TIMEOUT.min(self.hard_timeout)), mailbox.issue_full())
            .await?
            .ok()?;
        let max_result_age = match shared.unshared_invalidation_at.load(Relaxed) {
            0 => UNLIMITED,
            invalidated_at => time.now().as_nanos().saturating_sub(invalidated_at),
        };
        let max_result_age = self.max_staleness.map_or(UNLIMITED, nanos).min(max_result_age);
        let request = LoadRequest { codec, max_cached_age, max_result_age, token, key }.encode();
        let mut unresponsive = 0;
        for to in peers {
            // The backoff also applies if this future is dropped while it waits for the response.
            let mut guard =
                BackoffGuard { remote: self, to, time: &time, backoff: UNRESPONSIVE_BACKOFF };
            let (response_tx, response_rx) = oneshot::channel();
            let (namespace, request) = (shared.namespace.name.clone(), request.clone());
            if !mailbox.send(Request::Call(RpcCall { to, namespace, request, reply: response_tx }))
            {
                return None;
            }
            // The event loop detects a dead responder. This timer catches one whose tasks are
            // stalled.
            let timer = sleep(self.hard_timeout.saturating_add(RESPONSE_MARGIN));
            let response = with_timeout(timer, woken(response_rx))
                .await
                .and_then(Result::ok)
                .unwrap_or_default();
            guard.backoff = Duration::ZERO;
            match response.split_first() {
                _ if response == OVERTAKEN => return Some(Continue(())),
                Some((&VALUE, body)) => {
                    return Some(Break(Ok(self.decode_value(shared, body, requested_at)?)));
                }
                Some((&FAILED, text)) => {
                    guard.backoff = FAILURE_BACKOFF;
                    let error = source_error(&String::from_utf8_lossy(text));
                    return Some(Break(Err(LoaderError::Source(error))));
                }
                Some((&TIMED_OUT, limit)) => {
                    guard.backoff = UNRESPONSIVE_BACKOFF;
                    // With a longer timeout than the responder's, a local load may still finish.
                    let had_time = Reader::new(limit).u64().ok()? >= nanos(self.hard_timeout);
                    return had_time
                        .then_some(Break(Err(LoaderError::TimedOut(self.hard_timeout))));
                }
                _ if response == DECLINED => return None,
                _ if response == NO_HANDLER => guard.backoff = NO_HANDLER_BACKOFF,
                _ => {
                    guard.backoff = UNRESPONSIVE_BACKOFF;
                    unresponsive += 1;
                }
            }
            if unresponsive == UNRESPONSIVE_PEERS_MAX {
                return None;
            }
        }
        None
    }

    /// Decodes a value response. Returns `None` if it is invalid or unusable on this peer.
    fn decode_value(
        &self,
        shared: &Shared<V>,
        body: &[u8],
        requested_at: Arrival,
    ) -> Option<Answer<V>> {
        let ValueResponse { age, ttl_nanos, is_cacheable, tags, value } =
            ValueResponse::decode(body).ok()?;
        // Lease identifiers are local to each peer.
        if tags.len() > TAGS_MAX || tags.iter().any(|&tag| is_lease(tag)) {
            return None;
        }
        let value = self.codec.decode(value).ok()?;
        shared.store.count_load_by_other();
        let ttl = (ttl_nanos != UNLIMITED).then(|| Duration::from_nanos(ttl_nanos));
        let age = Duration::from_nanos(age);
        let cached = FillMode::Remote { tags: tags.into(), ttl, age, requested_at };
        Some(Answer {
            value,
            mode: if is_cacheable { cached } else { FillMode::RemoteUncached { requested_at } },
        })
    }

    /// Responds to another peer's request with the cached value, or with the result of `load`.
    ///
    /// `load` joins or starts one load. It receives the key, its [`Demand`] on a further peer,
    /// and the moment for which its value must be usable.
    pub(super) async fn respond<L>(
        &self,
        shared: &Shared<V>,
        request: RpcRequest,
        load: impl Fn(Box<[u8]>, Demand, Arrival) -> L,
    ) where
        L: Future<Output = Result<Option<Usable<V>>, FetchError>>,
    {
        let now = || shared.registry().time().now().as_nanos();
        let (bytes, arrived) = (request.bytes().to_vec(), now());
        // A peer that sends requests is responsive again.
        self.backoffs().remove(&request.requester());
        let Ok(LoadRequest { codec, max_cached_age, max_result_age, token, key }) =
            LoadRequest::decode(&bytes)
        else {
            return;
        };
        if codec != self.request_codec(shared) || check_key(key).is_err() {
            return;
        }
        let deadline = BootTime::from_nanos(arrived.saturating_add(nanos(CATCH_UP_TIMEOUT)));
        let token =
            if Bug::IgnoresToken.is(self.bugs) { ConsistencyToken::default() } else { token };
        let reached = shared.registry().mailbox().reach(&token, deadline).await;
        let hash = shared.hash(key);
        // The requester may have repeated already, while even a new load here can still read an old
        // value from another cache.
        let awaits_repeat = shared.repeats().is_some_and(|repeats| repeats.may_cover(hash))
            && !StalenessBug::SharesAfterRepeat.is_injected();
        if reached.is_err() || shared.is_local_key(key) || awaits_repeat {
            return request.respond(DECLINED.to_vec());
        }
        let mut found = self.find(shared, (hash, key), arrived, max_cached_age.min(max_result_age));
        // Ages are not precise enough to show that a load began within such a short limit.
        if found.is_none() && max_result_age < nanos(AGE_PRECISION) {
            return request.respond(DECLINED.to_vec());
        }
        if found.is_none() {
            let (store, is_last) = (&shared.store, [0, RETRY].contains(&max_cached_age));
            let (arrival, max_age) = (Arrival::now(store), Duration::from_nanos(max_result_age));
            if is_last {
                shared.flights.close_if_doubtful::<LoaderError>(store, (hash, key), max_age);
            }
            let reloads = max_cached_age == 0 || max_result_age != UNLIMITED;
            let demand = if reloads { Demand::Reload } else { Demand::Newer };
            let loaded = match load(key.into(), demand, arrival).await {
                Ok(loaded) => loaded.filter(|it| it.age.map_or(UNLIMITED, nanos) <= max_result_age),
                Err(error) => return request.respond(failure_response(&error)),
            };
            if self.leased.contains(hash) {
                return request.respond(DECLINED.to_vec());
            }
            // A value is not stored if the loader says so or an invalidation overtakes it.
            let (age, ttl_nanos, is_cacheable, tags) = (0, UNLIMITED, false, Vec::new());
            let unstored = ValueResponse { age, ttl_nanos, is_cacheable, tags, value: &[] };
            let stored = self.find(shared, (hash, key), arrived, max_result_age);
            found = stored.or_else(|| Some((loaded?.value, unstored)));
            if found.is_none() && !is_last {
                return request.respond(OVERTAKEN.to_vec());
            }
        }
        let encoded = found.filter(|_| !shared.is_quarantined()).and_then(|(value, response)| {
            let has_lease = response.tags.first().is_some_and(|&tag| is_lease(tag));
            let value = self.codec.encode(&value).ok().filter(|_| !has_lease)?;
            Some(ValueResponse { value: &value, ..response }.encode())
        });
        request.respond(encoded.unwrap_or_else(|| DECLINED.to_vec()));
    }

    /// Returns the cached value if its load began at most `max_cached_age` before the request
    /// `arrived`.
    fn find(
        &self,
        shared: &Shared<V>,
        (hash, key): (KeyHash, &[u8]),
        arrived: u64,
        max_age: u64,
    ) -> Option<(V, ValueResponse<'static>)> {
        let now = shared.registry().time().now().as_nanos();
        let found = shared.store.peek(hash, key, |entry| {
            let age = nanos(entry.age()?);
            let load_start = now.saturating_sub(age);
            let response = ValueResponse {
                age: arrived.saturating_sub(load_start),
                ttl_nanos: shared.ttl_of_copy(key, entry.expires_in()).map_or(UNLIMITED, nanos),
                is_cacheable: true,
                tags: entry.tags_of_copy(),
                value: &[],
            };
            // The requester's loader can attach tags, which a plain value may lack.
            (response.age <= max_age && !entry.is_plain())
                .then(|| (entry.value().clone(), response))
        });
        found.flatten()
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Starts listening for other peers' load requests for this cache.
    pub(crate) fn listen_for_loads(&self) -> Listener {
        self.shared.shares_loads.store(true, Relaxed);
        self.registry().rpc().listen(self.namespace())
    }
}

impl<V: Clone + Send + Sync + 'static> LoadingCache<V> {
    /// Spawns the task that answers other peers. Aborting it cancels the requests in progress.
    pub(super) fn spawn_responder(&self) -> AbortHandle {
        let mut listener = self.cache.listen_for_loads();
        let (shared, loading) = (Arc::downgrade(&self.cache.shared), Arc::clone(&self.loading));
        let responder = self.loading.runtime.spawn(async move {
            let mut tasks = TaskSet::new(&loading.runtime);
            while let Some(request) = listener.recv().await {
                tasks.prune();
                if tasks.len() >= CONCURRENT_REQUESTS_MAX {
                    tasks.join_next().await;
                }
                let Some(shared) = shared.upgrade().filter(|shared| shared.add_handle()) else {
                    return;
                };
                let cache =
                    Self { cache: Cache::new(shared), loading: Arc::clone(&loading), open: None };
                tasks.spawn(async move { cache.respond(request).await });
            }
        });
        responder.abort_handle()
    }

    async fn respond(&self, request: RpcRequest) {
        let Some(remote) = &self.loading.settings.remote else { return };
        let load = |key: Box<[u8]>, demand, arrival| async move {
            let hash = self.cache.shared.hash(&key);
            // A request that was sent during the failed load may arrive only after the failure.
            if self.retry_state(hash) == RetryState::BackingOff {
                let error = source_error("loading this key recently failed on another peer");
                return Err(FetchError::Source(error));
            }
            self.wait_for(self.join(hash, &key, demand), arrival)?.result().await
        };
        remote.respond(&self.cache.shared, request, load).await;
    }
}

/// Entry points for the simulator, which runs loads without a tokio runtime.
#[cfg(feature = "planted")]
impl<V: Clone + Send + Sync + 'static> Cache<V> {
    pub(crate) async fn load_from_peers(
        &self,
        remote: &RemoteLoader<V>,
        key: &[u8],
    ) -> Option<Answer<V>> {
        let never = |_| std::future::pending();
        remote.fetch(&self.shared, (self.shared.hash(key), key), Demand::Newer, never).await?.ok()
    }

    /// Returns the key that a load request asks for.
    pub(crate) fn requested_key(request: &RpcRequest) -> Vec<u8> {
        LoadRequest::decode(request.bytes()).map(|request| request.key.to_vec()).unwrap_or_default()
    }

    pub(crate) async fn respond_to_peer<L>(
        &self,
        remote: &RemoteLoader<V>,
        request: RpcRequest,
        load: impl Fn(Box<[u8]>, bool) -> L,
    ) where
        L: Future<Output = Result<V, FetchError>>,
    {
        let load = |key, demand, _| {
            let loaded = load(key, demand == Demand::Reload);
            async { Ok(Some(Usable { value: loaded.await?, age: None })) }
        };
        remote.respond(&self.shared, request, load).await;
    }
}
