//! Loading caches: read-through caches that run each load as a tokio task.
//!
//! Single-flight and fencing come from `weft_cache::flight`. This module adds the features that
//! need a task: loads that outlive their callers, timeouts with stale fallback, and refresh-ahead.
//!
//! | File | Contents |
//! | --- | --- |
//! | `loader` | The trait that applications implement |
//! | `builder` | Configuration |
//! | `failures` | Recently failed keys |
//! | `remote` | Cluster-wide single-flight |
//! | `waiting` | Waiting callers |

mod builder;
mod failures;
mod loader;
mod remote;
#[cfg(all(test, feature = "sim"))]
mod tests;
mod waiting;

pub use self::builder::LoadingBuilder;
pub use self::loader::Loader;
#[cfg(feature = "planted")]
pub(crate) use self::remote::Others;
pub(crate) use self::remote::any_load;

use std::error::Error;
use std::fmt;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};
use weft_cache::flight::{self, Brought, Landed, LoadFailure, Share};
use weft_cache::{Entry, TimeSource};
use weft_proto::id::KeyHash;

use self::builder::{Negative, OpenLoader, Terms};
use self::failures::{Failures, Lately};
use self::loader::{Answered, AnyLoader, BoxFuture, Fault};
use self::waiting::{Patience, Waiting};
use crate::cache::{Answer, Cache, Kept, Load, Loaded, Shared, Stale, load_of};
use crate::types::{KeyTooLong, check_key};

/// An upper bound on timeouts: effectively infinite, but within the range of tokio's timers.
const FOR_EVER: Duration = Duration::from_secs(365 * 24 * 3_600);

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
/// was invalidated after the load started. `fetch` and `get_or_load` do not share loads, because
/// their error types differ.
#[doc(alias("ReadThrough", "read_through"))]
pub struct LoadingCache<V: Clone + Send + Sync + 'static> {
    cache: Cache<V>,
    loading: Arc<Loading<V>>,
    /// `None` in the handles with which this peer answers other peers.
    open: Option<Arc<OpenLoader<V>>>,
}

/// The state that the clones of a loading cache share with their tasks.
struct Loading<V> {
    loader: Box<dyn AnyLoader<V>>,
    terms: Arc<Terms<V>>,
    failures: Failures,
    runtime: Handle,
}

/// An error from fetching a value through a [`LoadingCache`]. Nothing was cached.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum FetchError {
    /// The key is too long. The loader was not called.
    #[error(transparent)]
    Key(#[from] KeyTooLong),
    /// The loader returned an error, which all callers waiting for the load share.
    #[error("the loader failed: {0}")]
    Source(Arc<dyn Error + Send + Sync>),
    /// The load exceeded the [hard timeout](LoadingBuilder::hard_timeout) and was cancelled.
    #[error("the load timed out after {0:?}; check the source or raise `hard_timeout`")]
    TimedOut(Duration),
    /// All [load slots](LoadingBuilder::max_loads) stayed in use until the hard timeout.
    #[error("no load slot became free within {0:?}; raise `max_loads`")]
    Busy(Duration),
    /// The loader panicked.
    #[error("the loader panicked")]
    Panicked,
    /// A loader fetched its own key, directly or through other loads, which would deadlock.
    #[error("recursive load: a loader fetched a key whose load is waiting for that loader")]
    Recursive,
    /// The runtime has shut down, or [`Loader::load_many`] returned results for only some keys.
    #[error(
        "the load has no result: the runtime shut down or `load_many` returned too few results"
    )]
    NoAnswer,
}

impl From<LoadFailure<Fault>> for FetchError {
    fn from(failure: LoadFailure<Fault>) -> Self {
        match failure {
            LoadFailure::Panicked => Self::Panicked,
            LoadFailure::Recursive => Self::Recursive,
            LoadFailure::Loader(fault) => match &*fault {
                Fault::Source(error) => Self::Source(Arc::clone(error)),
                Fault::TimedOut(after) => Self::TimedOut(*after),
                Fault::Busy(after) => Self::Busy(*after),
                Fault::Panicked => Self::Panicked,
                Fault::NoAnswer => Self::NoAnswer,
            },
        }
    }
}

/// A key in a batch, and the channel to the load that waits for its result.
type Batched<V> = (KeyHash, Box<[u8]>, oneshot::Sender<Answered<V>>);

