//! Epoch-based memory reclamation with asymmetric fences.
//!
//! The scheme is crossbeam's, with the cost moved from readers to collectors. A reader announces
//! its epoch in its own slot and then reads the table. Most processors can reorder that read before
//! the write unless a fence separates them, and a fence costs as much as the rest of a hit. Readers
//! therefore run it only on their first pin in each epoch, where they *acknowledge* the epoch.
//!
//! A collection runs once per thousand removals. Garbage that it finds in epoch `e - 1` is freed
//! when the epoch advances from `e`, which requires every slot to be unpinned or pinned in `e`.
//! That garbage was unlinked before `e` was published. The scan may miss an announcement that had
//! no fence, so the collector first establishes that each thread is in one of three states:
//!
//! - *Current:* it has acknowledged `e`. Its earlier reads are over, and its later reads follow an
//!   Acquire load of `e`, so they cannot reach the garbage.
//! - *Lagging:* it has not, and may be reading without a visible announcement. The collector then
//!   makes the system run a barrier on every processor that is running this process (Linux's
//!   `membarrier`). An announcement before the barrier is visible to the scan. After the barrier, a
//!   pin finds a new epoch and acknowledges it.
//! - *Dormant:* it has acknowledged nothing since it was lagging at an earlier barrier, so all its
//!   announcements without a fence are visible. It acknowledges and runs a fence before it reads
//!   again. If the collector, after its own fence, does not see that acknowledgement, the
//!   collector's fence came first and the thread cannot reach the garbage.
//!
//! The barrier interrupts running threads, and is thus needed only after a thread stops reading.
//! Where it is unavailable, readers run a fence on every pin.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::mem;
use std::ops::Range;

use crossbeam::utils::CachePadded;

use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use crate::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, fence};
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
struct Collection {
    /// The epoch during the latest barrier. Threads that acknowledged only older ones are dormant.
    barrier_epoch: u64,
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
    /// The latest epoch that the thread has acknowledged. Written only by that thread.
    acknowledged: AtomicU64,
    /// Number of guards that the thread holds. Accessed only by that thread.
    depth: AtomicU32,
    /// Whether the thread has requested a collection and not run it yet. Accessed only by that
    /// thread.
    is_collection_due: AtomicBool,
    /// The slot's index, which is unique among running threads.
    index: usize,
    collector: &'static Collector,
}

/// An epoch guard. Memory that was reachable since it was created is not freed until it is dropped.
pub(crate) struct Guard {
    slot: &'static Slot,
    /// Makes the guard `!Send`, because the slot's depth is updated without synchronisation.
    not_send: PhantomData<*const ()>,
}

impl Collector {
    pub(super) fn new() -> Self {
        Self {
            epoch: CachePadded::new(AtomicU64::new(FIRST_EPOCH)),
            deferred: Mutex::new(Vec::new()),
            collection: Mutex::new(Collection {
                barrier_epoch: FIRST_EPOCH,
                batches: VecDeque::new(),
            }),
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
            // Older than any epoch, so a new thread is dormant.
            acknowledged: AtomicU64::new(UNPINNED),
            depth: AtomicU32::new(0),
            is_collection_due: AtomicBool::new(false),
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

    /// Adds deferred work, and returns `true` if a collection is due.
    fn defer(&self, run: Deferred) -> bool {
        let mut deferred = lock(&self.deferred);
        deferred.push(run);
        deferred.len() >= COLLECT_THRESHOLD
    }

    /// Advances the epoch if possible, and runs the deferred work that is two epochs old. Does
    /// nothing if another thread is collecting.
    pub(super) fn collect(&self) {
        let Ok(mut collection) = self.collection.try_lock() else { return };
        let deferred = mem::take(&mut *lock(&self.deferred));
        // Relaxed: the epoch changes only under this lock.
        let mut epoch = self.epoch.load(Relaxed);
        // Pairs with the fence in `Slot::acknowledge`.
        fence(SeqCst);
        if self.has_acknowledgement_in(collection.barrier_epoch..epoch) {
            if !fence_all() {
                lock(&self.deferred).extend(deferred);
                return;
            }
            collection.barrier_epoch = epoch;
        }
        if !deferred.is_empty() {
            collection.batches.push_back((epoch, deferred));
        }
        if self.all_readers_in(epoch) {
            epoch += 1;
            // Pairs with the Acquire load in `Slot::acknowledge`.
            self.epoch.store(epoch, Release);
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

    /// Returns `true` if the latest acknowledgement of any thread is one of these epochs.
    fn has_acknowledgement_in(&self, epochs: Range<u64>) -> bool {
        // Pairs with the Release store in `Slot::acknowledge`, so the thread's earlier reads happen
        // before any memory is freed.
        lock(&self.slots).all.iter().any(|slot| epochs.contains(&slot.acknowledged.load(Acquire)))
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
    #[inline]
    pub(super) const fn index(&self) -> usize {
        self.index
    }

    /// Pins the calling thread, which must own this slot.
    #[inline]
    pub(super) fn pin(&'static self) -> Guard {
        // Relaxed: only this thread accesses `depth`.
        let depth = self.depth.load(Relaxed);
        self.depth.store(depth + 1, Relaxed);
        if depth == 0 {
            // Announce before checking the epoch, so that a barrier either makes the announcement
            // visible or makes the check fail. Relaxed: the barrier provides the ordering.
            let acknowledged = self.acknowledged.load(Relaxed);
            self.epoch.store(acknowledged, Relaxed);
            fence_own();
            if self.collector.epoch.load(Relaxed) != acknowledged {
                self.acknowledge();
            }
        }
        Guard { slot: self, not_send: PhantomData }
    }

    /// Announces and acknowledges the current epoch. The thread must not have started to read.
    #[cold]
    fn acknowledge(&self) {
        // If the epoch advances concurrently, this reader only blocks the advance after that.
        let epoch = self.collector.epoch.load(Acquire);
        self.epoch.store(epoch, Release);
        self.acknowledged.store(epoch, Release);
        fence(SeqCst);
    }
}

impl Guard {
    /// Returns an index that is unique among running threads, and small if there are few threads.
    #[inline]
    pub(crate) const fn thread(&self) -> usize {
        self.slot.index
    }

    /// Runs `run` some time after all currently held guards are dropped.
    pub(crate) fn defer(&self, run: impl FnOnce() + Send + 'static) {
        self.defer_without_collecting(run);
        self.collect_if_due();
    }

    /// Like [`defer`](Self::defer), for callers that hold a lock. A collection takes microseconds,
    /// so they call [`collect_if_due`](Self::collect_if_due) after unlocking.
    pub(crate) fn defer_without_collecting(&self, run: impl FnOnce() + Send + 'static) {
        if self.slot.collector.defer(Box::new(run)) {
            self.request_collection();
        }
    }

    pub(crate) fn request_collection(&self) {
        self.slot.is_collection_due.store(true, Relaxed);
    }

    /// Runs a collection if this thread has requested one, as it does at the threshold.
    #[inline]
    pub(crate) fn collect_if_due(&self) {
        if self.slot.is_collection_due.load(Relaxed) {
            self.slot.is_collection_due.store(false, Relaxed);
            self.collect();
        }
    }

    /// Runs a collection now, instead of leaving deferred work to other threads.
    pub(crate) fn collect(&self) {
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
