//! Caches that own their loader, and run each load as a tokio task.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mesh = weft::Mesh::standalone("shop").start().await?;
//! # use std::time::Duration;
//! let loader = async |load: weft::Load<usize>| std::io::Result::Ok(load.text().len());
//! let lengths = mesh.cache_builder::<usize>("lengths").loader(loader);
//! let lengths = lengths.hard_timeout(Duration::from_secs(2)).build()?;
//! assert_eq!(lengths.fetch("Ada").await?, 3);
//! # Ok(()) }
//! ```
//!
//! Prefer [`Cache::read_through`], unless you need an option of [`LoadingBuilder`]: timeouts with a
//! stale fallback, refresh-ahead, a limit on concurrent loads, or one load for the whole fleet.

// Single-flight and fencing come from `weft_cache::flight`. This module adds the features that
// need a task: loads that outlive their callers, timeouts with stale fallback, and refresh-ahead.
//
// | File | Contents |
// | --- | --- |
// | `loader` | The trait that applications implement |
// | `batch` | Fetches of several keys |
// | `builder` | Configuration |
// | `error`, `failures` | The error of a fetch, and recently failed keys |
// | `remote`, `messages`, `leased` | Cluster-wide single-flight |
// | `waiting` | Waiting callers |

mod batch;
mod builder;
mod error;
mod failures;
mod leased;
mod loader;
mod messages;
mod remote;
#[cfg(feature = "sim")]
#[cfg(test)]
mod tests;
mod waiting;
mod weak;

pub use self::builder::LoadingBuilder;
pub use self::error::FetchError;
pub use self::loader::Loader;
pub(crate) use self::messages::fuzz_load_messages;
#[cfg(feature = "planted")]
pub(crate) use self::remote::RemoteLoader;
pub use self::weak::WeakLoadingCache;

use std::any::TypeId;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_cache::flight::{self, Arrival, Brought, Observer, Onset, Share};
use weft_cache::{Entry, TimeSource};
use weft_proto::id::KeyHash;

use self::builder::{LoadSettings, NegativeCaching, OpenLoader};
use self::failures::{Failures, RetryState};
use self::loader::{AnyLoader, BoxFuture, LoadResult, LoaderError};
use self::remote::Demand;
use self::waiting::{SoftTimeout, Waiter};
use crate::bugs::StalenessBug;
use crate::cache::{Answer, Cache, FillMode, Load, Loaded, Shared, Stale, load_request};
use crate::runtime::Runtime;
use crate::trace::LoadTrace;
use crate::types::check_key;

/// An upper bound on timeouts: effectively infinite, but within the range of tokio's timers.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// A read-through [`Cache`] that calls its [`Loader`] on a miss.
///
/// Concurrent fetches of a key share one load (single-flight). The type dereferences to [`Cache`]
/// for all other operations. See `docs/guide/loading.md`.
///
/// ```
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # #[derive(Clone)] struct Db;
/// # impl Db { async fn user(&self, id: &str) -> Result<String, std::io::Error> { Ok(format!("user {id}")) } }
/// # let db = Db;
/// use weft::Load;
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let users = mesh.cache_builder::<String>("users").time_to_live(Duration::from_secs(60));
/// let users = users.grace(Duration::from_secs(600)).loader(move |load: Load<String>| {
///     let db = db.clone(); // each load has its own
///     async move { db.user(&load.text()).await }
/// });
/// let users = users.soft_timeout(Duration::from_millis(100)).refresh_ahead(0.8).build()?;
/// assert_eq!(users.fetch("42").await?, "user 42");
/// # Ok(()) }
/// ```
///
/// Each load is a task on the tokio runtime in which the cache was built. It continues and caches
/// its result even if all callers are cancelled. On a current-thread runtime it progresses only
/// while that runtime runs. After the runtime shuts down, loads fail with [`FetchError::NoAnswer`],
/// but cached values remain available.
///
/// **Stale values.** With a [`grace`](crate::CacheBuilder::grace) period or
/// [soft invalidation](crate::CacheBuilder::stale_while_revalidate), a fetch returns the stale
/// value if the load fails or exceeds the [soft timeout](LoadingBuilder::soft_timeout).
/// [`fetch_marked`](Self::fetch_marked) reports this. A value removed by an ordinary invalidation
/// is never returned, even if the source is down.
///
/// **Races.** As with [`get_or_load`](crate::Cache::get_or_load), a result is not cached if the key
/// was invalidated after the load started.
///
/// **Shared loads.** `fetch` and `get_or_load` each wait for the other's load of a key, and use the
/// value that it stores. If it stores none, they call their own loader, because their error types
/// differ. They also do so once that load may be [restarted](crate::CacheBuilder::load_timeout), and
/// `fetch` after its hard timeout, or its soft timeout if it has a stale value.
#[doc(alias("ReadThrough", "read_through"))]
pub struct LoadingCache<V: Clone + Send + Sync + 'static> {
    cache: Cache<V>,
    loading: Arc<LoaderState<V>>,
    /// `None` in the handles with which this peer answers other peers.
    open: Option<Arc<OpenLoader<V>>>,
}

