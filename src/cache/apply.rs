//! Applies an invalidation to a cache's table, and queues its [repeat](crate::registry::Repeats).

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_cache::sync::woken;
use weft_proto::id::KeyHash;

use super::Shared;
use super::handle::Cache;
use crate::bugs::StalenessBug;
use crate::registry::{Invalidation, REPEAT_SLOT, Repeats};

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    #[inline]
    pub(super) fn remove(&self, invalidation: Invalidation<'_>) {
        match invalidation {
            Invalidation::Keys(hashes) => self.store.apply(hashes),
            Invalidation::Group(hashes) => self.store.remove_all(hashes),
            Invalidation::Loaded(hashes) => {
                hashes.iter().for_each(|&hash| self.store.remove_unless_written(KeyHash(hash)));
            }
            Invalidation::Tag(tag) => self.store.remove_tag(self.tag(tag)),
            Invalidation::Cascade(hash) => {
                self.store.cascade(hash, self.publisher.dependents(hash));
            }
            Invalidation::Lease(name) => self.store.end_lease(name),
            Invalidation::Prefix(prefix) => self.store.remove_prefix(prefix),
            Invalidation::Pattern(pattern) => self.store.remove_pattern(pattern),
            Invalidation::Shards(shards) => self.store.flush(shards),
        }
    }

    pub(super) fn mark_stale(&self, invalidation: Invalidation<'_>) {
        match invalidation {
            Invalidation::Keys(hashes) | Invalidation::Group(hashes) => self.store.soften(hashes),
            Invalidation::Loaded(_) => self.remove(invalidation),
            Invalidation::Tag(tag) => self.store.soften_tag(self.tag(tag)),
            Invalidation::Cascade(hash) => {
                self.store.soften_cascade(hash, self.publisher.dependents(hash));
            }
            Invalidation::Prefix(prefix) => self.store.soften_prefix(prefix),
            Invalidation::Pattern(pattern) => self.store.soften_pattern(pattern),
            // The end of a lease is never soft.
            Invalidation::Lease(name) => self.store.end_lease(name),
            // The only soft invalidation of hash shards is that of the whole namespace.
            Invalidation::Shards(_) => self.store.soften_all(),
        }
    }

    /// Returns the queue of repeats, unless there is none or nothing will drain it.
    #[inline]
    pub(super) fn active_repeats(&self) -> Option<&Repeats> {
        // A peer with a pending repeat answers no other peer's load.
        let is_wanted = |it: &&Repeats| it.is_strict() || !self.shares_loads.load(Relaxed);
        self.repeats
            .as_deref()
            .filter(|it| is_wanted(it) && self.store.is_here() && !self.is_stopped())
    }

    /// Queues the repeat of an invalidation that has been applied, and returns when it is due.
    #[inline]
    pub(super) fn repeat_later(&self, soft: bool, invalidation: Invalidation<'_>) -> Option<u64> {
        let due = self.active_repeats()?.push(&self.registry.time(), soft, invalidation);
        if self.registry.schedule_repeat(due) {
            self.publisher.wake();
        }
        Some(due)
    }

    fn has_strict_repeats(&self) -> bool {
        self.repeats.as_deref().is_some_and(Repeats::is_strict)
    }

    /// Queues the repeat of the keys of a write or a push.
    ///
    /// By default it spares their values. It is still needed, because those may be evicted or
    /// invalidated while the database's replicas lag.
    #[inline]
    pub(super) fn repeat_written(&self, hashes: &[u64]) {
        let invalidation = match hashes {
            _ if StalenessBug::ForgetsWrittenKeys.is_injected() => return,
            _ if !self.has_strict_repeats() => Invalidation::Loaded(hashes),
            [_] => Invalidation::Keys(hashes),
            _ => Invalidation::Group(hashes),
        };
        self.repeat_later(false, invalidation);
    }

    /// With strict repeats, queues a clear in place of those of the records that preceded this cache.
    pub(super) fn begin_repeating(&self) {
        if !self.has_strict_repeats() {
            return;
        }
        if !self.registry.mailbox().has_loop() {
            // A standalone mesh has missed nothing.
            self.observe_reads();
        } else if !StalenessBug::NoInitialClear.is_injected()
            && let Some(due) = self.repeat_later(false, Invalidation::ALL)
        {
            self.registry.begin_repeating(due);
        }
    }

    /// Removes the entries with these hashes, but lets loads of uncached keys through.
    pub(super) fn remove_unfenced(&self, hashes: &[u64]) {
        let mut cached = self.cached_hashes();
        cached.retain(|hash| hashes.contains(hash));
        self.store.apply(&cached);
    }

    pub(super) fn cached_hashes(&self) -> Vec<u64> {
        let (mut cached, mut cursor) = (Vec::new(), Some(0));
        while let Some(from) = cursor {
            cursor = self.store.scan(from, |entry| cached.push(self.hash(entry.key()).0));
        }
        cached
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Waits for the pending repeats that empty the cache, which would undo a warm-up.
    #[doc(hidden)]
    pub async fn wait_for_pending_clears(&self) {
        let repeats = self.shared.active_repeats().filter(|repeats| repeats.is_strict());
        let Some(due) = repeats.and_then(Repeats::last_clear) else { return };
        let time = self.registry().time();
        let remaining = Duration::from_nanos(due.saturating_sub(time.now().as_nanos()));
        // A timer ends by closing its channel.
        let _ = woken(self.registry().mailbox().timer(&time, remaining + REPEAT_SLOT)).await;
    }
}
