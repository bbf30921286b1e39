//! A handle with which a loader can fetch other keys of its own cache.

use std::fmt;
use std::sync::{Arc, Weak};

use super::{LoaderState, LoadingCache, OpenLoader};
use crate::cache::WeakCache;

/// Like [`WeakCache`], for a [`LoadingCache`].
///
/// A loader exists before its cache, so pass it this through an `Arc<OnceLock<_>>`.
#[derive(Clone)]
pub struct WeakLoadingCache<V: Clone + Send + Sync + 'static> {
    cache: WeakCache<V>,
    loading: Weak<LoaderState<V>>,
    open: Weak<OpenLoader<V>>,
}

impl<V: Clone + Send + Sync + 'static> LoadingCache<V> {
    /// Returns a [weak reference](WeakLoadingCache) to this handle.
    #[must_use]
    pub fn downgrade(&self) -> WeakLoadingCache<V> {
        let open = self.open.as_ref().map_or_else(Weak::new, Arc::downgrade);
        WeakLoadingCache {
            cache: self.cache.downgrade(),
            loading: Arc::downgrade(&self.loading),
            open,
        }
    }
}

impl<V: Clone + Send + Sync + 'static> WeakLoadingCache<V> {
    /// Returns the cache, or `None` once the original handle and all its clones have been dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<LoadingCache<V>> {
        let open = Some(self.open.upgrade()?);
        Some(LoadingCache { cache: self.cache.upgrade()?, loading: self.loading.upgrade()?, open })
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for WeakLoadingCache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WeakLoadingCache").finish_non_exhaustive()
    }
}
