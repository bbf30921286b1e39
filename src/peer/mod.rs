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

/// Receive calls in one turn and port, of up to 32 system buffers each: enough to drain a burst, few
/// enough that a flood does not starve sending.
const RECEIVES_PER_TURN: usize = 8;
/// Records taken from the queue in one turn: some milliseconds of work at most.
const RECORDS_PER_TURN: usize = 16_384;

/// What a peer needs from outside, during a turn.
pub(crate) trait Driver {
    /// This moment.
    fn now(&self) -> Now;

    /// Hands over what one look at a port brings; false when there was nothing.
    fn receive(&mut self, via: Via, take: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool;

    /// Takes a packet.
    fn send(&mut self, to: Destination, packet: &[u8]);

    /// Called after a turn's last packet.
    fn flush(&mut self) {}

    /// Something happened; what concerns the caches is done already.
    fn note(&mut self, node: &Node, event: Event<'_>);
}

/// What a driver is told.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// Records of other peers were applied, in this order.
    Applied(&'a [Arrival]),
    /// Own records were numbered.
    Issued(Arrival),
    /// Caches were flushed.
    Flushed(Flush),
    /// Anti-entropy changed values of a replicated namespace without a record.
    Repaired(Namespace),
    /// Members came or went.
    Member(MemberEvent),
    /// A section of the directory arrived.
    Directory(SocketAddr, Vec<u8>),
    /// The mesh was left; whether a peer confirmed the head.
    Left(bool),
}

/// A peer: its node, and the caches, the queue and the tokens of its process.
pub(crate) struct Peer {
    pub(crate) node: Node,
    registry: Arc<Registry>,
    queue: Arc<PublishQueue>,
    tokens: Tokens,
    hasher: KeyHasher,
    /// The values that the mesh holds.
    pub(crate) holder: Holder,
    pub(crate) discovery: Discovery,
    /// Members came or went, and callers don't know yet.
    members_changed: bool,
    /// While leaving: until when writes under way are waited for.
    leaving: Option<Instant>,
    /// A bug on purpose: what arrived is applied by the next turn, after those who wait for it were
    /// answered.
    #[cfg(feature = "planted")]
    pub(crate) applies_late: bool,
    /// Another: of what others publish, only invalidations of keys are applied.
    #[cfg(feature = "planted")]
    pub(crate) ignores_broad: bool,
    // Kept for their memory.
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

    /// One turn: takes what has arrived and what was published, lets time pass, applies, answers,
    /// sends. To be called when something arrives, when something was published or asked for, and at
    /// the [deadline](Self::deadline).
    pub(crate) fn turn(&mut self, driver: &mut impl Driver) {
        let moment = driver.now();
        #[cfg(feature = "planted")]
        self.apply_now(driver);
        // First: from when a namespace was opened on, records count for it.
        self.holder.look(&self.node, moment.at);
        self.receive(moment, driver);
        self.take_records(moment, driver);
        // Whether anything is due or not: to find out costs as much.
        self.node.handle_timeout(moment);
        self.take_outputs(moment.at, driver);
        self.holder.drive(&mut self.node, &self.registry, moment.at);
        self.tokens.drive_questions(&mut self.node, &self.registry, moment.at);
        while let Some(to) = self.node.poll_transmit(moment, &mut self.packet) {
            driver.send(to, &self.packet);
        }
        driver.flush();
        // Closing the last batch made an output, and what followed from datagrams may have too.
        self.take_outputs(moment.at, driver);
        self.discovery.update(&self.node, &self.registry, self.members_changed, moment);
        for namespace in self.holder.take_unannounced() {
            driver.note(&self.node, Event::Repaired(namespace));
        }
        // Only after all outputs were carried out: the proof is about what the node has given out.
        self.advance_horizon();
        if std::mem::take(&mut self.members_changed) {
            self.registry.token_requests().set_members(known_members(&self.node));
        }
        if !self.tokens.is_idle() {
            self.tokens.serve(&mut self.node, driver.now());
        }
    }

    /// Leaves once all that was published is on its way. Nothing more is taken, and writes that don't
    /// end have [some time](WRITES_PATIENCE).
    pub(crate) fn leave(&mut self, now: Now) {
        self.queue.close();
        self.leaving.get_or_insert(now.at + WRITES_PATIENCE);
    }

    /// The process ends: who publishes or waits for a token is told.
    #[cfg(feature = "sim")]
    pub(crate) fn end(&mut self) {
        self.queue.end();
        self.holder.end();
        self.registry.token_requests().close();
        self.tokens = Tokens::default();
    }

    /// When something is due by itself.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        // While records are queued it is not time that is waited for, but room in the window.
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

    /// Moves records from the queue into the node while the window has room. What does not fit
    /// stays in the queue, and publishers wait when that is full.
    ///
    /// The node is told first how much there is: what it says to those who ask how fresh it is waits
    /// for that. Clock and length are read here, after everything that has arrived was handed in.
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
            // A flush must not overtake what arrived before it, nor the other way round.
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

    /// Lets readers rely on what the node has proven. The driver's clock is the readers' own, so
    /// nothing is converted.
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

/// Who could be named as a target, and who acknowledges what this peer publishes.
fn known_members(node: &Node) -> Vec<KnownMember> {
    let own = node.origin().peer;
    let members = node.members().filter(|(_, state)| *state != MemberState::Left);
    let known = members.map(|(member, state)| {
        let (id, zone) = (member.peer(), member.zone.clone());
        KnownMember { id, zone, is_own: id == own, confirms: state.is_live() && id != own }
    });
    known.collect()
}
