//! Combines the unicast and multicast sockets, and batches outgoing packets.

use std::net::SocketAddr;
use std::time::Duration;

use weft_proto::event::Via;
use weft_proto::node::Destination;

use crate::net::{Counters, MulticastPort, RecvArena, SEND_TIMEOUT, SendReport, UdpPort, Waker};
use crate::view::{Metrics, Traffic};

/// Maximum bytes in a [`SendBatch`], below the limit of one segmentation offload (GSO) call.
const BATCH_BYTES_MAX: usize = 60_000;
/// Maximum packets in a [`SendBatch`], which is the kernel's limit for segmentation offload.
const BATCH_PACKETS_MAX: usize = 64;

/// Packets of equal size for one destination, sent in one system call. The last may be shorter.
#[derive(Debug, Default)]
struct SendBatch {
    to: Option<Destination>,
    bytes: Vec<u8>,
    segment_size: usize,
    packets: usize,
    ends_short: bool,
}

impl SendBatch {
    fn accepts(&self, to: &Destination, len: usize) -> bool {
        self.to.as_ref() == Some(to)
            && !self.ends_short
            && len <= self.segment_size
            && self.packets < BATCH_PACKETS_MAX
            && self.bytes.len() + len <= BATCH_BYTES_MAX
    }

    fn push(&mut self, packet: &[u8]) {
        self.ends_short = packet.len() < self.segment_size;
        self.bytes.extend_from_slice(packet);
        self.packets += 1;
    }

    fn start(&mut self, to: Destination, packet: &[u8]) {
        self.to = Some(to);
        self.segment_size = packet.len();
        self.packets = 0;
        self.bytes.clear();
        self.push(packet);
        self.ends_short = false;
    }
}

/// The unicast and multicast sockets, with their receive buffers and the pending send batch.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) port: UdpPort,
    pub(super) multicast: Option<MulticastPort>,
    arena: RecvArena,
    multicast_arena: RecvArena,
    /// Whether each socket may be readable, indexed by [`Via`].
    ready: [bool; 2],
    batch: SendBatch,
    /// Packets dropped because the send buffer stayed full. Repair recovers their records.
    unsent: u64,
    /// The destination and size of each packet that exceeded the interface's MTU.
    too_large: Vec<(SocketAddr, usize)>,
}

impl Sockets {
    pub(super) fn new(port: UdpPort, multicast: Option<MulticastPort>) -> Self {
        Self {
            port,
            multicast,
            arena: RecvArena::new(),
            multicast_arena: RecvArena::new(),
            ready: [false; 2],
            batch: SendBatch::default(),
            unsent: 0,
            too_large: Vec::new(),
        }
    }

    /// Blocks until a socket is readable, `waker` is woken or `timeout` expires. Does not block if
    /// the last receive left datagrams unread.
    pub(super) fn sleep(&mut self, waker: &Waker, timeout: Option<Duration>) {
        let timeout = if self.ready == [false; 2] { timeout } else { Some(Duration::ZERO) };
        let readable = waker.sleep(Some(&self.port), self.multicast.as_ref(), timeout);
        for (ready, readable) in self.ready.iter_mut().zip(readable) {
            *ready |= readable;
        }
    }

    /// Reads datagrams from one socket without blocking, and returns their number.
    pub(super) fn receive(&mut self, via: Via) -> usize {
        let ready = &mut self.ready[via as usize];
        if !*ready {
            return 0;
        }
        let result = match (via, &self.multicast) {
            (Via::Unicast, _) => self.port.try_recv(&mut self.arena),
            (Via::Multicast, Some(port)) => port.try_recv(&mut self.multicast_arena),
            (Via::Multicast, None) => return 0,
        };
        // The port counts errors, and they need no other handling.
        *ready = result.as_ref().is_ok_and(|intake| !intake.is_drained);
        result.map_or(0, |intake| intake.datagrams)
    }

    /// Returns the datagrams read by the last call to `receive`.
    pub(super) fn received(&self, via: Via) -> impl Iterator<Item = (SocketAddr, &[u8])> {
        let arena = match via {
            Via::Unicast => &self.arena,
            Via::Multicast => &self.multicast_arena,
        };
        arena.iter().map(|datagram| (datagram.from, datagram.bytes))
    }

    /// Adds a packet to the pending batch, after flushing the batch if the packet does not fit.
    pub(super) fn send(&mut self, to: Destination, packet: &[u8]) {
        if self.batch.accepts(&to, packet.len()) {
            self.batch.push(packet);
            return;
        }
        self.flush();
        self.batch.start(to, packet);
    }

    /// Sends the pending batch.
    pub(super) fn flush(&mut self) {
        let Some(to) = self.batch.to.take() else { return };
        let (bytes, size) = (&self.batch.bytes[..], self.batch.segment_size);
        let report: SendReport = match &to {
            Destination::Many(addrs) => self.port.send_fan_out(addrs, bytes, size, SEND_TIMEOUT),
            Destination::One(addr) => self.port.send_fan_out(&[*addr], bytes, size, SEND_TIMEOUT),
            Destination::Multicast => match &self.multicast {
                Some(port) => self.port.send_multicast(port.group(), bytes, size),
                None => return,
            },
        };
        self.unsent += report.unsent as u64;
        self.too_large.extend(report.too_large.into_iter().map(|to| (to, size)));
    }

    /// Takes the destination and size of each packet that exceeded the MTU since the last call.
    pub(super) fn take_too_large(&mut self) -> Vec<(SocketAddr, usize)> {
        std::mem::take(&mut self.too_large)
    }

    /// Sets the socket metrics.
    pub(super) fn fill_metrics(&self, metrics: &mut Metrics) {
        let multicast = self.multicast.as_ref();
        let ports = [Some(self.port.counters()), multicast.map(MulticastPort::counters)];
        let sum = |field: fn(&Counters) -> u64| ports.iter().flatten().map(field).sum();
        metrics.packets = Traffic { received: sum(|c| c.packets_in), sent: sum(|c| c.packets_out) };
        metrics.packet_bytes =
            Traffic { received: sum(|c| c.wire_bytes_in), sent: sum(|c| c.wire_bytes_out) };
        metrics.socket_calls =
            Traffic { received: sum(|c| c.calls_in), sent: sum(|c| c.calls_out) };
        metrics.send_errors = sum(|c| c.errors.total());
        metrics.packets_unsent = self.unsent;
        metrics.kernel_drops = self.port.kernel_drops();
        metrics.multicast = multicast.is_some_and(|port| !port.group().interfaces().is_empty());
    }
}
