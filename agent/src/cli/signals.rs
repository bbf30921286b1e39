//! Unix signal handling for the agent.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

/// Signal handlers of the agent. SIGTERM and SIGINT stop the peer; SIGHUP is logged and ignored.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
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
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for SIGTERM or SIGINT and returns the signal's name.
    pub(super) async fn wait_for_shutdown(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.hangup.recv() => {
                    info!("SIGHUP ignored: restart the agent to change its configuration");
                }
            }
        }
    }
}
