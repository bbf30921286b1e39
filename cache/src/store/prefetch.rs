//! Prefetching of the memory that a change will touch. No result depends on it.

use weft_proto::id::KeyHash;

use super::Store;
use crate::raw::{Bucket, prefetch, prefetch_for_write, prefetch_lines_for_write};

impl<V: Send + Sync + 'static> Store<V> {
    /// Prefetches the memory that removing this hash will touch.
    #[inline]
    pub fn prefetch(&self, hash: KeyHash) {
        self.prefetch_entry_removal(hash);
        prefetch_for_write(&raw const self.shards[self.shard_of(hash)]);
    }

    /// Prefetches the memory that a [`fill`](Self::fill) of this hash will touch.
    #[inline]
    pub fn prefetch_fill(&self, hash: KeyHash) {
        prefetch_for_write(self.primary_bucket(hash));
        prefetch_lines_for_write(&*self.shards[self.shard_of(hash)]);
        self.fence.prefetch(hash);
    }

    /// Prefetches the memory that a [`write`](Self::write) of this hash will touch.
    #[inline]
    pub fn prefetch_write(&self, hash: KeyHash) {
        prefetch_for_write(self.primary_bucket(hash));
        prefetch_lines_for_write(&*self.shards[self.shard_of(hash)]);
        self.fence.prefetch_counter();
        self.fence.prefetch_for_stamp(hash);
    }

    /// Prefetches the bucket and the stamp of a hash that is about to be removed.
    #[inline]
    pub(super) fn prefetch_entry_removal(&self, hash: KeyHash) {
        // The key may not be cached, in which case readers should keep their copies of the bucket.
        prefetch(self.primary_bucket(hash));
        self.fence.prefetch_for_stamp(hash);
    }

    #[inline]
    fn primary_bucket(&self, hash: KeyHash) -> *const Bucket<V> {
        self.table.address(self.shard_of(hash), hash.0)
    }
}
