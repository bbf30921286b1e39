//! The clock of lock deadlines. It counts suspension, and all processes of a host share it.

use std::time::Duration;

use weft::strong::LockKeeper;

/// Returns the time since the host booted.
pub(super) fn now() -> Duration {
    LockKeeper::now()
}

/// Returns the time left until `deadline`.
pub(super) fn until(deadline: Duration) -> Duration {
    deadline.saturating_sub(now())
}
