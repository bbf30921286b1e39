//! The process-wide list of the caches that a forked child must not serve.
//!
//! The child's fork handler flushes them, so a cache hit checks nothing extra.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::{AnyCache, Invalidation};

static CACHES: Mutex<Vec<Weak<dyn Inherited>>> = Mutex::new(Vec::new());

/// A cache that is correct only while its process receives invalidations.
pub(crate) trait Inherited: Send + Sync {
    /// Makes every read miss. It runs in a fork handler, so it must neither lock nor allocate.
    fn flush_in_child(&self);
}

impl<C: AnyCache> Inherited for C {
    fn flush_in_child(&self) {
        self.apply(Invalidation::ALL);
    }
}

/// The locked list, which is held across a fork.
pub(crate) struct InheritedCaches(MutexGuard<'static, Vec<Weak<dyn Inherited>>>);

impl InheritedCaches {
    pub(crate) fn lock() -> Self {
        Self(CACHES.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Adds a cache, and removes those that have been dropped.
    pub(crate) fn add<C: Inherited + 'static>(cache: &Arc<C>) {
        let Self(mut caches) = Self::lock();
        caches.retain(|cache| cache.strong_count() > 0);
        caches.push(Arc::<C>::downgrade(cache));
    }

    pub(crate) fn flush_in_child(self) {
        // The child has no other thread, so none of these references can become the last.
        self.0.iter().filter_map(Weak::upgrade).for_each(|cache| cache.flush_in_child());
    }
}
