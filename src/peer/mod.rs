//! The sans-I/O core of a peer: its protocol state machine, caches and publish queue.
//!
//! A [`Driver`] supplies datagrams and time, and sends the outgoing packets. This module fixes the
//! order of the steps in each iteration. The real event loop and the simulator both drive it, so
//! the simulator tests the code that runs in production.

mod ack_waits;
mod apply;
mod requests;
mod token_waits;

use std::net::SocketAddr;
use std::sync::Arc;

use weft_cache::BootTime;
use weft_proto::event::{Arrival, Flush, FlushReason, Output, Via};
use weft_proto::id::{KeyHasher, Namespace};
use weft_proto::member::{MemberEvent, MemberState};
use weft_proto::node::{Destination, Node};
use weft_proto::time::{Instant, Now};
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;

use self::requests::Tokens;
use crate::mailbox::KnownMember;
use crate::publish::{PublishQueue, WRITES_PATIENCE};
use crate::registry::{Discovery, Registry};
use crate::replicated::{Holder, Published, Spaces};
use crate::rpc::serve_tokens;

/// The maximum number of receive calls per port and iteration, each for up to 32 system buffers.
/// Enough to drain a burst, but low enough that a flood cannot starve sending.
const RECEIVES_PER_TURN: usize = 8;
/// The maximum number of records dequeued per iteration, which is a few milliseconds of work.
const RECORDS_PER_TURN: usize = 16_384;

/// The clock and I/O that a peer uses during an iteration.
pub(crate) trait Driver {
    /// Returns the current time.
    fn now(&self) -> Now;

