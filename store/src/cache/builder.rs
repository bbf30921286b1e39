//! Configuration of a store-backed cache.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use weft::cache::Digest;
use weft::loading::LoadingBuilder;
use weft::{CacheBuilder, CacheError, Codec};

use super::compare::Differences;
use super::counts::Counts;
use super::in_doubt::InDoubtTracker;
use super::order::{Order, Scope};
use super::rows::{Rows, StoreLoader, TagsFn};
use super::write_behind::{WriteQueue, Writer};
use super::{Shared, StoredCache, replica_reads};
use crate::client::StoreClient;
use crate::store::Store;

/// The default timeout of a store call.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval at which the store removes expired values.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

type ConfigureLoads<V> =
    Box<dyn FnOnce(LoadingBuilder<Option<V>>) -> LoadingBuilder<Option<V>> + Send>;

/// Configures a [`StoredCache`]. Created by [`StoredCache::builder`].
#[must_use = "the cache is not created until you call `build`"]
pub struct StoredBuilder<V, S, C> {
    cache: CacheBuilder<Option<V>>,
    store: S,
    codec: C,
    timeout: Duration,
    queue_keys_max: usize,
    errors_as_misses: bool,
    tags: Option<TagsFn<V>>,
    loads: Option<ConfigureLoads<V>>,
}

impl<V: Clone + Send + Sync + 'static> StoredCache<V> {
    /// Returns a builder for a cache in front of `store` that encodes values with `codec`.
    pub fn builder<S: Store, C: Codec<V>>(
        cache: CacheBuilder<Option<V>>,
        store: S,
        codec: C,
    ) -> StoredBuilder<V, S, C> {
        let (timeout, queue_keys_max, tags, loads) = (DEFAULT_TIMEOUT, 0, None, None);
        let errors_as_misses = false;
        StoredBuilder {
            cache,
            store,
            codec,
            timeout,
            queue_keys_max,
            errors_as_misses,
            tags,
            loads,
        }
    }
}

