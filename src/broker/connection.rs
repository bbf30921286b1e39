//! The connection thread: runs the adapter, watches its probes and reconnects.
//!
//! A connection counts as established once a probe has returned through the broker. That tests
//! publishing, the subscription and the permissions alike, whatever the client library reports.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use weft_proto::node::Node;
use weft_proto::time::Now;

use super::session::{PROBE_INTERVAL, Session};
use super::state::{Queue, Shared};
use super::{BrokerError, DynBroker};
use crate::log;

/// How long a returned probe shows that the broker works. It spans one lost probe, and is shorter
/// than the time in which the fastest failure detector declares a member down.
const PROBE_VALIDITY: Duration = Duration::from_millis(600);
const _: () = assert!(PROBE_VALIDITY.as_millis() > 2 * PROBE_INTERVAL.as_millis());
/// A connection has stalled when the latest probe that returned was sent this long ago, plus
/// three times the latency.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for the first probe of a connection. Also how long the first connection is retried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(25);
/// The longest delay after a transient error. It adds to the staleness after an outage.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(250);
/// The delay after other errors, which servers tend to log.
const RETRY_DELAY_MISCONFIGURED: Duration = Duration::from_secs(2);
/// The number of probes from which the latency is taken.
const LATENCY_PROBES: usize = 8;

/// Tells `node` that a probe has returned through a broker with this latency.
pub(crate) fn confirm_probe(node: &mut Node, now: Now, latency: Duration) {
    // A request and its response can each wait two round trips for their turn, and take a third.
    node.allow_round_trip(6 * latency);
    node.confirm_network(now, PROBE_VALIDITY + 2 * latency);
}

pub(super) struct Connector {
    /// Whether a transient error of the first connection counts as a start.
    pub(super) starts_during_outage: bool,
    pub(super) broker: DynBroker,
    pub(super) shared: Arc<Shared>,
    /// Receives the result of the first connection.
    pub(super) started: Option<oneshot::Sender<Result<(), BrokerError>>>,
    /// Disconnects when the endpoint is dropped.
    pub(super) owner: Receiver<()>,
}

impl Connector {
    /// Keeps a connection open until the endpoint is dropped, or the first connection fails.
    pub(super) fn run(mut self) {
        let mut delay = RETRY_DELAY_MIN;
        while let Some(error) = self.connect() {
            let is_late = self.shared.epoch.elapsed() >= CONNECT_TIMEOUT;
            let gives_up = !error.is_transient() || is_late && !self.starts_during_outage;
            if let Some(started) = self.started.take_if(|_| gives_up) {
                // The caller may have stopped waiting.
                let _ = started.send(Err(error));
                return;
            }
            let was_connected = self.record_failure(&error);
            if let Some(started) = self.started.take_if(|_| self.starts_during_outage) {
                let (broker, error) = (self.broker.address.clone(), error.clone());
                log::warn!(%broker, %error, "cannot reach the broker; retrying");
                // The caller may have stopped waiting.
                let _ = started.send(Ok(()));
            }
            delay = match (error.is_transient(), was_connected) {
                (false, _) => RETRY_DELAY_MISCONFIGURED,
                (true, true) => RETRY_DELAY_MIN,
                (true, false) => (delay * 2).min(RETRY_DELAY_MAX),
            };
            if self.owner.recv_timeout(delay) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Runs one connection. Returns why it ended, or `None` if the endpoint was dropped.
    fn connect(&mut self) -> Option<BrokerError> {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return Some(BrokerError::unavailable(error)),
        };
        let session = Session::new(Arc::clone(&self.shared));
        let adapter = Arc::clone(&self.broker.adapter);
        let connection = async {
            let running =
                AssertUnwindSafe(async { adapter.run_boxed(&session).await }).catch_unwind();
            tokio::select! {
                biased;
                result = running => Some(match result {
                    Ok(Ok(())) => BrokerError::unavailable("the server closed the connection"),
                    Ok(Err(error)) => error,
                    Err(_) => BrokerError::unavailable("the adapter panicked"),
                }),
                error = self.watch(&session) => error,
            }
        };
        // Client libraries log every retry, and may log their credentials.
        let error = log::suppressed(|| runtime.block_on(connection));
        // A name lookup may still be blocking a thread.
        runtime.shutdown_background();
        error
    }

    /// Records returned probes until they stop, or returns `None` when the endpoint is dropped.
    async fn watch(&mut self, session: &Session) -> Option<BrokerError> {
        let mut probes = session.probes.subscribe();
        // The adapter runs first, and may already have returned a probe.
        probes.mark_changed();
        let mut deadline = Instant::now() + CONNECT_TIMEOUT;
        loop {
            let wake_at = deadline.min(Instant::now() + PROBE_INTERVAL);
            let has_echo = timeout_at(wake_at, probes.changed()).await.is_ok();
            if self.owner.try_recv() == Err(TryRecvError::Disconnected) {
                return None;
            }
            let echoed = probes.borrow().echoed;
            match echoed {
                Some(sent_at) if has_echo => {
                    self.record_echo(sent_at);
                    let state = self.shared.state();
                    if state.abandoned == Some(state.status.reconnects) {
                        return Some(BrokerError::unavailable(
                            "the address now leads to another server",
                        ));
                    }
                    deadline = sent_at + STALL_TIMEOUT + 3 * state.latency();
                }
                _ if Instant::now() < deadline => {}
                Some(_) => return Some(BrokerError::unavailable("the server stopped responding")),
                None => {
                    return Some(BrokerError::unavailable(format_args!(
                        "no test message came back within {CONNECT_TIMEOUT:?}; check the address, \
                         the server's load and the permission to use the channels `weft.*`"
                    )));
                }
            }
        }
    }

    fn record_echo(&mut self, sent_at: Instant) {
        let (mut state, round_trip) = (self.shared.state(), sent_at.elapsed());
        state.round_trips.push_front(round_trip);
        state.round_trips.truncate(LATENCY_PROBES);
        let is_first = state.echoed.replace(sent_at).is_none();
        let is_reconnected = !state.status.connected && self.started.is_none();
        state.echoes += 1;
        state.status.connected = true;
        state.status.error = None;
        state.status.reconnects += u64::from(is_reconnected && !is_first);
        state.status.round_trip_us = u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX);
        drop(state);
        (self.shared.wake)();
        if let Some(started) = self.started.take() {
            // The caller may have stopped waiting.
            let _ = started.send(Ok(()));
        } else if is_reconnected {
            let broker = self.broker.address.clone();
            log::info!(%broker, "reconnected to the broker");
        }
    }

    /// Returns `true` if the endpoint was connected until now.
    fn record_failure(&self, error: &BrokerError) -> bool {
        let mut state = self.shared.state();
        let was_connected = std::mem::take(&mut state.status.connected);
        let is_new = state.status.error.replace(error.to_string()) != Some(error.to_string());
        state.status.dropped.sent += state.outgoing.len() as u64;
        state.outgoing = Queue::default();
        state.round_trips.clear();
        drop(state);
        (self.shared.wake)();
        if was_connected || is_new && !error.is_transient() {
            let (broker, error) = (self.broker.address.clone(), error.clone());
            log::warn!(%broker, %error, "disconnected from the broker; retrying");
        }
        was_connected
    }
}
