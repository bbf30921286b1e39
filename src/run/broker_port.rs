//! Carries a peer's packets through a broker, several in each message.
//!
//! A message's body is a sequence of packets, each preceded by its length in two big-endian bytes.
//! The broadcast channel serves as the multicast group.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::event::Via;
use weft_proto::node::{Destination, Node};
use weft_proto::time::Instant;

use super::{Settings, StartError, now, random_bytes};
use crate::broker::{
    BODY_BYTES_MAX, DynBroker, Endpoint, EndpointConfig, Mailbox, Received, Recipient,
    confirm_probe,
};
use crate::net::Waker;
use crate::view::{BrokerStatus, Metrics, Traffic};

/// The receive buffer that this peer announces. A sender keeps at most half of it in flight, so
/// that several senders at full speed fit in the queue and in the broker's limit for a subscriber.
pub(super) const ANNOUNCED_BUFFER_BYTES: u32 = 2 * 1024 * 1024;
/// Packets that have waited this long are dropped, because their retransmissions are queued too.
const AGE_MAX: Duration = Duration::from_millis(250);
/// A pull is repeated only when its response can no longer be in the sender's queue.
pub(super) const PULL_TIMEOUT_MIN: Duration = AGE_MAX;
/// A receive call stops at this size, which is about what one call on a socket reads.
const RECEIVE_BYTES: usize = 128 * 1024;
/// An iteration stops taking messages at this size. The peer reads them all in its receive calls.
const ITERATION_BYTES: usize = 4 * RECEIVE_BYTES;
/// Maximum number of destinations with an unfinished message. At the limit, all are sent.
const OPEN_MESSAGES_MAX: usize = 64;

/// The transport of a mesh that runs over a broker.
#[derive(Debug)]
pub(super) struct BrokerPort {
    endpoint: Endpoint,
    pub(super) is_local: bool,
    /// The bodies of the unfinished messages, in the order of their first packets.
    open: Vec<(Recipient, Vec<u8>)>,
    /// The messages of this iteration that the peer has not read yet, in reverse order.
    unread: Vec<Received>,
    /// Whether messages may have been left in the endpoint's queue.
    has_more: bool,
    echoes: u64,
    is_connected: bool,
    /// When a packet last arrived from another peer.
    pub(super) heard_at: Option<Instant>,
    packets: Traffic,
}

impl BrokerPort {
    /// Blocks until the first connection has succeeded or failed.
    pub(super) fn connect(
        broker: DynBroker,
        settings: &Settings,
        waker: Arc<Waker>,
    ) -> Result<Self, StartError> {
        let (address, is_local) = (broker.address.clone(), broker.is_local);
        let config = EndpointConfig {
            broker,
            group: format!("mesh {}", settings.node.cluster),
            starts_during_outage: settings.starts_during_outage,
            mailbox: Mailbox::new(random_bytes()?),
            age_max: AGE_MAX,
            wake: Box::new(move || waker.wake()),
        };
        let (endpoint, connected) = Endpoint::start(config).map_err(StartError::Thread)?;
        pollster::block_on(connected).map_err(|error| StartError::Broker { address, error })?;
        Ok(Self {
            endpoint,
            is_local,
            open: Vec::new(),
            unread: Vec::new(),
            has_more: false,
            echoes: 0,
            is_connected: true,
            heard_at: None,
            packets: Traffic::default(),
        })
    }

    pub(super) fn addr(&self) -> SocketAddr {
        self.endpoint.mailbox().addr()
    }

    pub(super) const fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// Returns `false` for a peer that started during an outage, until that ends.
    pub(super) const fn has_connected(&self) -> bool {
        self.echoes > 0
    }

    /// Blocks until a message arrives, `waker` is woken or `timeout` expires.
    pub(super) fn sleep(&self, waker: &Waker, timeout: Option<Duration>) {
        if !self.has_more {
            waker.sleep(None, None, timeout);
        }
    }

