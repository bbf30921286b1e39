//! Fork handlers that separate a child from its parent's peers.

use std::cell::Cell;
use std::sync::MutexGuard;

use weft_cache::sync;

use super::exit;
use crate::net::{self, PrivateSockets};
use crate::registry::inherited::InheritedCaches;

/// The process-wide lists, which stay locked during a fork so that the child can use them.
struct Locks {
    caches: InheritedCaches,
    sockets: PrivateSockets,
    _exit: MutexGuard<'static, exit::Pending>,
}

thread_local! {
    static LOCKS: Cell<Option<Locks>> = const { Cell::new(None) };
}

/// Registers the handlers. Only the first call in a process has an effect.
pub(crate) fn register_fork_handlers() {
    net::register_fork_handlers(before_fork, in_parent, in_child);
}

extern "C" fn before_fork() {
    let locks = Locks {
        caches: InheritedCaches::lock(),
        sockets: PrivateSockets::lock(),
        _exit: exit::lock(),
    };
    // If the thread is exiting and its thread-local is gone, the locks are released again.
    let _ = LOCKS.try_with(|slot| slot.set(Some(locks)));
    sync::before_fork();
}

extern "C" fn in_parent() {
    sync::after_fork();
    let _ = LOCKS.try_with(Cell::take);
}

extern "C" fn in_child() {
    // This comes first, because it stops the inherited caches from taking their locks.
    sync::forked();
    if let Ok(Some(locks)) = LOCKS.try_with(Cell::take) {
        locks.sockets.release_in_child();
        locks.caches.flush_in_child();
    }
}
