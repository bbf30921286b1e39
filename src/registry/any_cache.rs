//! The type-erased interface through which records are applied to a cache.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use weft_cache::{CacheStats, Frozen, KeyRemoval, LeaseRefused};
use weft_proto::id::KeyHash;
use weft_proto::wire::push::PushRecord;

use super::auditable::Auditable;
use super::{Ending, Invalidation, OpenWrites, Repeats};
use crate::key_trace::TracedCopy;
use crate::publish::Outgoing;
use crate::types::Figure;

/// A cache with its value type erased.
pub(crate) trait AnyCache: Any + Auditable + Send + Sync {
    /// Prefetches the memory that removing this hash will access.
    fn prefetch(&self, hash: KeyHash);
    /// Removes the entries.
    fn apply(&self, invalidation: Invalidation<'_>);
    /// Marks the entries as stale, or removes them if the cache does not keep stale values.
    fn soften(&self, invalidation: Invalidation<'_>);
    /// Applies an invalidation without queueing a repeat of it.
    fn repeat(&self, soft: bool, invalidation: Invalidation<'_>);
    /// Removes the current entries one by one, so that other keys can still be restored.
    fn remove_each(&self);
    /// Records that the application, on any peer, invalidates this cache through dependencies.
    fn note_cascade(&self);
    /// Returns the pending repeats, if the cache has any.
    fn repeats(&self) -> Option<&Repeats>;
    /// Returns the writes in flight.
    fn open_writes(&self) -> &OpenWrites;
    /// Starts to track the loads of the entries that `records` will invalidate, by `task` or others.
    fn begin_guard(&self, records: &[Outgoing], task: Option<u32>) -> Option<u64>;
    /// Removes the values of those loads.
    fn end_guard(&self, id: u64, ending: Ending);
    /// See `Store::freeze`. Only [`together`] may call this.
    fn freeze(&self) -> Frozen<'_>;
    /// Applies and counts key invalidations from another peer.
    fn receive(&self, hashes: &[u64], removal: KeyRemoval);
    /// Applies a remote write that carries the key's new value.
    fn push(self: Arc<Self>, hash: KeyHash, push: &PushRecord<'_>, other_region: Option<&str>);
    /// Records that the next invalidation may not be applied on other peers.
    fn mark_local_invalidation(&self);
    /// Records that the next invalidation stands in for records that other peers may apply later.
    fn mark_missed_records(&self);
    /// Starts a local change whose record is not queued yet. Returns `true` if the caller must call
    /// [`end_change`](Self::end_change).
    fn begin_change(&self) -> bool;
    /// Ends the change, once its record is queued.
    fn end_change(&self);
    /// Grants or renews a lease. See `Store::keep_lease`.
    fn keep_lease(&self, name: &[u8], lifetime: Option<Duration>)
    -> Result<Duration, LeaseRefused>;
    /// Ends all leases. See `Store::end_leases`.
    fn end_leases(&self);

    /// Removes the snapshot files that a local invalidation has outdated.
    fn void_snapshots(&self);
    /// Returns the tags of a key's entry, if it has one. This does not count as a read.
    fn tags_of(&self, hash: KeyHash, key: &[u8]) -> Option<Vec<u32>>;
    /// Describes a key's entry for a trace. This does not count as a read.
    fn copy_of(&self, key: &[u8]) -> TracedCopy;
    /// Returns `true` if single-key writes of `key` are published.
    fn publishes(&self, key: &[u8]) -> bool;
    /// Increments the handle count, which starts at one. Returns `false` if it has already reached
    /// zero.
    fn add_handle(&self) -> bool;
    /// Decrements the handle count.
    fn drop_handle(&self);
    /// Does at most about a millisecond of maintenance. Returns the delay until the next call.
    fn housekeep(&self) -> Duration;
    /// See [`CacheStats`].
    fn stats(&self) -> CacheStats;
    /// Returns the custom metrics of the layer that is built on this cache.
    fn custom_metrics(&self) -> Vec<Figure>;
    /// Returns the name of the value type, for error messages.
    fn value_type(&self) -> &'static str;
    /// Returns `true` if the cache is not shared with other peers.
    fn is_local(&self) -> bool;
}

impl dyn AnyCache {
    /// Applies an invalidation, soft or hard.
    pub(crate) fn apply_as(&self, soft: bool, invalidation: Invalidation<'_>) {
        if soft {
            self.soften(invalidation);
        } else {
            self.apply(invalidation);
        }
    }
}

/// Runs `invalidate` so that no load carries an old value from one of the `caches` into an entry
/// that it has already invalidated. Only the event loop may call this, or in a standalone mesh the
/// thread that applies the repeats.
pub(super) fn together<'a>(
    caches: impl Iterator<Item = &'a dyn AnyCache>,
    invalidate: impl FnOnce(),
) {
    let _frozen: Vec<_> = caches.map(AnyCache::freeze).collect();
    invalidate();
}

/// A guard held from before a change is applied locally until its record is queued. No consistency
/// token covers the change during that time.
pub(crate) struct ChangeGuard<'a>(Option<&'a dyn AnyCache>);

impl<'a> ChangeGuard<'a> {
    pub(crate) fn begin(cache: &'a dyn AnyCache) -> Self {
        Self(cache.begin_change().then_some(cache))
    }
}

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|cache| cache.end_change());
    }
}

/// Like [`ChangeGuard`], but owns a reference to the cache.
pub(crate) struct OwnedChangeGuard(Option<Arc<dyn AnyCache>>);

impl OwnedChangeGuard {
    pub(crate) fn begin(cache: &Arc<impl AnyCache>) -> Self {
        Self(cache.begin_change().then(|| Arc::clone(cache) as Arc<dyn AnyCache>))
    }
}

impl Drop for OwnedChangeGuard {
    #[inline]
    fn drop(&mut self) {
        self.0.iter().for_each(|cache| cache.end_change());
    }
}
