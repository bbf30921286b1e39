//! `pthread_atfork` handlers that keep the process-wide state usable in a forked child.
//!
//! A forked child has only the thread that forked. A lock that another thread held stays locked,
//! and the data it protects may be half updated. In the child, objects created before the fork
//! therefore never wait for a lock and never change lock-protected data.
//!
//! The child still needs the process-wide state, for reads and for its own new caches. The forking
//! thread therefore holds those few locks during the fork.

use std::cell::Cell;

use super::drops::reset_queued_stores;
use super::epoch::CollectorLocks;
use super::executor::{DECODES, DROPS, ForkGuard, LOG, REJECTS};
use super::process::count_fork;
use super::{COLLECTOR, FENCES, FenceMode, MutexGuard, PoisonError, own_slot};

/// The process-wide locks that are held across a fork.
struct ForkLocks {
    collector: CollectorLocks,
    threads: [ForkGuard; 4],
    _fences: MutexGuard<'static, FenceMode>,
}

std::thread_local! {
    static FORK_LOCKS: Cell<Option<ForkLocks>> = const { Cell::new(None) };
}

/// Fork handler to run before forking. Takes the process-wide locks.
pub extern "C" fn before_fork() {
    // A collection takes the `FENCES` lock while it holds the collector's, so use the same order.
    let collector = COLLECTOR.lock_all();
    let _fences = FENCES.lock().unwrap_or_else(PoisonError::into_inner);
    let threads = [&DROPS, &REJECTS, &DECODES, &LOG].map(|thread| thread.lock_for_fork());
    // If the thread is exiting and its thread-local is gone, the locks are released again.
    let _ = FORK_LOCKS.try_with(|locks| locks.set(Some(ForkLocks { collector, threads, _fences })));
}

/// Fork handler to run in the parent after forking.
pub extern "C" fn after_fork() {
    let _ = FORK_LOCKS.try_with(Cell::take);
}

/// Fork handler to run in the child, where little more than atomic operations is safe.
pub extern "C" fn forked() {
    count_fork();
    if let Ok(Some(locks)) = FORK_LOCKS.try_with(Cell::take) {
        locks.collector.unpin_all_except(own_slot());
        locks.threads.into_iter().for_each(ForkGuard::reset_in_child);
        reset_queued_stores();
    }
}
