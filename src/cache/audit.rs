//! Support for consistency checks, which compare a cache with its source.

use super::handle::Cache;

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Like [`get`](Self::get), but does not count as a use of the entry.
    ///
    /// The lookup changes no statistic, does not protect the entry from eviction and does not
    /// extend its lifetime.
    #[must_use]
    pub fn peek(&self, key: impl AsRef<[u8]>) -> Option<V> {
        let key = key.as_ref();
        self.shared.store.inspect_stale(self.shared.hash(key), key, |entry, is_stale| {
            (!is_stale).then(|| entry.value().clone())
        })?
    }

    /// Counts a cached value that differs from its source although no write is in flight.
    ///
    /// The consistency check of `weft-store` calls this. Call it from your own check to include its
    /// findings in [`Metrics::coherence_violations`](crate::status::Metrics::coherence_violations). It does
    /// not invalidate anything.
    pub fn report_violation(&self) {
        self.shared.store.count_violation();
    }
}
