//! Supervision by polling, for systems other than Linux.

use std::io;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};

use crate::cli::strong::clock::{now, until};

pub(crate) use std::env::current_exe as own_executable;

/// How late the timer can notice a deadline that passed while the host was suspended.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Killed processes usually end within this time, and the next holder is waiting.
const GROUP_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Bounds the wait for killed processes, which stay in their group if `init` does not reap them.
const GROUP_WAIT_MAX: Duration = Duration::from_secs(5);

/// A timer on the clock of [`now`]. Tokio's timers stand still while the host is suspended.
pub(crate) struct Timer;

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self)
    }

    /// Waits until [`now`] reaches `deadline`. Cancel safe.
    pub(crate) async fn sleep_until(&self, deadline: Duration) -> io::Result<()> {
        while now() < deadline {
            tokio::time::sleep(until(deadline).min(CLOCK_POLL_INTERVAL)).await;
        }
        Ok(())
    }
}

/// Does nothing, because orphans always become children of `init`.
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

/// Waits for the end of every process in a group whose leader has been reaped.
pub(crate) fn wait_for_killed_group(group: Pid) {
    let deadline = now() + GROUP_WAIT_MAX;
    // Repeating the signal also reaches a child that was being forked when the first one arrived.
    while kill_process_group(group, Signal::KILL).is_ok() && now() < deadline {
        std::thread::sleep(GROUP_POLL_INTERVAL);
    }
}
