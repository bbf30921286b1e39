//! The peer driver for a real process: connects the peer to sockets, the clock and watchers.

use std::net::SocketAddr;

use weft_proto::event::Via;
use weft_proto::member::MemberEvent;
use weft_proto::node::{Destination, Node};
use weft_proto::time::Now;

use super::now;
use super::sockets::Sockets;
use super::watchers::Watchers;
use crate::directory::Directory;
use crate::peer::{Driver, Event};

/// The [`Driver`] that owns the sockets, the metadata directory and the watchers.
pub(super) struct Io {
    pub(super) sockets: Sockets,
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
    pub(super) const fn new(sockets: Sockets, directory: Directory, watchers: Watchers) -> Self {
        Self {
            sockets,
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
        if self.sockets.receive(via) == 0 {
            return false;
        }
        self.sockets.received(via).for_each(|(from, bytes)| on_datagram(from, via, bytes));
        self.had_activity = true;
        true
    }

    fn send(&mut self, to: Destination, packet: &[u8]) {
        self.sockets.send(to, packet);
    }

    fn flush(&mut self) {
        self.sockets.flush();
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
