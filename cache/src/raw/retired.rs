//! Deferred reclamation of unlinked nodes.
//!
//! A shard retires nodes in groups of [`BATCH`]. After all guards held at that time are dropped,
//! the batch moves to the store's [`Garbage`]. If dropping the values only frees memory, later
//! writers free them incrementally. If it runs application code, the batch goes to the drop thread.
//!
//! Readers never free anything, and the writer that runs the collector only moves batches between
//! lists.

use std::iter;
use std::ptr::NonNull;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::Relaxed;
use crate::sync::{
    Guard, Home, INTERLEAVED, SegQueue, drop_later, drop_store_later, quietly, stores_leaving,
};

use super::node::{Node, OwnedNode};
use super::prefetch::{LINE_BYTES, prefetch_for_write};
use crate::removal::{Listener, Removal, RemovalCause, is_foreign};

/// Number of nodes that are retired together. Larger batches cost less per node, but each of up to
/// 64 shards keeps a partial batch in memory.
const BATCH: usize = if INTERLEAVED { 1 } else { 32 };
/// Lower bound on the drop backlog's limit, regardless of the store's capacity. It exceeds the
/// burst that the collector can release at once, and the number of values that a caller can replace
/// while a destructor waits for a lock that the caller holds.
const BACKLOG_MIN: u64 = 1 << 16;
/// Backlog size below which the weight limit is not applied. It only needs to cover one burst.
const WEIGHTED_BACKLOG_MIN: u64 = 1 << 12;
/// Maximum number of dropped caches whose contents may wait for the drop thread. Exceeding it means
/// that the application keeps creating caches while a destructor blocks.
pub(crate) const STORE_BACKLOG_MAX: usize = 1 << 10;

/// The causes of removal, in the order of their discriminants.
const CAUSES: [RemovalCause; 4] = {
    use RemovalCause::{Evicted, Expired, Invalidated, Replaced};
    [Expired, Evicted, Invalidated, Replaced]
};
/// Bits of a node's address that alignment leaves zero.
const CAUSE_MASK: usize = CAUSES.len() - 1;

/// An unlinked node that readers may still hold. It must be passed to [`RetiredNodes`], because
/// dropping it leaks the node.
#[must_use = "a retired node is leaked unless it is passed to `RetiredNodes`"]
pub(crate) struct Retired<V>(
    /// The bits of [`CAUSE_MASK`] hold the cause, which halves the memory of a batch.
    NonNull<Node<V>>,
);

// SAFETY: Like `OwnedNode`, this type owns its node, and it never accesses the node.
unsafe impl<V: Send> Send for Retired<V> {}

impl<V> Retired<V> {
    /// # Safety
    /// The pointer must come from `OwnedNode::into_raw`, and the caller must have unlinked it from
    /// the only place where new readers could find it.
    pub(super) unsafe fn new(node: NonNull<Node<V>>) -> Self {
        Self(node)
    }

    #[inline]
    fn with_cause(self, cause: RemovalCause) -> Self {
        debug_assert_eq!(CAUSES[cause as usize], cause);
        Self(self.0.map_addr(|addr| addr | cause as usize & CAUSE_MASK))
    }

    fn cause(&self) -> RemovalCause {
        CAUSES[self.0.addr().get() & CAUSE_MASK]
    }

    /// # Safety
    /// No reader may still hold the node.
    pub(super) unsafe fn into_owned(self) -> OwnedNode<V> {
        const { assert!(align_of::<Node<V>>() > CAUSE_MASK) };
        // SAFETY: The subtraction restores the pointer of `new`, whose contract gives its origin
        // and unique ownership. The caller guarantees that no reader remains.
        unsafe { OwnedNode::from_raw(self.0.byte_sub(self.cause() as usize)) }
    }
}

/// A store's removed nodes that no reader can access, and the accounting of its drop backlog.
pub(crate) struct Garbage<V>(Arc<GarbageInner<V>>);

impl<V> Clone for Garbage<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

struct GarbageInner<V> {
    /// Whether values are dropped on the drop thread instead of by writers.
    is_foreign: bool,
    /// Limits on the number and the total weight of values waiting for the drop thread.
    backlog_max: u64,
    backlog_weight_max: Option<u64>,
    listener: DeferredDrop<Listener<V>>,
    home: Home,
    /// Batches for writers to free. Bounded by the number of retired nodes, and so by the number of
    /// insertions.
    batches: DeferredDrop<SegQueue<Vec<OwnedNode<V>>>>,
    /// The number and the total weight of values waiting for the drop thread.
    backlog: AtomicU64,
    backlog_weight: AtomicU64,
    /// The weight of the flushed nodes that are neither freed nor waiting for the drop thread.
    retired_weight: AtomicU64,
    /// Signals that `backlog_weight` has fallen.
    dropped: (Mutex<()>, Condvar),
}

/// An application object that, like a value, is dropped on the drop thread.
struct DeferredDrop<T> {
    item: Option<T>,
    dispose: fn(T),
}

