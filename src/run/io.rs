//! The peer driver for a real process: connects the peer to its transport, the clock and the
//! metadata directory.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use weft_proto::event::Via;
use weft_proto::member::MemberEvent;
use weft_proto::node::{Destination, Node};
use weft_proto::time::Now;

use super::broker_port::BrokerPort;
use super::now;
use super::transport::Transport;
use crate::directory::Directory;
use crate::net::{self, MulticastPort};
use crate::peer::{Driver, Event};
use crate::station::{Attachment, Surroundings};
use crate::view::{BrokerStatus, Metrics, SocketStatus};

pub(super) struct Io {
    pub(super) transport: Transport,
    pub(super) directory: Directory,
}

impl Driver for Io {
    fn now(&self) -> Now {
        now()
    }

    fn receive(&mut self, via: Via, on_datagram: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool {
        self.transport.receive(via, on_datagram)
    }

    fn send(&mut self, to: Destination, packet: &[u8]) {
        self.transport.send(to, packet);
    }

    fn flush(&mut self) {
        self.transport.flush();
    }

    fn on_event(&mut self, _node: &Node, event: Event<'_>) {
        match event {
            // A member that is down stays so when it is renamed.
            Event::Member(MemberEvent::Renamed { new, .. })
                if !self.directory.has_member(new.name.as_str()) => {}
            Event::Member(MemberEvent::Up(member) | MemberEvent::Renamed { new: member, .. }) => {
                self.directory.add_member(member.name.as_str(), member.addr);
                self.directory.contact(member.addr);
            }
            Event::Member(MemberEvent::Down(member) | MemberEvent::Left(member)) => {
                self.directory.remove_member(member.name.as_str());
            }
            Event::Directory(from, bytes) => self.directory.handle(from, &bytes),
            _ => {}
        }
    }
}

impl Surroundings for Io {
    fn attachment(&self) -> Attachment {
        match self.transport.broker() {
            Some(port) => {
                Attachment::Broker { is_connected: port.is_connected(), heard_at: port.heard_at }
            }
            None => Attachment::Udp {
                bound: self.transport.local_addr(),
                has_local_multicast: self
                    .transport
                    .multicast()
                    .is_some_and(MulticastPort::is_local),
                is_local_ip: net::is_local_ip,
            },
        }
    }

    fn is_local(&self) -> bool {
        self.transport.is_local()
    }

    fn multicast_group(&self) -> Option<SocketAddr> {
        self.transport.multicast().map(|port| port.group().addr())
    }

    fn broker_status(&self) -> Option<BrokerStatus> {
        self.transport.broker().map(BrokerPort::status)
    }

    fn socket_status(&self) -> SocketStatus {
        let Some(sockets) = self.transport.sockets() else { return SocketStatus::default() };
        let buffers = sockets.port.buffers();
        SocketStatus {
            recv_buffer_asked: buffers.recv_requested as u64,
            recv_buffer_granted: buffers.recv_granted as u64,
            send_buffer_asked: buffers.send_requested as u64,
            send_buffer_granted: buffers.send_granted as u64,
            kernel_drops: sockets.port.kernel_drops(),
            ..SocketStatus::default()
        }
    }

    fn fill_metrics(&self, metrics: &mut Metrics) {
        metrics.directory_drops = self.directory.stats().drops();
        self.transport.fill_metrics(metrics);
    }

    fn facts(&self, name: &str) -> BTreeMap<String, String> {
        self.directory.metadata(name)
    }

    fn are_facts_outdated(&self, name: &str, boot: u64) -> bool {
        self.directory.is_outdated(name, boot)
    }

    fn set_fact(&self, key: &str, value: &str) {
        // The other peers pass the entry on if this one has no capacity.
        let _ = self.directory.set(key, value);
    }
}
