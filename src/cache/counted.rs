//! Counted handles, which keep a cache open.
//!
//! Every write and reservation holds a handle, so that it completes in the cache that its namespace
//! refers to. Counting each of them in [`Shared`] would make all writers contend for two counters.
//! Instead, the operations of one thread share a handle whose reference count has its own cache
//! line.

use std::mem;
use std::ops::Deref;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use crossbeam::utils::CachePadded;
use weft_cache::sync::thread_index;

use super::Shared;
use crate::registry::AnyCache as _;

/// Number of per-thread handles. Further threads share them, which only adds contention.
const THREAD_HANDLES: usize = 16;

/// The handles that a [`Cache`](crate::Cache) and its clones own together.
pub(super) struct Handles<V: Clone + Send + Sync + 'static> {
    own: Counted<V>,
    by_thread: [OnceLock<OperationHandle<V>>; THREAD_HANDLES],
}

/// Keeps a cache open until a write or reservation ends, which may happen on any thread.
#[derive(Clone)]
pub(super) struct OperationHandle<V: Clone + Send + Sync + 'static>(Arc<CachePadded<Counted<V>>>);

/// A reference that is counted in `Shared::handles`.
struct Counted<V: Clone + Send + Sync + 'static>(Arc<Shared<V>>);

impl<V: Clone + Send + Sync + 'static> Handles<V> {
    /// Takes over a reference that the caller has already counted in `Shared::handles`.
    pub(super) fn new(shared: Arc<Shared<V>>) -> Self {
        Self { own: Counted(shared), by_thread: [const { OnceLock::new() }; THREAD_HANDLES] }
    }

    /// Returns a handle for an operation that begins on this thread.
    #[inline]
    pub(super) fn for_operation(&self) -> OperationHandle<V> {
        let cell = &self.by_thread[thread_index() % THREAD_HANDLES];
        cell.get().cloned().unwrap_or_else(|| self.initialize(cell))
    }

    #[cold]
    fn initialize(&self, cell: &OnceLock<OperationHandle<V>>) -> OperationHandle<V> {
        let create = || OperationHandle(Arc::new(CachePadded::new(self.own.clone())));
        // A forked child must not wait for a thread that was initialising the cell during the fork.
        if self.own.0.store.is_here() { cell.get_or_init(create).clone() } else { create() }
    }
}

impl<V: Clone + Send + Sync + 'static> Deref for OperationHandle<V> {
    type Target = Arc<Shared<V>>;

    fn deref(&self) -> &Arc<Shared<V>> {
        &self.0.0
    }
}

impl<V: Clone + Send + Sync + 'static> Clone for Counted<V> {
    fn clone(&self) -> Self {
        // Relaxed: `self` keeps the count above zero.
        self.0.handles.fetch_add(1, Relaxed);
        Self(Arc::clone(&self.0))
    }
}

impl<V: Clone + Send + Sync + 'static> Drop for Counted<V> {
    fn drop(&mut self) {
        self.0.drop_handle();
        if !self.0.store.is_here() {
            // In a forked child the state may be partially updated, so leak it instead of running
            // its destructor.
            mem::forget(Arc::clone(&self.0));
        }
    }
}
