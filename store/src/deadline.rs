//! Passes the deadline of a write to the built-in stores, also through custom ones that wrap them.

use tokio::time::Instant;

tokio::task_local! {
    /// When the caller of the current write is told that it has timed out, if ever.
    pub(crate) static WRITE_DEADLINE: Option<Instant>;
}
