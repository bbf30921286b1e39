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

/// What is called when nobody can be reading any more.
type Deferred = Box<dyn FnOnce() + Send>;

/// Closures that wait before somebody collects without being asked. What waits is bounded by what
/// comes meanwhile: readers hold up a collection for no longer than they read.
const COLLECT_EVERY: usize = 32;
/// Whoever is in no epoch.
const OUTSIDE: u64 = 0;
const FIRST: u64 = 1;

/// Readers, and what waits for them to go.
pub(super) struct Collector {
    /// Readers read it, and it changes once in many removals.
    epoch: CachePadded<AtomicU64>,
    waiting: Mutex<Vec<Deferred>>,
    collection: Mutex<Collection>,
    slots: Mutex<Slots>,
}

/// What was found waiting, with the epoch of that moment, oldest first. Held while collecting.
#[derive(Default)]
struct Collection {
    found: VecDeque<(u64, Vec<Deferred>)>,
}

/// All slots there ever were: as many as there were threads at once. Their memory stays.
#[derive(Default)]
struct Slots {
    all: Vec<&'static Slot>,
    free: Vec<&'static Slot>,
}

/// A collector that nobody can change while this is held, though readers come and go.
pub(super) struct Stopped {
    _collection: MutexGuard<'static, Collection>,
    _waiting: MutexGuard<'static, Vec<Deferred>>,
    slots: MutexGuard<'static, Slots>,
}

/// Where one thread announces itself.
pub(super) struct Slot {
    /// The epoch it is in, or [`OUTSIDE`].
    epoch: AtomicU64,
    /// Guards it holds; nobody else's business.
    depth: AtomicU32,
    /// Its place among all slots: threads that live at the same time have different ones.
    number: usize,
    collector: &'static Collector,
}

/// An epoch guard. Memory that was reachable since it was created is not freed until it is dropped.
pub struct Guard {
    slot: &'static Slot,
    /// Stays with its thread: its slot counts without agreeing with others.
    stays: PhantomData<*const ()>,
}

impl Collector {
    pub(super) fn new() -> Self {
        Self {
            epoch: CachePadded::new(AtomicU64::new(FIRST)),
            waiting: Mutex::new(Vec::new()),
            collection: Mutex::new(Collection::default()),
            slots: Mutex::new(Slots::default()),
        }
    }

    /// A slot for the calling thread, to be given back by [`release`](Self::release).
    pub(super) fn register(&'static self) -> &'static Slot {
        let mut slots = lock(&self.slots);
        if let Some(slot) = slots.free.pop() {
            return slot;
        }
        let slot: &CachePadded<Slot> = Box::leak(Box::new(CachePadded::new(Slot {
            epoch: AtomicU64::new(OUTSIDE),
            depth: AtomicU32::new(0),
            number: slots.all.len(),
            collector: self,
        })));
        slots.all.push(slot);
        slot
    }

    /// Takes back the slot of a thread that is ending and holds no guard.
    pub(super) fn release(&self, slot: &'static Slot) {
        lock(&self.slots).free.push(slot);
    }

    /// Waits for who is at it, and keeps everybody else from it.
    pub(super) fn stop(&'static self) -> Stopped {
        // The order in which `collect` takes them.
        Stopped {
            _collection: lock(&self.collection),
            _waiting: lock(&self.waiting),
            slots: lock(&self.slots),
        }
    }

    fn defer(&self, run: Deferred) {
        let mut waiting = lock(&self.waiting);
        waiting.push(run);
        let many = waiting.len() >= COLLECT_EVERY;
        drop(waiting);
        if many {
            self.collect();
        }
    }

    /// Moves the epoch on if it can be, and calls what has waited for long enough. Does nothing
    /// while another thread is at it.
    pub(super) fn collect(&self) {
        let Ok(mut collection) = self.collection.try_lock() else { return };
        let waiting = mem::take(&mut *lock(&self.waiting));
        if !fence_all() {
            lock(&self.waiting).extend(waiting);
            return;
        }
        // Relaxed, as below: only changed under this lock, and readers don't rely on what they see.
        let mut epoch = self.epoch.load(Relaxed);
        if !waiting.is_empty() {
            collection.found.push_back((epoch, waiting));
        }
        if self.all_are_in(epoch) {
            epoch += 1;
            self.epoch.store(epoch, Relaxed);
        }
        let due = collection.found.iter().take_while(|(found, _)| found + 2 <= epoch).count();
        let due: Vec<_> = collection.found.drain(..due).collect();
        drop(collection);
        due.into_iter().flat_map(|(_, batch)| batch).for_each(|run| run());
    }

    /// Whether nothing waits. Not while another thread is collecting.
    pub(super) fn is_empty(&self) -> bool {
        let Ok(collection) = self.collection.try_lock() else { return false };
        collection.found.is_empty() && lock(&self.waiting).is_empty()
    }

    /// Whether every reader is in this epoch.
    fn all_are_in(&self, epoch: u64) -> bool {
        // Acquire: what a reader did before it left happened before anything is given back.
        let is_in =
            |slot: &&Slot| matches!(slot.epoch.load(Acquire), at if at == OUTSIDE || at == epoch);
        lock(&self.slots).all.iter().all(is_in)
    }
}

impl Stopped {
    /// All threads are gone but one: whatever the others were reading, they no longer do.
    pub(super) fn forget_all_but(&self, one: Option<&'static Slot>) {
        for slot in &self.slots.all {
            if !one.is_some_and(|one| std::ptr::eq(one, *slot)) {
                slot.epoch.store(OUTSIDE, Relaxed);
            }
        }
    }
}

impl Slot {
    /// The calling thread, whose slot this is, begins to read.
    #[inline]
    pub(super) fn pin(&'static self) -> Guard {
        // Relaxed: only this thread's.
        let depth = self.depth.load(Relaxed);
        self.depth.store(depth + 1, Relaxed);
        if depth == 0 {
            // Relaxed: what orders them is the fence. An epoch that has just passed does no harm: it
            // holds the next one up until this reader is gone.
            self.epoch.store(self.collector.epoch.load(Relaxed), Relaxed);
            fence_own();
        }
        Guard { slot: self, stays: PhantomData }
    }
}

impl Guard {
    /// Returns an index that is unique among running threads, and small if there are few threads.
    #[inline]
    pub const fn thread(&self) -> usize {
        self.slot.number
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
            // Release, with `all_are_in`.
            self.slot.epoch.store(OUTSIDE, Release);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
