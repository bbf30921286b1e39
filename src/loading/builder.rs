//! Configuration of a loading cache.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;
use weft_proto::time::unslewed;

use super::failures::Failures;
use super::loader::{AnyLoader, Loader};
use super::remote::RemoteLoader;
use super::{LoaderState, LoadingCache};
use crate::cache::{CacheBuilder, Reopened};
use crate::runtime::AbortHandle;
use crate::types::{CacheError, Codec, Digest};

/// The default for [`LoadingBuilder::hard_timeout`].
const HARD_TIMEOUT: Duration = Duration::from_secs(30);
/// The default for [`LoadingBuilder::retry_after`].
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The settings and load slots that all loading caches of one namespace share.
pub(super) struct LoadSettings<V> {
    pub(super) soft_timeout: Option<Duration>,
    pub(super) hard_timeout: Duration,
    pub(super) retry_after: Duration,
    pub(super) refresh_ahead: Option<f32>,
    pub(super) negative: Option<NegativeCaching<V>>,
    max_loads: usize,
    pub(super) permits: Semaphore,
    /// Set with `once_per_cluster`.
    pub(super) remote: Option<RemoteLoader<V>>,
}

/// Negative caching: a predicate for values that mean "not found", and their time to live.
pub(super) struct NegativeCaching<V> {
    pub(super) is_none: fn(&V) -> bool,
    pub(super) ttl: Duration,
}

/// Exists while the application has a loading cache for the namespace. Tasks do not keep it alive.
pub(super) struct OpenLoader<V> {
    settings: Arc<LoadSettings<V>>,
    /// The task that answers other peers. Its requests in progress hold cache handles, which must
    /// not keep the peer in the mesh after the application has dropped its own.
    responder: OnceLock<AbortHandle>,
}

impl<V> Drop for OpenLoader<V> {
    fn drop(&mut self) {
        self.responder.get().into_iter().for_each(AbortHandle::abort);
    }
}

/// Configures a [`LoadingCache`]. Created by [`CacheBuilder::loader`].
#[must_use = "the cache is not created until you call `build`"]
pub struct LoadingBuilder<V> {
    cache: CacheBuilder<V>,
    loader: Box<dyn AnyLoader<V>>,
    max_loads: Option<usize>,
    soft_timeout: Option<Duration>,
    hard_timeout: Option<Duration>,
    retry_after: Option<Duration>,
    refresh_ahead: Option<f32>,
    negative: Option<NegativeCaching<V>>,
    codec: Option<Box<dyn Codec<V>>>,
}

