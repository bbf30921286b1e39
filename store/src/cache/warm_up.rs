//! Cache warm-up: preloads values by scanning the store.

use std::fmt;
use std::time::{Duration, Instant};

use super::StoredCache;
use crate::store::StoreError;

/// The maximum number of keys requested in one store call.
const PAGE_KEYS_MAX: usize = 1_000;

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
#[must_use = "the warm-up does not start until you await `run`"]
pub struct WarmUp<'a, V: Clone + Send + Sync + 'static> {
    cache: &'a StoredCache<V>,
    prefix: Vec<u8>,
    limit: usize,
    progress: Option<Box<dyn FnMut(WarmedUp) + Send + 'a>>,
}

impl<V: Clone + Send + Sync + 'static> StoredCache<V> {
    /// Prepares a warm-up, which preloads values from the store so that first reads are hits.
    ///
    /// A warm-up replaces cached values, so you can run it periodically to keep keys warm.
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
    /// If a key is invalidated during the warm-up, its old value is not cached.
    #[doc(alias("preload", "prefetch"))]
    pub fn warm_up(&self) -> WarmUp<'_, V> {
        WarmUp { cache: self, prefix: Vec::new(), limit: usize::MAX, progress: None }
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
    pub async fn run(self) -> Result<WarmedUp, StoreError> {
        let Self { cache, prefix, limit, mut progress } = self;
        let (rows, queue) = (&cache.shared.rows, &cache.shared.writer.queue);
        let (start, mut summary, mut from) = (Instant::now(), WarmedUp::default(), None::<Vec<u8>>);
        while summary.read < limit {
            // Reserve before reading, so that keys invalidated from now on are not cached.
            let reserved = cache.reserve_any();
            let page_len = PAGE_KEYS_MAX.min(limit - summary.read);
            let page = rows.client().scan(&prefix, from.as_deref(), page_len).await?;
            // A store may return more than it was asked for.
            for (key, stored) in page.entries.into_iter().take(limit - summary.read) {
                summary.read += 1;
                let is_queued = queue.get(&key).is_some();
                let Some(value) = rows.decode(&stored).filter(|_| !is_queued) else { continue };
                let options = rows.options(&value, stored.ttl);
                let cached = reserved.of(key).fill_with_options(Some(value), &options);
                summary.cached += usize::from(cached);
            }
            summary.time = start.elapsed();
            if let Some(progress) = &mut progress {
                progress(summary);
            }
            from = page.next;
            if from.is_none() {
                break;
            }
        }
        Ok(summary)
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for WarmUp<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WarmUp").field("limit", &self.limit).finish_non_exhaustive()
    }
}
