//! Epoch-based memory reclamation with asymmetric fences.
//!
//! The scheme is crossbeam's, with the cost moved from readers to collectors. A reader announces
//! its epoch in its own slot and then reads the table. Most processors can reorder that read before
//! the write unless a fence separates them, and a fence costs as much as the rest of a hit. Readers
//! therefore omit it. A collector, which runs once per thousand removals, makes the system run a
//! fence on every processor that is running this process (Linux's `membarrier`). Where that call is
//! unavailable, readers use a fence.
//!
//! Correctness: let C be a collection and, for each reader, let P be the point of C's fence.
//! - A reader that announced itself before P is seen when C scans the slots.
//! - A reader that announces itself after P cannot reach anything unlinked before C began.
//!
//! The garbage that C found can therefore be held only by readers that C saw, or that have already
//! left, and whose epoch is C's or older. The epoch advances only when every visible reader is in
//! the current epoch. After two advances all such readers have left, and the garbage is freed.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::mem;

use crossbeam::utils::CachePadded;

use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::atomic::{AtomicU32, AtomicU64};
use crate::sync::{Mutex, MutexGuard, PoisonError, fence_all, fence_own};

/// A closure that runs once no earlier reader remains.
type Deferred = Box<dyn FnOnce() + Send>;

/// Number of deferred closures that triggers a collection. The backlog is bounded by what arrives
/// in the meantime, because readers delay a collection only for the duration of a read.
const COLLECT_THRESHOLD: usize = 32;
/// The epoch of a thread that is not pinned.
const UNPINNED: u64 = 0;
const FIRST_EPOCH: u64 = 1;

/// The global epoch, the registered readers and the work deferred until they unpin.
pub(super) struct Collector {
    /// Read on every pin, and written only once in many removals.
    epoch: CachePadded<AtomicU64>,
    deferred: Mutex<Vec<Deferred>>,
    collection: Mutex<Collection>,
    slots: Mutex<Slots>,
}

/// State that is locked for the duration of a collection.
#[derive(Default)]
struct Collection {
    /// Batches of deferred work with the epoch in which they were collected, oldest first.
    batches: VecDeque<(u64, Vec<Deferred>)>,
}

/// All slots ever allocated, as many as the peak number of threads. Slots are reused and never
/// freed.
#[derive(Default)]
struct Slots {
    all: Vec<&'static Slot>,
    free: Vec<&'static Slot>,
}

/// A guard that holds all of a collector's locks. Readers can still pin and unpin.
pub(super) struct CollectorLocks {
    _collection: MutexGuard<'static, Collection>,
    _deferred: MutexGuard<'static, Vec<Deferred>>,
    slots: MutexGuard<'static, Slots>,
}

/// The per-thread state in which a reader announces its epoch.
pub(super) struct Slot {
    /// The epoch in which the thread is pinned, or [`UNPINNED`].
    epoch: AtomicU64,
    /// Number of guards that the thread holds. Accessed only by that thread.
    depth: AtomicU32,
    /// The slot's index, which is unique among running threads.
    index: usize,
    collector: &'static Collector,
}

/// An epoch guard. Memory that was reachable since it was created is not freed until it is dropped.
pub struct Guard {
    slot: &'static Slot,
    /// Makes the guard `!Send`, because the slot's depth is updated without synchronisation.
    not_send: PhantomData<*const ()>,
}

impl Collector {
    pub(super) fn new() -> Self {
        Self {
            epoch: CachePadded::new(AtomicU64::new(FIRST_EPOCH)),
            deferred: Mutex::new(Vec::new()),
            collection: Mutex::new(Collection::default()),
            slots: Mutex::new(Slots::default()),
        }
    }

