//! The event loop of the server's thread, which drives the engine.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use mio::{Events, Poll};
use tokio::sync::watch;

use super::acceptor::{Acceptor, LISTENERS};
use super::connections::Connections;
use super::shared::Shared;
use super::wakeup::{WAKEUP, Wakeup};
use crate::engine::Engine;

/// Events per poll. Further ones stay in the kernel until the next pass.
const EVENTS_MAX: usize = 1_024;

pub(super) struct Driver {
    pub(super) poll: Poll,
    pub(super) acceptor: Acceptor,
    pub(super) connections: Connections,
    pub(super) wakeup: Arc<Wakeup>,
    pub(super) shared: Arc<Shared>,
}

impl Driver {
    /// Runs until the engine has left or the handle is dropped. Sets `loaded` once the engine
    /// serves commands.
    pub(super) fn run(
        mut self,
        mut engine: Engine,
        loaded: &watch::Sender<bool>,
    ) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let (mut is_open, mut is_loading) = (false, true);
        while !engine.has_left() {
            self.wait(&mut events, engine.timeout())?;
            let requests = self.shared.take_requests();
            if requests.stop {
                break;
            }
            engine.begin_pass(unix_ms());
            if let Some(databases) = requests.open.filter(|_| !is_open) {
                is_open = true;
                let namespaces = || databases.iter().map(|it| it.namespace().to_owned()).collect();
                self.shared.namespaces.get_or_init(namespaces);
                engine.open(&databases);
            }
            if requests.leave {
                engine.leave();
            }
            if !engine.is_accepting() {
                self.acceptor.close();
            }
            let registry = self.poll.registry();
            self.connections.read(&mut engine);
            self.acceptor.accept(|client| self.connections.admit(client, &mut engine, registry));
            engine.end_pass();

            // Published before the replies, so that a client finds its commands counted.
            let stats = engine.stats();
            let has_loaded = is_loading && !stats.is_loading;
            *self.shared.stats() = stats;
            if has_loaded {
                is_loading = false;
                loaded.send_replace(true);
            }
            self.connections.write(&mut engine, registry);
        }
        Ok(())
    }

    /// Sleeps until there is work, for at most `timeout`, and records which sockets are ready.
    fn wait(&mut self, events: &mut Events, timeout: Duration) -> io::Result<()> {
        let timeout = timeout.min(self.acceptor.timeout());
        let may_sleep =
            !timeout.is_zero() && !self.connections.has_work() && self.wakeup.try_sleep();
        let result = self.poll.poll(events, Some(if may_sleep { timeout } else { Duration::ZERO }));
        self.wakeup.set_awake();
        match result {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            result => result?,
        }
        for event in events.iter() {
            match event.token() {
                WAKEUP => {}
                LISTENERS => self.acceptor.set_ready(),
                _ => self.connections.handle_event(event),
            }
        }
        Ok(())
    }
}

fn unix_ms() -> i64 {
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
}
