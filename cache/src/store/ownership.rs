//! Ownership of application values until the cache stores or rejects them.
//!
//! A value's `Drop` may run application code that needs a lock the caller holds. A call that takes
//! a value therefore wraps it first, so that it is dropped on the drop thread however the call
//! ends, including by a panic.
//!
//! When the drop thread's backlog is full, nothing is stored and the caller waits for the drop.
//! [`Held`] makes that the last step of the call, after all other work is complete.

use std::mem;

use super::{Shards, Store};
use crate::error::NotStored;
use crate::raw::{Arrays, FreeLists, Garbage, OwnedNode, STORE_BACKLOG_MAX};
use crate::removal::is_foreign;
use crate::settings::Weigher;
use crate::sync::{ask_again_for_threads, drop_rejected, drop_store_later, stores_leaving};

/// Maximum number of entries that are freed inline when a cache is dropped, if that runs no
/// application code. Takes about 0.1 ms, which matters because the caller may be the event loop.
const INLINE_FREE_MAX: usize = 1 << 10;

/// A value that is being inserted. If it is not stored, it is dropped on the drop thread.
#[must_use = "the value has not been stored yet"]
pub(super) struct Incoming<'a, V: Send + Sync + 'static> {
    value: Option<V>,
    /// The value's weight, or 0 until it has been weighed.
    pub(super) weight: u32,
    garbage: &'a Garbage<V>,
}

impl<'a, V: Send + Sync + 'static> Incoming<'a, V> {
    pub(super) fn new(value: V, garbage: &'a Garbage<V>) -> Self {
        Self { value: Some(value), weight: 0, garbage }
    }

    pub(super) fn value(&self) -> &V {
        self.value.as_ref().expect("invariant: value is present until taken")
    }

    /// Returns the value. The caller becomes responsible for dropping it safely.
    pub(super) fn take(mut self) -> V {
        self.value.take().expect("invariant: value is present until taken")
    }
}

impl<V: Send + Sync + 'static> Drop for Incoming<'_, V> {
    fn drop(&mut self) {
        if let Some(value) = self.value.take() {
            self.garbage.discard(value, 1, self.weight.into());
        }
    }
}

/// Owns a loaded or rejected value that is not being stored.
///
/// Dropping it sends the value to the drop thread, or waits for another to drop it if that thread's
/// backlog is full. It should therefore be the last thing that a call drops.
pub struct Held<V: Send + Sync + 'static> {
    value: Option<V>,
    garbage: Garbage<V>,
}

impl<V: Send + Sync + 'static> Held<V> {
    /// Returns a reference to the value.
    pub fn value(&self) -> &V {
        self.value.as_ref().expect("invariant: value is present until taken")
    }

    /// Returns the value, transferring ownership to the caller.
    pub fn into_value(mut self) -> V {
        self.value.take().expect("invariant: value is present until taken")
    }
}

impl<V: Send + Sync + 'static> Drop for Held<V> {
    fn drop(&mut self) {
        let Some(value) = self.value.take() else { return };
        if self.garbage.is_clogged() {
            ask_again_for_threads();
            drop_rejected(value);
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

    /// Discards a node that was overtaken before it could be stored, and returns the error to
    /// report.
    pub(super) fn reject_overtaken(&self, node: OwnedNode<V>, weight: u32) -> NotStored {
        self.garbage.discard(node, 1, weight.into());
        NotStored::Overtaken
    }

    /// Sends the store's application values and large allocations to the drop thread. Call this
    /// when dropping the store, which may happen on any thread.
    pub fn retire(&mut self) {
        if self.garbage.has_listener() {
            // Notify the listener of earlier removals.
            self.free();
        }
        let weigher = self.settings.weigher.take();
        let is_plain = !self.settings.is_foreign && weigher.is_none();
        // Writers may have been allowed to run a destructor that the event loop must not.
        let is_cheap = !is_foreign::<V>() && self.len() <= INLINE_FREE_MAX;
        // Free inline if another cache's destructors are blocking the drop thread, so that memory
        // is not held indefinitely.
        if is_plain && (is_cheap || stores_leaving() > STORE_BACKLOG_MAX) {
            return;
        }
        let (_arrays, _shards) = (self.table.take(), mem::take(&mut self.shards));
        let _free_lists = mem::replace(&mut self.free_lists, FreeLists::new());
        drop_store_later(Contents { _arrays, _shards, _free_lists, _weigher: weigher });
    }
}

/// The parts of a dropped store that may own application values.
struct Contents<V> {
    _arrays: Option<Arrays<V>>,
    _shards: Shards<V>,
    _free_lists: FreeLists<V>,
    _weigher: Option<(Weigher<V>, u64)>,
}
