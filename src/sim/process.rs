//! One simulated process: a peer, its clocks and its socket buffer. Its turns are those of any peer;
//! only what drives them is made up.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::event::{NodeConfig, Via};
use weft_proto::limits::{PACKET_BYTES_MAX, SUMMARY_BYTES_MAX};
use weft_proto::node::{Destination, Node};
use weft_proto::time::Now;

use super::clock::SharedClock;
#[cfg(feature = "planted")]
use super::injected_bugs::Plant;
use super::network::Wire;
use super::options::{Note, PeerAt};
use crate::peer::{Driver, Event, Peer};
use crate::publish::{PublishQueue, Publisher};
use crate::registry::Registry;
#[cfg(feature = "planted")]
use weft_cache::BootTime;
use weft_cache::{Horizon, TimeSource};

/// Datagrams taken in one turn, as by one receive call of a real loop.
const DATAGRAMS_PER_TURN: usize = 32;
/// What a datagram takes in a socket buffer beside its bytes, as the kernel counts it.
const DATAGRAM_COST: usize = 512;
/// By how much a planted bug has the horizon run ahead.
#[cfg(feature = "planted")]
const OPTIMISM: Duration = Duration::from_secs(2);
/// Without caches, they are looked for again after this.
const NO_CACHES: Duration = Duration::from_secs(1);
/// All invariants are checked once in so many turns, more rarely in proportion where the members
/// that are looked at exceed this; the cheap ones every time.
const COSTLY_EVERY: u64 = 256;

/// A datagram in the socket buffer.
pub(super) struct Datagram {
    pub(super) from: SocketAddr,
    pub(super) via: Via,
    pub(super) bytes: Rc<[u8]>,
}

/// What has arrived and was not taken yet.
pub(super) struct Inbox {
    datagrams: VecDeque<Datagram>,
    bytes: usize,
    pub(super) bytes_max: usize,
}

/// A simulated process, from its start to its end.
pub(super) struct Process {
    pub(super) peer: Peer,
    pub(super) host: usize,
    /// The hosts that it asks for the way in.
    pub(super) seeds: Vec<usize>,
    pub(super) clock: Arc<SharedClock>,
    pub(super) alive: bool,
    pub(super) paused: bool,
    pub(super) left: bool,
    /// When its next turn is scheduled, if one is.
    pub(super) turn_at: Option<u64>,
    /// No turn before this true time.
    pub(super) busy_until: u64,
    /// How long a datagram keeps it busy; zero but for slow consumers.
    pub(super) per_datagram: Duration,
    pub(super) registry: Arc<Registry>,
    pub(super) queue: Arc<PublishQueue>,
    pub(super) publisher: Publisher,
    pub(super) inbox: Inbox,
    /// A bug on purpose: its horizon runs ahead of what is proven.
    #[cfg(feature = "planted")]
    optimistic: bool,
    turns: u64,
    /// How often watchers were told that anti-entropy had changed values.
    pub(super) repairs: u64,
    /// When the caches' house is to be kept again, in true time.
    housekeep_at: u64,
}

/// What drives a simulated peer through one turn.
struct Hands<'a> {
    at: PeerAt,
    host: usize,
    /// A turn takes no time.
    now: Now,
    inbox: &'a mut Inbox,
    wire: &'a mut Wire,
    notes: &'a mut Vec<Note>,
    taken: usize,
    left: bool,
    repairs: &'a mut u64,
}

impl Driver for Hands<'_> {
    fn now(&self) -> Now {
        self.now
    }

    /// One buffer for what comes by either way, in the order in which it came.
    fn receive(&mut self, via: Via, take: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool {
        let before = self.taken;
        while via == Via::Unicast
            && self.taken < DATAGRAMS_PER_TURN
            && let Some(datagram) = self.inbox.pop()
        {
            take(datagram.from, datagram.via, &datagram.bytes);
            self.taken += 1;
        }
        self.taken > before
    }

    fn send(&mut self, to: Destination, packet: &[u8]) {
        assert!(
            packet.len() <= PACKET_BYTES_MAX,
            "sent an oversized packet of {} bytes",
            packet.len()
        );
        self.wire.send(self.host, &to, packet);
    }

    fn note(&mut self, _node: &Node, event: Event<'_>) {
        let at = self.at;
        match event {
            Event::Applied(arrivals) => {
                self.notes.extend(arrivals.iter().map(|one| Note::Applied(at, one.clone())));
            }
            Event::Issued(arrival) => self.notes.push(Note::Issued(at, arrival)),
            Event::Flushed(flush) => self.notes.push(Note::Flushed(at, flush)),
            Event::Member(event) => self.notes.push(Note::Member(at, event)),
            Event::Left(confirmed) => {
                self.left = true;
                self.notes.push(Note::Left(at, confirmed));
            }
            Event::Repaired(_) => *self.repairs += 1,
            Event::Directory(..) => {}
        }
    }
}

impl Inbox {
    /// A datagram arrives; false when there is no room for it.
    pub(super) fn push(&mut self, datagram: Datagram) -> bool {
        let cost = datagram.bytes.len() + DATAGRAM_COST;
        if self.bytes + cost > self.bytes_max {
            return false;
        }
        self.bytes += cost;
        self.datagrams.push_back(datagram);
        true
    }

