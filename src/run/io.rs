//! The peer driver for a real process: connects the peer to its transport, the clock and watchers.

use std::net::SocketAddr;

use weft_proto::event::Via;
use weft_proto::member::MemberEvent;
use weft_proto::node::{Destination, Node};
use weft_proto::time::Now;

use super::now;
use super::transport::Transport;
use super::watchers::Watchers;
use crate::directory::Directory;
use crate::peer::{Driver, Event};

/// The [`Driver`] that owns the transport, the metadata directory and the watchers.
pub(super) struct Io {
    pub(super) transport: Transport,
    pub(super) directory: Directory,
    pub(super) watchers: Watchers,
    /// Whether a packet was received or a record was published in this iteration.
    pub(super) had_activity: bool,
    /// The membership events of this iteration.
    pub(super) member_events: Vec<MemberEvent>,
    /// Set when the node has left the mesh, to whether a peer confirmed its head.
    pub(super) left: Option<bool>,
}

impl Io {
    pub(super) const fn new(
        transport: Transport,
        directory: Directory,
        watchers: Watchers,
    ) -> Self {
        Self {
            transport,
            directory,
            watchers,
            had_activity: false,
            member_events: Vec::new(),
            left: None,
        }
    }
}

impl Driver for Io {
    fn now(&self) -> Now {
        now()
    }

    fn receive(&mut self, via: Via, on_datagram: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool {
        let has_packets = self.transport.receive(via, on_datagram);
        self.had_activity |= has_packets;
        has_packets
    }

    fn send(&mut self, to: Destination, packet: &[u8]) {
        self.transport.send(to, packet);
    }

    fn flush(&mut self) {
        self.transport.flush();
    }

    fn on_event(&mut self, node: &Node, event: Event<'_>) {
        match event {
            Event::Applied(arrivals) => self.watchers.applied(node, arrivals),
            Event::Issued(arrival) => {
                self.had_activity = true;
                self.watchers.issued(node, &arrival);
            }
            Event::Flushed(flush) => self.watchers.flushed(node, &flush),
            Event::Repaired(namespace) => self.watchers.repaired(&namespace),
            Event::Member(event) => self.member_events.push(event),
            Event::Directory(from, bytes) => self.directory.handle(from, &bytes),
            Event::Left(confirmed) => self.left = Some(confirmed),
        }
    }
}
