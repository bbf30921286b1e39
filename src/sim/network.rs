//! The simulated packet transport and the event queue that orders packet arrivals and process
//! wake-ups.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::event::Via;
use weft_proto::node::Destination;

use super::links::{Network, nanos};
use super::options::Totals;
use super::rng::Draw;

/// The UDP port of every host.
pub(super) const PORT: u16 = 7_946;

/// A scheduled simulation event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    /// The packet in this slot of [`Transport::in_flight`] reaches its host.
    PacketArrival(u32),
    /// A process runs one event loop iteration.
    Iteration(u32),
    /// A segment of a stream arrives.
    #[cfg(feature = "regions")]
    Streams,
    /// A process rereads the addresses of its host.
    RefreshAddresses(u32),
    /// Every process resolves its seeds again.
    ResolveSeeds,
}

/// A datagram in flight or in a socket buffer.
pub(super) struct Datagram {
    pub(super) from: SocketAddr,
    pub(super) via: Via,
    pub(super) bytes: Rc<[u8]>,
}

/// A packet in flight.
pub(super) struct InFlight {
    pub(super) host: usize,
    pub(super) datagram: Datagram,
}

/// A packet as it was sent: its host, its number of receivers and its bytes.
#[cfg(all(test, feature = "planted"))]
pub(super) type Captured = (usize, u64, Vec<u8>);

/// The network and the event queue.
///
/// They are separate from the processes, so that a process can send while it is mutably borrowed.
pub(super) struct Transport {
    pub(super) now: u64,
    /// A copy of `now` for the clocks of the processes.
    pub(super) shared_now: Arc<AtomicU64>,
    pub(super) network: Network,
    /// Events ordered by true time, then by the order in which they were scheduled.
    pub(super) events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    pub(super) event_seq: u64,
    pub(super) in_flight: Vec<Option<InFlight>>,
    pub(super) free_slots: Vec<u32>,
    pub(super) rng: Draw,
    pub(super) totals: Totals,
    /// The index of the process that runs on each host.
    pub(super) hosts: Vec<Option<usize>>,
    /// For each host, a counter of address changes that forms the second byte of its address.
    pub(super) address_epochs: Vec<u8>,
    /// The hosts whose process does not listen on [`PORT`].
    pub(super) ports: BTreeMap<usize, u16>,
    pub(super) sent_by: Vec<u64>,
    /// The bytes sent from and to each host.
    pub(super) bytes_of: Vec<u64>,
    /// The packets sent while a test captures them.
    #[cfg(all(test, feature = "planted"))]
    pub(super) captured: Option<Vec<Captured>>,
}

impl Transport {
    /// Returns the current address of a host.
    pub(super) fn addr(&self, host: usize) -> SocketAddr {
        let [high, low] = u16::try_from(host).unwrap_or(u16::MAX).to_be_bytes();
        let epoch = self.address_epochs.get(host).copied().unwrap_or_default();
        let port = self.ports.get(&host).copied().unwrap_or(PORT);
        SocketAddr::from((Ipv4Addr::new(10, epoch, high, low), port))
    }

    /// Returns the host that currently has this address.
    pub(super) fn host_of(&self, addr: SocketAddr) -> Option<usize> {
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

    pub(super) fn schedule(&mut self, when: u64, event: Event) {
        self.event_seq += 1;
        self.events.push(Reverse((when.max(self.now), self.event_seq, event)));
    }

    /// Mixes `word` into the run's trace hash.
    pub(super) fn trace(&mut self, word: u64) {
        let mixed = self.totals.trace ^ word;
        self.totals.trace = mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    /// Sends one packet to its receivers.
    pub(super) fn send(&mut self, from: usize, to: &Destination, packet: &[u8]) {
        self.trace(self.now ^ (from as u64) << 48);
        // The trailing authentication tag or checksum depends on the whole packet.
        self.trace(packet.last_chunk().map_or(0, |tag| u64::from_le_bytes(*tag)));
        self.sent_by[from] += to.receivers();
        #[cfg(all(test, feature = "planted"))]
        if let Some(captured) = &mut self.captured {
            captured.push((from, to.receivers(), packet.to_vec()));
        }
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
                    self.send_to(from, self.addr(host), Via::Multicast, &packet);
                }
            }
            Destination::Multicast => {}
        }
    }

    fn send_to(&mut self, from: usize, to: SocketAddr, via: Via, packet: &Rc<[u8]>) {
        self.totals.packets += 1;
        self.totals.bytes += packet.len() as u64;
        self.bytes_of[from] += packet.len() as u64;
        let Some(host) = self.host_of(to) else { return };
        self.bytes_of[host] += packet.len() as u64;
        self.trace(host as u64);
        let fate = self.network.fate(&mut self.rng, from, host, packet.len());
        for latency in fate.copies.into_iter().flatten() {
            let bytes = match fate.damaged {
                Some(bit) => {
                    let mut bytes = packet.to_vec();
                    bytes[bit / 8] ^= 1 << (bit % 8);
                    Rc::from(bytes)
                }
                None => Rc::clone(packet),
            };
            let datagram = Datagram { from: self.addr(from), via, bytes };
            let slot = self.free_slots.pop().unwrap_or_else(|| {
                self.in_flight.push(None);
                u32::try_from(self.in_flight.len() - 1).expect("in-flight packet count fits in u32")
            });
            self.in_flight[slot as usize] = Some(InFlight { host, datagram });
            self.schedule(self.now + nanos(latency), Event::PacketArrival(slot));
        }
    }
}
