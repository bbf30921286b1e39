//! Ownership of application values until the cache stores or rejects them.
//!
//! A value's `Drop` may run application code that needs a lock the caller holds. A call that takes
//! a value therefore wraps it first, so that it is dropped on the drop thread however the call
//! ends, including by a panic.
//!
//! When the drop thread's backlog is full, nothing is stored and the caller drops the value itself.
//! [`Held`] makes that the last step of the call, after all other work is complete.

use std::mem;

use super::{Shards, Store, lock};
use crate::error::NotStored;
use crate::raw::{Bucket, Fresh, Garbage, STORES_LEAVING_MAX, Zeroed};
use crate::settings::Weigher;
use crate::sync::{ask_again_for_threads, drop_store_later, quietly, stores_leaving};

/// Entries that whoever drops a cache frees himself, where that runs no code of the application: a
/// tenth of a millisecond's work. He may be the mesh's loop.
const RETIRED_AT_ONCE_MAX: usize = 1 << 10;

/// A value on its way into a cache. If it is not stored, its `Drop` runs on the thread for that.
#[must_use = "the value has not been stored yet"]
pub(super) struct Given<'a, V: Send + Sync + 'static> {
    value: Option<V>,
    /// What it weighs, once that is known.
    pub(super) weight: u32,
    garbage: &'a Garbage<V>,
}

impl<'a, V: Send + Sync + 'static> Given<'a, V> {
    pub(super) fn new(value: V, garbage: &'a Garbage<V>) -> Self {
        Self { value: Some(value), weight: 0, garbage }
    }

    /// The value, to be looked at.
    pub(super) fn value(&self) -> &V {
        self.value.as_ref().expect("invariant: it is there until it is taken")
    }

    /// The value, for who sees to it from now on.
    pub(super) fn take(mut self) -> V {
        self.value.take().expect("invariant: it is there until it is taken")
    }
}

impl<V: Send + Sync + 'static> Drop for Given<'_, V> {
    fn drop(&mut self) {
        if let Some(value) = self.value.take() {
            self.garbage.discard(value, 1, self.weight.into());
        }
    }
}

/// Owns a loaded or rejected value that is not being stored.
///
/// Dropping it sends the value to the drop thread, or drops the value in place if that thread's
/// backlog is full. It should therefore be the last thing that a call drops.
pub struct Held<V: Send + Sync + 'static> {
    value: Option<V>,
    garbage: Garbage<V>,
}

impl<V: Send + Sync + 'static> Held<V> {
    /// Returns a reference to the value.
    pub fn value(&self) -> &V {
        self.value.as_ref().expect("invariant: it is there until it is taken")
    }

    /// Returns the value, transferring ownership to the caller.
    pub fn into_value(mut self) -> V {
        self.value.take().expect("invariant: it is there until it is taken")
    }
}

impl<V: Send + Sync + 'static> Drop for Held<V> {
    fn drop(&mut self) {
        let Some(value) = self.value.take() else { return };
        if self.garbage.is_clogged() {
            ask_again_for_threads();
            quietly(|| drop(value));
        } else {
            self.garbage.discard(value, 1, 0);
        }
    }
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Returns `true` if too many values are waiting to be dropped. The caller must then store
    /// nothing. See [`Held`].
    pub fn is_clogged(&self) -> bool {
        self.garbage.is_clogged()
    }

    /// Wraps a value that will not be stored, so that it is dropped safely.
    pub fn hold(&self, value: V) -> Held<V> {
        Held { value: Some(value), garbage: self.garbage.clone() }
    }

    /// Sees to a node that was overtaken on its way in.
    pub(super) fn overtook(&self, node: Fresh<V>, weight: u32) -> NotStored {
        self.garbage.discard(node, 1, weight.into());
        NotStored::Overtaken
    }

    /// Sends the store's application values and large allocations to the drop thread. Call this
    /// when dropping the store, which may happen on any thread.
    pub fn retire(&mut self) {
        if self.garbage.tells() {
            // What went before is told of.
            self.free();
        }
        let weigher = self.settings.weigher.take();
        let is_plain = !self.settings.is_foreign && weigher.is_none();
        // Where another cache's values hold that thread up, memory does not wait for them without end.
        if is_plain && (self.len() <= RETIRED_AT_ONCE_MAX || stores_leaving() > STORES_LEAVING_MAX)
        {
            return;
        }
        let (buckets, shards) = (mem::take(&mut self.buckets), mem::take(&mut self.shards));
        drop_store_later(Contents { buckets, shards, _weigher: weigher });
    }
}

/// What a dropped store held of the application.
struct Contents<V> {
    buckets: Zeroed<Bucket<V>>,
    shards: Shards<V>,
    _weigher: Option<(Weigher<V>, u64)>,
}

impl<V> Drop for Contents<V> {
    fn drop(&mut self) {
        free_entries(&mut self.buckets, &self.shards);
    }
}

impl<V> Drop for Store<V> {
    fn drop(&mut self) {
        free_entries(&mut self.buckets, &self.shards);
    }
}

/// Frees what is in the table of a store that is dropped.
fn free_entries<V>(buckets: &mut [Bucket<V>], shards: &Shards<V>) {
    let stride = buckets.len() / shards.len().max(1);
    for (number, shard) in shards.iter().enumerate() {
        // Where nothing is, nothing is looked at: that would take memory.
        if !lock(shard).is_empty() {
            buckets[number * stride..][..stride].iter_mut().for_each(Bucket::free);
        }
    }
}
