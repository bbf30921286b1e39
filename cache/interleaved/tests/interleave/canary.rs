//! Canary values that detect use after drop and double drops.
//!
//! Each value points to a counter cell that outlives it. The memory of a freed node still points to
//! that cell, so a late read or a second drop is detected there.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use weft_cache_interleaved::sync::atomic::AtomicBool;
use weft_cache_interleaved::sync::is_dropping;

/// Maximum number of values in one run.
const CELLS: usize = 512;

/// How often one value was created and dropped.
#[derive(Default)]
struct Lifecycle {
    created: AtomicU64,
    dropped: AtomicU64,
}

type Arena = &'static [Lifecycle];

/// Keeps all arenas for the life of the process, because cells are checked after their values are
/// gone.
static ARENAS: std::sync::Mutex<Vec<Arena>> = std::sync::Mutex::new(Vec::new());

thread_local! {
    static ARENA: Arena = {
        let arena: Arena = Box::leak((0..CELLS).map(|_| Lifecycle::default()).collect());
        ARENAS.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(arena);
        arena
    };
    static NEXT: Cell<usize> = const { Cell::new(0) };
    static FOREIGN: Cell<bool> = const { Cell::new(false) };
    static HABIT: RefCell<Option<DropHook>> = const { RefCell::new(None) };
}

/// A callback that runs in each value's destructor and receives its version.
type DropHook = Rc<dyn Fn(u64)>;

/// A test value that carries the source version it was loaded from.
pub(crate) struct Canary {
    lifecycle: &'static Lifecycle,
    version: u64,
}

impl Canary {
    pub(crate) fn new(version: u64) -> Self {
        let number = NEXT.replace(NEXT.get() + 1);
        let lifecycle = &ARENA.with(|arena| *arena)[number];
        lifecycle.created.fetch_add(1, SeqCst);
        Self { lifecycle, version }
    }

    /// Returns the version, checking that the value is alive before and after a scheduling point.
    pub(crate) fn read(&self) -> u64 {
        self.check();
        step();
        self.check();
        self.version
    }

    /// Returns the version without a scheduling point, for use under a lock.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    /// Consumes a value that was returned to the caller, which may drop it on any thread.
    pub(crate) fn into_version(self) -> u64 {
        let version = self.read();
        self.lifecycle.dropped.fetch_add(1, SeqCst);
        std::mem::forget(self);
        version
    }

    /// Returns the value's weight, which equals its version.
    pub(crate) fn weight(&self) -> u32 {
        u32::try_from(self.version).expect("test versions fit in a u32")
    }

    fn check(&self) {
        assert_eq!(self.lifecycle.dropped.load(SeqCst), 0, "a value was read after its drop");
    }
}

impl Clone for Canary {
    fn clone(&self) -> Self {
        Self::new(self.read())
    }
}

impl Drop for Canary {
    fn drop(&mut self) {
        let previous_drops = self.lifecycle.dropped.fetch_add(1, SeqCst);
        if !std::thread::panicking() {
            assert_eq!(previous_drops, 0, "a value was dropped twice");
            assert!(!FOREIGN.get() || is_dropping(), "a value was dropped outside the drop thread");
            let hook = HABIT.with_borrow(Clone::clone);
            if let Some(hook) = hook {
                hook(self.version);
            }
        }
    }
}

/// Sets whether values may be dropped only by the drop thread.
pub(crate) fn require_drop_thread(required: bool) {
    FOREIGN.set(required);
}

/// Sets or clears the callback that runs in each value's destructor.
pub(crate) fn set_drop_hook(hook: Option<DropHook>) {
    drop(HABIT.replace(hook));
}

/// Inserts a scheduling point.
pub(crate) fn step() {
    AtomicBool::new(false).load(SeqCst);
}

/// Resets all state before a run.
pub(crate) fn reset() {
    NEXT.set(0);
    FOREIGN.set(false);
    // Leak any callback left by a failed run instead of dropping it.
    std::mem::forget(HABIT.take());
    ARENA.with(|arena| {
        for lifecycle in *arena {
            lifecycle.created.store(0, SeqCst);
            lifecycle.dropped.store(0, SeqCst);
        }
    });
}

/// Returns the number of values that have been created and not dropped.
pub(crate) fn alive() -> usize {
    let is_alive = |lifecycle: &&Lifecycle| lifecycle.dropped.load(SeqCst) == 0;
    ARENA.with(|arena| arena[..NEXT.get()].iter().filter(is_alive).count())
}

/// Asserts that every value was dropped exactly once. Call this after all stores are dropped.
pub(crate) fn assert_all_dropped_once() {
    ARENA.with(|arena| {
        for (number, lifecycle) in arena[..NEXT.get()].iter().enumerate() {
            let (created, dropped) =
                (lifecycle.created.load(SeqCst), lifecycle.dropped.load(SeqCst));
            assert_eq!(
                (created, dropped),
                (1, 1),
                "value {number} must be created and dropped once"
            );
        }
    });
}
