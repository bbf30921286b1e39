//! Deferred reclamation of unlinked nodes.
//!
//! A shard retires nodes in groups of [`BATCH`]. After all guards held at that time are dropped,
//! the batch moves to the store's [`Garbage`]. If dropping the values only frees memory, later
//! writers free them incrementally. If it runs application code, the batch goes to the drop thread.
//!
//! Readers never free anything, and the writer that runs the collector only moves batches between
//! lists.

use std::ptr::NonNull;
use std::sync::Arc;

use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::Relaxed;
use crate::sync::{Guard, Home, INTERLEAVED, SegQueue, drop_later, quietly, stores_leaving};

use super::node::{Fresh, Node};
use crate::removal::{Listener, Removal, RemovalCause};

/// Number of nodes that are retired together. Larger batches cost less per node, but each of up to
/// 64 shards keeps a partial batch in memory.
const BATCH: usize = if INTERLEAVED { 1 } else { 32 };
/// Lower bound on the drop backlog's limit, regardless of the store's capacity. It exceeds the
/// burst that the collector can release at once, and the number of values that a caller can replace
/// while a destructor waits for a lock that the caller holds.
const LEAVING_MIN: u64 = 1 << 16;
/// Backlog size below which the weight limit is not applied. It only needs to cover one burst.
const LEAVING_WEIGHED_MIN: u64 = 1 << 12;
/// Maximum number of dropped caches whose contents may wait for the drop thread. Exceeding it means
/// that the application keeps creating caches while a destructor blocks.
pub(crate) const STORES_LEAVING_MAX: usize = 1 << 10;

/// An unlinked node that readers may still hold. It must be passed to [`RetiredNodes`], because
/// dropping it leaks the node.
#[must_use = "a retired node is leaked unless it is passed to `RetiredNodes`"]
pub(crate) struct Retired<V>(NonNull<Node<V>>);

// SAFETY: Like `OwnedNode`, this type owns its node, and it never accesses the node.
unsafe impl<V: Send> Send for Retired<V> {}

impl<V> Retired<V> {
    /// # Safety
    /// The pointer must come from `OwnedNode::into_raw`, and the caller must have unlinked it from
    /// the only place where it was shared.
    pub(super) unsafe fn new(node: NonNull<Node<V>>) -> Self {
        Self(node)
    }

    /// # Safety
    /// No reader may still hold the node.
    pub(super) unsafe fn into_fresh(self) -> Fresh<V> {
        // SAFETY: The contract of `new` gives the pointer's origin and unique ownership, and the
        // caller guarantees that no reader remains.
        unsafe { Fresh::from_raw(self.0) }
    }
}

/// A store's removed nodes that no reader can access, and the accounting of its drop backlog.
pub(crate) struct Garbage<V>(Arc<Heap<V>>);

impl<V> Clone for Garbage<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

struct Heap<V> {
    /// Whether values are dropped on the drop thread instead of by writers.
    is_foreign: bool,
    /// Limits on the number and the total weight of values waiting for the drop thread.
    leaving_max: u64,
    leaving_weight_max: Option<u64>,
    listener: Foreign<Listener<V>>,
    home: Home,
    /// Batches for writers to free. Bounded by the number of retired nodes, and so by the number of
    /// insertions.
    batches: SegQueue<Vec<Fresh<V>>>,
    /// The number and the total weight of values waiting for the drop thread.
    leaving: AtomicU64,
    leaving_weight: AtomicU64,
}

/// An application object that, like a value, is dropped on the drop thread.
struct Foreign<T> {
    what: Option<T>,
    leave: fn(T),
}

impl<T> Drop for Foreign<T> {
    fn drop(&mut self) {
        self.what.take().into_iter().for_each(self.leave);
    }
}

/// Removed entries that are passed to the listener when the drop thread drops this batch.
struct Untold<V> {
    nodes: Vec<(Fresh<V>, RemovalCause)>,
    heap: Arc<Heap<V>>,
}

impl<V> Drop for Untold<V> {
    fn drop(&mut self) {
        let Some(listener) = &self.heap.listener.what else { return };
        for (node, cause) in self.nodes.drain(..) {
            let entry = node.as_ref();
            let removal = Removal { key: entry.key(), value: entry.value(), cause };
            quietly(|| listener(&removal));
        }
    }
}

/// An item in the drop thread's queue, which is subtracted from the backlog when it is dropped.
struct Leaving<V, T> {
    what: Option<T>,
    values: u64,
    weight: u64,
    heap: Arc<Heap<V>>,
}

impl<V, T> Drop for Leaving<V, T> {
    fn drop(&mut self) {
        // Update the counters even if the destructor panics.
        quietly(|| self.what = None);
        self.heap.leaving.fetch_sub(self.values, Relaxed);
        self.heap.leaving_weight.fetch_sub(self.weight, Relaxed);
    }
}

