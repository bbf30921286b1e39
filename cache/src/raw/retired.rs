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

/// Nodes that wait together: the more, the less each costs; what waits is memory, 64 shards of it.
const BATCH: usize = if INTERLEAVED { 1 } else { 32 };
/// Values that may wait to be dropped, whatever a store holds: more than come at once when the
/// collector lets go of what it held back, and what a caller can replace while the application's
/// `Drop` waits for a lock of his.
const LEAVING_MIN: u64 = 1 << 16;
/// The same where values have a weight, and their sum is the limit: only what can come at once.
const LEAVING_WEIGHED_MIN: u64 = 1 << 12;
/// Dropped caches that may wait with all they held. With more, the application goes on making caches
/// while its values' `Drop` blocks.
pub(crate) const STORES_LEAVING_MAX: usize = 1 << 10;

/// A node that was taken out of its slot. Readers may still hold it. To be given to
/// [`RetiredNodes`]; dropping it leaks it.
#[must_use = "a retired node is leaked unless `RetiredNodes` gets it"]
pub(crate) struct Retired<V>(NonNull<Node<V>>);

// SAFETY: it is an owner like `Fresh`, and does not even read.
unsafe impl<V: Send> Send for Retired<V> {}

impl<V> Retired<V> {
    /// # Safety
    /// The node came from `Fresh::into_raw`, and was taken out of the only place where it was
    /// shared, by the caller.
    pub(super) unsafe fn new(node: NonNull<Node<V>>) -> Self {
        Self(node)
    }

    /// # Safety
    /// No reader can hold the node any more.
    pub(super) unsafe fn into_fresh(self) -> Fresh<V> {
        // SAFETY: the caller's promise, and `new`'s.
        unsafe { Fresh::from_raw(self.0) }
    }
}

/// What was taken out of one store and can be freed.
pub(crate) struct Garbage<V>(Arc<Heap<V>>);

impl<V> Clone for Garbage<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

struct Heap<V> {
    /// Whether values are dropped by the thread for it, and not by writers.
    is_foreign: bool,
    /// Values that may wait for that thread, and what they may weigh together.
    leaving_max: u64,
    leaving_weight_max: Option<u64>,
    /// Told of what goes.
    listener: Foreign<Listener<V>>,
    home: Home,
    /// For writers to free. Its size is bounded by what was retired, hence by what was stored.
    batches: SegQueue<Vec<Fresh<V>>>,
    /// Values on their way to the dropping thread, and what they weigh.
    leaving: AtomicU64,
    leaving_weight: AtomicU64,
}

/// Something of the application's, which is dropped as its values are.
struct Foreign<T> {
    what: Option<T>,
    leave: fn(T),
}

impl<T> Drop for Foreign<T> {
    fn drop(&mut self) {
        self.what.take().into_iter().for_each(self.leave);
    }
}

/// Entries that the listener is to be told of, by the thread that drops them.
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

/// Something on its way to the dropping thread.
struct Leaving<V, T> {
    what: Option<T>,
    values: u64,
    weight: u64,
    heap: Arc<Heap<V>>,
}

impl<V, T> Drop for Leaving<V, T> {
    fn drop(&mut self) {
        // A panic must not keep it from being counted.
        quietly(|| self.what = None);
        self.heap.leaving.fetch_sub(self.values, Relaxed);
        self.heap.leaving_weight.fetch_sub(self.weight, Relaxed);
    }
}

impl<V: Send + Sync + 'static> Garbage<V> {
    /// `is_foreign`: whether to drop a value runs code of the application, or there is a `listener`. `capacity` and
    /// `weight_max` are what the store may hold.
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

    /// Whether too many values wait for the dropping thread: the application's `Drop` blocks, or is slow.
    /// In a fork it is always so.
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

    /// Whether somebody is told of what goes.
    pub(crate) fn tells(&self) -> bool {
        self.0.listener.what.is_some()
    }

    /// What writers are to free.
    #[inline]
    pub(crate) fn pop(&self) -> Option<Vec<Fresh<V>>> {
        self.0.batches.pop()
    }

    /// How many values wait for the dropping thread, and what they weigh.
    pub(crate) fn leaving(&self) -> (u64, u64) {
        (self.0.leaving.load(Relaxed), self.0.leaving_weight.load(Relaxed))
    }

    /// Drops something that holds `values` values of this weight, or has it dropped.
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

/// What one shard retired and has not handed over, and what that weighs, where it is known.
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

    /// Starts the waiting for all that is here.
    pub(crate) fn hand_over(&mut self, guard: &Guard, garbage: &Garbage<V>) {
        if self.retired.is_empty() {
            return;
        }
        let batch = std::mem::replace(&mut self.retired, Vec::with_capacity(BATCH));
        let weight = std::mem::take(&mut self.weight);
        let garbage = garbage.clone();
        guard.defer(move || {
            let free = batch.into_iter();
            // SAFETY: each was retired before this closure was deferred, and closures run when all
            // guards of that moment are gone. Guards taken later can't have found the nodes, which
            // were out of their slots by then.
            garbage.take(free.map(|(node, cause)| (unsafe { node.into_fresh() }, cause)), weight);
        });
    }
}

impl<V> Drop for RetiredNodes<V> {
    fn drop(&mut self) {
        for (node, _) in self.retired.drain(..) {
            // SAFETY: they are dropped with its table, which nobody borrows any more, so nobody
            // reads either.
            drop(unsafe { node.into_fresh() });
        }
    }
}
