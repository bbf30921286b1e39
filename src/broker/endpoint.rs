//! [`Endpoint`]: a socket-like handle that exchanges datagrams with a group through a broker.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::connection::Connector;
use super::envelope::{self, BODY_BYTES_MAX, Content, Group, Mailbox, Received, Recipient};
use super::state::{Outgoing, Shared, State};
use super::{BrokerError, DynBroker, witness};
use crate::view::BrokerStatus;

/// The settings of an [`Endpoint`].
pub(crate) struct EndpointConfig {
    pub(crate) broker: DynBroker,
    /// Endpoints reach each other if their groups have the same name.
    pub(crate) group: String,
    pub(crate) mailbox: Mailbox,
    /// Whether the endpoint starts although the broker is unreachable.
    pub(crate) starts_during_outage: bool,
    /// An outgoing message is dropped when it has waited this long, plus twice the latency.
    pub(crate) age_max: Duration,
    /// Called on the connection thread after a message, a returned probe or a disconnection.
    pub(crate) wake: Box<dyn Fn() + Send + Sync>,
}

/// Sends and receives unreliable datagrams through a broker, without blocking.
///
/// A thread keeps the connection open until the endpoint is dropped.
pub(crate) struct Endpoint {
    shared: Arc<Shared>,
    /// Dropping them stops the threads.
    _owners: [mpsc::SyncSender<()>; 2],
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("mailbox", &self.mailbox()).finish_non_exhaustive()
    }
}

impl Endpoint {
    /// Starts the connection thread. The future completes with the result of the first connection,
    /// which is retried for five seconds after transient errors. If that fails, the thread ends.
    pub(crate) fn start(
        config: EndpointConfig,
    ) -> io::Result<(Self, impl Future<Output = Result<(), BrokerError>> + Send + use<>)> {
        let EndpointConfig { broker, group, mailbox, starts_during_outage, age_max, wake } = config;
        let group = Group::new(&group);
        let channels = [Recipient::All, Recipient::One(mailbox)].map(|to| group.channel(to));
        let (address, channel) = (broker.address.clone(), channels[0].clone());
        let status = BrokerStatus { address, channel, ..BrokerStatus::default() };
        let shared = Arc::new(Shared {
            group,
            mailbox,
            channels,
            age_max,
            epoch: Instant::from_std(std::time::Instant::now()),
            state: Mutex::new(State { status, ..State::default() }),
            has_outgoing: Notify::new(),
            wake,
        });
        let (started, result) = oneshot::channel();
        let [(sender, owner), (witness_sender, witness_owner)] = [0; 2].map(mpsc::sync_channel);
        let (adapter, endpoint) = (broker.clone(), Arc::clone(&shared));
        let check = move || witness::run(&adapter, &endpoint, &witness_owner);
        std::thread::Builder::new().name("weft-witness".to_owned()).spawn(check)?;
        let connector = Connector {
            starts_during_outage,
            broker,
            shared: Arc::clone(&shared),
            started: Some(started),
            owner,
        };
        std::thread::Builder::new().name("weft-broker".to_owned()).spawn(|| connector.run())?;
        let connected = async {
            let stopped = |_| BrokerError::unavailable("the connection's thread stopped");
            result.await.map_err(stopped)?
        };
        Ok((Self { shared, _owners: [sender, witness_sender] }, connected))
    }

    pub(crate) fn mailbox(&self) -> Mailbox {
        self.shared.mailbox
    }

    /// Queues a message of up to [`BODY_BYTES_MAX`] bytes. Drops and counts it, and returns
    /// `false`, if the queue is full or the broker is disconnected.
    pub(crate) fn send(&self, to: Recipient, body: &[u8]) -> bool {
        debug_assert!(body.len() <= BODY_BYTES_MAX);
        let payload = envelope::encode(self.shared.mailbox, Content::Data(body));
        let queued_at = Instant::from_std(std::time::Instant::now());
        let mut state = self.shared.state();
        let is_queued = state.status.connected
            && state.outgoing.push(Outgoing { to, payload, queued_at }, body.len());
        state.status.dropped.sent += u64::from(!is_queued);
        drop(state);
        if is_queued {
            self.shared.has_outgoing.notify_one();
        }
        is_queued
    }

    /// Takes the next message. Messages are held back while the broker is disconnected, so the
    /// owner sees [`echoes`](Self::echoes) grow before the first message of a new connection.
    pub(crate) fn receive(&self) -> Option<Received> {
        let mut state = self.shared.state();
        if state.status.connected { state.incoming.pop() } else { None }
    }

    /// Returns the number of probes that have returned, and whether the broker is connected.
    pub(crate) fn echoes(&self) -> (u64, bool) {
        let state = self.shared.state();
        (state.echoes, state.status.connected)
    }

    /// Returns the shortest recent round trip through the broker.
    pub(crate) fn latency(&self) -> Duration {
        self.shared.state().latency()
    }

    /// Counts a received message whose body is malformed.
    pub(crate) fn count_foreign(&self) {
        self.shared.state().status.foreign += 1;
    }

    pub(crate) fn status(&self) -> BrokerStatus {
        let state = self.shared.state();
        let mut status = state.status.clone();
        status.queued_bytes.received = state.incoming.bytes() as u64;
        status.queued_bytes.sent = state.outgoing.bytes() as u64;
        status
    }
}
