//! Fork detection and `pthread_atfork` handlers.
//!
//! A forked child has only the thread that forked. A lock that another thread held stays locked,
//! and the data it protects may be half updated. In the child, objects created before the fork
//! therefore never wait for a lock and never change lock-protected data.
//!
//! The child still needs the process-wide state, for reads and for its own new caches. The forking
//! thread therefore holds those few locks during the fork.

use std::cell::Cell;

use super::atomic::AtomicU32;
use super::atomic::Ordering::Relaxed;
use super::drops::forget_stores;
use super::epoch::Stopped;
use super::executor::{DECODES, DROPS, ForeignHeld, LOG};
use super::{COLLECTOR, FENCES, Fences, MutexGuard, PoisonError, own_slot};

/// Forks from the first process to this one.
static FORKS: AtomicU32 = AtomicU32::new(0);

/// How many forks there were from the first process to this one.
pub(super) fn forks() -> usize {
    FORKS.load(Relaxed) as usize
}

/// What nobody else changes while a process forks.
struct Held {
    collector: Stopped,
    threads: [ForeignHeld; 3],
    _fences: MutexGuard<'static, Fences>,
}

std::thread_local! {
    static HELD: Cell<Option<Held>> = const { Cell::new(None) };
}

/// Fork handler to run before forking. Takes the process-wide locks.
pub extern "C" fn before_fork() {
    // The collector fences while it collects, so it comes first.
    let collector = COLLECTOR.stop();
    let _fences = FENCES.lock().unwrap_or_else(PoisonError::into_inner);
    let threads = [&DROPS, &DECODES, &LOG].map(|thread| thread.hold());
    // Without a place to keep them, in a thread that is ending, they are let go.
    let _ = HELD.try_with(|held| held.set(Some(Held { collector, threads, _fences })));
}

/// Fork handler to run in the parent after forking.
pub extern "C" fn after_fork() {
    let _ = HELD.try_with(Cell::take);
}

/// Fork handler to run in the child, where little more than atomic operations is safe.
pub extern "C" fn forked() {
    FORKS.fetch_add(1, Relaxed);
    if let Ok(Some(held)) = HELD.try_with(Cell::take) {
        held.collector.forget_all_but(own_slot());
        held.threads.into_iter().for_each(ForeignHeld::forked);
        forget_stores();
    }
}

/// Identifies the process that created an object, to detect use in a forked child.
#[derive(Clone, Copy, Debug)]
pub struct Home(u32);

impl Home {
    /// Returns the identity of the current process.
    pub fn here() -> Self {
        Self(FORKS.load(Relaxed))
    }

    /// Returns `true` if the current process is the one that created this value.
    #[inline]
    pub fn is_here(self) -> bool {
        self.0 == FORKS.load(Relaxed)
    }
}
