//! The sans-I/O core of a peer: its protocol state machine, caches and publish queue.
//!
//! A [`Driver`] supplies datagrams and time, and sends the outgoing packets. This module fixes the
//! order of the steps in each iteration. The real event loop and the simulator both drive it, so
//! the simulator tests the code that runs in production.

mod ack_waits;
mod apply;
mod gathering;
mod intents;
mod overtakers;
mod requests;
mod token_waits;
mod traced_keys;
mod window;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use weft_cache::BootTime;
use weft_proto::event::{Arrival, Flush, FlushReason, Output, Via};
use weft_proto::id::{KeyHash, KeyHasher, Namespace};
use weft_proto::member::{MemberEvent, MemberState};
use weft_proto::node::{Destination, Node};
use weft_proto::time::{Instant, Now};
use weft_proto::wire::batch::TextPool;
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::{Record, RecordKind};

pub(crate) use self::gathering::Carrier;
use self::gathering::Gathering;
use self::intents::{HeldIntents, Outlet, OwnIntents};
use self::overtakers::Overtakers;
use self::requests::Requests;
use self::traced_keys::TracedKeys;
use crate::bugs::{Bug, Bugs};
use crate::mailbox::KnownMember;
use crate::publish::{Entry, PublishQueue, Published, WRITE_DRAIN_TIMEOUT, WakeFor};
use crate::registry::{Discovery, KeyRequestExchange, Registry};
use crate::rpc::serve_tokens;
use crate::services::{ServiceTables, Services};

/// The maximum number of receive calls per port and iteration, each for up to 32 system buffers.
/// Enough to drain a burst, but low enough that a flood cannot starve sending.
const RECEIVES_PER_STEP: usize = 8;
/// The maximum number of records dequeued per iteration, which is a few milliseconds of work.
const RECORDS_PER_STEP: usize = 16_384;

/// The clock and I/O that a peer uses during an iteration.
pub(crate) trait Driver {
    /// Returns the current time.
    fn now(&self) -> Now;

