//! A bounded set of keys to invalidate.

use std::collections::BTreeSet;

use weft::Cache;

/// The maximum number of keys that await invalidation. Beyond this, the whole namespace is
/// invalidated instead.
const KEYS_MAX: usize = 65_536;

#[derive(Clone, Default)]
pub(crate) struct KeySet {
    keys: BTreeSet<Vec<u8>>,
    has_overflowed: bool,
}

impl KeySet {
    pub(crate) fn insert(&mut self, key: Vec<u8>) {
        self.has_overflowed |= self.keys.len() >= KEYS_MAX;
        if self.has_overflowed {
            self.keys.clear();
        } else {
            self.keys.insert(key);
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.has_overflowed |= other.has_overflowed;
        other.keys.into_iter().for_each(|key| self.insert(key));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.has_overflowed
    }

    pub(crate) fn invalidate_locally<V: Clone + Send + Sync + 'static>(&self, cache: &Cache<V>) {
        if self.has_overflowed {
            let _ = cache.invalidate_all().local();
        }
        for key in &self.keys {
            // This fails only for a key that the cache cannot hold.
            let _ = cache.invalidate(key).local();
        }
    }

    pub(crate) async fn invalidate<V: Clone + Send + Sync + 'static>(&self, cache: &Cache<V>) {
        // One key that is too long, which a scan can return, fails the whole batch.
        if self.has_overflowed
            || (!self.is_empty() && cache.invalidate_keys(&self.keys).await.is_err())
        {
            // This fails only after leaving the mesh, when nothing can be published anyway.
            let _ = cache.invalidate_all().await;
        }
    }
}
