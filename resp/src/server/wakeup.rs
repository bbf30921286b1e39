//! Wakes the server's thread from other threads, with a system call only if it is asleep.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::Wake;

use mio::{Registry, Token};
use tracing::error;

/// The token of wake-up events.
pub(super) const WAKEUP: Token = Token(usize::MAX);

const AWAKE: u8 = 0;
const ASLEEP: u8 = 1;
const NOTIFIED: u8 = 2;

/// Every access to `state` is a swap with `AcqRel`. A waker therefore either sees `ASLEEP` and
/// interrupts the poll, or the thread's next swap sees its notification and the work before it.
#[derive(Debug)]
pub(super) struct Wakeup {
    state: AtomicU8,
    waker: mio::Waker,
}

impl Wakeup {
    pub(super) fn new(registry: &Registry) -> io::Result<Self> {
        Ok(Self { state: AtomicU8::new(NOTIFIED), waker: mio::Waker::new(registry, WAKEUP)? })
    }

    /// Makes the thread start another pass.
    pub(super) fn notify(&self) {
        if self.state.swap(NOTIFIED, Ordering::AcqRel) == ASLEEP
            && let Err(error) = self.waker.wake()
        {
            error!(%error, "cannot wake the Redis-protocol server");
        }
    }

    /// Announces a blocking poll. Returns `false` if there was a notification during the pass.
    pub(super) fn try_sleep(&self) -> bool {
        self.state.swap(ASLEEP, Ordering::AcqRel) != NOTIFIED
    }

    /// Consumes notifications. The thread calls it before it looks for work.
    pub(super) fn set_awake(&self) {
        self.state.swap(AWAKE, Ordering::AcqRel);
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.notify();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.notify();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mio::{Events, Poll};

    use super::*;

    #[test]
    fn wakeup_signals_the_poll_only_while_asleep() {
        let mut poll = Poll::new().unwrap();
        let wakeup = Wakeup::new(poll.registry()).unwrap();
        let mut is_signalled = || {
            let mut events = Events::with_capacity(1);
            poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
            !events.is_empty()
        };
        wakeup.set_awake();
        wakeup.notify();
        assert!(!is_signalled() && !wakeup.try_sleep());
        wakeup.set_awake();
        assert!(wakeup.try_sleep());
        wakeup.notify();
        assert!(is_signalled());
    }
}
