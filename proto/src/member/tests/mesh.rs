//! A simulated network of membership state machines, with seeded packet loss and a virtual clock.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::id::{Boot, Label, PeerName};
use crate::limits::SWIM_BYTES_MAX;
use crate::member::codec::Packet;
use crate::member::roll_call::is_roll_call;
use crate::member::{Hello, Identity, MemberBody, MemberConfig, MemberEvent, Membership, Target};
use crate::time::Instant;

/// Per-message overhead on the wire: IP, UDP, packet and section headers, and the authentication
/// tag.
const OVERHEAD_BYTES: u64 = 110;
/// Number of packets that a paused process's socket buffers.
const SOCKET_PACKETS: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ProcessState {
    Running,
    Paused,
    Dead,
}

pub(super) struct Peer {
    pub(super) machine: Membership,
    pub(super) state: ProcessState,
    /// The peer's side of a partition. Peers in different groups cannot communicate.
    pub(super) group: u32,
    pub(super) events: Vec<(Instant, MemberEvent)>,
    pub(super) sent_packets: u64,
    pub(super) sent_bytes: u64,
    socket_buffer: Vec<InFlight>,
}

#[derive(Clone, Debug)]
struct InFlight {
    to: usize,
    from: usize,
    hello: bool,
    multicast: bool,
    bytes: Vec<u8>,
}

impl InFlight {
    fn is_roll_call(&self) -> bool {
        !self.hello
            && Packet::decode(&self.bytes).is_ok_and(|it| is_roll_call(&it, self.bytes.len()))
    }
}

pub(super) struct Mesh {
    pub(super) now: Instant,
    pub(super) peers: Vec<Peer>,
    pub(super) loss_permille: u32,
    /// A peer with a lossy link, and its loss rate per thousand packets in both directions.
    pub(super) bad_link: Option<(usize, u32)>,
    /// The number of packets sent to addresses without a running process.
    pub(super) undeliverable: u64,
    pub(super) config: MemberConfig,
    in_flight: BTreeMap<(Instant, u64), InFlight>,
    sent: u64,
    rng: Xoshiro256PlusPlus,
    /// Draws the fate of a roll call's probes, so that they do not change that of other packets.
    roll_call_rng: Xoshiro256PlusPlus,
    transcript: DefaultHasher,
}

pub(super) fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

pub(super) fn identity(name: &str, port: u16, boot: u64) -> Identity {
    Identity {
        name: PeerName::new(name).expect("valid"),
        addr: SocketAddr::from(([10, 0, 0, 1], port)),
        boot: Boot(boot),
        bump: 0,
        region: Label::new("eu").expect("valid"),
        zone: Label::new("a").expect("valid"),
    }
}