    /// Takes the messages for this iteration, and tells the node whether the broker works. Returns
    /// `true` if the status has changed.
    ///
    /// The messages are taken first, so that the node learns that an outage has ended before it
    /// sees any packet from after the outage.
    pub(super) fn poll(&mut self, node: &mut Node) -> bool {
        let mut bytes = 0;
        while bytes < ITERATION_BYTES
            && let Some(message) = self.endpoint.receive()
        {
            bytes += message.body.len().max(1);
            self.unread.push(message);
        }
        self.unread.reverse();
        self.has_more = bytes >= ITERATION_BYTES;
        let (echoes, is_connected) = self.endpoint.echoes();
        let has_echo = std::mem::replace(&mut self.echoes, echoes) != echoes;
        if has_echo {
            confirm_probe(node, now(), self.endpoint.latency());
        }
        if !self.unread.is_empty() {
            self.heard_at = Some(now().at);
        }
        has_echo | (std::mem::replace(&mut self.is_connected, is_connected) != is_connected)
    }

    /// Passes on some of this iteration's packets, in their order of arrival on both channels.
    /// Returns `false` if there were none.
    pub(super) fn receive(&mut self, on_packet: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool {
        let had_messages = !self.unread.is_empty();
        let mut bytes = 0;
        while bytes < RECEIVE_BYTES
            && let Some(Received { from, is_broadcast, body }) = self.unread.pop()
        {
            bytes += body.len();
            let via = if is_broadcast { Via::Multicast } else { Via::Unicast };
            let mut rest = &body[..];
            while let Some((packet, after)) = split_packet(rest) {
                self.packets.received += 1;
                on_packet(from.addr(), via, packet);
                rest = after;
            }
            if !rest.is_empty() {
                self.endpoint.count_foreign();
            }
        }
        had_messages
    }

    pub(super) fn send(&mut self, to: &Destination, packet: &[u8]) {
        let addrs = match to {
            Destination::Multicast => return self.append(Recipient::All, packet),
            Destination::One(addr) => std::slice::from_ref(addr),
            Destination::Many(addrs) => addrs,
        };
        for mailbox in addrs.iter().copied().filter_map(Mailbox::from_addr) {
            self.append(Recipient::One(mailbox), packet);
        }
    }

    fn append(&mut self, to: Recipient, packet: &[u8]) {
        let Ok(len) = u16::try_from(packet.len()) else { return };
        self.packets.sent += 1;
        let parts = [&len.to_be_bytes(), packet];
        match self.open.iter().position(|(recipient, _)| *recipient == to) {
            Some(index) if self.open[index].1.len() + 2 + packet.len() <= BODY_BYTES_MAX => {
                parts.iter().for_each(|part| self.open[index].1.extend_from_slice(part));
                return;
            }
            None if self.open.len() < OPEN_MESSAGES_MAX => {}
            _ => self.flush(),
        }
        self.open.push((to, parts.concat()));
    }

    pub(super) fn flush(&mut self) {
        for (to, body) in self.open.drain(..) {
            // The endpoint counts what it drops, and repair recovers the records.
            self.endpoint.send(to, &body);
        }
    }

    pub(super) fn status(&self) -> BrokerStatus {
        self.endpoint.status()
    }

    pub(super) fn fill_metrics(&self, metrics: &mut Metrics) {
        let status = self.status();
        metrics.packets = self.packets;
        metrics.packet_bytes = status.bytes;
        metrics.broker_disconnected = !status.connected;
        metrics.broker_reconnects = status.reconnects;
        metrics.broker_messages = status.messages;
        metrics.broker_dropped = status.dropped;
        metrics.broker_queued_bytes = status.queued_bytes;
        metrics.broker_foreign = status.foreign;
    }
}

/// Splits the first packet off a message's body.
fn split_packet(body: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = body.split_first_chunk()?;
    rest.split_at_checked(u16::from_be_bytes(*len).into())
}