/// The state that the clones of a loading cache share with their tasks.
struct LoaderState<V> {
    loader: Box<dyn AnyLoader<V>>,
    settings: Arc<LoadSettings<V>>,
    failures: Failures,
    runtime: Runtime,
}

/// The result of a lookup: an answer that is available now, or a load to wait for.
enum Lookup<'a, V: Clone + Send + Sync + 'static> {
    Ready(Result<Loaded<V>, FetchError>),
    Pending(Miss<'a>, Pending<V>),
}

/// A lookup that found no fresh value.
#[derive(Clone, Copy)]
struct Miss<'a> {
    hash: KeyHash,
    key: &'a [u8],
    arrival: Arrival,
    /// Whether a stale value was available as a fallback.
    has_stale: bool,
}

/// The load of one key.
#[derive(Clone)]
struct Job {
    hash: KeyHash,
    key: Arc<[u8]>,
    onset: Onset,
}

impl Job {
    fn new(hash: KeyHash, key: &[u8]) -> Self {
        Self { hash, key: key.into(), onset: Onset::default() }
    }

    /// Returns the loader's argument. The key's flight must have begun, so that the fence covers
    /// the stale value in it.
    fn begin<V: Clone + Send + Sync + 'static>(&self, shared: &Shared<V>) -> Load<V> {
        self.onset.begin();
        load_request(shared, self.hash, &self.key)
    }
}

enum Pending<V: Clone + Send + Sync + 'static> {
    Fetch(Waiter<V>),
    /// A load of `get_or_load`, and when to stop waiting for it.
    Other(Observer<Shared<V>>, Instant),
}

