//! Tells a cache that a replica has answered a read, also through custom stores that wrap ours.

use std::cell::Cell;

tokio::task_local! {
    static HAS_ANSWERED: Cell<bool>;
}

/// Marks the current read as answered by a replica or a demoted primary.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite"))]
pub(crate) fn note_answer() {
    // Fails if the application calls the store without a cache.
    let _ = HAS_ANSWERED.try_with(|flag| flag.set(true));
}

/// Returns whether the current call is a read by a cache.
#[cfg(feature = "redis")]
pub(crate) fn is_observed() -> bool {
    HAS_ANSWERED.try_with(|_| ()).is_ok()
}

/// Runs `read`, and also returns whether it was marked.
pub(crate) async fn observe<T>(read: impl Future<Output = T>) -> (T, bool) {
    HAS_ANSWERED.scope(Cell::new(false), async { (read.await, HAS_ANSWERED.with(Cell::get)) }).await
}
