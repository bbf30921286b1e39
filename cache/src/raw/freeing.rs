//! Incremental freeing of reclaimed nodes by writers.
//!
//! Each insertion frees one node, so the allocator's per-thread cache can hand the same block to
//! the thread's next insertion, and the number of nodes does not grow while any is ready to be
//! freed. The housekeeper frees the surplus that removals leave.
//!
//! Reclaimed nodes and their values have usually left the CPU cache. A thread therefore takes them
//! from its own list, and prefetches those that it will free next.
//!
//! A list owns its nodes, which no reader can reach. Its lock is never held together with a shard's
//! lock or while a value is dropped.

use std::collections::VecDeque;
use std::mem;

use crossbeam::utils::CachePadded;

use super::node::OwnedNode;
use super::retired::Garbage;
use crate::removal::is_foreign;
use crate::sync::{INTERLEAVED, Mutex, PoisonError};

/// Number of lists. Further threads share them.
const LISTS: usize = if INTERLEAVED { 2 } else { 16 };
/// Number of nodes that are prefetched together. A prefetch stalls the CPU until its address is
/// translated, but several translations proceed in parallel. Larger groups raise tail latency.
const GROUP: usize = if INTERLEAVED { 1 } else { 8 };

/// The nodes that writers are about to free, in one list per thread.
pub(crate) struct FreeLists<V>(Box<[CachePadded<Mutex<FreeList<V>>>; LISTS]>);

struct FreeList<V> {
    /// At most one batch and three groups.
    nodes: VecDeque<OwnedNode<V>>,
    /// Number of nodes to free before the next groups are prefetched.
    until_prefetch: usize,
}

impl<V: Send + Sync + 'static> FreeLists<V> {
    pub(crate) fn new() -> Self {
        Self(Box::new(std::array::from_fn(|_| CachePadded::new(Mutex::new(FreeList::EMPTY)))))
    }

    /// Frees one node, if any is ready. Never waits: if another thread is using the list of
    /// `thread`, the node is left for a later call.
    #[inline(always)]
    pub(crate) fn free_one(&self, thread: usize, garbage: &Garbage<V>) {
        if !garbage.is_freed_by_writers() {
            return;
        }
        let Ok(mut list) = self.0[thread % LISTS].try_lock() else { return };
        let node = list.pop(garbage);
        drop(list);
        node.into_iter().for_each(|node| garbage.free(node));
    }

    /// Frees all nodes that no reader can access.
    pub(crate) fn free_all(&self, garbage: &Garbage<V>) {
        self.drain(garbage, |node| garbage.free(node));
    }

    /// Like [`free_all`](Self::free_all), for the housekeeper, which must not run the application's
    /// destructors. Those go to the drop thread one batch at a time, which bounds its queue.
    pub(crate) fn free_surplus(&self, garbage: &Garbage<V>) {
        if !is_foreign::<V>() {
            self.free_all(garbage);
        } else if garbage.backlog().0 == 0 {
            let mut nodes = Vec::new();
            self.drain(garbage, |node| nodes.push(node));
            garbage.free_later(nodes);
        }
    }

    fn drain(&self, garbage: &Garbage<V>, mut take: impl FnMut(OwnedNode<V>)) {
        for list in self.0.iter() {
            let mut list = list.lock().unwrap_or_else(PoisonError::into_inner);
            let taken = mem::replace(&mut *list, FreeList::EMPTY);
            drop(list);
            taken.nodes.into_iter().for_each(&mut take);
        }
        let mut list = FreeList::EMPTY;
        while let Some(node) = list.pop(garbage) {
            take(node);
        }
    }
}

impl<V: Send + Sync + 'static> FreeList<V> {
    const EMPTY: Self = Self { nodes: VecDeque::new(), until_prefetch: 0 };

    #[inline]
    fn pop(&mut self, garbage: &Garbage<V>) -> Option<OwnedNode<V>> {
        if self.until_prefetch == 0 {
            self.prepare_groups(garbage);
        }
        let node = self.nodes.pop_front()?;
        self.until_prefetch -= 1;
        Some(node)
    }

    /// Refills the list and prefetches in two stages, because a value's address is in its node:
    /// the values and node ends of the second group, and the nodes of the third.
    #[inline(never)]
    fn prepare_groups(&mut self, garbage: &Garbage<V>) {
        while self.nodes.len() < 3 * GROUP
            && let Some(batch) = garbage.pop()
        {
            self.nodes.extend(batch);
        }
        self.until_prefetch = self.nodes.len().min(GROUP);
        for node in self.nodes.iter_mut().skip(GROUP).take(GROUP) {
            node.prefetch_end();
            node.prefetch_value();
        }
        self.nodes.iter().skip(2 * GROUP).take(GROUP).for_each(OwnedNode::prefetch);
    }
}
