//! A simulated network in virtual time, which delays, drops, duplicates and partitions the packets
//! of real nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::event::{FlushReason, NodeConfig, Output, Via};
use crate::id::{Boot, ClusterName, KeyHash, Namespace, Origin, PeerName, Seq};
use crate::key::Keyring;
use crate::limits::SUMMARY_AGE;
use crate::node::{Destination, Node};
use crate::range_set::RangeSet;
use crate::rng::Rng;
use crate::shards::Touched;
use crate::time::{Instant, Now, Wall};
use crate::wire::batch::Records;
use crate::wire::record::Record;

/// The properties of all links.
#[derive(Clone, Copy, Debug)]
pub(super) struct Links {
    pub(super) loss_percent: usize,
    pub(super) duplicate_percent: usize,
    pub(super) delay: Duration,
    /// Maximum random delay added to each packet, which causes reordering.
    pub(super) jitter: Duration,
    /// The largest packet that is delivered.
    pub(super) mtu: usize,
    /// Whether larger packets are rejected when sent, instead of silently dropped.
    pub(super) rejects_oversized: bool,
}

impl Default for Links {
    fn default() -> Self {
        Self {
            loss_percent: 0,
            duplicate_percent: 0,
            delay: Duration::from_micros(100),
            jitter: Duration::from_micros(50),
            mtu: 1_472,
            rejects_oversized: false,
        }
    }
}