    fn pop(&mut self) -> Option<Datagram> {
        let datagram = self.datagrams.pop_front()?;
        self.bytes -= datagram.bytes.len() + DATAGRAM_COST;
        Some(datagram)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.datagrams.is_empty()
    }
}

impl Process {
    pub(super) fn new(
        config: NodeConfig,
        host: usize,
        clock: Arc<SharedClock>,
        queue_records: usize,
    ) -> Self {
        let hasher = config.cluster.key_hasher();
        let queue = Arc::new(PublishQueue::new(queue_records, Box::new(|| {})));
        let bytes_max = config.socket_buffer as usize;
        let hand = Arc::clone(&clock);
        let time = TimeSource::new(move || hand.now().at.as_nanos());
        let registry = Arc::new(Registry::driven(Horizon::unproven(), time));
        if let Some(marks) = &config.resume {
            registry.resumption().resume(marks.clone());
        }
        // Asking for a token wakes the loop: see `Sim::wake`.
        registry.token_requests().open(Box::new(|| {}));
        let node = Node::new(config, clock.now());
        Self {
            peer: Peer::new(node, Arc::clone(&registry), Arc::clone(&queue)),
            host,
            seeds: Vec::new(),
            clock,
            alive: true,
            paused: false,
            left: false,
            turn_at: None,
            busy_until: 0,
            per_datagram: Duration::ZERO,
            registry,
            publisher: Publisher::new(Some(Arc::clone(&queue)), hasher),
            queue,
            inbox: Inbox { datagrams: VecDeque::new(), bytes: 0, bytes_max },
            #[cfg(feature = "planted")]
            optimistic: false,
            turns: 0,
            repairs: 0,
            housekeep_at: 0,
        }
    }

    /// Switches off what is not the node's own.
    #[cfg(feature = "planted")]
    pub(super) fn plant(&mut self, plant: Option<Plant>) {
        self.optimistic = plant == Some(Plant::HorizonOptimistic);
        self.peer.applies_late = plant == Some(Plant::AppliesLate);
        self.peer.ignores_broad = plant == Some(Plant::BroadIgnored);
        self.peer.holder.planted = Plant::in_holder(plant);
    }

    /// Looks up the addresses of its seeds.
    pub(super) fn resolve(&mut self, wire: &Wire) {
        let seeds: Vec<_> = self.seeds.iter().map(|&host| wire.addr(host)).collect();
        self.peer.discovery.set_seeds(seeds.iter().copied().collect(), Vec::new());
        self.peer.node.set_seeds(self.clock.now(), seeds);
    }

    /// The process ends, and with it all who wait for its loop.
    pub(super) fn end(&mut self) {
        self.alive = false;
        self.peer.end();
    }

    /// One turn of its peer, and of whoever keeps its caches' house.
    pub(super) fn turn(&mut self, at: PeerAt, wire: &mut Wire, notes: &mut Vec<Note>) {
        self.registry.decode();
        let Self { peer, clock, inbox, host, repairs, .. } = self;
        let (host, now) = (*host, clock.now());
        let mut hands = Hands { at, host, now, inbox, wire, notes, taken: 0, left: false, repairs };
        peer.turn(&mut hands);
        let (taken, left) = (hands.taken, hands.left);
        self.left |= left;
        #[cfg(feature = "planted")]
        if self.optimistic
            && let Some(proven) = self.peer.node.horizon()
        {
            let moment = (proven + OPTIMISM).min(self.clock.now().at);
            self.registry.horizon().advance(BootTime::from_nanos(moment.as_nanos()));
        }
        let busy = self.per_datagram * u32::try_from(taken).unwrap_or(u32::MAX);
        self.busy_until = wire.now + super::links::nanos(busy);
        if wire.now >= self.housekeep_at {
            let rest = self.registry.housekeep();
            self.housekeep_at = wire.now + super::links::nanos(rest.unwrap_or(NO_CACHES));
        }
        self.turns += 1;
        let every = COSTLY_EVERY.max(self.peer.node.live_members() as u64);
        if self.turns.is_multiple_of(every) {
            self.peer.node.check_invariants();
            self.check_limits();
        } else {
            self.peer.node.check_cheap_invariants();
        }
    }

    /// Panics when something holds more than it may.
    pub(super) fn check_limits(&self) {
        let (log, log_max) = self.peer.node.log_bytes();
        assert!(log <= log_max, "log has {log} bytes; the limit is {log_max}");
        assert!(self.peer.node.summary_bytes() <= SUMMARY_BYTES_MAX, "too many summaries");
        let ([queued, _], capacity) = (self.queue.queued(), self.queue.limit());
        assert!(queued <= capacity, "queue has {queued} records; the limit is {capacity}");
        assert!(self.inbox.bytes <= self.inbox.bytes_max, "the socket buffer exceeds its limit");
        for (name, stats) in self.registry.stats() {
            assert!(stats.entries <= stats.capacity, "{name} has {} entries", stats.entries);
        }
    }
}