impl<T> Drop for DeferredDrop<T> {
    fn drop(&mut self) {
        self.item.take().into_iter().for_each(self.dispose);
    }
}

/// Removed entries that are passed to the listener when the drop thread drops this batch.
struct Notifications<V> {
    nodes: Vec<(OwnedNode<V>, RemovalCause)>,
    inner: Arc<GarbageInner<V>>,
}

impl<V> Drop for Notifications<V> {
    fn drop(&mut self) {
        let Some(listener) = &self.inner.listener.item else { return };
        for (node, cause) in self.nodes.drain(..) {
            let entry = node.as_ref();
            let removal = Removal { key: entry.key(), value: entry.value(), cause };
            quietly(|| listener(&removal));
        }
    }
}

/// Nodes that have left the CPU cache. Dropping them one by one would wait for each miss in turn.
struct ColdNodes<V: 'static>(Vec<OwnedNode<V>>);

impl<V: 'static> Drop for ColdNodes<V> {
    fn drop(&mut self) {
        self.0.iter().for_each(OwnedNode::prefetch);
        self.0.iter_mut().for_each(OwnedNode::prefetch_value);
    }
}

/// An item in the drop thread's queue, which is subtracted from the backlog when it is dropped.
struct QueuedDrop<V, T> {
    item: Option<T>,
    values: u64,
    weight: u64,
    inner: Arc<GarbageInner<V>>,
}

impl<V, T> Drop for QueuedDrop<V, T> {
    fn drop(&mut self) {
        // Update the counters even if the destructor panics.
        quietly(|| self.item = None);
        self.inner.backlog.fetch_sub(self.values, Relaxed);
        self.inner.backlog_weight.fetch_sub(self.weight, Relaxed);
        if self.weight > 0 {
            self.inner.dropped.1.notify_all();
        }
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
        Self(Arc::new(GarbageInner {
            is_foreign,
            backlog_max: BACKLOG_MIN.max(capacity as u64),
            backlog_weight_max: weight_max,
            listener: DeferredDrop { item: listener, dispose: drop_later },
            home: Home::here(),
            batches: DeferredDrop { item: Some(SegQueue::new()), dispose: dispose_of_batches },
            backlog: AtomicU64::new(0),
            backlog_weight: AtomicU64::new(0),
            retired_weight: AtomicU64::new(0),
            dropped: Default::default(),
        }))
    }

    /// Returns `true` if the drop backlog is full because destructors are blocked or slow. Always
    /// returns `true` in a forked child.
    pub(crate) fn is_clogged(&self) -> bool {
        let inner = &*self.0;
        if !inner.home.is_here() {
            return true;
        }
        if !inner.is_foreign {
            return false;
        }
        let (values, weight) = self.backlog();
        let is_heavy = values > WEIGHTED_BACKLOG_MIN
            && inner.backlog_weight_max.is_some_and(|weight_max| weight > weight_max);
        values > inner.backlog_max || is_heavy || stores_leaving() > STORE_BACKLOG_MAX
    }

    /// Returns `true` if the store has a removal listener.
    pub(crate) fn has_listener(&self) -> bool {
        self.0.listener.item.is_some()
    }

    #[inline]
    pub(super) fn is_freed_by_writers(&self) -> bool {
        !self.0.is_foreign
    }

    /// Takes a batch for a writer to free.
    pub(super) fn pop(&self) -> Option<Vec<OwnedNode<V>>> {
        self.0.batches.item.as_ref()?.pop()
    }

    /// Frees a node from [`pop`](Self::pop).
    #[inline]
    pub(super) fn free(&self, node: OwnedNode<V>) {
        let weight = node.as_ref().weight();
        drop(node);
        if weight > 0 {
            self.0.retired_weight.fetch_sub(weight.into(), Relaxed);
        }
    }

    /// Sends nodes from [`pop`](Self::pop) to the drop thread.
    pub(super) fn free_later(&self, nodes: Vec<OwnedNode<V>>) {
        if !nodes.is_empty() {
            let (values, weights) = (nodes.len(), nodes.iter().map(|it| it.as_ref().weight()));
            let weight = weights.map(u64::from).sum();
            self.0.retired_weight.fetch_sub(weight, Relaxed);
            self.queue(nodes, values as u64, weight);
        }
    }

    /// Returns the weight of the values that await dropping, apart from the shards' partial batches.
    pub(crate) fn unfreed_weight(&self) -> u64 {
        self.0.retired_weight.load(Relaxed) + self.0.backlog_weight.load(Relaxed)
    }

    /// Waits until the drop thread has brought the [unfreed weight](Self::unfreed_weight) down to
    /// `weight`, or for `timeout`.
    pub(crate) fn await_drops(&self, weight: u64, timeout: Duration) {
        // A forked child has no drop thread, and may have inherited the lock.
        if self.0.home.is_here() {
            let (lock, dropped) = &self.0.dropped;
            let guard = lock.lock().unwrap_or_else(PoisonError::into_inner);
            drop(dropped.wait_timeout_while(guard, timeout, |()| self.unfreed_weight() > weight));
        }
    }

