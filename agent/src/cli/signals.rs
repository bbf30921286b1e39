//! Unix signal handling for the agent.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Handlers of the signals that stop the agent: SIGTERM and SIGINT.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the handlers, which replace the signals' default actions.
    pub(super) fn listen() -> io::Result<Self> {
        // A write beyond the file size limit then fails, instead of killing the process along with
        // its unsaved values. Tokio never uninstalls a handler.
        drop(signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?);
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for SIGTERM or SIGINT and returns the signal's name.
    pub(super) async fn wait_for_shutdown(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

/// Installs the handler of SIGHUP. The signal stays harmless after the stream is dropped.
pub(super) fn hangups() -> io::Result<Signal> {
    signal(SignalKind::hangup())
}
