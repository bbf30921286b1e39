//! Configuration of a loading cache.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::failures::Failures;
use super::loader::{AnyLoader, Loader};
use super::others::Others;
use super::{Loading, LoadingCache};
use crate::coherence::builder::CacheBuilder;
use crate::coherence::error::CacheError;
use crate::coherence::held::Codec;

/// How long a load may take, and how long a source that failed is left alone, unless configured.
const HARD_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How values are loaded.
#[derive(Debug)]
pub(super) struct Terms<V> {
    pub(super) soft_timeout: Option<Duration>,
    pub(super) hard_timeout: Duration,
    pub(super) retry_after: Duration,
    pub(super) refresh_ahead: Option<f32>,
    pub(super) negative: Option<Negative<V>>,
}

/// Values that say that there is none, and how long these are kept.
#[derive(Debug)]
pub(super) struct Negative<V> {
    pub(super) is_none: fn(&V) -> bool,
    pub(super) ttl: Duration,
}

/// Configures a [`LoadingCache`]. Created by [`CacheBuilder::loader`].
#[must_use = "the cache is not created until you call `build`"]
pub struct LoadingBuilder<V> {
    cache: CacheBuilder<V>,
    loader: Box<dyn AnyLoader<V>>,
    terms: Terms<V>,
    max_loads: usize,
    codec: Option<Box<dyn Codec<V>>>,
}

impl<V: Clone + Send + Sync + 'static> CacheBuilder<V> {
    /// Sets a loader that the cache calls on a miss, making it a [`LoadingCache`].
    ///
    /// A loading cache requires a tokio runtime.
    #[doc(alias = "read_through")]
    pub fn loader(self, loader: impl Loader<V>) -> LoadingBuilder<V> {
        let (soft_timeout, refresh_ahead, negative) = (None, None, None);
        let (hard_timeout, retry_after) = (HARD_TIMEOUT, RETRY_AFTER);
        let terms = Terms { soft_timeout, hard_timeout, retry_after, refresh_ahead, negative };
        let max_loads = Semaphore::MAX_PERMITS;
        LoadingBuilder { cache: self, loader: Box::new(loader), terms, max_loads, codec: None }
    }
}