    /// Polls a port once and passes each datagram to `on_datagram`. Returns `false` if none was
    /// waiting.
    fn receive(&mut self, via: Via, take: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool;

    /// Sends a packet.
    fn send(&mut self, to: Destination, packet: &[u8]);

    /// Called after the last packet of an iteration.
    fn flush(&mut self) {}

    /// Reports an event. Its effect on the caches has already been applied.
    fn note(&mut self, node: &Node, event: Event<'_>);
}

/// An event that a peer reports to its [`Driver`].
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// Records of other peers were applied, in this order.
    Applied(&'a [Arrival]),
    /// This peer's records were assigned sequence numbers.
    Issued(Arrival),
    /// Caches were flushed.
    Flushed(Flush),
    /// Anti-entropy changed values of a replicated namespace without a record.
    Repaired(Namespace),
    /// The membership changed.
    Member(MemberEvent),
    /// A section of the directory arrived.
    Directory(SocketAddr, Vec<u8>),
    /// The peer left the mesh. The flag is `true` if another peer confirmed its head.
    Left(bool),
}

/// A protocol node, together with the caches, publish queue and pending requests of its process.
pub(crate) struct Peer {
    pub(crate) node: Node,
    registry: Arc<Registry>,
    queue: Arc<PublishQueue>,
    tokens: Tokens,
    hasher: KeyHasher,
    /// Drives the replicas of this process.
    pub(crate) holder: Holder,
    pub(crate) discovery: Discovery,
    /// Whether the membership changed since the member list was last published to the mailbox.
    members_changed: bool,
    /// While the peer is leaving, the deadline for in-flight writes.
    leaving: Option<Instant>,
    /// Injected bug: applies received records one iteration late, after their waiters were woken.
    #[cfg(feature = "planted")]
    pub(crate) applies_late: bool,
    /// Injected bug: ignores all remote records except key invalidations.
    #[cfg(feature = "planted")]
    pub(crate) ignores_broad: bool,
    // Scratch buffers, reused to avoid allocation.
    packet: Vec<u8>,
    arrivals: Vec<Arrival>,
    hashes: Vec<u64>,
}

impl Peer {
    pub(crate) fn new(node: Node, spaces: &Arc<Spaces>, queue: Arc<PublishQueue>) -> Self {
        let registry = Arc::clone(spaces.registry());
        serve_tokens(registry.rpc(), registry.time());
        Self {
            hasher: node.config().cluster.key_hasher(),
            holder: Holder::new(spaces),
            discovery: Discovery::default(),
            node,
            registry,
            queue,
            tokens: Tokens::default(),
            members_changed: false,
            leaving: None,
            #[cfg(feature = "planted")]
            applies_late: false,
            #[cfg(feature = "planted")]
            ignores_broad: false,
            packet: Vec::new(),
            arrivals: Vec::new(),
            hashes: Vec::new(),
        }
    }

    /// Runs one event loop iteration: receives packets, dequeues records, runs timers, applies the
    /// results, sends packets and completes requests.
    ///
    /// Call this when a packet arrives, when a record or request is queued, and at the
    /// [deadline](Self::deadline).
    pub(crate) fn turn(&mut self, driver: &mut impl Driver) {
        let moment = driver.now();
        #[cfg(feature = "planted")]
        self.apply_now(driver);
        // Must come first, so that a newly opened namespace sees every record from here on.
        self.holder.look(&self.node, moment.at);
        self.receive(moment, driver);
        self.take_records(moment, driver);
        // Called unconditionally, because checking for a due timer costs as much.
        self.node.handle_timeout(moment);
        self.take_outputs(moment.at, driver);
        self.holder.drive(&mut self.node, &self.registry, moment.at);
        self.tokens.drive_questions(&mut self.node, &self.registry, moment.at);
        while let Some(to) = self.node.poll_transmit(moment, &mut self.packet) {
            driver.send(to, &self.packet);
        }
        driver.flush();
        // Closing the last batch produces an output, and handling datagrams may have left others.
        self.take_outputs(moment.at, driver);
        self.discovery.update(&self.node, &self.registry, self.members_changed, moment);
        for namespace in self.holder.take_unannounced() {
            driver.note(&self.node, Event::Repaired(namespace));
        }
        // The horizon covers everything that the node has output, so apply all outputs first.
        self.advance_horizon();
        if std::mem::take(&mut self.members_changed) {
            self.registry.token_requests().set_members(known_members(&self.node));
        }
        if !self.tokens.is_idle() {
            self.tokens.serve(&mut self.node, driver.now());
        }
    }

    /// Closes the publish queue, and leaves the mesh once the queue has drained. In-flight writes
    /// get [`WRITE_DRAIN_TIMEOUT`] to finish.
    pub(crate) fn leave(&mut self, now: Now) {
        self.queue.close();
        self.leaving.get_or_insert(now.at + WRITES_PATIENCE);
    }

    /// Simulates process exit, failing all pending publishes and requests.
    #[cfg(feature = "sim")]
    pub(crate) fn end(&mut self) {
        self.queue.end();
        self.holder.end();
        self.registry.token_requests().close();
        self.tokens = Tokens::default();
    }

    /// Returns the time at which the next timer is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        // Queued records wait for the send window to open, which needs no timer.
        let writes = self.queue.writes();
        let writes = self.leaving.filter(|_| writes > 0 && self.queue.in_use() == writes);
        let has_pieces = self.holder.is_publishing() && self.node.has_room();
        let pieces = has_pieces.then_some(Instant::ZERO);
        let due = [
            self.node.poll_timeout(),
            self.tokens.deadline(),
            self.holder.deadline(),
            writes,
            pieces,
        ];
        due.into_iter().flatten().min()
    }

    fn receive(&mut self, moment: Now, driver: &mut impl Driver) {
        for via in [Via::Unicast, Via::Multicast] {
            for _ in 0..RECEIVES_PER_TURN {
                let node = &mut self.node;
                let mut take = |from, via, bytes: &[u8]| {
                    node.handle_datagram(moment, from, via, bytes);
                };
                if !driver.receive(via, &mut take) {
                    break;
                }
                self.take_outputs(moment.at, driver);
            }
        }
    }

    /// Moves records from the queue to the node while the send window is open. The rest stay
    /// queued, which applies backpressure to publishers.
    ///
    /// The queue length is reported to the node first, because its responses to freshness queries
    /// must wait for those records. The clock and the length are read here, after all received
    /// packets have been handled.
    fn take_records(&mut self, moment: Now, driver: &impl Driver) {
        let queue = &self.queue;
        self.node.handle_queued(driver.now(), queue.queued());
        self.tokens.accept(self.registry.token_requests(), || queue.queued());
        let published = |is_last| self.tokens.published_fragment(is_last);
        self.holder.publish_pieces(&mut self.node, moment, published);
        for _ in 0..RECORDS_PER_TURN {
            let has_room = |priority| {
                let is_urgent = priority == Priority::High;
                self.node.has_room_for(priority) && (is_urgent || self.holder.has_room())
            };
            let Some(record) = queue.pop(has_room) else {
                break;
            };
            let (priority, keys) = (record.priority(), record.keys());
            if record.kind == RecordKind::Value {
                match self.holder.publish(&mut self.node, moment, record) {
                    Published::Nothing => self.tokens.took(priority, 0),
                    Published::Record => self.tokens.took(priority, 1),
                    Published::Fragments => self.tokens.took_fragmented(priority),
                }
                continue;
            }
            if record.others.is_empty() {
                self.node.publish(moment, &record.record());
            } else {
                self.node.publish_group(moment, &record.records());
            }
            self.tokens.took(priority, keys);
        }
        let is_over = |until: Instant| until <= moment.at;
        let is_done = |until| {
            queue.is_done(is_over(until)) && (is_over(until) || !self.holder.is_publishing())
        };
        if self.leaving.is_some_and(is_done) {
            self.leaving = None;
            self.node.leave(moment);
        }
    }

    fn take_outputs(&mut self, now: Instant, driver: &mut impl Driver) {
        while let Some(output) = self.node.poll_output() {
            if let Output::Apply(arrival) = output {
                self.arrivals.push(arrival);
                continue;
            }
            // Preserve the order of flushes relative to received records.
            self.apply_arrivals(driver);
            let event = match output {
                Output::Apply(_) => continue,
                Output::Issued(arrival) => {
                    if !self.holder.is_idle() {
                        self.holder.issued(&self.registry, &arrival, driver.now());
                    }
                    Event::Issued(arrival)
                }
                Output::Holding(from, bytes) => {
                    let (node, said) = (&mut self.node, (from, &bytes[..]));
                    if !self.tokens.heard(node, &self.registry, said, now) {
                        self.holder.heard(node, &self.registry, said, driver.now().at);
                    }
                    continue;
                }
                Output::Flush(flush) => {
                    let misses = flush.reason != FlushReason::Joined;
                    self.registry.flush(&flush.now, misses);
                    self.holder.flushed(&flush, now);
                    Event::Flushed(flush)
                }
                Output::Member(event) => {
                    self.members_changed = true;
                    self.holder.members_changed(&self.node, now);
                    Event::Member(event)
                }
                Output::Directory(from, bytes) => Event::Directory(from, bytes),
                Output::Left(confirmed) => Event::Left(confirmed),
            };
            driver.note(&self.node, event);
        }
        self.apply_arrivals(driver);
    }

    /// Publishes the node's horizon to readers. They use the driver's clock, so the instant needs
    /// no adjustment.
    fn advance_horizon(&mut self) {
        if let Some(proven) = self.node.horizon() {
            self.registry.horizon().advance(BootTime::from_nanos(proven.as_nanos()));
        }
        let resumption = self.registry.resumption();
        if resumption.is_awaited() && self.node.has_caught_up() {
            resumption.caught_up();
        }
    }
}

/// Returns the members that can be named as targets or can acknowledge this peer's records.
fn known_members(node: &Node) -> Vec<KnownMember> {
    let own = node.origin().peer;
    let members = node.members().filter(|(_, state)| *state != MemberState::Left);
    let known = members.map(|(member, state)| {
        let (id, zone) = (member.peer(), member.zone.clone());
        KnownMember { id, zone, is_own: id == own, confirms: state.is_live() && id != own }
    });
    known.collect()
}
