//! Delays the exit of a process until the peers that it has dropped have left.
//!
//! Dropping the last handle does not block, and returning from `main` would end the event loop
//! before it has delivered its records.

use std::sync::atomic::Ordering::Acquire;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_cache::sync::{Home, LOG};

use crate::net;
use crate::station::{LEAVE_TIMEOUT, Shared};

/// How much longer than a leave the exit waits for a stalled event loop or log subscriber.
const STALL_ALLOWANCE: Duration = Duration::from_millis(250);

static PENDING: Mutex<Pending> = Mutex::new(Pending { loops: Vec::new(), warnings: Vec::new() });
static CHANGED: Condvar = Condvar::new();

/// What an exit may have to wait for. A forked child ignores its parent's entries.
pub(super) struct Pending {
    /// The peers whose event loops are running.
    loops: Vec<Arc<Shared>>,
    /// One entry for each queued warning about undelivered records.
    warnings: Vec<Home>,
}

/// Lists an event loop for as long as it runs.
pub(super) struct ExitGuard(Arc<Shared>);

impl ExitGuard {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        net::register_exit_handler(wait_for_peers);
        lock().loops.push(Arc::clone(shared));
        Self(Arc::clone(shared))
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if self.0.undelivered.load(Acquire) {
            lock().warnings.push(Home::here());
            // The logging thread runs this after the station's warning.
            LOG.leave(|| {
                lock().warnings.pop();
                CHANGED.notify_all();
            });
        }
        lock().loops.retain(|shared| !Arc::ptr_eq(shared, &self.0));
        CHANGED.notify_all();
    }
}

pub(super) fn lock() -> MutexGuard<'static, Pending> {
    PENDING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns `true` if the peer is leaving in the background, or its loop is about to return. A
/// program that has called `leave` decides for itself how long to wait.
fn is_ending(shared: &Shared) -> bool {
    // Acquire: pairs with the Release stores in `Running` and `Shared::close`.
    let is_dropped = shared.dropped.load(Acquire) && !shared.leave_requested.load(Acquire);
    shared.queue.is_here() && (is_dropped || shared.stopped.load(Acquire))
}

extern "C" fn wait_for_peers() {
    let has_peers = |pending: &mut Pending| pending.loops.iter().any(|it| is_ending(it));
    drop(CHANGED.wait_timeout_while(lock(), LEAVE_TIMEOUT + STALL_ALLOWANCE, has_peers));
    let has_warnings = |pending: &mut Pending| pending.warnings.iter().any(|it| it.is_here());
    drop(CHANGED.wait_timeout_while(lock(), STALL_ALLOWANCE, has_warnings));
}
