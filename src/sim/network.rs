//! The simulated packet transport and the event queue that orders packet arrivals and process
//! wake-ups.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::event::Via;
use weft_proto::node::Destination;

use super::links::{Network, nanos};
use super::options::Totals;
use super::process::Datagram;
use super::rng::Draw;

/// The UDP port of every host.
const PORT: u16 = 7_946;

/// A scheduled simulation event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    /// The packet in this slot of [`Transport::in_flight`] reaches its host.
    Arrives(u32),
    /// A process runs one event loop iteration.
    Turn(u32),
    /// A process that has left the mesh exits.
    Gone(u32),
    /// A process rereads the addresses of its host.
    Looks(u32),
    /// Every process resolves its seeds again.
    Resolves,
}

/// A packet in flight.
pub(super) struct Flight {
    pub(super) host: usize,
    pub(super) datagram: Datagram,
}

/// The network and the event queue.
///
/// They are separate from the processes, so that a process can send while it is mutably borrowed.
pub(super) struct Wire {
    pub(super) now: u64,
    /// A copy of `now` for the clocks of the processes.
    pub(super) shared_now: Arc<AtomicU64>,
    pub(super) network: Network,
    /// Events ordered by true time, then by the order in which they were scheduled.
    pub(super) agenda: BinaryHeap<Reverse<(u64, u64, Event)>>,
    pub(super) number: u64,
    pub(super) flights: Vec<Option<Flight>>,
    pub(super) free: Vec<u32>,
    pub(super) draw: Draw,
    pub(super) totals: Totals,
    /// The index of the process that runs on each host.
    pub(super) hosts: Vec<Option<usize>>,
    /// For each host, a counter of address changes that forms the second byte of its address.
    pub(super) readdressed: Vec<u8>,
    pub(super) sent_by: Vec<u64>,
}

impl Wire {
    /// Returns the current address of a host.
    pub(super) fn addr(&self, host: usize) -> SocketAddr {
        let [high, low] = u16::try_from(host).unwrap_or(u16::MAX).to_be_bytes();
        let number = self.readdressed.get(host).copied().unwrap_or_default();
        SocketAddr::from((Ipv4Addr::new(10, number, high, low), PORT))
    }

    /// Returns the host that currently has this address.
    fn host_of(&self, addr: SocketAddr) -> Option<usize> {
        let SocketAddr::V4(v4) = addr else { return None };
        let [_, _, high, low] = v4.ip().octets();
        let host = usize::from(u16::from_be_bytes([high, low]));
        (host < self.hosts.len() && self.addr(host) == addr).then_some(host)
    }

    pub(super) fn advance(&mut self, to: u64) {
        self.now = self.now.max(to);
        // Relaxed: see `SharedClock`.
        self.shared_now.store(self.now, Relaxed);
    }

    pub(super) fn at(&mut self, when: u64, event: Event) {
        self.number += 1;
        self.agenda.push(Reverse((when.max(self.now), self.number, event)));
    }

    /// Mixes `word` into the run's trace hash.
    fn fold(&mut self, word: u64) {
        let mixed = self.totals.trace ^ word;
        self.totals.trace = mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    /// Sends one packet to its receivers.
    pub(super) fn send(&mut self, from: usize, to: &Destination, packet: &[u8]) {
        self.fold(self.now ^ (from as u64) << 48);
        // The trailing authentication tag or checksum depends on the whole packet.
        self.fold(packet.last_chunk().map_or(0, |seal| u64::from_le_bytes(*seal)));
        self.sent_by[from] += to.receivers();
        let packet = Rc::from(packet);
        match to {
            Destination::One(to) => self.send_to(from, *to, Via::Unicast, &packet),
            Destination::Many(receivers) => {
                for &to in receivers.iter() {
                    self.send_to(from, to, Via::Unicast, &packet);
                }
            }
            Destination::Multicast if self.network.links.multicast => {
                for host in 0..self.hosts.len() {
                    if !self.network.without_multicast.contains(&host) {
                        self.send_to(from, self.addr(host), Via::Multicast, &packet);
                    }
                }
            }
            Destination::Multicast => {}
        }
    }

    fn send_to(&mut self, from: usize, to: SocketAddr, via: Via, packet: &Rc<[u8]>) {
        self.totals.packets += 1;
        self.totals.bytes += packet.len() as u64;
        let Some(host) = self.host_of(to) else { return };
        self.fold(host as u64);
        let fate = self.network.fate(&mut self.draw, from, host, packet.len());
        for travel in fate.copies.into_iter().flatten() {
            let bytes = match fate.damaged {
                Some(bit) => {
                    let mut bytes = packet.to_vec();
                    bytes[bit / 8] ^= 1 << (bit % 8);
                    Rc::from(bytes)
                }
                None => Rc::clone(packet),
            };
            let datagram = Datagram { from: self.addr(from), via, bytes };
            let slot = self.free.pop().unwrap_or_else(|| {
                self.flights.push(None);
                u32::try_from(self.flights.len() - 1).expect("in-flight packet count fits in u32")
            });
            self.flights[slot as usize] = Some(Flight { host, datagram });
            self.at(self.now + nanos(travel), Event::Arrives(slot));
        }
    }
}
