//! Cache warm-up: preloads values by scanning the store, or reloads the hottest keys.

use std::convert::Infallible;
use std::fmt;
use std::time::{Duration, Instant};

use weft::cache::Reservations;

use super::StoredCache;
use super::schedule::Schedule;
use crate::store::{StoreError, Stored};

/// The maximum number of keys requested in one store call.
const PAGE_KEYS_MAX: usize = 1_000;

/// The maximum number of hot keys read in one store call. Unlike a scan, such a read is not limited
/// in bytes, so this matches the loader's batches.
const HOT_PAGE_KEYS_MAX: usize = 100;

/// The progress or result of a warm-up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WarmedUp {
    /// The number of values read from the store.
    pub read: usize,
    /// The number of values cached. The rest were invalidated during the warm-up, did not fit, or
    /// could not be decoded.
    pub cached: usize,
    /// The elapsed time.
    pub time: Duration,
}

/// Configures and runs a warm-up. Created by [`StoredCache::warm_up`].
#[must_use = "the warm-up does not start until you await `run` or `every`"]
pub struct WarmUp<'a, V: Clone + Send + Sync + 'static> {
    cache: &'a StoredCache<V>,
    prefix: Vec<u8>,
    limit: usize,
    hot_keys: Option<usize>,
    progress: Option<Box<dyn FnMut(WarmedUp) + Send + 'a>>,
}

impl<V: Clone + Send + Sync + 'static> StoredCache<V> {
    /// Prepares a warm-up, which preloads values from the store so that first reads are hits.
    ///
    /// A warm-up replaces cached values, so you can run it [periodically](WarmUp::every) to keep
    /// keys warm.
    ///
    /// ```
    /// # use weft_store::{MemoryStore, StoredCache};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// # let users = StoredCache::builder(mesh.cache_builder("users"), MemoryStore::default(), weft::Raw).build()?;
    /// # users.put("staff:ann", "Ann".to_owned()).await?;
    /// let warmed_up = users.warm_up().prefix("staff:").limit(10_000).run().await?;
    /// println!("{} users in {:?}", warmed_up.cached, warmed_up.time);
    /// # Ok(()) }
    /// ```
    ///
    /// If a key is invalidated during the warm-up, its old value is not cached. With
    /// [`repeat_after`](weft::CacheBuilder::repeat_after), the warm-up first waits for the repeat
    /// that empties a new cache.
    #[doc(alias("preload", "prefetch"))]
    pub fn warm_up(&self) -> WarmUp<'_, V> {
        WarmUp {
            cache: self,
            prefix: Vec::new(),
            limit: usize::MAX,
            hot_keys: None,
            progress: None,
        }
    }
}