pub(super) struct Peer {
    pub(super) node: Node,
    pub(super) applied: BTreeMap<Origin, RangeSet>,
    pub(super) keys: BTreeSet<Vec<u8>>,
    pub(super) flushes: Vec<FlushReason>,
    /// The union of everything flushed.
    pub(super) flushed: Touched,
    /// Set after leaving: whether a peer confirmed this one's records.
    pub(super) left: Option<bool>,
    pub(super) arrived_at: BTreeMap<Origin, Instant>,
    /// Records that are issued but not yet published by the driver.
    pub(super) queue: VecDeque<u64>,
    /// Whether the driver drains `queue`.
    pub(super) drains: bool,
    deadline: Option<Instant>,
    paused: bool,
    slow: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct InFlight {
    at: Instant,
    packet_id: u64,
    to: usize,
    from: SocketAddr,
    multicast: bool,
    bytes: Vec<u8>,
}

pub(super) struct Net {
    pub(super) now: Instant,
    pub(super) peers: Vec<Option<Peer>>,
    pub(super) links: Links,
    pub(super) multicast_works: bool,
    /// The number of packets to deliver before dropping exactly one.
    pub(super) lose_after: Option<u64>,
    /// The default keyring for peers started without one.
    pub(super) keys: Keyring,
    /// If set, captures every packet sent.
    pub(super) capture: Option<Vec<(usize, SocketAddr, Vec<u8>)>>,
    pub(super) packets: u64,
    /// The number of times that a node's deadline has woken it.
    pub(super) timeouts: u64,
    pub(super) sent_by: Vec<u64>,
    pub(super) bytes_by: Vec<u64>,
    /// When each record was issued, on the test's reference clock.
    pub(super) issued: BTreeMap<Origin, Vec<Instant>>,
    /// How far each peer's clock is ahead of the reference clock.
    pub(super) clock_offsets: BTreeMap<usize, Duration>,
    /// A hash of every packet sent, for comparing runs.
    pub(super) transcript: u64,
    /// The addresses of hosts that do not use the default from [`addr`]. The first is the source
    /// address.
    pub(super) host_addrs: BTreeMap<usize, Vec<SocketAddr>>,
    /// Returns `true` for destinations that a peer's socket cannot send to.
    pub(super) deny: Option<fn(usize, SocketAddr) -> bool>,
    blocked_links: BTreeSet<(usize, usize)>,
    in_flight: BTreeSet<InFlight>,
    deadlines: BTreeSet<(Instant, usize)>,
    rng: Rng,
    packet_id: u64,
}

pub(super) fn addr(index: usize) -> SocketAddr {
    let low = u16::try_from(index).unwrap().to_be_bytes();
    SocketAddr::from((Ipv4Addr::new(10, 0, low[0], low[1]), 7946))
}

fn index_of(addr: SocketAddr) -> Option<usize> {
    let SocketAddr::V4(addr) = addr else { return None };
    let [_, _, high, low] = addr.ip().octets();
    Some(usize::from(u16::from_be_bytes([high, low])))
}

pub(super) fn config(index: usize, boot: u64) -> NodeConfig {
    let name = PeerName::new(format!("peer-{index}")).unwrap();
    let cluster = ClusterName::new("test").unwrap();
    let mut config = NodeConfig::new(cluster, name, addr(index), Boot(boot));
    config.seed = index as u64 * 7 + boot;
    config.sender = (u128::from(boot) << 64 | index as u128).to_le_bytes();
    config.socket_buffer = 4 << 20;
    config
}

impl Net {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: Instant::from_nanos(1_000_000_000),
            peers: Vec::new(),
            links: Links::default(),
            multicast_works: false,
            lose_after: None,
            keys: Keyring::default(),
            capture: None,
            packets: 0,
            timeouts: 0,
            sent_by: Vec::new(),
            bytes_by: Vec::new(),
            issued: BTreeMap::new(),
            clock_offsets: BTreeMap::new(),
            transcript: 0,
            host_addrs: BTreeMap::new(),
            deny: None,
            blocked_links: BTreeSet::new(),
            in_flight: BTreeSet::new(),
            deadlines: BTreeSet::new(),
            rng: Rng::new(seed),
            packet_id: 0,
        }
    }

    /// Creates a network of `n` peers with peer 0 as their seed.
    pub(super) fn with_peers(seed: u64, n: usize) -> Self {
        let mut net = Self::new(seed);
        for index in 0..n {
            net.start(index, config(index, 1), &[addr(0)]);
        }
        net
    }

    pub(super) fn now(&self) -> Now {
        Now {
            at: self.now,
            wall: Wall::from_micros(1_700_000_000_000_000 + self.now.as_nanos() / 1_000),
        }
    }

    /// Returns the time on a peer's clocks.
    pub(super) fn now_at(&self, index: usize) -> Now {
        Now { at: self.now + self.clock_offset(index), ..self.now() }
    }

    fn clock_offset(&self, index: usize) -> Duration {
        self.clock_offsets.get(&index).copied().unwrap_or_default()
    }

    /// Returns a peer's watermark on the reference clock.
    pub(super) fn horizon(&self, index: usize) -> Option<Instant> {
        Some(self.peer(index).node.horizon()? - self.clock_offset(index))
    }

    pub(super) fn start(&mut self, index: usize, mut config: NodeConfig, seeds: &[SocketAddr]) {
        while self.peers.len() <= index {
            self.peers.push(None);
            self.sent_by.push(0);
            self.bytes_by.push(0);
        }
        if config.keys.is_empty() {
            config.keys = self.keys.clone();
        }
        let now = self.now_at(index);
        let mut node = Node::new(config, now);
        node.set_seeds(now, seeds.to_vec());
        self.peers[index] = Some(Peer {
            node,
            applied: BTreeMap::new(),
            keys: BTreeSet::new(),
            flushes: Vec::new(),
            flushed: Touched::default(),
            left: None,
            arrived_at: BTreeMap::new(),
            queue: VecDeque::new(),
            drains: true,
            deadline: None,
            paused: false,
            slow: false,
        });
        self.drive(index);
    }

    pub(super) fn kill(&mut self, index: usize) {
        if let Some(deadline) = self.peers[index].take().and_then(|peer| peer.deadline) {
            self.deadlines.remove(&(deadline, index));
        }
    }

    /// Pauses or resumes a process, like `SIGSTOP`. Incoming packets wait in its socket.
    pub(super) fn pause(&mut self, index: usize, paused: bool) {
        let peer = self.peers[index].as_mut().unwrap();
        peer.paused = paused;
        if !paused {
            let now = self.now_at(index);
            self.node(index).handle_timeout(now);
            self.drive(index);
        }
    }

    /// Makes a driver stop or resume processing outputs. It still receives and sends packets.
    pub(super) fn set_slow(&mut self, index: usize, slow: bool) {
        self.peers[index].as_mut().unwrap().slow = slow;
        self.drive(index);
    }

    pub(super) fn set_partition(&mut self, a: &[usize], b: &[usize], is_partitioned: bool) {
        for &x in a {
            for &y in b {
                for pair in [(x, y), (y, x)] {
                    if is_partitioned {
                        self.blocked_links.insert(pair)
                    } else {
                        self.blocked_links.remove(&pair)
                    };
                }
            }
        }
    }

    pub(super) fn node(&mut self, index: usize) -> &mut Node {
        &mut self.peers[index].as_mut().unwrap().node
    }

    pub(super) fn peer(&self, index: usize) -> &Peer {
        self.peers[index].as_ref().unwrap()
    }

    pub(super) fn live(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.peers.len()).filter(|&i| self.peers[i].is_some())
    }

    /// Publishes one record. Returns `false` if the node has no capacity.
    pub(super) fn publish(&mut self, index: usize, hash: u64, key: Option<&[u8]>) -> bool {
        let now = self.now_at(index);
        let node = self.node(index);
        if !node.has_room() {
            return false;
        }
        let users = Namespace::new("users").unwrap();
        node.publish(now, &Record { text: key, ..Record::key(&users, KeyHash(hash)) });
        self.record_issue(index);
        self.drive(index);
        true
    }

    pub(super) fn record_issue(&mut self, index: usize) {
        let origin = self.peer(index).node.origin();
        self.issued.entry(origin).or_default().push(self.now);
    }

    /// Adds a record to the driver's queue without running the driver, as an application does.
    pub(super) fn enqueue(&mut self, index: usize, hash: u64) {
        self.peers[index].as_mut().unwrap().queue.push_back(hash);
        self.record_issue(index);
    }

    /// Publishes one record, ignoring backpressure.
    pub(super) fn force_publish(&mut self, index: usize, hash: u64) {
        let now = self.now_at(index);
        let users = Namespace::new("users").unwrap();
        self.node(index).publish(now, &Record::key(&users, KeyHash(hash)));
        self.record_issue(index);
        self.drive(index);
    }

    /// Publishes records `from..to` while there is capacity, without sending. Returns the number
    /// published.
    pub(super) fn publish_range(&mut self, index: usize, from: u64, to: u64) -> u64 {
        let now = self.now_at(index);
        let users = Namespace::new("users").unwrap();
        for record in from..to {
            let node = self.node(index);
            if !node.has_room() {
                return record - from;
            }
            node.publish(now, &Record::key(&users, KeyHash(record)));
            self.record_issue(index);
        }
        to - from
    }

    pub(super) fn inject(&mut self, to: usize, from: SocketAddr, bytes: &[u8]) {
        let now = self.now_at(to);
        self.node(to).handle_datagram(now, from, Via::Unicast, bytes);
        self.drive(to);
    }

    /// Runs one driver iteration for a node.
    pub(super) fn drive(&mut self, index: usize) {
        let now = self.now_at(index);
        let offset = self.clock_offset(index);
        let mut buf = Vec::new();
        self.peers[index].as_mut().unwrap().drain_queue(now);
        loop {
            let peer = self.peers[index].as_mut().unwrap();
            peer.drain_outputs(self.now);
            let Some(to) = peer.node.poll_transmit(now, &mut buf) else { break };
            assert!(buf.len() <= 1_472, "a packet of {} bytes", buf.len());
            match to {
                Destination::One(to) => self.send(index, to, false, &buf),
                Destination::Many(to) => {
                    to.iter().for_each(|&to| self.send(index, to, false, &buf))
                }
                Destination::Multicast => {
                    self.sent_by[index] += 1;
                    let works = self.multicast_works;
                    let everyone: Vec<usize> = self.live().filter(|_| works).collect();
                    for to in everyone {
                        self.send(index, addr(to), true, &buf);
                    }
                }
            }
        }
        let peer = self.peers[index].as_mut().unwrap();
        peer.drain_outputs(self.now);
        peer.node.check_invariants_cheaply();
        let deadline = peer.node.poll_timeout().map(|at| at - offset);
        if let Some(old) = std::mem::replace(&mut peer.deadline, deadline) {
            self.deadlines.remove(&(old, index));
        }
        if let Some(deadline) = deadline {
            self.deadlines.insert((deadline, index));
        }
    }

    fn send(&mut self, from: usize, to: SocketAddr, multicast: bool, bytes: &[u8]) {
        self.packets += 1;
        if !multicast {
            self.sent_by[from] += 1;
            // Include the IPv4 and UDP headers.
            self.bytes_by[from] += bytes.len() as u64 + 28;
        }
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            let mixed = self.transcript ^ u64::from_le_bytes(word);
            self.transcript = mixed.wrapping_mul(0x0100_0000_01b3).rotate_left(5);
        }
        if let Some(capture) = &mut self.capture {
            capture.push((from, to, bytes.to_vec()));
        }
        if self.links.rejects_oversized && bytes.len() > self.links.mtu {
            let now = self.now_at(from);
            self.node(from).handle_refused(now, to, bytes.len());
            return;
        }
        if self.deny.is_some_and(|denies| denies(from, to)) {
            return;
        }
        let moved =
            self.host_addrs.iter().find(|(_, addrs)| addrs.contains(&to)).map(|(&at, _)| at);
        let default_host = || index_of(to).filter(|index| !self.host_addrs.contains_key(index));
        let Some(to) = moved.or_else(default_host).filter(|&index| index < self.peers.len()) else {
            return;
        };
        let is_targeted = self.lose_after == Some(0);
        self.lose_after = self.lose_after.and_then(|left| left.checked_sub(1));
        let lost = self.rng.below(100) < self.links.loss_percent
            || is_targeted
            || self.blocked_links.contains(&(from, to))
            || bytes.len() > self.links.mtu;
        if lost {
            return;
        }
        let copies = if self.rng.below(100) < self.links.duplicate_percent { 2 } else { 1 };
        for _ in 0..copies {
            let jitter = usize::try_from(self.links.jitter.as_nanos()).unwrap();
            let extra_delay = Duration::from_nanos(self.rng.below(jitter + 1) as u64);
            self.packet_id += 1;
            self.in_flight.insert(InFlight {
                at: self.now + self.links.delay + extra_delay,
                packet_id: self.packet_id,
                to,
                from: self.host_addrs.get(&from).map_or_else(|| addr(from), |addrs| addrs[0]),
                multicast,
                bytes: bytes.to_vec(),
            });
        }
    }

    /// Runs until the virtual time `until`.
    pub(super) fn run_until(&mut self, until: Instant) {
        loop {
            let packet = self.in_flight.first().map(|packet| packet.at);
            let timer = self.deadlines.first().map(|&(at, _)| at);
            let Some(next) = [packet, timer].into_iter().flatten().min().filter(|&t| t <= until)
            else {
                break;
            };
            self.now = self.now.max(next);
            if packet == Some(next) {
                let packet = self.in_flight.pop_first().unwrap();
                self.deliver(packet);
            } else {
                let (_, index) = self.deadlines.pop_first().unwrap();
                let now = self.now_at(index);
                let peer = self.peers[index].as_mut().unwrap();
                peer.deadline = None;
                if !peer.paused {
                    self.timeouts += 1;
                    peer.node.handle_timeout(now);
                    self.drive(index);
                }
            }
        }
        self.now = self.now.max(until);
    }

    fn deliver(&mut self, mut packet: InFlight) {
        let now = self.now_at(packet.to);
        let Some(peer) = self.peers[packet.to].as_mut() else { return };
        if peer.paused {
            packet.at = self.now + Duration::from_millis(10);
            self.in_flight.insert(packet);
            return;
        }
        let via = if packet.multicast { Via::Multicast } else { Via::Unicast };
        peer.node.handle_datagram(now, packet.from, via, &packet.bytes);
        self.drive(packet.to);
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        self.run_until(self.now + time);
    }

    /// Runs until `done` returns `true`, checking every millisecond. Panics after `timeout`.
    pub(super) fn wait_until(
        &mut self,
        description: &str,
        timeout: Duration,
        done: impl Fn(&Self) -> bool,
    ) {
        let end = self.now + timeout;
        while !done(self) {
            assert!(self.now < end, "timed out after {timeout:?} waiting for: {description}");
            self.run_for(Duration::from_millis(1));
        }
    }

    pub(super) fn all_agree_on_members(&self) -> bool {
        let live = self.live().count();
        self.live().all(|index| self.peer(index).node.live_members() == live - 1)
    }

    /// Returns `true` if all live peers have the same applied positions and no gaps.
    pub(super) fn converged(&self) -> bool {
        let mut positions = self.live().map(|index| self.peer(index).node.positions());
        let first = positions.next().unwrap();
        positions.all(|positions| positions == first)
            && self.live().all(|index| self.peer(index).node.streams().all(|s| s.missing == 0))
    }
}

