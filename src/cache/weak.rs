//! A handle that keeps neither its cache nor the peer running.

use std::fmt;
use std::sync::{Arc, Weak};

use super::Shared;
use super::counted::Handles;
use super::handle::Cache;

/// A weak reference to a [`Cache`], for its own loader, listener or values.
///
/// If one of those owns a `Cache`, the cache is never dropped, and keeps the peer in the mesh.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// let users = mesh.cache::<u32>("users")?;
/// let weak = users.downgrade();
/// assert!(weak.upgrade().is_some());
/// drop(users);
/// assert!(weak.upgrade().is_none());
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct WeakCache<V: Clone + Send + Sync + 'static> {
    shared: Weak<Shared<V>>,
    handles: Weak<Handles<V>>,
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Returns a [weak reference](WeakCache) to this handle.
    #[must_use]
    pub fn downgrade(&self) -> WeakCache<V> {
        WeakCache { shared: Arc::downgrade(&self.shared), handles: Arc::downgrade(&self.handles) }
    }
}

impl<V: Clone + Send + Sync + 'static> WeakCache<V> {
    /// Returns the cache, or `None` once the original handle and all its clones have been dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<Cache<V>> {
        Some(Cache { handles: self.handles.upgrade()?, shared: self.shared.upgrade()? })
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for WeakCache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WeakCache").finish_non_exhaustive()
    }
}
