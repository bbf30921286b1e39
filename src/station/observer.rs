//! Passes a peer's events to its watchers on their way to the driver.

use std::net::SocketAddr;

use weft_proto::event::Via;
use weft_proto::member::MemberEvent;
use weft_proto::node::{Destination, Node};
use weft_proto::time::Now;

use super::watchers::Watchers;
use crate::peer::{Driver, Event};

/// What happened in one iteration.
#[derive(Default)]
pub(super) struct Observed {
    /// Whether a packet was received or a record was published.
    pub(super) had_activity: bool,
    pub(super) member_events: Vec<MemberEvent>,
    /// Set when the node has left the mesh, to whether a peer confirmed its head.
    pub(super) left: Option<bool>,
}

pub(super) struct Observer<'a, D> {
    driver: &'a mut D,
    watchers: &'a mut Watchers,
    pub(super) observed: Observed,
}

impl<'a, D> Observer<'a, D> {
    pub(super) fn new(driver: &'a mut D, watchers: &'a mut Watchers) -> Self {
        Self { driver, watchers, observed: Observed::default() }
    }
}

impl<D: Driver> Driver for Observer<'_, D> {
    fn now(&self) -> Now {
        self.driver.now()
    }

    fn receive(&mut self, via: Via, on_datagram: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool {
        let has_packets = self.driver.receive(via, on_datagram);
        self.observed.had_activity |= has_packets;
        has_packets
    }

    fn send(&mut self, to: Destination, packet: &[u8]) {
        self.driver.send(to, packet);
    }

    fn flush(&mut self) {
        self.driver.flush();
    }

    fn on_event(&mut self, node: &Node, event: Event<'_>) {
        match &event {
            Event::Applied(arrivals) => self.watchers.applied(node, arrivals),
            Event::Issued(arrival) => {
                self.observed.had_activity = true;
                self.watchers.issued(node, arrival);
            }
            Event::Flushed(flush) => self.watchers.flushed(node, self.driver.now(), flush),
            Event::Repaired(namespace) => self.watchers.repaired(self.driver.now(), namespace),
            Event::Member(event) => self.observed.member_events.push(event.clone()),
            Event::Left(confirmed) => self.observed.left = Some(*confirmed),
            Event::Directory(..) => {}
        }
        self.driver.on_event(node, event);
    }
}