impl Peer {
    fn drain_queue(&mut self, now: Now) {
        let users = Namespace::new("users").unwrap();
        self.node.handle_queued(now, [self.queue.len(), 0]);
        while self.drains && self.node.has_room() {
            let Some(hash) = self.queue.pop_front() else { break };
            self.node.publish(now, &Record::key(&users, KeyHash(hash)));
        }
    }

    fn drain_outputs(&mut self, now: Instant) {
        while !self.slow
            && let Some(output) = self.node.poll_output()
        {
            self.handle_output(now, output);
        }
    }

    fn handle_output(&mut self, now: Instant, output: Output) {
        match output {
            Output::Apply(arrival) => {
                let last = arrival.first.0 + u64::from(arrival.count) - 1;
                self.applied.entry(arrival.origin).or_default().insert(arrival.first.0, last);
                self.arrived_at.entry(arrival.origin).or_insert(now);
                arrival.body.for_each_run(|run| {
                    assert_eq!(run.namespace, "users");
                    if let Records::Texts(keys) = run.records {
                        self.keys.extend(keys);
                    }
                });
            }
            Output::Flush(flush) => {
                self.flushed.merge(&flush.now);
                if flush.ends {
                    self.flushes.push(flush.reason);
                }
            }
            Output::Left(confirmed) => self.left = Some(confirmed),
            Output::Issued(_) | Output::Member(_) | Output::Directory(..) | Output::Service(..) => {
            }
        }
    }

    pub(super) fn has_all(&self, origin: Origin, head: u64) -> bool {
        self.applied.get(&origin).is_some_and(|set| set.count() == head)
    }
}

impl Node {
    /// Checks the invariants, but only periodically for a large log or mesh, where checking after
    /// every packet would take minutes.
    fn check_invariants_cheaply(&self) {
        let every = if self.log_bytes().0 < 50_000 && self.live_members() < 20 { 1 } else { 500 };
        if self.sending.packets.is_multiple_of(every) {
            self.check_invariants();
        }
    }

    /// Returns the nonzero applied position of each stream.
    pub(super) fn positions(&self) -> Vec<(Origin, Seq)> {
        let positions = self.streams.all_marks().map(|(origin, applied, _)| (origin, applied));
        positions.filter(|(_, applied)| applied.0 > 0).collect()
    }

    /// Returns the number of outputs that the driver has not processed.
    pub(super) fn waiting_outputs(&self) -> usize {
        self.outputs.len()
    }

    /// Ages the log by a day, which drops the summaries of previously evicted records.
    pub(super) fn age_log(&mut self, now: Instant) {
        self.streams.expire(now + SUMMARY_AGE);
    }
}
