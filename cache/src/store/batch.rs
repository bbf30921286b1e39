//! Removal of a batch of key hashes, which is how a peer applies the invalidations it receives.
//!
//! The removals are independent, so their cache misses can overlap: each one prefetches the memory
//! of a later one. A large batch is also sorted, so that each shard is locked once.

use weft_proto::id::KeyHash;

use super::Store;
use crate::fence::FenceSeq;
use crate::raw::SHARDS_MAX;
use crate::sync::INTERLEAVED;

/// Smallest batch that is sorted by shard. In smaller batches, few hashes share a shard.
const SORTED_BATCH_MIN: usize = if INTERLEAVED { 3 } else { 128 };
/// Number of hashes that are prefetched ahead of the one being removed. Each needs two cache lines,
/// and a core tracks about two dozen outstanding misses.
const LOOKAHEAD: usize = 16;

impl<V: Send + Sync + 'static> Store<V> {
    /// Invalidates a batch of hashes, as [`remove`](Self::remove) does for one.
    ///
    /// The batch shares one fence number, taken first, so a load that begins later reads its source
    /// after every change in the batch. If loaders may read other keys of the batch,
    /// [`freeze`](Self::freeze) the store first.
    pub fn apply(&self, hashes: &[u64]) {
        if hashes.len() <= 1 || !self.is_here() {
            return hashes.iter().for_each(|&hash| self.remove(KeyHash(hash)));
        }
        self.remove_batch(hashes);
    }

    /// Removes the hashes, and returns the number of entries removed.
    pub(super) fn remove_batch(&self, hashes: &[u64]) -> u64 {
        let seq = self.fence.advance();
        if hashes.len() < SORTED_BATCH_MIN {
            self.remove_in_order(hashes, seq)
        } else {
            self.remove_in_order(&self.sort_by_shard(hashes), seq)
        }
    }

    /// Removes the hashes, locking a shard once for each run of its hashes.
    fn remove_in_order(&self, hashes: &[u64], seq: FenceSeq) -> u64 {
        let mut ahead = hashes.iter().map(|&hash| KeyHash(hash));
        ahead.by_ref().take(LOOKAHEAD).for_each(|hash| self.prefetch_entry_removal(hash));
        let shard_of = |hash| self.shard_of(KeyHash(hash));
        let mut removed = 0;
        for run in hashes.chunk_by(|&a, &b| shard_of(a) == shard_of(b)) {
            self.with_shard(shard_of(run[0]), |shard, context| {
                let before = shard.counts.invalidated;
                for &hash in run {
                    if let Some(later) = ahead.next() {
                        self.prefetch_entry_removal(later);
                    }
                    self.fence.stamp(KeyHash(hash), seq);
                    shard.remove(context, hash);
                }
                removed += shard.counts.invalidated - before;
            });
        }
        removed
    }

    /// Returns the hashes ordered by shard. A counting sort has no unpredictable branches.
    fn sort_by_shard(&self, hashes: &[u64]) -> Vec<u64> {
        let mut next = [0; SHARDS_MAX];
        hashes.iter().for_each(|&hash| next[self.shard_of(KeyHash(hash))] += 1);
        let mut start = 0;
        for count in &mut next {
            start += std::mem::replace(count, start);
        }
        let mut sorted = vec![0; hashes.len()];
        for &hash in hashes {
            let position = &mut next[self.shard_of(KeyHash(hash))];
            sorted[*position] = hash;
            *position += 1;
        }
        sorted
    }
}
