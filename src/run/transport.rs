//! The two ways in which a peer exchanges packets: UDP sockets or a broker.

use std::net::SocketAddr;
use std::time::Duration;

use weft_proto::event::Via;
use weft_proto::node::Destination;

use super::broker_port::BrokerPort;
use super::sockets::Sockets;
use crate::net::{MulticastPort, Waker};
use crate::view::Metrics;

#[derive(Debug)]
pub(super) enum Transport {
    Udp(Box<Sockets>),
    Broker(Box<BrokerPort>),
}

impl Transport {
    pub(super) fn sockets(&self) -> Option<&Sockets> {
        match self {
            Self::Udp(sockets) => Some(sockets),
            Self::Broker(_) => None,
        }
    }

    pub(super) fn broker(&self) -> Option<&BrokerPort> {
        match self {
            Self::Udp(_) => None,
            Self::Broker(port) => Some(port),
        }
    }

    pub(super) fn multicast(&self) -> Option<&MulticastPort> {
        self.sockets()?.multicast.as_ref()
    }

    /// Returns the bound address, or the address of the mailbox.
    pub(super) fn local_addr(&self) -> SocketAddr {
        match self {
            Self::Udp(sockets) => sockets.port.local_addr(),
            Self::Broker(port) => port.addr(),
        }
    }

    /// Returns `true` if packets stay on this host.
    pub(super) fn is_local(&self) -> bool {
        match self {
            // Check the bound address: the advertised one may belong to a forwarder.
            Self::Udp(sockets) => sockets.port.local_addr().ip().is_loopback(),
            Self::Broker(port) => port.is_local,
        }
    }

    /// Blocks until a packet arrives, `waker` is woken or `timeout` expires.
    pub(super) fn sleep(&mut self, waker: &Waker, timeout: Option<Duration>) {
        match self {
            Self::Udp(sockets) => sockets.sleep(waker, timeout),
            Self::Broker(port) => port.sleep(waker, timeout),
        }
    }

    /// See [`Driver::receive`](crate::peer::Driver::receive).
    pub(super) fn receive(
        &mut self,
        via: Via,
        on_packet: &mut dyn FnMut(SocketAddr, Via, &[u8]),
    ) -> bool {
        match self {
            Self::Udp(sockets) => {
                if sockets.receive(via) == 0 {
                    return false;
                }
                sockets.received(via).for_each(|(from, bytes)| on_packet(from, via, bytes));
                true
            }
            Self::Broker(port) => port.receive(on_packet),
        }
    }

    pub(super) fn send(&mut self, to: Destination, packet: &[u8]) {
        match self {
            Self::Udp(sockets) => sockets.send(to, packet),
            Self::Broker(port) => port.send(&to, packet),
        }
    }

    pub(super) fn flush(&mut self) {
        match self {
            Self::Udp(sockets) => sockets.flush(),
            Self::Broker(port) => port.flush(),
        }
    }

    pub(super) fn fill_metrics(&self, metrics: &mut Metrics) {
        match self {
            Self::Udp(sockets) => sockets.fill_metrics(metrics),
            Self::Broker(port) => port.fill_metrics(metrics),
        }
    }
}
