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
struct Life {
    begun: AtomicU64,
    dropped: AtomicU64,
}

type Arena = &'static [Life];

/// Keeps all arenas for the life of the process, because cells are checked after their values are
/// gone.
static ARENAS: std::sync::Mutex<Vec<Arena>> = std::sync::Mutex::new(Vec::new());

thread_local! {
    static ARENA: Arena = {
        let arena: Arena = Box::leak((0..CELLS).map(|_| Life::default()).collect());
        ARENAS.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(arena);
        arena
    };
    static NEXT: Cell<usize> = const { Cell::new(0) };
    static FOREIGN: Cell<bool> = const { Cell::new(false) };
    static HABIT: RefCell<Option<Habit>> = const { RefCell::new(None) };
}

/// A callback that runs in each value's destructor and receives its version.
type Habit = Rc<dyn Fn(u64)>;

/// A test value that carries the source version it was loaded from.
pub(crate) struct Canary {
    life: &'static Life,
    version: u64,
}

impl Canary {
    pub(crate) fn new(version: u64) -> Self {
        let number = NEXT.replace(NEXT.get() + 1);
        let life = &ARENA.with(|arena| *arena)[number];
        life.begun.fetch_add(1, SeqCst);
        Self { life, version }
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
    pub(crate) fn returned(self) -> u64 {
        let version = self.read();
        self.life.dropped.fetch_add(1, SeqCst);
        std::mem::forget(self);
        version
    }

    /// Returns the value's weight, which equals its version.
    pub(crate) fn weight(&self) -> u32 {
        u32::try_from(self.version).expect("test versions fit in a u32")
    }

    fn check(&self) {
        assert_eq!(self.life.dropped.load(SeqCst), 0, "a value was read after its drop");
    }
}

impl Clone for Canary {
    fn clone(&self) -> Self {
        Self::new(self.read())
    }
}

impl Drop for Canary {
    fn drop(&mut self) {
        let before = self.life.dropped.fetch_add(1, SeqCst);
        if !std::thread::panicking() {
            assert_eq!(before, 0, "a value was dropped twice");
            assert!(!FOREIGN.get() || is_dropping(), "a value was dropped outside the drop thread");
            let habit = HABIT.with_borrow(Clone::clone);
            if let Some(habit) = habit {
                habit(self.version);
            }
        }
    }
}

/// Sets whether values may be dropped only by the drop thread.
pub(crate) fn foreign(only: bool) {
    FOREIGN.set(only);
}

/// Sets or clears the callback that runs in each value's destructor.
pub(crate) fn habit(habit: Option<Habit>) {
    drop(HABIT.replace(habit));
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
        for life in *arena {
            life.begun.store(0, SeqCst);
            life.dropped.store(0, SeqCst);
        }
    });
}

/// Asserts that every value was dropped exactly once. Call this after all stores are dropped.
pub(crate) fn all_dropped_once() {
    ARENA.with(|arena| {
        for (number, life) in arena[..NEXT.get()].iter().enumerate() {
            let (begun, dropped) = (life.begun.load(SeqCst), life.dropped.load(SeqCst));
            assert_eq!((begun, dropped), (1, 1), "value {number} must be created and dropped once");
        }
    });
}