    /// Returns a slot for the calling thread, which must later pass it to
    /// [`release`](Self::release).
    pub(super) fn register(&'static self) -> &'static Slot {
        let mut slots = lock(&self.slots);
        if let Some(slot) = slots.free.pop() {
            return slot;
        }
        let slot: &CachePadded<Slot> = Box::leak(Box::new(CachePadded::new(Slot {
            epoch: AtomicU64::new(UNPINNED),
            depth: AtomicU32::new(0),
            index: slots.all.len(),
            collector: self,
        })));
        slots.all.push(slot);
        slot
    }

    /// Makes the slot of an exiting thread available for reuse. The thread must hold no guard.
    pub(super) fn release(&self, slot: &'static Slot) {
        lock(&self.slots).free.push(slot);
    }

    /// Acquires all of the collector's locks, waiting for any collection in progress.
    pub(super) fn lock_all(&'static self) -> CollectorLocks {
        // Lock in the same order as `collect`.
        CollectorLocks {
            _collection: lock(&self.collection),
            _deferred: lock(&self.deferred),
            slots: lock(&self.slots),
        }
    }

    fn defer(&self, run: Deferred) {
        let mut deferred = lock(&self.deferred);
        deferred.push(run);
        let is_full = deferred.len() >= COLLECT_THRESHOLD;
        drop(deferred);
        if is_full {
            self.collect();
        }
    }

    /// Advances the epoch if possible, and runs the deferred work that is two epochs old. Does
    /// nothing if another thread is collecting.
    pub(super) fn collect(&self) {
        let Ok(mut collection) = self.collection.try_lock() else { return };
        let deferred = mem::take(&mut *lock(&self.deferred));
        if !fence_all() {
            lock(&self.deferred).extend(deferred);
            return;
        }
        // Relaxed, here and in the store below: the epoch changes only under this lock, and readers
        // do not depend on seeing its latest value.
        let mut epoch = self.epoch.load(Relaxed);
        if !deferred.is_empty() {
            collection.batches.push_back((epoch, deferred));
        }
        if self.all_readers_in(epoch) {
            epoch += 1;
            self.epoch.store(epoch, Relaxed);
        }
        let due = collection.batches.iter().take_while(|(found, _)| found + 2 <= epoch).count();
        let due: Vec<_> = collection.batches.drain(..due).collect();
        drop(collection);
        due.into_iter().flat_map(|(_, batch)| batch).for_each(|run| run());
    }

    /// Returns `true` if no deferred work remains. Returns `false` while another thread is
    /// collecting.
    pub(super) fn is_empty(&self) -> bool {
        let Ok(collection) = self.collection.try_lock() else { return false };
        collection.batches.is_empty() && lock(&self.deferred).is_empty()
    }

    /// Returns `true` if every pinned reader is in `epoch`.
    fn all_readers_in(&self, epoch: u64) -> bool {
        // Pairs with the Release store in `Guard::drop`, so a reader's accesses happen before any
        // memory is freed.
        let is_in = |slot: &&Slot| matches!(slot.epoch.load(Acquire), announced if announced == UNPINNED || announced == epoch);
        lock(&self.slots).all.iter().all(is_in)
    }
}

impl CollectorLocks {
    /// Unpins every slot except `survivor`. Used in a forked child, where the other threads do not
    /// exist.
    pub(super) fn unpin_all_except(&self, survivor: Option<&'static Slot>) {
        for slot in &self.slots.all {
            if !survivor.is_some_and(|survivor| std::ptr::eq(survivor, *slot)) {
                slot.epoch.store(UNPINNED, Relaxed);
            }
        }
    }
}

impl Slot {
    /// Pins the calling thread, which must own this slot.
    #[inline]
    pub(super) fn pin(&'static self) -> Guard {
        // Relaxed: only this thread accesses `depth`.
        let depth = self.depth.load(Relaxed);
        self.depth.store(depth + 1, Relaxed);
        if depth == 0 {
            // Relaxed: the fence provides the ordering. Announcing an outdated epoch is harmless,
            // because it only blocks the next advance until this reader unpins.
            self.epoch.store(self.collector.epoch.load(Relaxed), Relaxed);
            fence_own();
        }
        Guard { slot: self, not_send: PhantomData }
    }
}

impl Guard {
    /// Returns an index that is unique among running threads, and small if there are few threads.
    #[inline]
    pub const fn thread(&self) -> usize {
        self.slot.index
    }

    /// Runs `run` some time after all currently held guards are dropped.
    pub fn defer(&self, run: impl FnOnce() + Send + 'static) {
        self.slot.collector.defer(Box::new(run));
    }

    /// Runs a collection now, instead of leaving deferred work to other threads.
    pub fn collect(&self) {
        self.slot.collector.collect();
    }
}

impl Drop for Guard {
    #[inline]
    fn drop(&mut self) {
        let depth = self.slot.depth.load(Relaxed) - 1;
        self.slot.depth.store(depth, Relaxed);
        if depth == 0 {
            // Pairs with the Acquire load in `all_readers_in`.
            self.slot.epoch.store(UNPINNED, Release);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
