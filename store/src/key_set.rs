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

    pub(crate) async fn invalidate<V: Clone + Send + Sync + 'static>(&self, cache: &Cache<V>) {
        // This fails only after leaving the mesh, when no invalidation can be published anyway.
        if self.has_overflowed {
            let _ = cache.invalidate_all().await;
        } else if !self.keys.is_empty() {
            let _ = cache.invalidate_keys(&self.keys).await;
        }
    }
}