    /// Returns the number and the total weight of values waiting for the drop thread.
    pub(crate) fn backlog(&self) -> (u64, u64) {
        (self.0.backlog.load(Relaxed), self.0.backlog_weight.load(Relaxed))
    }

    /// Drops `item`, inline or on the drop thread. It contains `values` values with a total of
    /// `weight`.
    pub(crate) fn discard<T: Send + 'static>(&self, item: T, values: u64, weight: u64) {
        if self.0.is_foreign {
            self.queue(item, values, weight);
        } else {
            drop(item);
        }
    }

    fn queue<T: Send + 'static>(&self, item: T, values: u64, weight: u64) {
        self.0.backlog.fetch_add(values, Relaxed);
        self.0.backlog_weight.fetch_add(weight, Relaxed);
        let inner = Arc::clone(&self.0);
        drop_later(QueuedDrop { item: Some(item), values, weight, inner });
    }

    fn reclaim(
        &self,
        batch: impl ExactSizeIterator<Item = (OwnedNode<V>, RemovalCause)>,
        weight: u64,
    ) {
        let values = batch.len() as u64;
        if self.0.is_foreign && weight > 0 {
            self.0.retired_weight.fetch_sub(weight, Relaxed);
        }
        if self.has_listener() {
            let notifications =
                Notifications { nodes: batch.collect(), inner: Arc::clone(&self.0) };
            return self.discard(notifications, values, weight);
        }
        let batch: Vec<_> = batch.map(|(node, _)| node).collect();
        if self.0.is_foreign {
            self.discard(ColdNodes(batch), values, weight);
        } else if let Some(batches) = &self.0.batches.item {
            batches.push(batch);
        }
    }
}

/// Drops what a store's writers have left. Any thread may be collecting, including the event loop,
/// so destructors that writers were allowed to run go to the drop thread.
fn dispose_of_batches<V: Send + 'static>(batches: SegQueue<Vec<OwnedNode<V>>>) {
    if is_foreign::<V>() && stores_leaving() <= STORE_BACKLOG_MAX {
        let left: Vec<_> = iter::from_fn(|| batches.pop()).collect();
        if !left.is_empty() {
            drop_store_later(left);
        }
    }
}

/// A shard's current batch of retired nodes, and its total weight if entries are weighted.
pub(crate) struct RetiredNodes<V> {
    retired: Vec<Retired<V>>,
    weight: u64,
}

impl<V: Send + Sync + 'static> RetiredNodes<V> {
    pub(crate) const fn new() -> Self {
        Self { retired: Vec::new(), weight: 0 }
    }

    /// Prefetches the memory that the next [`push`](Self::push) writes.
    pub(crate) fn prefetch(&self) {
        prefetch_for_write(self.retired.as_ptr_range().end);
    }

    #[inline]
    pub(crate) fn push(
        &mut self,
        (node, cause): (Retired<V>, RemovalCause),
        weight: u64,
        guard: &Guard,
        garbage: &Garbage<V>,
    ) {
        self.retired.push(node.with_cause(cause));
        // A new batch is rarely in the CPU cache, and a store that misses stalls the next removal.
        prefetch_for_write(self.retired.as_ptr_range().end.wrapping_byte_add(LINE_BYTES));
        self.weight += weight;
        if self.retired.len() >= BATCH {
            self.flush(guard, garbage);
        }
    }

    /// Defers the current batch until all active readers have unpinned. The caller must call
    /// [`Guard::collect_if_due`] after unlocking the shard.
    #[inline(never)]
    pub(crate) fn flush(&mut self, guard: &Guard, garbage: &Garbage<V>) {
        if self.retired.is_empty() {
            return;
        }
        let batch = std::mem::replace(&mut self.retired, Vec::with_capacity(BATCH));
        self.prefetch();
        let weight = std::mem::take(&mut self.weight);
        if weight > 0 {
            garbage.0.retired_weight.fetch_add(weight, Relaxed);
        }
        let garbage = garbage.clone();
        guard.defer_without_collecting(move || {
            let nodes = batch.into_iter().map(|node| {
                let cause = node.cause();
                // SAFETY: Each node was unlinked before this closure was deferred, and the closure
                // runs only after all guards held at that time are dropped. Guards created later
                // cannot have reached the nodes, which were already unlinked.
                (unsafe { node.into_owned() }, cause)
            });
            garbage.reclaim(nodes, weight);
        });
    }
}

impl<V> Drop for RetiredNodes<V> {
    fn drop(&mut self) {
        for node in self.retired.drain(..) {
            // SAFETY: `RetiredNodes` is dropped only with its table, which is no longer borrowed,
            // so there are no readers.
            drop(unsafe { node.into_owned() });
        }
    }
}
