//! Supervision with `timerfd`, a child subreaper and `/proc`.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, waitpgid};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::net::unix::pipe::Receiver;

use crate::cli::strong::clock::now;

/// A timer on the clock of [`now`]. Tokio's timers stand still while the host is suspended.
pub(crate) struct Timer(Receiver);

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        // The timer is read like a pipe, and registering it as one needs no unsafe code.
        Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    /// Waits until [`now`] reaches `deadline`. Cancel safe.
    pub(crate) async fn sleep_until(&self, deadline: Duration) -> io::Result<()> {
        let it_value = deadline.try_into().map_err(io::Error::other)?;
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &setting)?;
        while now() < deadline {
            self.0.readable().await?;
            // Clears the readiness, which an earlier setting may have left.
            drop(self.0.try_read(&mut [0; 8]));
        }
        Ok(())
    }
}

/// Returns a path to this program that is valid even if an upgrade has replaced the binary.
pub(crate) fn own_executable() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Makes orphaned descendants children of this process, which can then wait for their end.
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Waits for the end of every process in a group whose leader has been reaped.
pub(crate) fn wait_for_killed_group(group: Pid) {
    while retry_on_intr(|| waitpgid(group, WaitOptions::empty())).is_ok() {}
}
