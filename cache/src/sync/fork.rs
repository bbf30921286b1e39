//! `pthread_atfork` handlers that keep the process-wide state usable in a forked child.
//!
//! A forked child has only the thread that forked. A lock that another thread held stays locked,
//! and the data it protects may be half updated. In the child, objects created before the fork
//! therefore never wait for a lock and never change lock-protected data.
//!
//! The child still needs the process-wide state, for reads and for its own new caches. The forking
//! thread therefore holds those few locks during the fork.

use std::cell::Cell;

use super::drops::forget_stores;
use super::epoch::Stopped;
use super::executor::{DECODES, DROPS, ForeignHeld, LOG};
use super::process::count_fork;
use super::{COLLECTOR, FENCES, Fences, MutexGuard, PoisonError, own_slot};

/// The process-wide locks that are held across a fork.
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
    // A collection takes the `FENCES` lock while it holds the collector's, so use the same order.
    let collector = COLLECTOR.stop();
    let _fences = FENCES.lock().unwrap_or_else(PoisonError::into_inner);
    let threads = [&DROPS, &DECODES, &LOG].map(|thread| thread.hold());
    // If the thread is exiting and its thread-local is gone, the locks are released again.
    let _ = HELD.try_with(|held| held.set(Some(Held { collector, threads, _fences })));
}

/// Fork handler to run in the parent after forking.
pub extern "C" fn after_fork() {
    let _ = HELD.try_with(Cell::take);
}

/// Fork handler to run in the child, where little more than atomic operations is safe.
pub extern "C" fn forked() {
    count_fork();
    if let Ok(Some(held)) = HELD.try_with(Cell::take) {
        held.collector.forget_all_but(own_slot());
        held.threads.into_iter().for_each(ForeignHeld::forked);
        forget_stores();
    }
}