impl<V: Clone + Send + Sync + 'static> CacheBuilder<V> {
    /// Sets a loader that the cache calls on a miss, making it a [`LoadingCache`].
    ///
    /// A loading cache requires a tokio runtime.
    #[doc(alias = "read_through")]
    pub fn loader(self, loader: impl Loader<V>) -> LoadingBuilder<V> {
        LoadingBuilder {
            cache: self,
            loader: Box::new(loader),
            max_loads: None,
            soft_timeout: None,
            hard_timeout: None,
            retry_after: None,
            refresh_ahead: None,
            negative: None,
            codec: None,
        }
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
        self.max_loads = Some(loads);
        self
    }

    /// Lets `weft audit` compare this cache's values between peers. See [`CacheBuilder::audit`].
    pub fn audit(
        mut self,
        name: &str,
        digest: impl Fn(&V, &mut Digest) + Send + Sync + 'static,
    ) -> Self {
        self.cache = self.cache.audit(name, digest);
        self
    }

    /// Sets how long a caller waits for a load before it gets a stale value, if there is one.
    ///
    /// The load continues and caches its result. By default, callers wait for the load to finish.
    /// See [`grace`](CacheBuilder::grace) for keeping stale values.
    pub const fn soft_timeout(mut self, timeout: Duration) -> Self {
        self.soft_timeout = Some(timeout);
        self
    }

    /// Sets the time limit of a load, including any wait for a slot. Defaults to the cache's
    /// [`load_timeout`](CacheBuilder::load_timeout), or else 30 seconds.
    ///
    /// A load that exceeds it is cancelled. Its callers get a stale value if there is one, and
    /// otherwise [`FetchError::TimedOut`](crate::FetchError::TimedOut), or
    /// [`FetchError::Busy`](crate::FetchError::Busy) if the load never got a slot.
    ///
    /// With [`once_per_cluster`](Self::once_per_cluster), a peer that takes over a load has the
    /// full time again.
    pub const fn hard_timeout(mut self, timeout: Duration) -> Self {
        self.hard_timeout = Some(timeout);
        self
    }

    /// Sets how long a stale value is served without a retry after a failed load. Defaults to 1
    /// second.
    ///
    /// A failing source gets one request per key in this interval. Keys without a stale value are
    /// retried on the next fetch.
    pub const fn retry_after(mut self, interval: Duration) -> Self {
        self.retry_after = Some(interval);
        self
    }

    /// Reloads values in the background before they expire. Disabled by default.
    ///
    /// `part` is a fraction of the time to live, from 0 to 1. A fetch after that point starts a
    /// reload and returns the current value at once, so callers of frequently read keys do not wait
    /// for loads.
    pub const fn refresh_ahead(mut self, part: f32) -> Self {
        self.refresh_ahead = Some(part);
        self
    }

    /// Loads each key on one peer and shares the result: cluster-wide single-flight.
    ///
    /// Each key ranks the peers in its own order (rendezvous hashing). On a miss, a peer asks the
    /// highest-ranked one, which returns its cached value or loads it. Peers that start cold or
    /// miss a just-invalidated key together thus query the source once. If the loading peer dies,
    /// the next one takes over after a second. If it leaves, that happens at once.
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
    /// - If the load exceeds the [hard timeout](Self::hard_timeout), the fetch fails on every peer
    ///   that waits for it. These peers then avoid the loading peer for ten seconds.
    /// - A peer that is live but has not responded a second after the hard timeout is treated like
    ///   one that died. After two such peers, the requester loads the key itself, so a fetch can
    ///   take about three times the hard timeout.
    #[doc(alias("single_flight", "stampede"))]
    pub fn once_per_cluster(mut self, codec: impl Codec<V>) -> Self {
        self.codec = Some(Box::new(codec));
        self
    }

    /// Builds the cache. Call this inside a tokio runtime with timers enabled; loads run there.
    ///
    /// If the namespace already has a loading cache in this mesh, the two share their entries,
    /// settings, load slots and loads in flight. Settings that this builder leaves unset are
    /// inherited, and those that it sets must match. Loaders are not compared: each cache starts
    /// loads with its own, and the first one serves other peers.
    ///
    /// # Errors
    ///
    /// - [`CacheError::NoRuntime`] if called outside a tokio runtime.
    /// - [`CacheError::MaxLoads`] if [`max_loads`](Self::max_loads) is out of range.
    /// - [`CacheError::RefreshAhead`] if the refresh fraction is not between 0 and 1.
    /// - [`CacheError::SettingMismatch`] if the namespace is already open with other settings.
    /// - Any error of [`CacheBuilder::build`].
    pub fn build(self) -> Result<LoadingCache<V>, CacheError> {
        let Self { max_loads, soft_timeout, hard_timeout, retry_after, refresh_ahead, .. } = self;
        let runtime = self.cache.runtime().current().ok_or(CacheError::NoRuntime)?;
        let slots = max_loads.unwrap_or(Semaphore::MAX_PERMITS);
        if !(1..=Semaphore::MAX_PERMITS).contains(&slots) {
            return Err(CacheError::MaxLoads { max_loads: slots });
        }
        if let Some(part) = refresh_ahead.filter(|part| !(0.0..=1.0).contains(part)) {
            return Err(CacheError::RefreshAhead { part });
        }
        let cache = self.cache.build()?;
        cache.shared.store.note_usage(weft_cache::Usage::Loader);
        let max_staleness = cache.shared.config.max_staleness.map(unslewed);
        let timeout = hard_timeout.or(cache.shared.config.load_timeout).unwrap_or(HARD_TIMEOUT);
        let requested = Arc::new(LoadSettings {
            soft_timeout,
            hard_timeout: timeout,
            retry_after: retry_after.unwrap_or(RETRY_AFTER),
            refresh_ahead,
            negative: self.negative,
            max_loads: slots,
            permits: Semaphore::new(slots),
            remote: self.codec.map(|codec| RemoteLoader::new(codec, max_staleness, timeout)),
        });
        let mut slot = cache.shared.loader.lock().unwrap_or_else(PoisonError::into_inner);
        let open = slot.as_ref().and_then(|open| open.upgrade()?.downcast().ok());
        let open = open.unwrap_or_else(|| {
            Arc::new(OpenLoader { settings: Arc::clone(&requested), responder: OnceLock::new() })
        });
        *slot = Some(Arc::<OpenLoader<V>>::downgrade(&open));
        drop(slot);
        // Relaxed: a miss that races with this merely does not wait for the first load.
        cache.shared.has_had_loader.store(true, Relaxed);

        let (settings, name) = (Arc::clone(&open.settings), Reopened(cache.namespace()));
        name.check("max_loads", Some(settings.max_loads), max_loads)?;
        name.check("soft_timeout", settings.soft_timeout, soft_timeout)?;
        name.check("hard_timeout", Some(settings.hard_timeout), hard_timeout)?;
        name.check("retry_after", Some(settings.retry_after), retry_after)?;
        name.check("refresh_ahead", settings.refresh_ahead, refresh_ahead)?;
        name.check("negative_ttl", settings.negative_ttl(), requested.negative_ttl())?;
        name.check("once_per_cluster", settings.codec_name(), requested.codec_name())?;

        let loading =
            LoaderState { loader: self.loader, settings, failures: Failures::default(), runtime };
        let cache =
            LoadingCache { cache, loading: Arc::new(loading), open: Some(Arc::clone(&open)) };
        // A local cache does not share its values with other peers.
        if open.settings.remote.is_some() && !cache.shared.namespace.is_local {
            open.responder.get_or_init(|| cache.spawn_responder());
        }
        Ok(cache)
    }
}

impl<V: Clone + Send + Sync + 'static> LoadSettings<V> {
    fn negative_ttl(&self) -> Option<Duration> {
        self.negative.as_ref().map(|negative| negative.ttl)
    }

    fn codec_name(&self) -> Option<&str> {
        self.remote.as_ref().map(RemoteLoader::codec_name)
    }
}

impl<V: Clone + Send + Sync + 'static> LoadingBuilder<Option<V>> {
    /// Sets the time to live of `None` results, which record that a key does not exist.
    ///
    /// Defaults to the time to live of other values. Invalidating or writing the key removes the
    /// `None` immediately.
    pub fn negative_ttl(mut self, ttl: Duration) -> Self {
        self.negative = Some(NegativeCaching { is_none: Option::is_none, ttl });
        self
    }
}

impl<V> fmt::Debug for LoadingBuilder<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadingBuilder").field("cache", &self.cache).finish_non_exhaustive()
    }
}
