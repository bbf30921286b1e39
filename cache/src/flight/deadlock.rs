//! Deadlock detection for loads that wait for other loads.
//!
//! A wait-for graph records which load each polled load is waiting for, and rejects a wait that
//! would close a cycle. Only waits in a load's own future are visible, whichever task polls it.
//! Waits in a task or thread that the load spawns are not detected.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::AcqRel;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use crate::sync::thread_local;

/// A process-wide unique identifier of a load or a caller, in order of creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LoadId(u64);

/// The wait-for graph. Only loads that wait for other loads appear in it or lock it, so it stays
/// small. It uses the standard mutex even under the test scheduler, because no other
/// synchronisation happens while it is locked.
static WAITS: Mutex<BTreeMap<LoadId, Vec<LoadId>>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// The innermost load that this thread is polling.
    static POLLED: Cell<Option<LoadId>> = const { Cell::new(None) };
}

impl LoadId {
    #[inline]
    pub(super) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        // Whatever preceded a lower ID is visible to the thread that takes a higher one.
        Self(NEXT.fetch_add(2, AcqRel))
    }

    /// Returns the ID of a load, whose lowest bit tells whether it is a hedge.
    pub(super) fn of_load(is_hedge: bool) -> Self {
        Self(Self::new().0 | u64::from(is_hedge))
    }

    pub(super) const fn is_hedge(self) -> bool {
        self.0 & 1 == 1
    }

    /// Returns the innermost load that this thread is polling.
    #[inline]
    pub(super) fn polled() -> Option<Self> {
        POLLED.with(Cell::get)
    }

    /// Polls `load` as this thread's current load. Returns `None` if it panics.
    pub(super) fn poll<F: Future>(
        self,
        load: Pin<&mut F>,
        context: &mut Context<'_>,
    ) -> Poll<Option<F::Output>> {
        let _scope = PollScope::enter(self);
        // Unwind safety: any inconsistent state belongs to the load, which is never polled again.
        let result = catch_unwind(AssertUnwindSafe(|| load.poll(context)));
        result.map_or(Poll::Ready(None), |polled| polled.map(Some))
    }
}

/// A guard that marks a load as being polled by this thread.
struct PollScope {
    previous: Option<LoadId>,
}

impl PollScope {
    fn enter(load: LoadId) -> Self {
        Self { previous: POLLED.with(|current| current.replace(Some(load))) }
    }
}

impl Drop for PollScope {
    fn drop(&mut self) {
        POLLED.with(|current| current.set(self.previous));
    }
}

/// The error returned when waiting for a load would deadlock, because it waits for the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recursive;

/// An edge in the wait-for graph, removed when this is dropped.
#[derive(Debug)]
pub struct Wait {
    waiter: LoadId,
    target: LoadId,
}

impl Wait {
    /// Records that the caller is about to wait for `target`. Returns `None` if the caller is not
    /// itself a load.
    #[inline]
    pub(super) fn begin(target: LoadId) -> Result<Option<Self>, Recursive> {
        LoadId::polled().map(|waiter| Self::between(waiter, target)).transpose()
    }

    fn between(waiter: LoadId, target: LoadId) -> Result<Self, Recursive> {
        let mut waits = lock();
        if is_reachable(&waits, target, waiter) {
            return Err(Recursive);
        }
        waits.entry(waiter).or_default().push(target);
        Ok(Self { waiter, target })
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        let mut waits = lock();
        let Some(targets) = waits.get_mut(&self.waiter) else { return };
        if let Some(index) = targets.iter().position(|load| *load == self.target) {
            targets.swap_remove(index);
        }
        if targets.is_empty() {
            waits.remove(&self.waiter);
        }
    }
}

/// Returns `true` if `from` is `to`, or transitively waits for it.
fn is_reachable(waits: &BTreeMap<LoadId, Vec<LoadId>>, from: LoadId, to: LoadId) -> bool {
    let (mut visited, mut stack) = (BTreeSet::from([from]), vec![from]);
    while let Some(load) = stack.pop() {
        if load == to {
            return true;
        }
        let awaited = waits.get(&load).into_iter().flatten();
        stack.extend(awaited.filter(|load| visited.insert(**load)));
    }
    false
}

fn lock() -> MutexGuard<'static, BTreeMap<LoadId, Vec<LoadId>>> {
    WAITS.lock().unwrap_or_else(PoisonError::into_inner)
}