impl<V: Clone + Send + Sync + 'static> LoadingCache<V> {
    /// Returns the value of `key`, loading it on a miss. May fall back to a stale value.
    ///
    /// # Errors
    ///
    /// Fails if the key is too long, or if the load fails and no stale value is available.
    pub async fn fetch(&self, key: impl AsRef<[u8]>) -> Result<V, FetchError> {
        self.fetch_marked(key).await.map(|loaded| loaded.value)
    }

    /// Like [`fetch`](Self::fetch), but also reports whether the value is stale, and why.
    ///
    /// # Errors
    ///
    /// Same as [`fetch`](Self::fetch).
    pub async fn fetch_marked(&self, key: impl AsRef<[u8]>) -> Result<Loaded<V>, FetchError> {
        let key = key.as_ref();
        self.cache.shared.begin_read(key)?;
        let hash = self.cache.shared.hash(key);
        if !self.cache.shared.store.is_here() {
            return self.fetch_in_fork(hash, key).await;
        }
        let join = || self.join(hash, key, Demand::Newer);
        let (mut lookup, mut soft_timeout) = (self.start_fetch(hash, key, join), None);
        loop {
            let (miss, pending) = match lookup {
                Lookup::Ready(result) => return result,
                Lookup::Pending(miss, pending) => (miss, pending),
            };
            let soft_timeout = soft_timeout.get_or_insert_with(|| {
                let policy = self.cache.shared.rules.find(key);
                self.soft_timeout(policy.and_then(|(_, policy)| policy.soft_timeout))
            });
            let result = self.await_load(miss, pending, soft_timeout).await;
            let retry = || self.follow(miss, self.join(hash, key, Demand::Retry));
            lookup = result.map_or_else(retry, Lookup::Ready);
        }
    }

    /// Reloads `key` even if it is cached, and returns the new value.
    ///
    /// Joins a load that is already in flight. Meanwhile, `fetch` returns the cached value.
    ///
    /// # Errors
    ///
    /// Fails if the key is too long or the load fails. There is no fallback to a stale value.
    pub async fn refresh(&self, key: impl AsRef<[u8]>) -> Result<V, FetchError> {
        let key = key.as_ref();
        check_key(key)?;
        let hash = self.cache.shared.hash(key);
        if !self.cache.shared.store.is_here() {
            return self.fetch_in_fork(hash, key).await.map(|loaded| loaded.value);
        }
        let arrival = Arrival::now(&self.cache.shared.store);
        loop {
            let mut load = self.wait_for(self.join(hash, key, Demand::Reload), arrival)?;
            if let Some(usable) = load.result().await? {
                return Ok(usable.value);
            }
        }
    }

    fn soft_timeout(&self, key_override: Option<Duration>) -> SoftTimeout {
        SoftTimeout {
            duration: key_override.or(self.loading.settings.soft_timeout),
            timer: None,
            has_elapsed: false,
        }
    }

    /// Looks up `key`, and starts or joins a load if necessary.
    fn start_fetch<'a>(
        &self,
        hash: KeyHash,
        key: &'a [u8],
        join: impl FnOnce() -> Share<V, LoaderError>,
    ) -> Lookup<'a, V> {
        let Shared { store, .. } = &*self.cache.shared;
        let found = store.with_stale(hash, key, |entry, is_stale| {
            if self.cache.shared.lacks_tags(&entry) {
                // A stale entry has already counted as a miss.
                if !is_stale {
                    store.count_miss();
                }
                return None;
            }
            let needs_refresh = !is_stale && self.needs_refresh(&entry);
            Some((entry.value().clone(), is_stale, needs_refresh))
        });
        let has_stale = match found.flatten() {
            None => false,
            Some((value, false, needs_refresh)) => {
                if needs_refresh {
                    self.refresh_in_background(hash, key, join);
                }
                return Lookup::Ready(Ok(Loaded { value, stale: None }));
            }
            Some((value, true, _)) => {
                let skip_load = match self.retry_state(hash) {
                    RetryState::Healthy => false,
                    RetryState::BackingOff => true,
                    RetryState::RetryDue => self.is_loading(hash, key),
                };
                if skip_load {
                    store.count_stale();
                    let stale = Some(Stale::SourceFailed);
                    return Lookup::Ready(Ok(Loaded { value, stale }));
                }
                true
            }
        };
        let miss = Miss { hash, key, arrival: Arrival::now(store), has_stale };
        let is_other = |error| error != TypeId::of::<LoaderError>();
        if let Some(other) = Observer::find(&self.cache.shared, hash, key, is_other)
            && !self.is_loading(hash, key)
        {
            let timeout = other.time_left(self.loading.settings.hard_timeout.min(TIMEOUT_MAX));
            let deadline = self.loading.runtime.now() + timeout;
            return Lookup::Pending(miss, Pending::Other(other, deadline));
        }
        self.follow(miss, join())
    }

    /// Begins to wait for a load, unless another one has completed since the miss.
    fn follow<'a>(&self, miss: Miss<'a>, share: Share<V, LoaderError>) -> Lookup<'a, V> {
        let store = &self.cache.shared.store;
        let read = |entry: Entry<'_, V>| {
            (!self.cache.shared.lacks_tags(&entry)).then(|| entry.value().clone())
        };
        if let Some(value) = store.peek(miss.hash, miss.key, read).flatten() {
            share.leave();
            return Lookup::Ready(Ok(Loaded { value, stale: None }));
        }
        let forgets = StalenessBug::RetriesForever.is_injected();
        match self.wait_for(share, if forgets { Arrival::now(store) } else { miss.arrival }) {
            Ok(load) => Lookup::Pending(miss, Pending::Fetch(load)),
            Err(error) => Lookup::Ready(Err(error)),
        }
    }

    /// Waits for a load. Falls back to a stale value if the load fails or the soft timeout elapses.
    ///
    /// Returns `None` if the caller needs the next load, which begins after its miss.
    async fn await_load(
        &self,
        Miss { hash, key, has_stale, .. }: Miss<'_>,
        pending: Pending<V>,
        soft_timeout: &mut SoftTimeout,
    ) -> Option<Result<Loaded<V>, FetchError>> {
        let (runtime, store) = (&self.loading.runtime, &self.cache.shared.store);
        let mut load = match pending {
            Pending::Fetch(load) => load,
            Pending::Other(other, deadline) => {
                let mut wait = deadline.duration_since(runtime.now());
                loop {
                    let mut limit = self.soft_timeout(Some(wait));
                    let ended = match soft_timeout
                        .race(runtime, limit.race(runtime, other.ended()))
                        .await
                    {
                        Some(ended) => ended,
                        // With a stale value, the next load replaces one that may never end.
                        None if store.peek_stale(hash, key, |_, _| ()).is_some() => return None,
                        None => limit.race(runtime, other.ended()).await,
                    };
                    if ended.is_some() {
                        return None;
                    }
                    wait = other
                        .postponement::<LoaderError>(key, self.loading.settings.hard_timeout)?;
                }
            }
        };
        let result = if has_stale {
            match soft_timeout.race(runtime, load.result()).await {
                Some(result) => result,
                None => match self.fallback_value(hash, key, Stale::SourceSlow) {
                    Some(loaded) => return Some(Ok(loaded)),
                    None => load.result().await,
                },
            }
        } else {
            load.result().await
        };
        if let Err(error @ (FetchError::TimedOut(_) | FetchError::Busy(_))) = &result {
            self.cache.shared.note_stall(error);
        }
        Some(match result {
            Ok(usable) => Ok(Loaded { value: usable?.value, stale: None }),
            Err(error) => self.fallback_value(hash, key, Stale::SourceFailed).ok_or(error),
        })
    }

    /// Fetches `key` in a forked child, where the runtime's threads do not exist and load slots
    /// held at the time of the fork are never released.
    async fn fetch_in_fork(&self, hash: KeyHash, key: &[u8]) -> Result<Loaded<V>, FetchError> {
        let shared = &self.cache.shared;
        if let Some(value) = shared.store.with(hash, key, |entry| entry.value().clone()) {
            return Ok(Loaded { value, stale: None });
        }
        let (loading, load) = (Arc::clone(&self.loading), Load::new(key, None));
        let load =
            move || async move { loading.loader.load(load).await.map(|answer| answer.value) };
        let value = flight::alone((Arc::as_ptr(shared).addr(), hash), load).await?;
        Ok(Loaded { value, stale: None })
    }

    /// Starts a background load, unless one is in flight or the key is backing off after a failure.
    fn refresh_in_background(
        &self,
        hash: KeyHash,
        key: &[u8],
        join: impl FnOnce() -> Share<V, LoaderError>,
    ) {
        let store = &self.cache.shared.store;
        if !store.is_here()
            || self.is_loading(hash, key)
            || self.retry_state(hash) == RetryState::BackingOff
        {
            return;
        }
        let share = join();
        // An in-flight load may have completed since the caller checked the entry.
        let needs_refresh = store.peek(hash, key, |entry| self.needs_refresh(&entry));
        if share.is_new() && needs_refresh == Some(true) {
            self.loading.runtime.spawn(share.ended());
        } else {
            share.leave();
        }
    }

    /// Returns `true` if `entry` is due for refresh-ahead.
    fn needs_refresh(&self, entry: &Entry<'_, V>) -> bool {
        let key_override = match entry.policy() {
            0 => None,
            policy => self.cache.shared.store.refresh_ahead(policy),
        };
        let refresh_ahead = key_override.or(self.loading.settings.refresh_ahead);
        refresh_ahead.is_some_and(|fraction| entry.has_passed(fraction))
    }

    fn is_loading(&self, hash: KeyHash, key: &[u8]) -> bool {
        self.cache.shared.flights.is_loading::<LoaderError>(&self.cache.shared.store, hash, key)
    }

    fn retry_state(&self, hash: KeyHash) -> RetryState {
        self.loading.failures.state(hash, self.cache.registry().time().now().as_nanos())
    }

    /// Spawns a task that drives a load to completion, even if the caller that started it stops
    /// waiting.
    fn wait_for(
        &self,
        share: Share<V, LoaderError>,
        arrival: Arrival,
    ) -> Result<Waiter<V>, FetchError> {
        match share.wait() {
            Ok(_wait) => {
                let is_new = share.is_new();
                let load = self.loading.runtime.spawn(share.answer(arrival));
                Ok(Waiter { load, is_new, _wait })
            }
            Err(_) => {
                share.leave();
                Err(FetchError::Recursive)
            }
        }
    }

    /// Returns the value that is currently available as a fallback.
    ///
    /// This repeats the lookup, because the value may have been invalidated or its grace period may
    /// have ended since the load began.
    fn fallback_value(&self, hash: KeyHash, key: &[u8], reason: Stale) -> Option<Loaded<V>> {
        let store = &self.cache.shared.store;
        store.peek_stale(hash, key, |entry, is_stale| {
            if self.cache.shared.lacks_tags(&entry) {
                return None;
            }
            if is_stale {
                store.count_stale();
            }
            Some(Loaded { value: entry.value().clone(), stale: is_stale.then_some(reason) })
        })?
    }

    /// Joins the in-flight load of one key, or starts one.
    fn join(&self, hash: KeyHash, key: &[u8], demand: Demand) -> Share<V, LoaderError> {
        let (loading, shared) = (Arc::clone(&self.loading), Arc::clone(&self.cache.shared));
        self.join_with(&Job::new(hash, key), async move |job| {
            let Some(remote) = &loading.settings.remote else {
                return loading.load(&shared, &job).await;
            };
            let sleep = |time| loading.runtime.sleep(time);
            if let Some(result) = remote.fetch(&shared, (hash, &job.key), demand, sleep).await {
                return result;
            }
            let answer = loading.load(&shared, &job).await?;
            remote.leased.record(hash, !answer.mode.is_fenced());
            Ok(answer)
        })
    }

    fn join_with<L>(&self, job: &Job, load: impl FnOnce(Job) -> L) -> Share<V, LoaderError>
    where
        L: Future<Output = LoadResult<V>> + Send + 'static,
    {
        let Job { hash, key, onset } = job;
        let load = self.track_outcome(*hash, key, load(job.clone()));
        flight::join_with_onset(&self.cache.shared, (*hash, key), Some(onset.clone()), load)
    }

    /// Wraps `load` to record its outcome and to apply the time to live for negative caching.
    fn track_outcome(
        &self,
        hash: KeyHash,
        key: &[u8],
        load: impl Future<Output = LoadResult<V>> + Send + 'static,
    ) -> impl FnOnce() -> BoxFuture<'static, Result<Brought<V, FillMode>, LoaderError>> + Send + 'static
    {
        let (loading, time) = (Arc::clone(&self.loading), self.cache.registry().time());
        let key_override =
            self.cache.shared.rules.find(key).and_then(|(_, policy)| policy.retry_after);
        let retry_after = key_override.unwrap_or(loading.settings.retry_after);
        let trace = LoadTrace::current(self.cache.namespace());
        let kept_tags = self.cache.shared.store.tags_to_keep(hash, key);
        move || {
            Box::pin(async move {
                let mut outcome = OutcomeGuard {
                    failures: &loading.failures,
                    hash,
                    time,
                    retry_after,
                    failed: true,
                };
                let Answer { value, mut mode } = trace.run(|| load).await?;
                outcome.failed = false;
                if let Some(NegativeCaching { is_none, ttl }) = &loading.settings.negative
                    && is_none(&value)
                {
                    mode = mode.or_ttl(*ttl);
                }
                Ok(Answer { value, mode }.into_load_result(kept_tags))
            })
        }
    }
}