impl<V: Clone + Send + Sync + 'static, S: Store, C: Codec<V>> StoredBuilder<V, S, C> {
    /// Sets the timeout of each attempt to call the store. Defaults to 2 seconds.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Enables write-behind during outages, for up to `changes` changes of keys. Disabled by default.
    ///
    /// While the store is down, writes return [`Saved::Owed`](crate::Saved::Owed) instead of
    /// failing. When it recovers, the queued writes of each key are sent to it in order. Until then
    /// only this process sees the new values. Peers that can reach the store may cache the old
    /// ones, which are invalidated when the write arrives.
    ///
    /// The queue is in memory and is lost if the process exits. Beyond `changes` or 64 MiB,
    /// further writes fail with a transient error. A queued write that the store rejects with a
    /// permanent error is discarded, invalidated and counted in `weft_store_owed_lost_total`. A queued
    /// [`put_many`](StoredCache::put_many) is stored or discarded whole. A write replaces an earlier
    /// one in the queue only if it is the next write of all that one's keys.
    ///
    /// Until the circuit breaker opens, each write may wait for the timeout before it is queued. A
    /// queued write that fails with a transient error moves behind the others. If one is discarded,
    /// the writes that it had replaced are lost with it.
    #[doc(alias("write_behind", "write_back"))]
    pub fn owed_writes(mut self, changes: usize) -> Self {
        self.queue_keys_max = changes;
        self
    }

    /// Makes [`fetch`](StoredCache::fetch) and [`fetch_many`](StoredCache::fetch_many) return
    /// `None` instead of an error while the store is down. Disabled by default.
    ///
    /// This applies to transient errors and timeouts, if no stale value is available. Such a miss is
    /// counted in `weft_store_errors_as_misses_total` and is not cached. Permanent errors are still
    /// returned, and `fetch_marked` and `refresh` return all errors.
    ///
    /// Use it only if the caller can recompute a missing value: the caller cannot tell an outage
    /// from a key that does not exist.
    #[doc(alias("fail_open", "resilient"))]
    pub fn errors_as_misses(mut self) -> Self {
        self.errors_as_misses = true;
        self
    }

    /// Sets a function that computes the [tags](weft::EntryOptions::tag) of each value that is
    /// written or loaded.
    pub fn tags(mut self, tags: impl Fn(&V) -> Vec<String> + Send + Sync + 'static) -> Self {
        self.tags = Some(Box::new(tags));
        self
    }

    /// Lets `weft audit` compare this cache's values between peers. See [`CacheBuilder::audit`].
    ///
    /// A cached "not found" differs from every value.
    pub fn audit(
        mut self,
        name: &str,
        digest: impl Fn(&V, &mut Digest) + Send + Sync + 'static,
    ) -> Self {
        self.cache = self.cache.audit(name, move |value, output| {
            output.update([u8::from(value.is_some())]);
            value.iter().for_each(|value| digest(value, output));
        });
        self
    }

    /// Configures the underlying loading cache, such as its timeouts, refresh-ahead and negative
    /// caching.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use weft_store::{MemoryStore, StoredCache};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let users = mesh.cache_builder("users").time_to_live(Duration::from_secs(60));
    /// let users = StoredCache::<String>::builder(users, MemoryStore::default(), weft::Raw)
    ///     .loads(|loads| loads.refresh_ahead(0.8).negative_ttl(Duration::from_secs(5)))
    ///     .build()?;
    /// # Ok(()) }
    /// ```
    pub fn loads(
        mut self,
        configure: impl FnOnce(LoadingBuilder<Option<V>>) -> LoadingBuilder<Option<V>> + Send + 'static,
    ) -> Self {
        self.loads = Some(Box::new(configure));
        self
    }

    /// Builds the cache. Call this inside a tokio runtime with timers enabled.
    ///
    /// # Errors
    ///
    /// Same as [`LoadingBuilder::build`].
    pub fn build(self) -> Result<StoredCache<V>, CacheError> {
        let Self { cache, store, codec, timeout, queue_keys_max, errors_as_misses, tags, loads } =
            self;
        let runtime = Handle::try_current().map_err(|_| CacheError::NoRuntime)?;
        let store_scope = store.write_scope().map(Scope::Store);
        let rows = Arc::new(Rows::new(StoreClient::new(store, timeout), codec, tags));
        let queue = Arc::new(WriteQueue::new(queue_keys_max));
        let loader = StoreLoader { rows: Arc::clone(&rows), queue: Arc::clone(&queue) };
        let builder = cache.loader(loader);
        let cache = match loads {
            Some(configure) => configure(builder).build()?,
            None => builder.build()?,
        };
        let (differences, counts) = (Arc::<Differences>::default(), Arc::<Counts>::default());
        let scopes = store_scope.into_iter().chain([Scope::Cache(cache.instance_id())]);
        let (client, order) = (rows.client(), Order::shared(scopes.collect()));
        let subject = format!("calls to the store of {}", cache.namespace());
        let error = "it times out or is unavailable; check the store and the network to it";
        client.on_failure.get_or_init(|| Box::new(cache.refusal_counter(subject, error)));
        client.replica_reads.quarantine.get_or_init(|| cache.quarantine());
        client.replica_reads.probation.get_or_init(|| cache.probation());
        let in_doubt = InDoubtTracker::default();
        runtime.spawn(in_doubt.clone().resolve(Arc::clone(client), (*cache).clone()));
        let writer =
            Writer { client: Arc::clone(client), order, queue: Arc::clone(&queue), in_doubt };
        runtime.spawn(writer.clone().replay((*cache).clone()));
        let sweep_task = runtime.spawn(sweep(Arc::clone(client), cache.namespace().to_owned()));
        let (weak, namespace) = ((*cache).downgrade(), cache.namespace().to_owned());
        let task = replica_reads::invalidate(Arc::clone(client), weak, namespace);
        rows.replica_task.get_or_init(|| JoinSet::from_iter([task]));
        let sources =
            (Arc::clone(&rows), Arc::clone(&queue), Arc::clone(&differences), Arc::clone(&counts));
        cache.show_figures(move || {
            let (rows, queue, differences, counts) = &sources;
            let [attempts, failed] = rows.client().counts();
            let (queued, lost) = queue.counts();
            let mut metrics = vec![
                ("weft_store_calls_total", attempts, "Store calls, including retries."),
                (
                    "weft_store_failures_total",
                    failed,
                    "Store calls that timed out or failed with a transient error.",
                ),
                (
                    "weft_store_down",
                    rows.client().is_down().into(),
                    "1 while a circuit breaker of the store is open, otherwise 0.",
                ),
                (
                    "weft_store_unreadable_total",
                    rows.unreadable(),
                    "Stored values that had a different codec name or failed to decode.",
                ),
                (
                    "weft_store_owed",
                    queued.try_into().unwrap_or(u64::MAX),
                    "Writes queued until the store recovers.",
                ),
                (
                    "weft_store_owed_lost_total",
                    lost,
                    "Queued writes that were discarded before reaching the store.",
                ),
            ];
            metrics.extend(differences.metrics());
            metrics.extend(counts.metrics());
            metrics
        });
        let shared =
            Shared { cache, rows, writer, differences, counts, errors_as_misses, sweep_task };
        Ok(StoredCache { shared: Arc::new(shared) })
    }
}

async fn sweep(client: Arc<StoreClient>, namespace: String) {
    let mut ticks = interval(SWEEP_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if let Err(error) = client.sweep().await {
            tracing::warn!(namespace, %error, "failed to remove expired values from the store");
        }
    }
}

impl<V, S, C> fmt::Debug for StoredBuilder<V, S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredBuilder").field("cache", &self.cache).finish_non_exhaustive()
    }
}
