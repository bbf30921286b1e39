//! Decides whether a read-only server was demoted, or is the one that the pool is meant for.
//!
//! Both answer reads. It was demoted if a new connection, the probe, reaches a writable server.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use sqlx::{Database, Pool};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// A probe that takes longer has found no writable server.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long reads wait for a probe if the one before it found no writable server.
const REPEATED_PROBE_WAIT: Duration = Duration::from_millis(250);
/// The interval doubles while probes find no writable server, because each costs a connection.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(250);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Reads close at most twice the pool's size in this time. That bounds their retries behind a proxy
/// that spreads them over a primary and its replicas.
const CLOSING_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Failover(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    probe: Option<Probe>,
    /// The start of the current period, and the connections closed in it.
    closed: Option<(Instant, u32)>,
}

#[derive(Clone, Debug)]
struct Probe {
    started: Instant,
    wait: Duration,
    interval: Duration,
    /// Its sender is dropped when the probe ends.
    found_primary: watch::Receiver<bool>,
}

impl Failover {
    /// Returns `true` if a read from a read-only server must be repeated on another connection.
    ///
    /// `is_writable` receives a separate pool with the settings and hooks of `pool`.
    pub(super) async fn has_moved<D: Database, F>(
        &self,
        pool: &Pool<D>,
        is_writable: impl FnOnce(Pool<D>) -> F,
    ) -> bool
    where
        F: Future<Output = bool> + Send + 'static,
    {
        let state = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut probe, sender) = state().current_probe();
        if let Some(sender) = sender {
            let options = pool.options().clone().min_connections(0).max_connections(1);
            let separate = options.connect_lazy_with((*pool.connect_options()).clone());
            let is_writable = is_writable(separate.clone());
            // The probe continues if this read is cancelled.
            tokio::spawn(timeout(PROBE_TIMEOUT, async move {
                sender.send_replace(is_writable.await);
                drop(sender);
                separate.close().await;
            }));
        }
        let _ = timeout_at(probe.started + probe.wait, probe.found_primary.changed()).await;
        let found_primary = *probe.found_primary.borrow();
        if found_primary && state().may_close(pool.options().get_max_connections()) {
            return true;
        }
        crate::replica::note_answer();
        false
    }
}

impl State {
    /// Also returns a sender if the caller must run the probe.
    fn current_probe(&mut self) -> (Probe, Option<watch::Sender<bool>>) {
        let (wait, interval) = match &self.probe {
            Some(last) if last.is_current() => return (last.clone(), None),
            Some(last) if !*last.found_primary.borrow() => {
                (REPEATED_PROBE_WAIT, (2 * last.interval).min(PROBE_INTERVAL_MAX))
            }
            _ => (PROBE_TIMEOUT, PROBE_INTERVAL_MIN),
        };
        let (sender, found_primary) = watch::channel(false);
        let probe = Probe { started: Instant::now(), wait, interval, found_primary };
        (self.probe.insert(probe).clone(), Some(sender))
    }

    fn may_close(&mut self, pool_size: u32) -> bool {
        self.closed.take_if(|(since, _)| since.elapsed() >= CLOSING_PERIOD);
        let (_, count) = self.closed.get_or_insert_with(|| (Instant::now(), 0));
        *count = count.saturating_add(1);
        *count <= pool_size.saturating_mul(2)
    }
}

impl Probe {
    fn is_current(&self) -> bool {
        let is_running = self.found_primary.has_changed().is_ok();
        is_running || self.started.elapsed() < self.interval
    }
}
