//! Accepts connections from all listeners, and backs off while the process lacks resources.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use mio::{Interest, Registry, Token};
use tracing::warn;

use super::listener::{Accepted, Listener};

/// The token of every listener. There are few, so an event on one makes the acceptor try them all.
pub(super) const LISTENERS: Token = Token(usize::MAX - 1);

/// Connections accepted per listener and pass, so that a burst does not delay connected clients.
const ACCEPTS_PER_PASS_MAX: usize = 64;
/// Delay after a failed `accept`. The connection stays in the backlog, so retrying at once would
/// spin.
const BACKOFF: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about failed accepts.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Acceptor {
    listeners: Vec<Listener>,
    /// When to accept next. `None` while every backlog is known to be empty.
    due_at: Option<Instant>,
    warned_at: Option<Instant>,
}

impl Acceptor {
    pub(super) fn new(mut listeners: Vec<Listener>, registry: &Registry) -> io::Result<Self> {
        for listener in &mut listeners {
            registry.register(listener.source(), LISTENERS, Interest::READABLE)?;
        }
        Ok(Self { listeners, due_at: None, warned_at: None })
    }

    /// Notes that a listener has a connection. This does not shorten a backoff.
    pub(super) fn set_ready(&mut self) {
        self.due_at.get_or_insert_with(Instant::now);
    }

    /// Returns how long the thread may sleep before it calls [`accept`](Self::accept).
    pub(super) fn timeout(&self) -> Duration {
        self.due_at.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()))
    }

    /// Passes waiting connections to `admit`.
    pub(super) fn accept(&mut self, mut admit: impl FnMut(Accepted)) {
        if !self.timeout().is_zero() {
            return;
        }
        let now = Instant::now();
        self.due_at = None;
        for listener in &self.listeners {
            match accept_some(listener, &mut admit) {
                Ok(()) => self.due_at = Some(now),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => {
                    self.due_at.get_or_insert(now + BACKOFF);
                    if self.warned_at.is_none_or(|at| now - at >= WARNING_INTERVAL) {
                        self.warned_at = Some(now);
                        warn!(addr = %listener.addr(), %error, "cannot accept Redis clients");
                    }
                }
            }
        }
    }

    /// Closes the listeners, so that new clients are refused at once.
    pub(super) fn close(&mut self) {
        self.listeners.clear();
    }
}

/// Returns `Ok` if more connections may be waiting.
fn accept_some(listener: &Listener, admit: &mut impl FnMut(Accepted)) -> io::Result<()> {
    use ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    for _ in 0..ACCEPTS_PER_PASS_MAX {
        match listener.accept() {
            Ok(accepted) => admit(accepted),
            Err(error)
                if [ConnectionAborted, ConnectionReset, Interrupted].contains(&error.kind()) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
