//! The drop thread, which runs the destructors of application values. See
//! [`executor`](super::executor).
//!
//! Callers are responsible for bounding its queue. See `Garbage` in `raw`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use super::executor::{DROPS, contain};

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
}

/// Queues a value for the drop thread, in no particular order. The first call starts the thread.
pub fn drop_later(value: impl Send + 'static) {
    DROPS.leave(move || quietly(|| drop(value)));
}

/// Like [`drop_later`], for the contents of a whole store. Counted by [`stores_leaving`].
pub fn drop_store_later(value: impl Send + 'static) {
    QUEUED_STORES.fetch_add(1, Relaxed);
    DROPS.leave(move || {
        quietly(|| drop(value));
        QUEUED_STORES.fetch_sub(1, Relaxed);
    });
}

/// Returns the number of stores that are queued or being dropped.
pub fn stores_leaving() -> usize {
    QUEUED_STORES.load(Relaxed)
}

/// Resets the count in a forked child, because the queued stores belong to the parent.
pub(super) fn reset_queued_stores() {
    QUEUED_STORES.store(0, Relaxed);
}

/// Runs application code, catching and counting any panic.
pub fn quietly(run: impl FnOnce()) {
    if contain(run).is_err() {
        PANICS.fetch_add(1, Relaxed);
    }
}

/// Returns the health of the drop thread.
pub fn drops_state() -> DropsState {
    let (busy, refused) = (DROPS.busy(), DROPS.is_refused());
    DropsState { panics: PANICS.load(Relaxed), busy, refused }
}