impl<V: Send + Sync + 'static> Garbage<V> {
    /// Creates the garbage list for a store with the given `capacity` and `weight_max`.
    ///
    /// `is_foreign` must be `true` if dropping a value runs application code or there is a
    /// `listener`.
    pub(crate) fn new(
        is_foreign: bool,
        (capacity, weight_max): (usize, Option<u64>),
        listener: Option<Listener<V>>,
    ) -> Self {
        Self(Arc::new(Heap {
            is_foreign,
            leaving_max: LEAVING_MIN.max(capacity as u64),
            leaving_weight_max: weight_max,
            listener: Foreign { what: listener, leave: drop_later },
            home: Home::here(),
            batches: SegQueue::new(),
            leaving: AtomicU64::new(0),
            leaving_weight: AtomicU64::new(0),
        }))
    }

    /// Returns `true` if the drop backlog is full because destructors are blocked or slow. Always
    /// returns `true` in a forked child.
    pub(crate) fn is_clogged(&self) -> bool {
        let heap = &*self.0;
        if !heap.home.is_here() {
            return true;
        }
        if !heap.is_foreign {
            return false;
        }
        let (values, weight) = self.leaving();
        let is_heavy = values > LEAVING_WEIGHED_MIN
            && heap.leaving_weight_max.is_some_and(|weight_max| weight > weight_max);
        values > heap.leaving_max || is_heavy || stores_leaving() > STORES_LEAVING_MAX
    }

    /// Returns `true` if the store has a removal listener.
    pub(crate) fn tells(&self) -> bool {
        self.0.listener.what.is_some()
    }

    /// Takes a batch for a writer to free.
    #[inline]
    pub(crate) fn pop(&self) -> Option<Vec<Fresh<V>>> {
        self.0.batches.pop()
    }

    /// Returns the number and the total weight of values waiting for the drop thread.
    pub(crate) fn leaving(&self) -> (u64, u64) {
        (self.0.leaving.load(Relaxed), self.0.leaving_weight.load(Relaxed))
    }

    /// Drops `item`, inline or on the drop thread. It contains `values` values with a total of
    /// `weight`.
    pub(crate) fn discard<T: Send + 'static>(&self, what: T, values: u64, weight: u64) {
        if !self.0.is_foreign {
            return drop(what);
        }
        self.0.leaving.fetch_add(values, Relaxed);
        self.0.leaving_weight.fetch_add(weight, Relaxed);
        let heap = Arc::clone(&self.0);
        drop_later(Leaving { what: Some(what), values, weight, heap });
    }

    fn take(&self, batch: impl ExactSizeIterator<Item = (Fresh<V>, RemovalCause)>, weight: u64) {
        let values = batch.len() as u64;
        if self.tells() {
            let untold = Untold { nodes: batch.collect(), heap: Arc::clone(&self.0) };
            return self.discard(untold, values, weight);
        }
        let batch: Vec<_> = batch.map(|(node, _)| node).collect();
        if self.0.is_foreign {
            self.discard(batch, values, weight);
        } else {
            self.0.batches.push(batch);
        }
    }
}

/// A shard's current batch of retired nodes, and its total weight if entries are weighted.
pub(crate) struct RetiredNodes<V> {
    retired: Vec<(Retired<V>, RemovalCause)>,
    weight: u64,
}

impl<V: Send + Sync + 'static> RetiredNodes<V> {
    pub(crate) const fn new() -> Self {
        Self { retired: Vec::new(), weight: 0 }
    }

    pub(crate) fn push(
        &mut self,
        node: (Retired<V>, RemovalCause),
        weight: u64,
        guard: &Guard,
        garbage: &Garbage<V>,
    ) {
        self.retired.push(node);
        self.weight += weight;
        if self.retired.len() >= BATCH {
            self.hand_over(guard, garbage);
        }
    }

    /// Defers the current batch until all active readers have unpinned.
    pub(crate) fn hand_over(&mut self, guard: &Guard, garbage: &Garbage<V>) {
        if self.retired.is_empty() {
            return;
        }
        let batch = std::mem::replace(&mut self.retired, Vec::with_capacity(BATCH));
        let weight = std::mem::take(&mut self.weight);
        let garbage = garbage.clone();
        guard.defer(move || {
            let free = batch.into_iter();
            // SAFETY: Each node was unlinked before this closure was deferred, and the closure runs
            // only after all guards held at that time are dropped. Guards created later cannot have
            // reached the nodes, which were already unlinked.
            garbage.take(free.map(|(node, cause)| (unsafe { node.into_fresh() }, cause)), weight);
        });
    }
}

impl<V> Drop for RetiredNodes<V> {
    fn drop(&mut self) {
        for (node, _) in self.retired.drain(..) {
            // SAFETY: `RetiredNodes` is dropped only with its table, which is no longer borrowed,
            // so there are no readers.
            drop(unsafe { node.into_fresh() });
        }
    }
}