impl<V: Clone + Send + Sync + 'static> LoadingBuilder<V> {
    /// Sets the maximum number of concurrent loads. Must be at least 1. Unlimited by default.
    ///
    /// Lower values protect the source but make misses wait longer. The wait for a slot counts
    /// towards the [hard timeout](Self::hard_timeout). A batch uses one slot.
    ///
    /// A loader that fetches other keys of this cache keeps its slot while it waits. If such
    /// loaders occupy all slots, they block until they time out.
    pub const fn max_loads(mut self, loads: usize) -> Self {
        self.max_loads = loads;
        self
    }

    /// Sets how long a caller waits for a load before it gets a stale value, if there is one.
    ///
    /// The load continues and caches its result. By default, callers wait for the load to finish.
    /// See [`grace`](CacheBuilder::grace) for keeping stale values.
    pub const fn soft_timeout(mut self, timeout: Duration) -> Self {
        self.terms.soft_timeout = Some(timeout);
        self
    }

    /// Sets the time limit of a load, including any wait for a slot. Defaults to 30 seconds.
    ///
    /// A load that exceeds it is cancelled. Its callers get a stale value if there is one, and
    /// otherwise [`FetchError::TimedOut`](crate::FetchError::TimedOut), or
    /// [`FetchError::Busy`](crate::FetchError::Busy) if the load never got a slot.
    pub const fn hard_timeout(mut self, timeout: Duration) -> Self {
        self.terms.hard_timeout = timeout;
        self
    }

    /// Sets how long a stale value is served without a retry after a failed load. Defaults to 1
    /// second.
    ///
    /// A failing source gets one request per key in this interval. Keys without a stale value are
    /// retried on the next fetch.
    pub const fn retry_after(mut self, time: Duration) -> Self {
        self.terms.retry_after = time;
        self
    }

    /// Reloads values in the background before they expire. Disabled by default.
    ///
    /// `part` is a fraction of the time to live, from 0 to 1. A fetch after that point starts a
    /// reload and returns the current value at once, so callers of frequently read keys do not wait
    /// for loads.
    pub const fn refresh_ahead(mut self, part: f32) -> Self {
        self.terms.refresh_ahead = Some(part);
        self
    }

    /// Loads each key on one peer and shares the result: cluster-wide single-flight.
    ///
    /// Each key ranks the peers in its own order (rendezvous hashing). On a miss, a peer asks the
    /// highest-ranked one, which returns its cached value or loads it. Peers that start cold or
    /// miss a just-invalidated key together thus query the source once. If the loading peer dies,
    /// the next one takes over after a second.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// use weft::{Load, Raw};
    /// let report = async |_: Load<String>| Ok::<_, std::io::Error>("ten minutes of work".to_owned());
    /// let reports = mesh.cache_builder("reports").loader(report).once_per_cluster(Raw).build()?;
    /// assert_eq!(reports.fetch("2026").await?, "ten minutes of work");
    /// # Ok(()) }
    /// ```
    ///
    /// Enable this on all peers of the namespace, with the same [codec name](Codec::name). Only
    /// such peers share loads. A shared value includes its tags and remaining time to live, and
    /// reflects every invalidation that the requesting peer has applied. A miss costs an extra
    /// round trip, and an unresponsive peer adds a second.
    ///
    /// # Limitations
    ///
    /// - Each peer loads a value itself if it is attached to a lease or encodes to more than a
    ///   megabyte. Loads may also be duplicated briefly after a peer joins or leaves.
    /// - Errors reach other peers as text. For [`retry_after`](Self::retry_after) after a failure,
    ///   their requests for the key fail without a new load.
    /// - Keys are loaded individually; [`Loader::load_many`] is not used.
    /// - A peer waits for others for at most half the [hard timeout](Self::hard_timeout) and then
    ///   loads the key itself, so set that timeout above twice the time of the slowest load.
    /// - If a process builds several such caches for one namespace, the last one serves other
    ///   peers.
    #[doc(alias("single_flight", "stampede"))]
    pub fn once_per_cluster(mut self, codec: impl Codec<V>) -> Self {
        self.codec = Some(Box::new(codec));
        self
    }

    /// Builds the cache. Call this inside a tokio runtime with timers enabled; loads run there.
    ///
    /// # Errors
    ///
    /// - [`CacheError::NoRuntime`] if called outside a tokio runtime.
    /// - [`CacheError::MaxLoads`] if [`max_loads`](Self::max_loads) is out of range.
    /// - [`CacheError::RefreshAhead`] if the refresh fraction is not between 0 and 1.
    /// - Any error of [`CacheBuilder::build`].
    pub fn build(self) -> Result<LoadingCache<V>, CacheError> {
        let Self { cache, loader, terms, max_loads, codec } = self;
        let runtime = Handle::try_current().map_err(|_| CacheError::NoRuntime)?;
        if !(1..=Semaphore::MAX_PERMITS).contains(&max_loads) {
            return Err(CacheError::MaxLoads { max_loads });
        }
        if let Some(part) = terms.refresh_ahead.filter(|part| !(0.0..=1.0).contains(part)) {
            return Err(CacheError::RefreshAhead { part });
        }
        let (permits, failures) = (Semaphore::new(max_loads), Failures::default());
        let others = codec.map(|codec| Others::new(codec, cache.bound()));
        let loading = Loading { loader, terms, permits, failures, runtime, others };
        let cache = LoadingCache { cache: cache.build()?, loading: Arc::new(loading) };
        cache.load_for_others();
        Ok(cache)
    }
}

impl<V: Clone + Send + Sync + 'static> LoadingBuilder<Option<V>> {
    /// Sets the time to live of `None` results, which record that a key does not exist.
    ///
    /// Defaults to the time to live of other values. Invalidating or writing the key removes the
    /// `None` immediately.
    pub fn negative_ttl(mut self, ttl: Duration) -> Self {
        self.terms.negative = Some(Negative { is_none: Option::is_none, ttl });
        self
    }
}

impl<V> fmt::Debug for LoadingBuilder<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadingBuilder").field("cache", &self.cache).finish_non_exhaustive()
    }
}
