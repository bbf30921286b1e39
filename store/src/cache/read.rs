//! Reads, which can report a store outage as a miss.
//!
//! Errors are converted here and not in the loader. A load that fails in the loader falls back to a
//! stale value, caches nothing, and sends no false miss to peers that share the load.

use std::sync::atomic::Ordering::Relaxed;

use weft::FetchError;

use super::StoredCache;
use crate::store::StoreError;

impl<V: Clone + Send + Sync + 'static> StoredCache<V> {
    /// Returns the value of `key`, reading it from the store on a miss, or `None` if there is none.
    ///
    /// # Errors
    ///
    /// Same as [`LoadingCache::fetch`](weft::LoadingCache::fetch), except for the errors that
    /// [`errors_as_misses`](crate::StoredBuilder::errors_as_misses) suppresses.
    pub async fn fetch(&self, key: impl AsRef<[u8]>) -> Result<Option<V>, FetchError> {
        self.shared.cache.fetch(key).await.or_else(|error| self.miss_or(error))
    }

    /// Like [`fetch`](Self::fetch) for several keys, whose misses are read in batches. Returns one
    /// result per key, in the same order.
    pub async fn fetch_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<Option<V>, FetchError>> {
        let results = self.shared.cache.fetch_many(keys).await.into_iter();
        results.map(|result| result.or_else(|error| self.miss_or(error))).collect()
    }

    #[cold]
    fn miss_or(&self, error: FetchError) -> Result<Option<V>, FetchError> {
        if !self.shared.errors_as_misses || !is_outage(&error) {
            return Err(error);
        }
        self.shared.counts.errors_as_misses.fetch_add(1, Relaxed);
        Ok(None)
    }
}

/// Returns `true` if the same read can succeed once the store recovers.
fn is_outage(error: &FetchError) -> bool {
    match error {
        FetchError::Source(cause) => cause.downcast_ref().is_some_and(StoreError::is_transient),
        FetchError::TimedOut(_) | FetchError::Busy(_) => true,
        _ => false,
    }
}