impl Mesh {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: Instant::ZERO + secs(1),
            peers: Vec::new(),
            loss_permille: 0,
            bad_link: None,
            undeliverable: 0,
            config: MemberConfig::lan(),
            in_flight: BTreeMap::new(),
            sent: 0,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            roll_call_rng: Xoshiro256PlusPlus::seed_from_u64(!seed),
            transcript: DefaultHasher::new(),
        }
    }

    /// Creates a converged mesh of `n` peers, started within one second and seeded with the first.
    pub(super) fn joined(n: usize, seed: u64) -> Self {
        let mut mesh = Self::new(seed);
        for i in 0..n {
            let peer = mesh.start(&format!("web-{i}"), 1_000 + i, 100);
            if i > 0 {
                mesh.seed(peer, 1_000);
            }
            mesh.run(Duration::from_millis(
                1_000 / u64::try_from(n).expect("peer count fits in u64"),
            ));
        }
        mesh.run(secs(10));
        mesh.assert_converged();
        mesh
    }

    pub(super) fn start(&mut self, name: &str, port: usize, boot: u64) -> usize {
        let identity = identity(name, u16::try_from(port).expect("port fits in u16"), boot);
        let seed = self.rng.random();
        let machine = Membership::new(identity, self.config.clone(), seed, self.now);
        self.peers.push(Peer {
            machine,
            state: ProcessState::Running,
            group: 0,
            events: Vec::new(),
            sent_packets: 0,
            sent_bytes: 0,
            socket_buffer: Vec::new(),
        });
        self.peers.len() - 1
    }

    pub(super) fn seed(&mut self, peer: usize, port: u16) {
        let addr = SocketAddr::from(([10, 0, 0, 1], port));
        self.with(peer, |machine, now| machine.set_seeds(now, vec![addr]));
    }

    /// Passes an input to a peer's state machine and collects its outputs.
    pub(super) fn with<T>(
        &mut self,
        peer: usize,
        input: impl FnOnce(&mut Membership, Instant) -> T,
    ) -> T {
        let result = input(&mut self.peers[peer].machine, self.now);
        self.collect(peer);
        result
    }

    fn collect(&mut self, peer: usize) {
        let now = self.now;
        while let Some(event) = self.peers[peer].machine.poll_event() {
            format!("{now:?} {peer} {event:?}").hash(&mut self.transcript);
            self.peers[peer].events.push((now, event));
        }
        while let Some(transmit) = self.peers[peer].machine.poll_transmit() {
            format!("{now:?} {peer} {transmit:?}").hash(&mut self.transcript);
            let (hello, bytes) = match transmit.body {
                MemberBody::Swim(bytes) => (false, bytes),
                MemberBody::Hello(hello) => {
                    let mut bytes = Vec::new();
                    hello.encode(&mut bytes);
                    (true, bytes)
                }
            };
            assert!(bytes.len() <= SWIM_BYTES_MAX);
            self.peers[peer].sent_packets += 1;
            self.peers[peer].sent_bytes +=
                OVERHEAD_BYTES + u64::try_from(bytes.len()).expect("length fits in u64");
            let multicast = transmit.to == Target::Multicast;
            let mut has_receiver = false;
            for to in 0..self.peers.len() {
                let addr = self.peers[to].machine.identity().addr;
                let is_receiver = multicast || transmit.to == Target::Addr(addr);
                if is_receiver && self.peers[to].state != ProcessState::Dead {
                    self.send(InFlight { to, from: peer, hello, multicast, bytes: bytes.clone() });
                    has_receiver = true;
                }
            }
            self.undeliverable += u64::from(!has_receiver);
        }
        self.peers[peer].machine.check_invariants();
    }

    fn send(&mut self, packet: InFlight) {
        let is_partitioned = self.peers[packet.to].group != self.peers[packet.from].group;
        let bad = self.bad_link.filter(|(peer, _)| [packet.to, packet.from].contains(peer));
        let permille = bad.map_or(self.loss_permille, |(_, permille)| permille);
        let rng = if packet.is_roll_call() { &mut self.roll_call_rng } else { &mut self.rng };
        if is_partitioned || rng.random_range(0..1_000) < permille {
            return;
        }
        self.sent += 1;
        let latency = Duration::from_micros(rng.random_range(200..1_500));
        self.in_flight.insert((self.now + latency, self.sent), packet);
    }

    fn deliver(&mut self, packet: InFlight) {
        let to = packet.to;
        match self.peers[to].state {
            ProcessState::Dead => {}
            ProcessState::Paused => {
                if self.peers[to].socket_buffer.len() < SOCKET_PACKETS {
                    self.peers[to].socket_buffer.push(packet);
                }
            }
            ProcessState::Running if packet.hello => {
                let from = self.peers[packet.from].machine.identity().addr;
                let hello =
                    Hello::decode(&packet.bytes).expect("simulated peers send valid hellos");
                self.with(to, |m, now| m.handle_hello(now, hello, from, packet.multicast));
            }
            ProcessState::Running => {
                // Rejections are expected, for example for duplicate names.
                let _ = self.with(to, |machine, now| machine.handle_packet(now, &packet.bytes));
            }
        }
    }

    pub(super) fn resume(&mut self, peer: usize) {
        self.peers[peer].state = ProcessState::Running;
        self.with(peer, Membership::handle_timeout);
        for packet in std::mem::take(&mut self.peers[peer].socket_buffer) {
            self.deliver(packet);
        }
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            let running =
                self.peers.iter().enumerate().filter(|(_, p)| p.state == ProcessState::Running);
            let timer = running.filter_map(|(i, p)| Some((p.machine.poll_timeout()?, i))).min();
            let packet = self.in_flight.first_key_value().map(|(key, _)| *key);
            let (at, is_packet) = match (timer, packet) {
                (Some((timer, _)), Some((packet, _))) if packet < timer => (packet, true),
                (Some((timer, _)), _) => (timer, false),
                (None, Some((packet, _))) => (packet, true),
                (None, None) => break,
            };
            if at > end {
                break;
            }
            self.now = self.now.max(at);
            if is_packet {
                let (_, packet) = self.in_flight.pop_first().expect("a packet is in flight");
                self.deliver(packet);
            } else if let Some((_, peer)) = timer {
                self.with(peer, Membership::handle_timeout);
            }
        }
        self.now = end;
    }

    /// Runs until `done` returns `true`, and returns the elapsed time. Returns `None` after
    /// `limit`.
    pub(super) fn run_until(
        &mut self,
        limit: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        while !done(self) {
            if self.now.saturating_since(start) >= limit {
                return None;
            }
            self.run(Duration::from_millis(20));
        }
        Some(self.now.saturating_since(start))
    }

    /// Returns `true` if every running peer's live members are exactly the current identities of
    /// the other running peers.
    pub(super) fn converged(&self) -> bool {
        let running = || self.peers.iter().filter(|peer| peer.state == ProcessState::Running);
        running().all(|peer| {
            let local = peer.machine.identity();
            let mut actual: Vec<_> = peer.machine.live().collect();
            let mut expected: Vec<_> =
                running().map(|p| p.machine.identity()).filter(|other| *other != local).collect();
            actual.sort_by_key(|identity| &identity.name);
            expected.sort_by_key(|identity| &identity.name);
            actual == expected
        })
    }

    pub(super) fn assert_converged(&self) {
        for peer in self.peers.iter().filter(|_| !self.converged()) {
            let names: Vec<_> = peer.machine.live().map(|live| (&live.name, live.bump)).collect();
            eprintln!("{:?} sees {names:?}", peer.machine.identity().name);
        }
        assert!(self.converged(), "membership must converge");
    }

    /// Returns a peer's events since `from`.
    pub(super) fn events_since(&self, peer: usize, from: Instant) -> Vec<&MemberEvent> {
        let events = self.peers[peer].events.iter();
        events.filter(|(at, _)| *at >= from).map(|(_, event)| event).collect()
    }

    pub(super) fn transcript(&self) -> u64 {
        self.transcript.finish()
    }

    /// Runs for `duration`, and returns the average bytes per second that each peer sent.
    pub(super) fn bytes_per_second(&mut self, duration: Duration) -> u64 {
        let total = |mesh: &Self| mesh.peers.iter().map(|peer| peer.sent_bytes).sum::<u64>();
        let before = total(self);
        self.run(duration);
        let peers = u64::try_from(self.peers.len()).expect("peer count fits in u64");
        (total(self) - before) / peers / duration.as_secs()
    }
}