/// Records the outcome of a load when dropped, even if the load panics.
struct OutcomeGuard<'a> {
    failures: &'a Failures,
    hash: KeyHash,
    time: TimeSource,
    retry_after: Duration,
    failed: bool,
}

impl Drop for OutcomeGuard<'_> {
    fn drop(&mut self) {
        let now = self.time.now().as_nanos();
        self.failures.record(self.hash, self.failed, now, self.retry_after);
    }
}

impl<V: Clone + Send + Sync + 'static> LoaderState<V> {
    /// Calls the loader for one key.
    async fn load(&self, shared: &Shared<V>, job: &Job) -> LoadResult<V> {
        let load = async {
            let load = job.begin(shared);
            // The entry may have been stored since the flight began.
            let tags = load.tags();
            Ok(self.loader.load(load).await?.or_tags(tags))
        };
        self.with_slot(std::slice::from_ref(job), load).await?
    }

    /// Waits for a load slot and runs `load`, both within one hard timeout from now.
    async fn with_slot<T>(
        &self,
        jobs: &[Job],
        load: impl Future<Output = T>,
    ) -> Result<T, LoaderError> {
        jobs.iter().for_each(|job| job.onset.postpone());
        let timeout = self.settings.hard_timeout;
        let deadline = self.runtime.now() + timeout.min(TIMEOUT_MAX);
        let permit = self.runtime.timeout_at(deadline, self.settings.permits.acquire()).await;
        let _permit = permit.map_err(|_| LoaderError::Busy(timeout))?;
        self.runtime.timeout_at(deadline, load).await.map_err(|_| LoaderError::TimedOut(timeout))
    }
}

impl<V: Clone + Send + Sync + 'static> Deref for LoadingCache<V> {
    type Target = Cache<V>;

    fn deref(&self) -> &Cache<V> {
        &self.cache
    }
}

impl<V: Clone + Send + Sync + 'static> Clone for LoadingCache<V> {
    fn clone(&self) -> Self {
        Self {
            cache: self.cache.clone(),
            loading: Arc::clone(&self.loading),
            open: self.open.clone(),
        }
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for LoadingCache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadingCache").field("cache", &self.cache).finish_non_exhaustive()
    }
}