impl<'a, V: Clone + Send + Sync + 'static> WarmUp<'a, V> {
    /// Restricts the warm-up to keys that start with `prefix`.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.prefix = prefix.as_ref().to_vec();
        self
    }

    /// Sets the maximum number of values to read. Unlimited by default.
    pub fn limit(mut self, values: usize) -> Self {
        self.limit = values;
        self
    }

    /// Reloads the `keys` [hottest](weft::Cache::hottest) cached keys instead of scanning the store.
    ///
    /// Each run selects the keys again, and [`prefix`](Self::prefix) and [`limit`](Self::limit) then
    /// narrow the selection. A key that was invalidated or has expired is not selected until it has
    /// been fetched again.
    ///
    /// The keys are read 100 per store call. Their eviction marks are then lowered, so that keys
    /// which are no longer read give way to others.
    pub fn hot(mut self, keys: usize) -> Self {
        self.hot_keys = Some(keys);
        self
    }

    /// Sets a callback that receives the progress after each page of up to about 1,000 values.
    pub fn progress(mut self, progress: impl FnMut(WarmedUp) + Send + 'a) -> Self {
        self.progress = Some(Box::new(progress));
        self
    }

    /// Runs the warm-up.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store cannot be read. Values cached so far remain.
    pub async fn run(mut self) -> Result<WarmedUp, StoreError> {
        self.run_counted().await
    }

    /// Runs the warm-up now and then once per `interval`, until the future is dropped.
    ///
    /// Each interval is shortened by a random amount of up to 10%, so that peers do not read the
    /// store together. Runs never overlap, and are at least a tenth of the interval apart. An
    /// interval below 100 ms is treated as 100 ms. A failed run is logged, counted in
    /// `weft_store_warm_ups_failed_total`, and does not end the schedule.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # fn example(users: weft_store::StoredCache<String>) {
    /// let interval = Duration::from_secs(20); // well below the cache's time to live
    /// let task = tokio::spawn(async move { users.warm_up().hot(1_000).every(interval).await });
    /// // At shutdown:
    /// task.abort();
    /// # }
    /// ```
    pub async fn every(mut self, interval: Duration) -> Infallible {
        let (mut schedule, namespace) = (Schedule::new(interval), self.cache.namespace());
        loop {
            if let Err(error) = self.run_counted().await {
                tracing::warn!(namespace, %error, "warm-up failed");
            }
            schedule.wait().await;
        }
    }

    async fn run_counted(&mut self) -> Result<WarmedUp, StoreError> {
        self.cache.wait_for_pending_clears().await;
        let result = match self.hot_keys {
            Some(count) => self.reload_hottest(count).await,
            None => self.scan().await,
        };
        self.cache.shared.counts.warm_ups.record(&result);
        result
    }

    async fn scan(&mut self) -> Result<WarmedUp, StoreError> {
        let (cache, limit) = (self.cache, self.limit);
        let client = cache.shared.rows.client();
        let (start, mut summary, mut from) = (Instant::now(), WarmedUp::default(), None::<Vec<u8>>);
        while summary.read < limit {
            // Reserve before reading, so that keys invalidated from now on are not cached.
            let reserved = cache.reserve_any();
            let page_len = PAGE_KEYS_MAX.min(limit - summary.read);
            let page = client.scan(&self.prefix, from.as_deref(), page_len).await?;
            // A store may return more than it was asked for.
            for (key, stored) in page.entries.into_iter().take(limit - summary.read) {
                summary.read += 1;
                summary.cached += usize::from(self.fill(&reserved, &key, &stored));
            }
            self.end_page(&mut summary, start);
            from = page.next;
            if from.is_none() {
                break;
            }
        }
        Ok(summary)
    }

    async fn reload_hottest(&mut self, count: usize) -> Result<WarmedUp, StoreError> {
        let (cache, start, mut summary) = (self.cache, Instant::now(), WarmedUp::default());
        let mut keys = cache.hottest(count);
        keys.retain(|key| key.starts_with(&self.prefix));
        keys.truncate(self.limit);
        for page in keys.chunks(HOT_PAGE_KEYS_MAX) {
            let page: Vec<&[u8]> = page.iter().map(|key| &key[..]).collect();
            let reserved = cache.reserve_any();
            let rows = cache.shared.rows.client().get_many(&page).await?;
            for (key, stored) in page.into_iter().zip(rows) {
                if let Some(stored) = stored {
                    summary.read += 1;
                    summary.cached += usize::from(self.fill(&reserved, key, &stored));
                } else {
                    // Only a load applies the time to live of negative caching.
                    cache
                        .refresh(key)
                        .await
                        .map_err(|error| StoreError::Transient(error.into()))?;
                }
                cache.cool(key);
            }
            self.end_page(&mut summary, start);
        }
        Ok(summary)
    }

    /// Caches a row unless a queued write supersedes it, and returns whether it was cached.
    fn fill(&self, reserved: &Reservations<Option<V>>, key: &[u8], stored: &Stored) -> bool {
        let (rows, queue) = (&self.cache.shared.rows, &self.cache.shared.writer.queue);
        let is_queued = queue.get(key).is_some();
        let Some(value) = rows.decode(stored).filter(|_| !is_queued) else { return false };
        let options = rows.options(&value, stored.ttl);
        reserved.of(key).fill_with_options(Some(value), &options)
    }

    fn end_page(&mut self, summary: &mut WarmedUp, start: Instant) {
        summary.time = start.elapsed();
        if let Some(progress) = &mut self.progress {
            progress(*summary);
        }
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for WarmUp<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WarmUp").field("limit", &self.limit).finish_non_exhaustive()
    }
}
