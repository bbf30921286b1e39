//! Test replacement for `sync`: scheduler-controlled primitives and eager memory reclamation.
//!
//! Deferred work waits only for the guards held when it was deferred, and runs as soon as the last
//! of them is dropped. If any interleaving lets a reader follow a pointer without a guard, the
//! reader finds freed memory.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::task::Waker;

pub use shuttle::sync::Mutex;
pub use shuttle::sync::atomic;
pub(crate) use shuttle::sync::{MutexGuard, PoisonError};
use shuttle::thread::{ThreadId, current};
pub(crate) use shuttle::thread_local;

/// Always `true` in this module: a test scheduler controls the interleavings.
pub(crate) const INTERLEAVED: bool = true;

type Deferred = Box<dyn FnOnce()>;

#[derive(Default)]
struct Epoch {
    next: u64,
    active: BTreeSet<u64>,
    /// Deferred work, each item with the guards that it waits for.
    deferred: Vec<(BTreeSet<u64>, Deferred)>,
}

std::thread_local! {
    /// All threads of a shuttle run are coroutines on one OS thread, so they share this state.
    static EPOCH: RefCell<Epoch> = RefCell::default();
}

/// An epoch guard. Memory that was reachable when it was created is not freed until it is dropped.
pub(crate) struct Guard(u64);

pub(crate) fn pin() -> Guard {
    EPOCH.with_borrow_mut(|epoch| {
        epoch.next += 1;
        epoch.active.insert(epoch.next);
        Guard(epoch.next)
    })
}

/// See [`Guard::thread`].
pub const fn thread_index() -> usize {
    usize::MAX
}

impl Guard {
    /// Returns an index that selects a shared counter stripe, because an unshared increment takes
    /// two steps under the scheduler.
    pub(crate) const fn thread(&self) -> usize {
        thread_index()
    }

    pub(crate) fn defer<R>(&self, run: impl FnOnce() -> R + Send + 'static) {
        EPOCH.with_borrow_mut(|epoch| {
            let waits_for = epoch.active.clone();
            epoch.deferred.push((waits_for, Box::new(move || drop(run()))));
        });
    }

    pub(crate) fn defer_without_collecting(&self, run: impl FnOnce() + Send + 'static) {
        self.defer(run);
    }

    /// Does nothing, because deferred work is not batched here.
    pub(crate) const fn collect(&self) {}

    /// Does nothing, like [`collect`](Self::collect).
    pub(crate) const fn collect_if_due(&self) {}

    pub(crate) const fn request_collection(&self) {}
}

impl Drop for Guard {
    fn drop(&mut self) {
        let due: Vec<Deferred> = EPOCH.with_borrow_mut(|epoch| {
            epoch.active.remove(&self.0);
            let mut due = Vec::new();
            for (waits_for, run) in std::mem::take(&mut epoch.deferred) {
                if waits_for.is_disjoint(&epoch.active) {
                    due.push(run);
                } else {
                    epoch.deferred.push((waits_for, run));
                }
            }
            due
        });
        for run in due {
            run();
        }
    }
}

std::thread_local! {
    /// Values queued for the drop thread, which each scenario must provide.
    static LEFT: RefCell<Vec<Box<dyn Send>>> = RefCell::default();
    /// The thread that is currently inside `drop_left`.
    static DROPPING: Cell<Option<ThreadId>> = const { Cell::new(None) };
}

pub fn drop_later(value: impl Send + 'static) {
    LEFT.with_borrow_mut(|queued| queued.push(Box::new(value)));
}

/// Drops pending values, as the drop thread would. Returns `true` if there were any.
pub fn drop_left() -> bool {
    let queued = LEFT.take();
    let any = !queued.is_empty();
    let previous = DROPPING.replace(Some(current().id()));
    drop(queued);
    DROPPING.set(previous);
    any
}

/// Returns `true` if this thread is inside [`drop_left`].
pub fn is_dropping() -> bool {
    DROPPING.get() == Some(current().id())
}

/// The payload of a deliberate panic in a test value.
pub struct OnPurpose;

/// Runs `run` and catches [`OnPurpose`] panics. Other panics reach the test.
pub fn quietly(run: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(run))
        && !panic.is::<OnPurpose>()
    {
        resume_unwind(panic);
    }
}

/// Test wakers do not panic, so this catches nothing.
pub(crate) struct PanicSafeWaker(Waker);

impl PanicSafeWaker {
    pub(crate) fn new(waker: &Waker) -> Self {
        Self(waker.clone())
    }

    pub(crate) fn wake(self) {
        self.0.wake();
    }
}

pub(crate) fn drop_store_later(value: impl Send + 'static) {
    drop_later(value);
}

/// Drops the value in place, because no modelled destructor blocks.
pub(crate) fn drop_rejected(value: impl Send + 'static) {
    drop(value);
}

/// Does nothing, because thread creation never fails here.
pub const fn ask_again_for_threads() {}

/// Stub for the number of stores waiting to be dropped, which tests do not track.
pub(crate) const fn stores_leaving() -> usize {
    0
}

/// Stub for fork detection. Tests never fork.
#[derive(Clone, Copy)]
pub struct Home;

impl Home {
    pub const fn here() -> Self {
        Self
    }

    pub const fn is_here(self) -> bool {
        true
    }
}

/// A mutex-based replacement for the lock-free queue.
pub(crate) struct SegQueue<T>(Mutex<VecDeque<T>>);

impl<T> SegQueue<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(VecDeque::new()))
    }

    pub(crate) fn push(&self, item: T) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push_back(item);
    }

    pub(crate) fn pop(&self) -> Option<T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }
}

/// Clears any state left by a failed run. Call this before each run.
pub fn reset() {
    let stale = EPOCH.take();
    // Leak the deferred work instead of running it, because its stores have been dropped.
    std::mem::forget(stale.deferred);
    std::mem::forget(LEFT.take());
    DROPPING.set(None);
}

/// Returns `true` if no guard is held and no deferred work is pending. Check this after each run.
pub fn is_quiet() -> bool {
    EPOCH.with_borrow(|epoch| epoch.active.is_empty() && epoch.deferred.is_empty())
}