    /// Polls a port once and passes each datagram to `on_datagram`. Returns `false` if none was
    /// waiting.
    fn receive(&mut self, via: Via, on_datagram: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool;

    /// Sends a packet.
    fn send(&mut self, to: Destination, packet: &[u8]);

    /// Called after the last packet of an iteration.
    fn flush(&mut self) {}

    /// Reports an event. Its effect on the caches has already been applied.
    fn on_event(&mut self, node: &Node, event: Event<'_>);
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
    requests: Requests,
    overtakers: Overtakers,
    own_intents: OwnIntents,
    held_intents: HeldIntents,
    hasher: KeyHasher,
    pub(crate) services: Services,
    /// Whether the services' writers may use the send window before the publish queue does.
    writers_go_first: bool,
    pub(crate) gathering: Gathering,
    discovery: Discovery,
    key_requests: KeyRequestExchange,
    pub(crate) traced_keys: TracedKeys,
    /// Whether the membership changed since the member list was last published to the mailbox.
    members_changed: bool,
    /// While the peer is leaving, the deadline for in-flight writes.
    leave_deadline: Option<Instant>,
    /// Whether the writes that missed that deadline have been invalidated.
    has_covered_writes: bool,
    pub(crate) bugs: Bugs,
    // Scratch buffers, reused to avoid allocation.
    packet: Vec<u8>,
    arrivals: Vec<Arrival>,
    hashes: Vec<u64>,
    text_pool: TextPool,
}

impl Peer {
    pub(crate) fn new(
        node: Node,
        registry: Arc<Registry>,
        queue: Arc<PublishQueue>,
        tables: &ServiceTables,
    ) -> Self {
        serve_tokens(registry.rpc(), registry.time());
        Self {
            hasher: node.config().cluster.key_hasher(),
            services: Services::new(tables, &node),
            writers_go_first: false,
            gathering: Gathering::default(),
            discovery: Discovery::default(),
            key_requests: KeyRequestExchange::default(),
            traced_keys: TracedKeys::default(),
            node,
            registry,
            queue,
            requests: Requests::default(),
            overtakers: Overtakers::default(),
            own_intents: OwnIntents::default(),
            held_intents: HeldIntents::default(),
            members_changed: false,
            leave_deadline: None,
            has_covered_writes: false,
            bugs: Bugs::default(),
            packet: Vec::new(),
            arrivals: Vec::new(),
            hashes: Vec::new(),
            text_pool: TextPool::default(),
        }
    }

    /// Runs one event loop iteration: receives packets, dequeues records, runs timers, applies the
    /// results, sends packets and completes requests.
    ///
    /// Call this when a packet arrives, when a record or request is queued, and at the
    /// [deadline](Self::deadline).
    pub(crate) fn step(&mut self, driver: &mut impl Driver) {
        let now = driver.now();
        if Bug::AppliesLate.is(self.bugs) {
            self.apply_now(false, driver);
        }
        self.services.begin_iteration(&self.node, now.at);
        self.traced_keys.begin_iteration(&mut self.node, &self.registry);
        self.receive(now, driver);
        self.key_requests.update(&mut self.node, &self.registry.key_requests, now);
        if self.services.has_waiting_writer() {
            self.share_window(now, driver);
        } else {
            self.dequeue_records(now, driver);
        }
        // Called unconditionally, because checking for a due timer costs as much.
        self.node.handle_timeout(now);
        self.handle_outputs(now.at, driver);
        self.services.drive(&mut self.node, &self.registry, now);
        self.requests.drive_rpc(&mut self.node, &self.registry, now.at);
        self.services.transmit(&mut self.node, now.at);
        while let Some(to) = self.node.poll_transmit(now, &mut self.packet) {
            driver.send(to, &self.packet);
        }
        driver.flush();
        self.traced_keys.record_transfers(&mut self.node, &self.registry);
        // Closing the last batch produces an output, and handling datagrams may have left others.
        self.handle_outputs(now.at, driver);
        self.discovery.update(&self.node, &self.registry, self.members_changed, now);
        for namespace in self.services.take_repaired() {
            driver.on_event(&self.node, Event::Repaired(namespace));
        }
        if self.registry.next_repeat().is_some_and(|due| due <= now.at.as_nanos()) {
            self.registry.repeat_due(now.at.as_nanos());
        }
        // The horizon covers everything that the node has output, so apply all outputs first.
        self.advance_horizon();
        self.services.commit(&self.node, now.at);
        if std::mem::take(&mut self.members_changed) {
            self.registry.mailbox().set_members(known_members(&self.node));
            self.held_intents.update_members(&self.node, now.at);
        }
        if !self.requests.is_idle() {
            self.requests.serve(&mut self.node, driver.now());
        }
    }

    /// Sets the seeds other than this peer, and the names of those that do not resolve.
    pub(crate) fn note_seeds(&mut self, seeds: BTreeSet<SocketAddr>, unresolved: Vec<String>) {
        self.services.set_seeds(&seeds);
        self.discovery.set_seeds(seeds, unresolved);
    }

    /// Closes the publish queue, and leaves the mesh once the queue has drained. In-flight writes
    /// get [`WRITE_DRAIN_TIMEOUT`] to finish, and are then invalidated.
    pub(crate) fn leave(&mut self, now: Now) {
        self.registry.abandon_doubts();
        self.services.begin_leaving(now.at);
        self.queue.close();
        self.leave_deadline.get_or_insert(now.at + WRITE_DRAIN_TIMEOUT);
    }

    /// Simulates process exit, failing all pending publishes and requests.
    #[cfg(feature = "sim")]
    pub(crate) fn terminate(&mut self) {
        self.queue.end();
        self.services.stop();
        self.registry.mailbox().close();
        self.requests = Requests::default();
        self.own_intents = OwnIntents::default();
    }

    /// Returns the time at which the next timer is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        // Records that wait for the send window to open need no timer.
        let writes = self.queue.writes();
        let writes = self.leave_deadline.filter(|_| writes > 0 && self.queue.in_use() == writes);
        let unqueued =
            (self.services.has_unqueued_records() && self.node.has_room()).then_some(Instant::ZERO);
        let due = [
            self.node.poll_timeout(),
            self.requests.deadline(),
            self.gathering.deadline(),
            self.services.deadline(),
            self.traced_keys.deadline(),
            self.registry.next_repeat().map(Instant::from_nanos),
            writes,
            unqueued,
            self.intents_deadline(),
        ];
        due.into_iter().flatten().min()
    }

    #[inline]
    fn intents_deadline(&self) -> Option<Instant> {
        if !self.has_intents() || self.has_left() {
            return None;
        }
        let round = self.held_intents.next_round().filter(|_| self.node.has_room());
        round.into_iter().chain(self.own_intents.deadline(&self.node)).min()
    }

    #[inline]
    fn has_intents(&self) -> bool {
        !self.own_intents.is_idle() || self.held_intents.next_round().is_some()
    }

    /// Returns `true` once the node has announced its last record.
    fn has_left(&self) -> bool {
        self.leave_deadline.is_none() && self.queue.is_closed()
    }

    /// Returns `true` if the driver may sleep. See [`PublishQueue::prepare_sleep`].
    #[must_use]
    pub(crate) fn prepare_sleep(&self) -> bool {
        self.queue.prepare_sleep(|priority| match priority {
            _ if !self.node.has_room_for(priority) => WakeFor::Nothing,
            Priority::Normal if self.gathering.deadline().is_some() => WakeFor::Due,
            _ => WakeFor::Any,
        })
    }

    fn receive(&mut self, now: Now, driver: &mut impl Driver) {
        for via in [Via::Unicast, Via::Multicast] {
            for _ in 0..RECEIVES_PER_STEP {
                let node = &mut self.node;
                let mut on_datagram = |from, via, bytes: &[u8]| {
                    node.handle_datagram(now, from, via, bytes);
                };
                if !driver.receive(via, &mut on_datagram) {
                    break;
                }
                self.handle_outputs(now.at, driver);
            }
        }
    }

    /// Moves records from the queue to the node while the send window is open. The rest stay
    /// queued, which applies backpressure to publishers.
    ///
    /// The queue length is reported to the node first, because its responses to freshness queries
    /// must wait for those records. The clock and the length are read here, after all received
    /// packets have been handled.
    fn dequeue_records(&mut self, now: Now, driver: &impl Driver) {
        let has_expired = |deadline: Instant| deadline <= now.at;
        if self.leave_deadline.is_some_and(has_expired)
            && !self.has_covered_writes
            && self.queue.in_use() == self.queue.writes()
        {
            self.has_covered_writes = true;
            self.queue.push_for_open_writes(self.registry.records_for_open_writes());
        }
        // An open batch counts as queued until its last record is published.
        let queued = || {
            let mut queued = self.queue.queued();
            queued[Priority::Normal as usize] += usize::from(self.services.has_open_batch());
            queued
        };
        self.node.handle_queued(driver.now(), queued());
        self.requests.accept(self.registry.mailbox(), queued);
        let steps = self.registry.mailbox().intents.take();
        if !steps.is_empty() {
            self.own_intents.accept(steps, self.requests.queue_end(queued()), now.at);
        }
        self.publish_batch(now);
        let published = |is_last| self.requests.on_fragment_published(is_last);
        self.services.publish_fragments(&mut self.node, now, published);
        let is_gathering = self.is_gathering(now.at);
        if self.queue.len() > 0 {
            self.drain_queue(now, is_gathering);
        }
        if self.has_intents() {
            self.publish_intents(now);
        }
        let is_done = |deadline| {
            self.queue.is_done(self.has_covered_writes)
                && (has_expired(deadline) || !self.services.has_unqueued_records())
        };
        if self.leave_deadline.is_some_and(is_done) {
            self.leave_deadline = None;
            self.services.end_writes();
            self.node.set_silent_seeds(self.discovery.has_silent_seeds());
            self.node.leave(now);
        }
    }

    fn publish_intents(&mut self, now: Now) {
        if self.has_left() {
            // This also ends the waits for acknowledgements.
            self.own_intents = OwnIntents::default();
            return;
        }
        let Self { node, requests, registry, .. } = self;
        let mut outlet = Outlet { node, requests, registry, now };
        self.own_intents.publish(&mut outlet);
        if self.held_intents.next_round().is_some_and(|due| due <= now.at) && outlet.node.has_room()
        {
            self.held_intents.publish_rounds(&mut outlet);
        }
    }

    /// Publishes queued records, and then decides whether the next ones gather.
    fn drain_queue(&mut self, now: Now, is_gathering: bool) {
        let (queue, before) = (Arc::clone(&self.queue), self.requests.numbered());
        let (mut drain, mut taken) = (queue.drain(), 0);
        while taken < RECORDS_PER_STEP {
            let can_publish = |priority| {
                self.node.has_room_for(priority)
                    && (priority == Priority::High || !is_gathering && self.services.has_capacity())
            };
            let Some(Entry { record, run }) = drain.pop(can_publish) else {
                break;
            };
            taken += 1 + run.len();
            let priority = record.priority();
            if record.kind == RecordKind::Value {
                match self.services.publish(&mut self.node, now, record) {
                    Published::Records(count) => self.requests.on_dequeued(priority, count),
                    Published::Fragments => self.requests.on_dequeued_fragmented(priority),
                    Published::Batch => self.publish_batch(now),
                }
                continue;
            }
            let first = record.record();
            if record.others.is_empty() {
                self.node.publish(now, &first);
            } else {
                self.node.publish_group(now, &record.records());
            }
            self.requests.on_dequeued(priority, record.keys());
            for hash in run {
                self.node.publish(now, &Record { hash: KeyHash(hash), ..first });
                self.requests.on_dequeued(priority, 1);
            }
            drain.finish(record);
        }
        // The cast cannot truncate the records of one iteration.
        if let records @ 1.. = (self.requests.numbered() - before) as usize {
            self.gathering.on_published(now.at, records, queue.len());
            // Records that are awaited may remain.
            self.is_gathering(now.at);
        }
    }

    /// Returns `true` if records of normal priority must stay queued for now.
    fn is_gathering(&mut self, now: Instant) -> bool {
        self.gathering.poll(now, || {
            let is_awaited = self.leave_deadline.is_some() || self.requests.awaits_records();
            self.queue.has_due() || is_awaited && !Bug::HoldsAwaited.is(self.bugs)
        })
    }

    /// Continues the open batch of replicated writes, if there is one.
    fn publish_batch(&mut self, now: Now) {
        if !self.services.has_open_batch() {
            return;
        }
        let count = self.services.publish_batch(&mut self.node, now);
        if self.services.has_open_batch() {
            self.requests.on_partly_published(count);
        } else {
            self.requests.on_dequeued(Priority::Normal, count);
        }
    }

    fn handle_outputs(&mut self, now: Instant, driver: &mut impl Driver) {
        while let Some(output) = self.node.poll_output() {
            if let Output::Apply(arrival) = output {
                self.arrivals.push(arrival);
                continue;
            }
            if self.services.intercept(&mut self.node, &output, now) {
                continue;
            }
            // Preserve the order of flushes relative to received records.
            self.apply_arrivals(false, driver);
            let Self { node, registry, requests, .. } = self;
            match &output {
                Output::Service(from, bytes)
                    if requests.handle_message(node, registry, (*from, bytes), now) =>
                {
                    continue;
                }
                // Between two parts, a loader could copy an old value into a flushed shard.
                Output::Flush(flush) if flush.ends => {
                    self.traced_keys.record_flush(flush, registry);
                    registry.flush(&flush.whole, flush.reason != FlushReason::Joined);
                    self.overtakers.note_flush(flush);
                }
                Output::Member(event) => {
                    self.members_changed = true;
                    requests.handle_member_event(event);
                    self.own_intents.handle_member_event(event, now);
                }
                _ => {}
            }
            self.services.handle_output(node, registry, &output, now, || driver.now());
            let event = match output {
                Output::Apply(_) | Output::Service(..) => continue,
                Output::Issued(arrival) => Event::Issued(arrival),
                Output::Flush(flush) => Event::Flushed(flush),
                Output::Member(event) => Event::Member(event),
                Output::Directory(from, bytes) => Event::Directory(from, bytes),
                Output::Left(confirmed) => Event::Left(confirmed),
            };
            driver.on_event(&self.node, event);
        }
        self.apply_arrivals(true, driver);
        if !self.overtakers.is_idle() {
            self.overtakers.settle(&self.node, &self.registry, &self.hasher);
        }
    }

    /// Publishes the node's horizon to readers. They use the driver's clock, so the instant needs
    /// no adjustment.
    fn advance_horizon(&mut self) {
        if let Some(proven) = self.node.horizon() {
            let proven = BootTime::from_nanos(proven.as_nanos());
            self.registry.horizon().advance(proven);
            let complete = self.registry.complete_horizon();
            if complete.proven() < proven && self.node.horizon_view().excluded == 0 {
                complete.advance(proven);
            }
        }
        let resumption = self.registry.resumption();
        if resumption.is_pending() && self.node.has_caught_up() {
            resumption.caught_up();
        }
    }
}

/// Returns the members that can be named as targets or can acknowledge this peer's records.
fn known_members(node: &Node) -> Vec<KnownMember> {
    let own_id = node.origin().peer;
    let members = node.members().filter(|(_, state)| *state != MemberState::Left);
    let known = members.map(|(member, state)| {
        let (id, zone) = (member.peer(), member.zone.clone());
        KnownMember { id, zone, is_own: id == own_id, can_ack: state.is_live() && id != own_id }
    });
    known.collect()
}
