//! Signal handling for processes that run a command on behalf of the user.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// The signals that ask a process to end.
pub(super) const TERMINATING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];
/// The signals whose meaning only the command knows. They are ignored while none runs.
pub(super) const NOTIFYING: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::ALARM];

/// Handlers that replace the default actions of signals for the rest of the process's life.
#[derive(Default)]
pub(super) struct Handlers(Vec<(Signal, unix::Signal)>);

impl Handlers {
    /// Handles `signals`, except those that this process inherited as ignored, such as SIGHUP under
    /// `nohup`. A handler would keep the command from inheriting that in turn.
    pub(super) fn add(&mut self, signals: &[Signal]) -> io::Result<()> {
        for &signal in signals.iter().filter(|signal| !weft::is_signal_ignored(signal.as_raw())) {
            self.0.push((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        }
        Ok(())
    }

    /// Waits for one of `signals`, and discards any other. Cancel safe.
    pub(super) async fn next_of(&mut self, signals: &[Signal]) -> Signal {
        loop {
            let signal = self.next().await;
            if signals.contains(&signal) {
                return signal;
            }
        }
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            let mut handlers = self.0.iter_mut();
            let received = handlers
                .find_map(|(signal, handler)| handler.poll_recv(cx).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Returns the exit code that shells report for a process that `signal` has ended.
pub(super) fn exit_code(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}
