//! Unix signal handling for the agent.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

/// SIGTERM and SIGINT end the peer; SIGHUP changes nothing, and doesn't end it either.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// From here on these signals no longer have their default effect.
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

    /// Waits for a signal that asks the peer to end; gives its name.
    pub(super) async fn wait_for_end(&mut self) -> &'static str {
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
