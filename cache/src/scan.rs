//! Incremental, cursor-based iteration over a store.

use crate::entry::Entry;
use crate::raw::SLOTS;
use super::{Store, lock};
use crate::sync::pin;

/// Buckets that are looked at under one guard: some hundred entries.
const STEP_BUCKETS: usize = 64;

impl<V: Send + Sync + 'static> Store<V> {
    /// Calls `show` for a few entries, starting at the cursor `from`, which is 0 for a new scan.
    /// Returns the next cursor, or `None` at the end.
    ///
    /// No lock is held during `show`. Entries never move, so an entry that is present for the whole
    /// scan is visited exactly once.
    pub fn scan(&self, from: usize, mut show: impl FnMut(Entry<'_, V>)) -> Option<usize> {
        let (shard, bucket) = (from / self.stride, from % self.stride);
        let next_shard = (shard + 1) * self.stride;
        // Where nothing was ever stored, memory is not to be touched.
        let is_empty = bucket == 0 && self.is_here() && lock(&self.shards[shard]).is_empty();
        let end = if is_empty { next_shard } else { next_shard.min(from + STEP_BUCKETS) };
        let guard = pin();
        let oldest = self.oldest_allowed();
        for bucket in self.buckets[from..end].iter().filter(|_| !is_empty) {
            let nodes = (0..SLOTS).filter_map(|slot| bucket.node(slot, &guard));
            let is_shown = |node: &_| !self.is_dead(*node) && self.is_young(*node, oldest);
            nodes.filter(is_shown).for_each(|node| show(Entry::new(node, &self.clock)));
        }
        (end < self.buckets.len()).then_some(end)
    }
}
