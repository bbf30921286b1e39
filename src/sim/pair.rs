//! A manually stepped publisher and receiver, for profiling the receive path.
//!
//! Each record travels in its own packet and invalidates a key that the receiver has cached. Both
//! peers run the production protocol, cache and queue code, including background traffic. Runs are
//! deterministic, so instruction and allocation counts are repeatable.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;
use std::time::Duration;

use weft_proto::event::Via;
use weft_proto::id::Boot;
use weft_proto::limits::LOG_BYTES_MIN;
use weft_proto::node::{Destination, Node};
use weft_proto::time::Now;

use super::clock::{Clock, SharedClock};
use super::links::nanos;
use super::process::Process;
use super::world::CLUSTER;
use crate::cache::Cache;
use crate::mesh::Mesh;
use crate::peer::{Driver, Event};

/// The initial virtual time. It is nonzero so that earlier instants can be represented.
const START: u64 = 1_000_000_000;
/// The time between the iterations of the two peers, which gives one record per millisecond.
const STEP: Duration = Duration::from_micros(500);
/// Enough iterations for the peers to join and finish path MTU discovery.
const JOIN_ITERATIONS: usize = 10_000;
/// Enough records to fill a log of the minimum size, so that each further record evicts one.
const FILL_RECORDS: usize = 10_000;
/// The number of entries in the receiver's cache. Each record adds one and removes one.
const ENTRIES: u64 = 1_000;

/// A publisher and a receiver whose event loops are stepped manually.
///
/// Alternate [`publish`](Self::publish) and [`receive`](Self::receive) to count the instructions or
/// allocations needed to receive one record.
#[expect(missing_debug_implementations, reason = "`Process` does not implement `Debug`")]
pub struct Pair {
    time: Arc<AtomicU64>,
    publisher: Endpoint,
    receiver: Endpoint,
    published: u64,
}

struct Endpoint {
    process: Process,
    addr: SocketAddr,
    cache: Cache<u64>,
    inbox: Packets,
}

/// Packets in flight, concatenated in a buffer that is reused to avoid allocations.
#[derive(Default)]
struct Packets {
    bytes: Vec<u8>,
    end_offsets: Vec<usize>,
}

/// Drives one peer through one event loop iteration.
struct PairDriver<'a> {
    now: Now,
    remote: SocketAddr,
    inbox: &'a mut Packets,
    outbox: &'a mut Packets,
}

impl Driver for PairDriver<'_> {
    fn now(&self) -> Now {
        self.now
    }

    fn receive(&mut self, via: Via, on_packet: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool {
        if via == Via::Multicast || self.inbox.end_offsets.is_empty() {
            return false;
        }
        let mut start = 0;
        for end in self.inbox.end_offsets.drain(..) {
            on_packet(self.remote, via, &self.inbox.bytes[start..end]);
            start = end;
        }
        self.inbox.bytes.clear();
        true
    }

    fn send(&mut self, _: Destination, packet: &[u8]) {
        self.outbox.bytes.extend_from_slice(packet);
        self.outbox.end_offsets.push(self.outbox.bytes.len());
    }

    fn on_event(&mut self, _: &Node, _: Event<'_>) {}
}

impl Endpoint {
    fn new(host: u8, time: &Arc<AtomicU64>) -> Self {
        let addr = SocketAddr::from(([10, 0, 0, host], 7_946));
        let clock = SharedClock::new(Arc::clone(time), Clock::new(START, 0));
        let now = clock.now();
        let builder = Mesh::builder(CLUSTER).name(format!("peer-{host}")).log_bytes(LOG_BYTES_MIN);
        let (builder, waker) = (builder.queue_capacity(64), Waker::noop().clone());
        let mut process =
            Process::new(builder, (host.into(), host.into()), clock, waker, |settings| {
                let node = &mut settings.node;
                (node.addr, node.boot, node.sender) =
                    (addr, Boot(now.wall.as_micros()), [host; 16]);
            });
        process.station.peer.node.set_addresses(now, vec![addr]);
        let cache = process.mesh.cache_builder("users");
        let cache = cache.capacity(2 * ENTRIES as usize).build().expect("a valid namespace");
        Self { process, addr, cache, inbox: Packets::default() }
    }

    fn run_iteration(&mut self, remote: SocketAddr, outbox: &mut Packets) {
        let Self { process, inbox, .. } = self;
        let now = process.clock.now();
        process.station.peer.step(&mut PairDriver { now, remote, inbox, outbox });
    }
}

impl Pair {
    /// Creates two peers that have joined each other and filled their record logs.
    ///
    /// # Panics
    /// Panics if the peers fail to join.
    #[must_use]
    pub fn new() -> Self {
        let time = Arc::new(AtomicU64::new(START));
        let (publisher, mut receiver) = (Endpoint::new(1, &time), Endpoint::new(2, &time));
        let now = receiver.process.clock.now();
        receiver.process.station.peer.node.set_seeds(now, vec![publisher.addr]);
        let mut pair = Self { time, publisher, receiver, published: 0 };
        for _ in 0..JOIN_ITERATIONS {
            pair.step_publisher();
            pair.step_receiver();
        }
        let live = |endpoint: &Endpoint| endpoint.process.station.peer.node.live_members();
        assert_eq!((live(&pair.publisher), live(&pair.receiver)), (1, 1), "the peers did not join");
        (0..ENTRIES).for_each(|key| pair.load(key));
        for _ in 0..FILL_RECORDS {
            pair.publish();
            pair.step_receiver();
        }
        pair
    }

    /// Invalidates the next key at the publisher and sends the record.
    ///
    /// # Panics
    /// Panics if the publish queue is full, which happens if the receiver is not stepped enough.
    pub fn publish(&mut self) {
        self.load(self.published + ENTRIES);
        let key = self.published.to_le_bytes();
        self.publisher.cache.invalidate(key).try_now().expect("the publish queue is full");
        self.published += 1;
        self.step_publisher();
    }

    /// Runs one iteration of the receiver's event loop, which applies the pending record.
    // Not inlined, because the callgrind script selects this function by name.
    #[inline(never)]
    pub fn receive(&mut self) {
        self.step_receiver();
    }

    /// Returns the number of entries in the receiver's cache, which is the same after each record.
    #[must_use]
    pub fn cached(&self) -> usize {
        self.receiver.cache.len()
    }

    fn step_publisher(&mut self) {
        self.advance_time();
        self.publisher.run_iteration(self.receiver.addr, &mut self.receiver.inbox);
    }

    fn step_receiver(&mut self) {
        self.advance_time();
        self.receiver.run_iteration(self.publisher.addr, &mut self.publisher.inbox);
    }

    fn load(&self, key: u64) {
        self.receiver.cache.reserve(key.to_le_bytes()).fill(key);
    }

    fn advance_time(&self) {
        self.time.fetch_add(nanos(STEP), Relaxed);
    }
}

impl Default for Pair {
    fn default() -> Self {
        Self::new()
    }
}
