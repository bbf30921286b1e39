//! The drop thread, which runs the destructors of application values. See
//! [`executor`](super::executor).
//!
//! Callers are responsible for bounding its queue. See `Garbage` in `raw`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use super::executor::{DROPS, REJECTS, contain};

/// A destructor that runs for this long may be waiting for a lock of a caller that waits for it.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

static PANICS: AtomicU64 = AtomicU64::new(0);
/// Number of stores waiting to be dropped.
static QUEUED_STORES: AtomicUsize = AtomicUsize::new(0);

/// The health of the drop thread.
#[derive(Clone, Copy, Debug)]
pub struct DropsState {
    /// The number of destructors that have panicked.
    pub panics: u64,
    /// How long the thread has been dropping its current batch of values.
    pub busy: Duration,
    /// Whether the operating system refused to start the thread. Starting it is retried.
    pub refused: bool,
    /// The number of rejected values that wait behind a blocked destructor.
    pub stranded: usize,
}

/// Queues a value for the drop thread, in no particular order. The first call starts the thread.
pub fn drop_later(value: impl Send + 'static) {
    DROPS.leave(move || quietly(|| drop(value)));
}

/// Like [`drop_later`], for the contents of a whole store. Counted by [`stores_leaving`].
pub(crate) fn drop_store_later(value: impl Send + 'static) {
    QUEUED_STORES.fetch_add(1, Relaxed);
    DROPS.leave(move || {
        quietly(|| drop(value));
        QUEUED_STORES.fetch_sub(1, Relaxed);
    });
}

/// Drops a value that the drop thread has no room for, and waits for that.
///
/// The wait bounds memory as dropping in place would. It ends if a destructor blocks, so values
/// accumulate only while their callers would otherwise hang. [`drops_state`] counts them.
pub(crate) fn drop_rejected(value: impl Send + 'static) {
    if !REJECTS.can_assist() {
        return quietly(|| drop(value));
    }
    let (done, is_done) = mpsc::sync_channel::<()>(0);
    REJECTS.leave(move || quietly(|| drop((value, done))));
    while let Some(time) = BLOCKED_AFTER.checked_sub(REJECTS.busy())
        && is_done.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
        && !REJECTS.is_refused()
    {}
}

/// Returns the number of stores that are queued or being dropped.
pub(crate) fn stores_leaving() -> usize {
    QUEUED_STORES.load(Relaxed)
}

/// Resets the count in a forked child, because the queued stores belong to the parent.
pub(super) fn reset_queued_stores() {
    QUEUED_STORES.store(0, Relaxed);
}

/// Runs application code, catching and counting any panic.
#[inline]
pub fn quietly(run: impl FnOnce()) {
    if contain(run).is_err() {
        PANICS.fetch_add(1, Relaxed);
    }
}

/// Returns the health of the drop thread.
pub fn drops_state() -> DropsState {
    let (busy, refused) = (DROPS.busy(), DROPS.is_refused());
    let stranded = if REJECTS.busy() >= BLOCKED_AFTER { REJECTS.waiting() + 1 } else { 0 };
    DropsState { panics: PANICS.load(Relaxed), busy, refused, stranded }
}
