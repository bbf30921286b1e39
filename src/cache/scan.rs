//! Weakly consistent iteration over a cache's entries.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use super::Shared;
use super::handle::Cache;

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Returns an iterator over clones of the entries whose keys start with `prefix`.
    ///
    /// The order is arbitrary, and an empty prefix matches every key. An entry that is present for
    /// the whole scan is returned exactly once. Entries added or removed during the scan may or may
    /// not be returned. Scanning does not count as a hit or as use of an entry.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let users = mesh.cache::<u32>("users")?;
    /// users.reserve("staff:ann").fill(7);
    /// assert_eq!(users.scan("staff:").collect::<Vec<_>>(), [(b"staff:ann".to_vec(), 7)]);
    /// # Ok(()) }
    /// ```
    #[doc(alias = "iter")]
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Scan<V> {
        let (cache, prefix) = (self.clone(), prefix.as_ref().into());
        Scan { cache, prefix, buffer: VecDeque::new(), next: Some(0) }
    }

    /// Returns at most `count` cached keys, starting with the most frequently used.
    ///
    /// Keys are ranked by the counter that eviction uses. It counts hits and overwrites up to 3,
    /// and falls only while the cache is full, so the order among popular keys is arbitrary. This
    /// visits every entry, and does not count as a hit or as use of an entry.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let users = mesh.cache::<u32>("users")?;
    /// users.reserve("ann").fill(7);
    /// users.reserve("bob").fill(8);
    /// assert_eq!(users.get("bob"), Some(8));
    /// assert_eq!(users.hottest(1), [b"bob"]);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn hottest(&self, count: usize) -> Vec<Vec<u8>> {
        self.shared.store.hottest(count)
    }

    /// Lowers the rank of `key` among the [hottest](Self::hottest) keys to that of one hit.
    ///
    /// Call this after reloading a key that was selected by its rank. The reload counts as use, and
    /// would otherwise keep the key selected when it is no longer read.
    pub fn cool(&self, key: impl AsRef<[u8]>) {
        self.shared.store.cool(self.shared.hash(key.as_ref()), key.as_ref());
    }
}

/// An iterator over the keys and values of a cache, returned by [`Cache::scan`].
pub struct Scan<V: Clone + Send + Sync + 'static> {
    cache: Cache<V>,
    prefix: Box<[u8]>,
    buffer: VecDeque<(Vec<u8>, V)>,
    /// The table position at which the scan resumes, or `None` once it is complete.
    next: Option<usize>,
}

impl<V: Clone + Send + Sync + 'static> Iterator for Scan<V> {
    type Item = (Vec<u8>, V);

    fn next(&mut self) -> Option<Self::Item> {
        let Self { cache, prefix, buffer, next } = self;
        let shared: &Arc<Shared<V>> = &cache.shared;
        while buffer.is_empty() {
            *next = shared.store.scan((*next)?, |entry| {
                if entry.key().starts_with(prefix) {
                    buffer.push_back((entry.key().to_vec(), entry.value().clone()));
                }
            });
        }
        buffer.pop_front()
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Scan<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan").field("next", &self.next).finish_non_exhaustive()
    }
}