/// The result of a lookup: a value that is available now, or a load to wait for.
enum Begun<V> {
    Has(Loaded<V>),
    Waits(Waiting<V>),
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
        check_key(key)?;
        let hash = self.cache.shared.hash(key);
        if !self.cache.shared.store.is_here() {
            return self.fetch_alone(hash, key).await;
        }
        match self.begin(hash, key, || self.join(hash, key, false))? {
            Begun::Has(loaded) => Ok(loaded),
            Begun::Waits(waiting) => {
                let of_key =
                    self.cache.shared.rules.of(key).and_then(|(_, policy)| policy.soft_timeout);
                self.end(hash, key, waiting, &mut self.patience(of_key)).await
            }
        }
    }

    /// Fetches several keys and returns one result per key, in the same order.
    ///
    /// Misses are loaded in [batches](Loader::BATCH) if supported, and otherwise concurrently.
    pub async fn fetch_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<V, FetchError>> {
        let keys: Vec<K> = keys.into_iter().collect();
        let (mut results, mut waiting, mut batch) = (Vec::new(), Vec::new(), Vec::new());
        let is_batched = self.loading.loader.batch() > 1 && self.loading.terms.others.is_none();
        for key in keys.iter().map(AsRef::as_ref) {
            let hash = self.cache.shared.hash(key);
            if !self.cache.shared.store.is_here() || check_key(key).is_err() {
                results.push(self.fetch(key).await);
                continue;
            }
            let (answer, answered) = oneshot::channel::<Answered<V>>();
            let begun = self.begin(hash, key, || {
                if !is_batched {
                    return self.join(hash, key, false);
                }
                let alone = self.load_here(hash, key);
                let load = async move {
                    match answered.await {
                        Ok(answer) => answer,
                        // The batch did not handle this key.
                        Err(_) => alone.await,
                    }
                };
                flight::join(&self.cache.shared, hash, key, self.ending(hash, key, load))
            });
            match begun {
                Ok(Begun::Has(loaded)) => results.push(Ok(loaded.value)),
                Ok(Begun::Waits(load)) => {
                    if load.is_new {
                        batch.push((hash, Box::<[u8]>::from(key), answer));
                    }
                    waiting.push((results.len(), hash, key, load));
                    results.push(Err(FetchError::NoAnswer));
                }
                Err(error) => results.push(Err(error)),
            }
        }
        if is_batched {
            self.load_batches(batch);
        }
        let mut patience = self.patience(None);
        for (place, hash, key, load) in waiting {
            let loaded = self.end(hash, key, load, &mut patience).await;
            results[place] = loaded.map(|loaded| loaded.value);
        }
        results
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
            return self.fetch_alone(hash, key).await.map(|loaded| loaded.value);
        }
        self.load_now(hash, key, true).await
    }

    /// Starts or joins a load of `key` and returns its result, ignoring any cached value.
    async fn load_now(&self, hash: KeyHash, key: &[u8], is_anew: bool) -> Result<V, FetchError> {
        let mut load = self.wait_for(self.join(hash, key, is_anew), false)?;
        let Landed { value, is_overtaken } = load.ended().await?;
        if load.is_new || !is_overtaken {
            return Ok(value);
        }
        // The joined load may predate a tag invalidation. See `finish_fetch`.
        let mut load = self.wait_for(self.join(hash, key, is_anew), false)?;
        load.ended().await.map(|landed| landed.value)
    }

    fn patience(&self, of_key: Option<Duration>) -> Patience {
        Patience { after: of_key.or(self.loading.terms.soft_timeout), timer: None, is_over: false }
    }

    /// Looks up `key`, and starts or joins a load if necessary.
    fn begin(
        &self,
        hash: KeyHash,
        key: &[u8],
        join: impl FnOnce() -> Share<V, Fault>,
    ) -> Result<Begun<V>, FetchError> {
        let Shared { store, .. } = &*self.cache.shared;
        let found = store.with_stale(hash, key, |entry, is_stale| {
            let is_due = !is_stale && self.is_due(&entry);
            (entry.value().clone(), is_stale, is_due)
        });
        let has_stale = match found {
            None => false,
            Some((value, false, is_due)) => {
                if is_due {
                    self.refresh_soon(hash, key);
                }
                return Ok(Begun::Has(Loaded { value, stale: None }));
            }
            Some((value, true, _)) => {
                let is_tried = match self.lately(hash) {
                    Lately::Well => false,
                    Lately::Failed => true,
                    Lately::Due => self.is_loading(hash, key),
                };
                if is_tried {
                    store.count_stale();
                    let stale = Some(Stale::SourceFailed);
                    return Ok(Begun::Has(Loaded { value, stale }));
                }
                true
            }
        };
        let share = join();
        // Another load may have completed between the miss and joining.
        if let Some(value) = store.peek(hash, key, |entry| entry.value().clone()) {
            share.leave();
            return Ok(Begun::Has(Loaded { value, stale: None }));
        }
        self.wait_for(share, has_stale).map(Begun::Waits)
    }

    /// Waits for a load. Falls back to a stale value if the load fails or the soft timeout elapses.
    async fn end(
        &self,
        hash: KeyHash,
        key: &[u8],
        mut load: Waiting<V>,
        patience: &mut Patience,
    ) -> Result<Loaded<V>, FetchError> {
        let runtime = &self.loading.runtime;
        let mut may_be_older = !load.is_new;
        loop {
            let ended = if load.has_stale {
                match patience.race(runtime, load.ended()).await {
                    Some(ended) => ended,
                    None => match self.stale_now(hash, key, Stale::SourceSlow) {
                        Some(loaded) => return Ok(loaded),
                        None => load.ended().await,
                    },
                }
            } else {
                load.ended().await
            };
            match ended {
                // One of the value's tags was invalidated, possibly before this caller joined.
                // Retry once: the next load starts after that invalidation.
                Ok(Landed { is_overtaken: true, .. }) if may_be_older => {
                    load = self.wait_for(self.join(hash, key, false), load.has_stale)?;
                    may_be_older = false;
                }
                Ok(Landed { value, .. }) => return Ok(Loaded { value, stale: None }),
                Err(error) => {
                    return self.stale_now(hash, key, Stale::SourceFailed).ok_or(error);
                }
            }
        }
    }

    /// Fetches `key` in a forked child, where the runtime's threads do not exist and load slots
    /// held at the time of the fork are never released.
    async fn fetch_alone(&self, hash: KeyHash, key: &[u8]) -> Result<Loaded<V>, FetchError> {
        let shared = &self.cache.shared;
        if let Some(value) = shared.store.with(hash, key, |entry| entry.value().clone()) {
            return Ok(Loaded { value, stale: None });
        }
        let (loading, load) = (Arc::clone(&self.loading), Load::new(key, None));
        let load =
            move || async move { loading.loader.load(load).await.map(|answer| answer.value) };
        let value = flight::load(shared, hash, key, load).await?;
        Ok(Loaded { value, stale: None })
    }

    /// Starts a background load, unless one is in flight or the key is backing off after a failure.
    fn refresh_soon(&self, hash: KeyHash, key: &[u8]) {
        let store = &self.cache.shared.store;
        if !store.is_here() || self.is_loading(hash, key) || self.lately(hash) == Lately::Failed {
            return;
        }
        let share = self.join(hash, key, false);
        // An in-flight load may have completed since the caller checked the entry.
        let is_due = store.peek(hash, key, |entry| self.is_due(&entry));
        if share.is_new() && is_due == Some(true) {
            self.loading.runtime.spawn(share.ended());
        } else {
            share.leave();
        }
    }

    /// Returns `true` if `entry` is due for refresh-ahead.
    fn is_due(&self, entry: &Entry<'_, V>) -> bool {
        let of_key = match entry.policy() {
            0 => None,
            policy => self.cache.shared.store.refresh_ahead(policy),
        };
        let refresh_ahead = of_key.or(self.loading.terms.refresh_ahead);
        refresh_ahead.is_some_and(|part| entry.has_passed(part))
    }

    fn is_loading(&self, hash: KeyHash, key: &[u8]) -> bool {
        self.cache.shared.flights.is_loading::<Fault>(&self.cache.shared.store, hash, key)
    }

    fn lately(&self, hash: KeyHash) -> Lately {
        self.loading.failures.of(hash, self.cache.registry().time().now().as_nanos())
    }

    /// Spawns a task that drives a load to completion, even if the caller that started it stops
    /// waiting.
    fn wait_for(&self, share: Share<V, Fault>, has_stale: bool) -> Result<Waiting<V>, FetchError> {
        match share.wait() {
            Ok(_wait) => {
                let is_new = share.is_new();
                let load = self.loading.runtime.spawn(share.ended());
                Ok(Waiting { load, is_new, has_stale, _wait })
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
    fn stale_now(&self, hash: KeyHash, key: &[u8], why: Stale) -> Option<Loaded<V>> {
        let store = &self.cache.shared.store;
        store.peek_stale(hash, key, |entry, is_stale| {
            if is_stale {
                store.count_stale();
            }
            Loaded { value: entry.value().clone(), stale: is_stale.then_some(why) }
        })
    }

    /// Joins the in-flight load of one key, or starts one.
    ///
    /// A new load returns a value newer than the cached one. With `force_reload`, another peer's
    /// value is accepted only if it was loaded after this call.
    fn join(&self, hash: KeyHash, key: &[u8], is_anew: bool) -> Share<V, Fault> {
        let (loading, shared) = (Arc::clone(&self.loading), Arc::clone(&self.cache.shared));
        let of: Box<[u8]> = key.into();
        let load = async move {
            if let Some(others) = &loading.terms.others {
                let age = || shared.store.peek(hash, &of, |entry| entry.age()).flatten();
                // The other peer's copy may be only slightly younger, and due for a refresh too.
                let max_age = if is_anew { Some(Duration::ZERO) } else { age().map(|age| age / 2) };
                if let Some(answer) = others.ask(&shared, (hash, &of), max_age, sleep).await {
                    return answer;
                }
            }
            loading.load(&shared, hash, &of).await
        };
        flight::join(&self.cache.shared, hash, key, self.ending(hash, key, load))
    }

    /// Returns a future that calls this peer's loader for one key.
    fn load_here(&self, hash: KeyHash, key: &[u8]) -> impl Future<Output = Answered<V>> + use<V> {
        let (loading, shared) = (Arc::clone(&self.loading), Arc::clone(&self.cache.shared));
        let key: Box<[u8]> = key.into();
        async move { loading.load(&shared, hash, &key).await }
    }

    /// Loads `keys` in batches, and sends each result to the load that waits for it.
    fn load_batches(&self, mut keys: Vec<Batched<V>>) {
        while !keys.is_empty() {
            let rest = keys.split_off(keys.len().min(self.loading.loader.batch()));
            let batch = std::mem::replace(&mut keys, rest);
            let (loading, shared) = (Arc::clone(&self.loading), Arc::clone(&self.cache.shared));
            self.loading.runtime.spawn(async move {
                let load = |(hash, key, _): &Batched<V>| load_of(&shared, *hash, key);
                let loads = batch.iter().map(load).collect();
                let loaded = loading.in_time(|loader| loader.load_many(loads));
                // Unwind safety: any state left inconsistent belongs to the loader, which is simply
                // called again.
                let loaded = AssertUnwindSafe(loaded).catch_unwind().await;
                let mut loaded = match loaded.unwrap_or(Err(Fault::Panicked)) {
                    // The default `load_many`. Dropping the senders makes each key load itself.
                    Ok(loaded) if loaded.is_empty() => return,
                    Ok(loaded) => Ok(loaded.into_iter()),
                    Err(fault) => Err(fault),
                };
                for (.., answer) in batch {
                    let loaded = match &mut loaded {
                        Ok(loaded) => loaded.next().unwrap_or(Err(Fault::NoAnswer)),
                        Err(fault) => Err(fault.clone()),
                    };
                    // The receiver is gone if the key's load has already ended.
                    let _ = answer.send(loaded);
                }
            });
        }
    }

    /// Wraps `load` to record its outcome and to apply the time to live for negative caching.
    fn ending(
        &self,
        hash: KeyHash,
        key: &[u8],
        load: impl Future<Output = Answered<V>> + Send + 'static,
    ) -> impl FnOnce() -> BoxFuture<'static, Result<Brought<V, Kept>, Fault>> + Send + 'static {
        let (loading, time) = (Arc::clone(&self.loading), self.cache.registry().time());
        let of_key = self.cache.shared.rules.of(key).and_then(|(_, policy)| policy.retry_after);
        let retry_after = of_key.unwrap_or(loading.terms.retry_after);
        move || {
            Box::pin(async move {
                let mut outcome =
                    Outcome { failures: &loading.failures, hash, time, retry_after, failed: true };
                let Answer { value, mut kept } = load.await?;
                outcome.failed = false;
                if let Some(Negative { is_none, ttl }) = &loading.terms.negative
                    && is_none(&value)
                {
                    kept = kept.or_ttl(*ttl);
                }
                Ok(Brought { value, options: kept })
            })
        }
    }
}

/// Records the outcome of a load when dropped, even if the load panics.
struct Outcome<'a> {
    failures: &'a Failures,
    hash: KeyHash,
    time: TimeSource,
    retry_after: Duration,
    failed: bool,
}

impl Drop for Outcome<'_> {
    fn drop(&mut self) {
        let now = self.time.now().as_nanos();
        self.failures.note(self.hash, self.failed, now, self.retry_after);
    }
}

impl<V: Clone + Send + Sync + 'static> Loading<V> {
    /// Calls the loader for one key. The key's flight must have begun, so that the fence covers the
    /// stale value that the loader is given.
    async fn load(&self, shared: &Shared<V>, hash: KeyHash, key: &[u8]) -> Answered<V> {
        let load = load_of(shared, hash, key);
        self.in_time(|loader| loader.load(load)).await?
    }

    /// Waits for a load slot and calls the loader, both within one hard timeout from now.
    async fn in_time<'a, T>(
        &'a self,
        load: impl FnOnce(&'a dyn AnyLoader<V>) -> BoxFuture<'a, T>,
    ) -> Result<T, Fault> {
        let most = self.terms.hard_timeout;
        let deadline = Instant::now() + most.min(FOR_EVER);
        let place = timeout_at(deadline, self.terms.permits.acquire()).await;
        let _place = place.map_err(|_| Fault::Busy(most))?;
        timeout_at(deadline, load(&*self.loader)).await.map_err(|_| Fault::TimedOut(most))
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
