//! Blocks the event loop in `poll` until a socket is readable, a timeout passes or it is woken.
//!
//! Waking costs the caller a system call only if the loop is actually asleep. Wakeups are never
//! lost: a caller enqueues its work before waking, the loop checks for work after every sleep, and
//! a wakeup that arrives before the sleep cancels it.

use std::fmt;
use std::io;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::{multicast::MulticastPort, sys, udp::UdpPort};
use crate::log;

/// The thread is running and has no pending wakeup.
const AWAKE: u8 = 0;
/// A wakeup is pending.
const NOTIFIED: u8 = 1;
/// The thread is sleeping or about to sleep.
const ASLEEP: u8 = 2;

/// Puts one thread to sleep and lets other threads wake it.
pub(crate) struct Waker {
    state: AtomicU8,
    event: sys::WakeEvent,
}

impl fmt::Debug for Waker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waker").finish_non_exhaustive()
    }
}

impl std::task::Wake for Waker {
    fn wake(self: Arc<Self>) {
        Self::wake(&self);
    }

    fn wake_by_ref(self: &Arc<Self>) {
        Self::wake(self);
    }
}

impl Waker {
    /// Creates a waker in the awake state. If `portable` is set, it uses a pipe instead of an
    /// `eventfd`. Fails if no file descriptor is available.
    pub(crate) fn open(portable: bool) -> io::Result<Self> {
        Ok(Self { state: AtomicU8::new(AWAKE), event: sys::WakeEvent::open(portable)? })
    }

    /// Wakes the thread, or cancels its next sleep. Makes a system call only if the thread is
    /// asleep.
    pub(crate) fn wake(&self) {
        // AcqRel: publishes the caller's work. Pairs with the compare-exchange and the swap in
        // `sleep`.
        if self.state.swap(NOTIFIED, AcqRel) == ASLEEP {
            self.event.set();
        }
    }

    /// Sleeps until a socket is readable, [`Self::wake`] is called or `timeout` elapses, and
    /// returns which of the two sockets are readable.
    ///
    /// May return spuriously. Only one thread may call this method. A multicast socket requires a
    /// unicast one.
    pub(crate) fn sleep(
        &self,
        unicast: Option<&UdpPort>,
        multicast: Option<&MulticastPort>,
        timeout: Option<Duration>,
    ) -> [bool; 2] {
        let multicast = multicast.map(MulticastPort::port);
        let may_sleep = timeout != Some(Duration::ZERO)
            && self.state.compare_exchange(AWAKE, ASLEEP, AcqRel, Acquire).is_ok();
        let timeout = if may_sleep { timeout } else { Some(Duration::ZERO) };
        let event = self.event.as_fd();
        let [unicast, multicast] =
            [unicast, multicast].map(|port| port.map(|port| port.socket.as_fd()));
        let mut fds = [Some(event), unicast, multicast]
            .map(|fd| PollFd::from_borrowed_fd(fd.unwrap_or(event), PollFlags::IN));
        let fd_count = 1 + usize::from(unicast.is_some()) + usize::from(multicast.is_some());
        let is_ready = poll_fds(&mut fds[..fd_count], timeout);
        // AcqRel: pairs with the swap in `wake`, making the work of all earlier callers visible. A
        // later wakeup finds the thread awake and cancels its next sleep.
        self.state.swap(AWAKE, AcqRel);
        if !is_ready {
            return [false; 2];
        }
        let [is_set, unicast, multicast] = fds.map(|fd| !fd.revents().is_empty());
        if is_set {
            self.event.clear();
        }
        [unicast, multicast]
    }
}

/// Waits until the socket is writable or `timeout` elapses. May return spuriously.
pub(super) fn until_writable(socket: &UdpSocket, timeout: Duration) {
    poll_fds(&mut [PollFd::new(socket, PollFlags::OUT)], Some(timeout));
}

/// Polls `fds` and returns `true` if any is ready. Returns `false` on timeout or if interrupted by
/// a signal.
fn poll_fds(fds: &mut [PollFd<'_>], timeout: Option<Duration>) -> bool {
    // Treat a timeout that overflows `Timespec` as infinite.
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    match poll(fds, timeout.as_ref()) {
        Ok(count) => count > 0,
        Err(Errno::INTR) => false,
        Err(error) => {
            // Not expected: the kernel only allocates memory when polling many descriptors.
            log::debug!(%error, "cannot poll the sockets");
            std::thread::yield_now();
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;
    use crate::net::PortOptions;

    const ZERO: Option<Duration> = Some(Duration::ZERO);

    fn port() -> UdpPort {
        let addr = "127.0.0.1:0".parse().expect("valid address");
        UdpPort::bind(addr, PortOptions::default()).expect("bind socket")
    }

    /// Runs `test` with the native waker, then with the portable one.
    fn with_each_waker(test: impl Fn(&Waker, &UdpPort)) {
        for portable in [false, true] {
            test(&Waker::open(portable).expect("open waker"), &port());
        }
    }

    #[test]
    fn wake_before_sleep_cancels_sleep() {
        with_each_waker(|waker, port| {
            waker.wake();
            waker.wake();
            // This would block forever if the wakeup were lost.
            assert_eq!(waker.sleep(Some(port), None, None), [false; 2]);
            assert_eq!(waker.state.load(Relaxed), AWAKE, "sleep should consume the wakeup");
        });
    }

    #[test]
    fn concurrent_wakeups_are_not_lost() {
        const CALLERS: usize = 3;
        const CALLS: usize = 20_000;
        with_each_waker(|waker, port| {
            let enqueued = AtomicUsize::new(0);
            std::thread::scope(|scope| {
                for _ in 0..CALLERS {
                    scope.spawn(|| {
                        for _ in 0..CALLS {
                            enqueued.fetch_add(1, Relaxed);
                            waker.wake();
                        }
                    });
                }
                while enqueued.load(Relaxed) < CALLERS * CALLS {
                    waker.sleep(Some(port), None, None);
                }
            });
        });
    }

    #[test]
    fn sleep_clears_wake_event() {
        with_each_waker(|waker, port| {
            for _ in 0..100_000 {
                waker.event.set();
                waker.sleep(Some(port), None, ZERO);
            }
            let event = PollFd::from_borrowed_fd(waker.event.as_fd(), PollFlags::IN);
            assert!(!poll_fds(&mut [event], ZERO), "event should be cleared");
        });
    }

    #[test]
    fn socket_stays_readable_until_datagram_is_received() {
        with_each_waker(|waker, port| {
            assert_eq!(waker.sleep(Some(port), None, ZERO), [false; 2]);
            let sender = UdpSocket::bind("127.0.0.1:0").expect("bind socket");
            sender.send_to(b"one", port.local_addr()).expect("sent");
            assert_eq!(waker.sleep(Some(port), None, None), [true, false]);
            assert_eq!(waker.sleep(Some(port), None, None), [true, false]);
            port.socket.recv(&mut [0; 3]).expect("received");
            assert_eq!(waker.sleep(Some(port), None, ZERO), [false; 2]);
        });
    }
}
