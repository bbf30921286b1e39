//! The clock of lock deadlines. It counts suspension, and all processes of a host share it.

use std::io;
use std::time::Duration;

use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};
use tokio::net::unix::pipe::Receiver;

/// Returns the time since the host booted.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().expect("invariant: the boot time is not negative")
}

/// Returns the time left until `deadline`.
pub(super) fn until(deadline: Duration) -> Duration {
    deadline.saturating_sub(now())
}

/// A timer on this clock. Tokio's timers stand still while the host is suspended.
pub(super) struct Timer(Receiver);

impl Timer {
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        // The timer is read like a pipe, and registering it as one needs no unsafe code.
        Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    /// Waits until [`now`] reaches `deadline`. Cancel safe.
    pub(super) async fn sleep_until(&self, deadline: Duration) -> io::Result<()> {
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
