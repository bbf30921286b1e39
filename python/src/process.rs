//! The state of one process. A forked child leaks its parent's and starts afresh, so it never waits
//! for a lock or a queue that another thread was using.

use std::sync::atomic::Ordering::{AcqRel, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};

use crossbeam::queue::{ArrayQueue, SegQueue};
use pyo3::prelude::*;
use pyo3::types::{PyInt, PyString};

use crate::raw::{StaticRef, callback};

/// Values that one call releases. Releasing 200,000 at once would stall it for a third of a second.
const RELEASES_PER_CALL_MAX: usize = 64;
/// Log events that can wait for the next call. Further ones are counted and dropped.
const EVENTS_MAX: usize = 256;

static PROCESS: StaticRef<Process> = StaticRef::new();
/// The method `log` of the logger `weft_mesh`.
static LOG: StaticRef<Py<PyAny>> = StaticRef::new();
/// Whether a queue may have items. This is all that a hit reads.
static HAS_WORK: AtomicBool = AtomicBool::new(false);
/// Relaxed accesses suffice, because it guards no other data.
static FORKS: AtomicUsize = AtomicUsize::new(0);

/// A cached Python object, which any thread may drop.
pub(crate) struct Object(Option<Py<PyAny>>);

/// A level of Python's `logging`.
#[derive(Clone, Copy)]
pub(crate) enum Level {
    Info = 20,
    Warning = 30,
    Error = 40,
}

struct Process {
    /// Removed values. Every fill releases some first, so there are about as many at most as the
    /// caches can hold.
    removed: SegQueue<Py<PyAny>>,
    events: ArrayQueue<(Level, String)>,
    events_lost: AtomicUsize,
    /// Whether a thread is running destructors or log handlers, which may call the cache.
    is_working: AtomicBool,
    peer: StaticRef<Py<PyAny>>,
}

impl Object {
    pub(crate) fn new(object: Py<PyAny>) -> Self {
        Self(Some(object))
    }

    #[inline]
    pub(crate) fn get<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyAny>> {
        self.0.as_ref().map(|object| object.bind(py).clone())
    }
}

/// Cached values must be `Clone`, but a reference cannot be copied without the GIL. Lookups only
/// borrow, so a clone can be a miss. An `Arc` would cost each hit another memory access.
impl Clone for Object {
    fn clone(&self) -> Self {
        Self(None)
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|object| current().removed.push(object));
        // Release: pairs with the swap in `work`.
        HAS_WORK.store(true, Release);
    }
}

/// The parent's fork handler.
pub(crate) extern "C" fn count_fork() {
    FORKS.fetch_add(1, Relaxed);
}

/// Returns a number that changes whenever this process forks.
pub(crate) fn forks() -> usize {
    FORKS.load(Relaxed)
}

/// The child's fork handler.
pub(crate) extern "C" fn forget_parent() {
    PROCESS.set(None);
}

/// Returns the cell for the handle of this process's latest peer.
pub(crate) fn peer() -> &'static StaticRef<Py<PyAny>> {
    &current().peer
}

/// Looks the logger up now, because imports fail while the interpreter shuts down.
pub(crate) fn find_logger(py: Python<'_>) -> PyResult<()> {
    let logger = py.import("logging")?.call_method1("getLogger", ("weft_mesh",))?;
    LOG.set(Some(Box::leak(Box::new(logger.getattr("log")?.unbind()))));
    Ok(())
}

/// Queues a message for the logger `weft_mesh`.
pub(crate) fn log(level: Level, message: String) {
    let process = current();
    if process.events.push((level, message)).is_err() {
        process.events_lost.fetch_add(1, Relaxed);
    }
    // Release: pairs with the swap in `work`.
    HAS_WORK.store(true, Release);
}

/// Releases some removed values and logs the queued events.
///
/// This runs application code, so the caller must hold no lock and be outside any cache lookup.
#[inline]
pub(crate) fn catch_up(py: Python<'_>) -> PyResult<()> {
    // Relaxed: an outdated value only leaves the work to the next call.
    if HAS_WORK.load(Relaxed) { work(py) } else { Ok(()) }
}

#[cold]
fn work(py: Python<'_>) -> PyResult<()> {
    let process = current();
    // Relaxed: the GIL orders these accesses.
    if process.is_working.swap(true, Relaxed) {
        return Ok(());
    }
    HAS_WORK.swap(false, AcqRel);
    for object in std::iter::from_fn(|| process.removed.pop()).take(RELEASES_PER_CALL_MAX) {
        callback::release(object.into_bound(py));
    }
    let logged = process.emit_events(py);
    if !(process.removed.is_empty() && process.events.is_empty()) {
        HAS_WORK.store(true, Relaxed);
    }
    process.is_working.store(false, Relaxed);
    logged
}

fn current() -> &'static Process {
    PROCESS.get().unwrap_or_else(|| {
        PROCESS.get_or_set(Box::leak(Box::new(Process {
            removed: SegQueue::new(),
            events: ArrayQueue::new(EVENTS_MAX),
            events_lost: AtomicUsize::new(0),
            is_working: AtomicBool::new(false),
            peer: StaticRef::new(),
        })))
    })
}

impl Process {
    fn emit_events(&self, py: Python<'_>) -> PyResult<()> {
        let log = LOG.get().expect("invariant: the module has been initialised").bind(py);
        let lost = Some(self.events_lost.swap(0, Relaxed)).filter(|&lost| lost > 0);
        let lost = lost.map(|lost| {
            (Level::Warning, format!("{lost} log events were dropped while no cache was used"))
        });
        for (level, message) in
            std::iter::from_fn(|| self.events.pop()).take(EVENTS_MAX).chain(lost)
        {
            callback::call(log, [&PyInt::new(py, level as u8), &PyString::new(py, &message)])?;
        }
        Ok(())
    }
}
