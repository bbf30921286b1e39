//! The complete protocol state machine of one peer.
//!
//! [`Node`] routes inputs to the independent membership, stream, dissemination and repair state
//! machines, and collects their outputs. It has no clock: each input carries [`Now`].
//!
//! # Driving a node
//!
//! In each iteration, the driver:
//!
//! 1. Passes received packets to [`Node::handle_datagram`], and calls [`Node::handle_timeout`] if
//!    the deadline has passed. Spurious timeouts are harmless.
//! 2. Reports its queue length with [`Node::handle_queued`]. Freshness responses wait for the
//!    records that were queued before the request.
//! 3. Calls [`Node::publish`] for queued records while [`Node::has_room`] returns `true`.
//! 4. Drains [`Node::poll_output`].
//! 5. Drains [`Node::poll_transmit`]. This closes the current batch, so published records are sent
//!    at once.
//! 6. Drains [`Node::poll_output`] again.
//! 7. Sleeps until the next input or the deadline from [`Node::poll_timeout`].
//!
//! Steps 4 to 7 must also follow other inputs, such as [`Node::set_seeds`], [`Node::leave`] and
//! [`Node::send_directory`]. Tests can call [`Node::check_invariants`] at any time.

mod acks;
mod addresses;
#[cfg(feature = "planted")]
mod bugs;
mod challenge;
mod control;
mod corruption;
mod endings;
mod founding;
mod generations;
mod handover;
mod history;
mod horizon;
mod introduction;
mod key_requests;
mod keys;
mod lifecycle;
mod members;
mod misbehaviour;
mod mtu;
mod one_way;
mod outage;
mod outputs;
mod pull_server;
mod reassembly;
mod receive;
mod refusals;
mod resume;
mod retirement;
mod transfers;
mod transmit;

use std::net::SocketAddr;
use std::slice;
use std::time::Duration;

use crate::admit::{Gate, Standing};
use crate::clock::hlc::HybridClock;
use crate::error::DropReason;
use crate::event::{Arrival, NodeConfig, NodeStats, Output, Queue, Via};
use crate::horizon::Horizon;
use crate::id::{Origin, PeerId, PeerName, Seq};
use crate::limits::{LOG_BYTES_MIN, PACKET_BYTES_MAX, PACKET_BYTES_SAFE};
use crate::member::{Acquaintance, Identity, MemberState, Membership};
use crate::repair::Repair;
use crate::rng::Rng;
use crate::spread::Spread;
use crate::stream::{LogConfig, StreamView, Streams};
use crate::time::{Instant, Now};
use crate::wire::batch::Batch;
use crate::wire::note::Priority;
use crate::wire::packet::{HEADER_BYTES, PRELUDE_BYTES};
use crate::wire::record::Record;
use crate::wire::seal::BodyBuffer;
use crate::wire::section::SECTION_HEADER_BYTES;

use self::addresses::Routes;
use self::control::ControlQueue;
use self::founding::Founding;
use self::generations::PreviousStreams;
use self::handover::Handover;
use self::introduction::Introduction;
use self::key_requests::KeyRequests;
use self::keys::PeerKeys;
use self::lifecycle::Lifecycle;
use self::misbehaviour::Trust;
use self::one_way::FutileHellos;
use self::outage::Confirmations;
use self::outputs::Outputs;
use self::pull_server::PullServer;
use self::reassembly::Reassembly;
use self::refusals::Refusals;
use self::resume::Resume;
use self::retirement::Retirements;
use self::transmit::SendState;

pub use self::keys::KeyRefusal;
pub use self::retirement::{RetirementBug, RetirementConfig};
pub use self::transfers::{Hop, Route, Transfer};
pub use crate::spread::Destination;

/// Maximum mesh size at which the cheap checks include per-member state.
const CHECKED_MEMBERS_MAX: usize = 16;
/// Packets between per-member checks. Inconsistencies persist until found, and checking on every
/// step took a quarter of a simulation's run time.
const CHECK_INTERVAL_PACKETS: u64 = 16;

/// The protocol state of one peer, without sockets, threads or caches.
pub struct Node {
    config: NodeConfig,
    lifecycle: Lifecycle,
    founding: Founding,
    introduction: Introduction,
    silent_at_join: Vec<PeerId>,
    handover: Handover,
    /// See [`Node::set_silent_seeds`].
    has_silent_seeds: bool,
    membership: Membership,
    confirmations: Confirmations,
    streams: Streams,
    spread: Spread,
    repair: Repair,
    retirements: Retirements,
    key_requests: KeyRequests,
    horizon: Horizon,
    clock: HybridClock,
    gate: Gate,
    trust: Trust,
    peer_keys: PeerKeys,
    refusals: Refusals,
    routes: Routes,
    futile_hellos: FutileHellos,
    previous_streams: PreviousStreams,
    resume: Option<Resume>,
    control: ControlQueue,
    pulls: PullServer,
    sending: SendState,
    reassembly: Reassembly,
    /// A reusable buffer for decrypted packets.
    scratch: BodyBuffer,
    outputs: Outputs,
    /// The journal of batches, while it is enabled.
    transfers: Option<Vec<Transfer>>,
    stats: NodeStats,
    rng: Rng,
    /// When [`Node::drive`] last ran.
    driven_at: Instant,
    /// Whether input has arrived since [`Node::drive`] last ran.
    needs_drive: bool,
}

/// The sender of a packet, and how the packet arrived.
#[derive(Clone, Copy)]
struct PacketSource {
    origin: Origin,
    addr: SocketAddr,
    via: Via,
    bytes: usize,
    verification: Standing,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("origin", &self.streams.own()).finish_non_exhaustive()
    }
}

impl Node {
    /// Creates a node with no records and no known members. Out-of-range sizes are clamped.
    #[must_use]
    pub fn new(mut config: NodeConfig, now: Now) -> Self {
        config.log_bytes = config.log_bytes.max(LOG_BYTES_MIN);
        config.packet_bytes_max =
            config.packet_bytes_max.clamp(PACKET_BYTES_SAFE, PACKET_BYTES_MAX);
        let identity = Identity {
            name: config.name.clone(),
            addr: config.addr,
            boot: config.boot,
            bump: 0,
            region: config.region.clone(),
            zone: config.zone.clone(),
        };
        let keys = std::mem::take(&mut config.keys);
        let gate = Gate::new(config.sender, &config.cluster, config.suite, keys);
        let own = Origin { peer: config.name.id(), boot: config.boot };
        let log = LogConfig {
            bytes_max: config.log_bytes,
            age_max: config.log_age,
            ..LogConfig::new(config.cluster.key_hasher())
        };
        let mut rng = Rng::new(config.seed);
        let mut membership = Membership::new(identity, config.member.clone(), rng.next(), now.at);
        membership.set_multicast(now.at, config.multicast);
        let mut horizon = Horizon::new(config.horizon);
        if config.multicast {
            horizon.expect_others();
        }
        let mut node = Self {
            lifecycle: Lifecycle::new(now.at),
            founding: Founding::new(now.at),
            introduction: Introduction::Pending,
            silent_at_join: Vec::new(),
            handover: Handover::default(),
            has_silent_seeds: false,
            membership,
            confirmations: Confirmations::default(),
            streams: Streams::new(own, log),
            spread: Spread::new(config.log_bytes, config.packet_bytes_max),
            repair: Repair::default(),
            retirements: Retirements::default(),
            key_requests: KeyRequests::default(),
            horizon,
            clock: HybridClock::default(),
            gate,
            trust: Trust::new(&mut rng),
            peer_keys: PeerKeys::default(),
            refusals: Refusals::default(),
            routes: Routes::new(config.reach),
            futile_hellos: FutileHellos::default(),
            previous_streams: PreviousStreams::default(),
            resume: None,
            control: ControlQueue::default(),
            pulls: PullServer::default(),
            sending: SendState::default(),
            reassembly: Reassembly::default(),
            scratch: BodyBuffer::new(),
            outputs: Outputs::default(),
            transfers: None,
            stats: NodeStats::default(),
            rng,
            driven_at: now.at,
            needs_drive: false,
            config,
        };
        node.spread.window.marks_confirmed = node.config.bugs().marks_confirmed;
        node.resume(now);
        node.drain_members(now);
        node
    }

    // Inputs.

    /// Returns `true` if [`Node::publish`] may be called.
    ///
    /// Returns `false` while the send window is full, or while a joining node is announcing its
    /// stream. Acknowledgements free capacity, so check again after each input.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.has_room_for(Priority::Normal)
    }

    /// Like [`Node::has_room`], for the given priority. High-priority records may exceed the send
    /// window by one eighth.
    #[must_use]
    pub fn has_room_for(&self, priority: Priority) -> bool {
        !self.lifecycle.blocks_publishing() && self.spread.window.has_room_for(priority)
    }

    /// Publishes a record. It gets its sequence number when its batch closes, at the latest when
    /// the driver next polls for packets.
    pub fn publish(&mut self, now: Now, record: &Record<'_>) {
        self.publish_group(now, slice::from_ref(record));
    }

    /// Like [`publish`](Self::publish), for records that every peer applies atomically.
    ///
    /// A group has at most [`GROUP_KEYS_MAX`](crate::limits::GROUP_KEYS_MAX) records, which differ
    /// only in their keys. It counts as one queued record.
    pub fn publish_group(&mut self, now: Now, records: &[Record<'_>]) {
        let Some(first) = records.first() else { return };
        self.horizon.replies.took_one(first.priority());
        self.add_to_batch(now, records);
    }

    /// Like [`publish`](Self::publish), for a record that was not counted in the driver's queue.
    pub fn publish_more(&mut self, now: Now, record: &Record<'_>) {
        self.add_to_batch(now, slice::from_ref(record));
    }

    /// Like [`publish_more`](Self::publish_more), for a group.
    pub fn publish_more_group(&mut self, now: Now, records: &[Record<'_>]) {
        self.add_to_batch(now, records);
    }

    /// Returns the sequence number of the latest published record, even if its batch is still open.
    #[must_use]
    pub fn last_published(&self) -> Seq {
        Seq(self.streams.next_own().0 + u64::from(self.spread.gathered()) - 1)
    }

    /// Like [`publish_more`](Self::publish_more), for records that must share a batch. Unlike a
    /// group, they carry no note.
    ///
    /// The records must differ only in their texts. Several may not exceed
    /// [`GROUP_KEYS_MAX`](crate::limits::GROUP_KEYS_MAX) and
    /// [`GROUP_BYTES_MAX`](crate::limits::GROUP_BYTES_MAX).
    pub fn publish_together<'a>(
        &mut self,
        now: Now,
        mut records: impl ExactSizeIterator<Item = Record<'a>> + Clone,
    ) {
        if records.len() > 1 {
            let bytes = records.clone().filter_map(|record| record.text).map(<[u8]>::len).sum();
            if !self.spread.has_space(records.len(), bytes) {
                self.close_batch(now);
            }
        }
        if let Some(first) = records.next() {
            self.publish_more(now, &first);
        }
        records.for_each(|record| self.spread.push_beyond_packet(&record));
    }

    fn add_to_batch(&mut self, now: Now, records: &[Record<'_>]) {
        if self.config.bugs().groups_cut && records.len() > 1 {
            for record in records {
                self.close_batch(now);
                self.spread.push(slice::from_ref(record));
            }
            return;
        }
        if !self.spread.push(records) {
            self.close_batch(now);
            let added = self.spread.push(records);
            debug_assert!(added, "the first record of a batch must fit");
        }
    }

    /// Assigns sequence numbers to the current batch, logs it and queues it for delivery.
    /// [`Node::poll_transmit`] does this too.
    pub fn close_batch(&mut self, now: Now) {
        if !self.spread.is_gathering() {
            return;
        }
        let base = self.clock.tick(now.wall);
        let Some(batch) = self.spread.close_batch(self.streams.next_own(), base) else { return };
        self.stats.records_issued += u64::from(batch.count);
        self.stats.batches_issued += 1;
        self.stats.bytes_raw += u64::from(batch.raw_len);
        self.stats.bytes_wire += batch.wire.len() as u64;
        let origin = self.streams.own();
        if let Ok(body) = batch.open() {
            let Batch { first, count, base, .. } = batch;
            self.outputs.push(Output::Issued(Arrival { origin, first, count, base, body }));
        }
        self.journal(origin, &batch, || Hop::Issued);
        self.streams.issue(batch.clone(), now.at);
        self.spread.carry(origin, &batch, now.at, &mut self.rng);
        self.repair.digests.ask_soon(now.at);
    }

    /// Replaces the seed addresses, which are retried indefinitely to join or rejoin the mesh.
    pub fn set_seeds(&mut self, now: Now, seeds: Vec<SocketAddr>) {
        if !seeds.is_empty() {
            self.horizon.expect_others();
        }
        self.membership.set_seeds(now.at, seeds);
        self.drain_members(now);
    }

    /// Sends one hello to an address at which a peer may listen. Unlike a seed, it is not retried.
    #[doc(hidden)]
    pub fn greet(&mut self, now: Now, addr: SocketAddr) {
        if self.lifecycle.is_staying() {
            self.membership.send_hello(now.at, addr);
            self.drain_members(now);
        }
    }

    /// Declares that other peers may exist although no seed has an address yet. The watermark then
    /// waits until this peer has joined them.
    pub const fn expect_others(&mut self) {
        self.horizon.expect_others();
    }

    /// Sets the least time to wait before a request for missing records is repeated.
    ///
    /// Raise it on a network that queues packets instead of dropping them. A late response is then
    /// more likely than a lost one, and each repetition adds a whole response to the queue.
    pub const fn set_pull_timeout_min(&mut self, timeout: Duration) {
        self.repair.set_pull_timeout_min(timeout);
    }

    /// Adds members known from another source, such as a file saved by a previous process.
    pub fn learn_members(
        &mut self,
        now: Now,
        members: impl IntoIterator<Item = impl Into<Acquaintance>>,
    ) {
        self.membership.learn(now.at, members);
        self.drain_members(now);
    }

    /// Sends a directory message fragment of at most
    /// [`DIRECTORY_BYTES_MAX`](crate::limits::DIRECTORY_BYTES_MAX) bytes.
    ///
    /// Returns `false` if it is too large or the send queue is full.
    pub fn send_directory(&mut self, to: SocketAddr, bytes: &[u8]) -> bool {
        self.control.directory(to, bytes)
    }

    /// Sends a best-effort message of at most [`service_bytes_max`](Self::service_bytes_max) bytes
    /// to a peer's replicas.
    ///
    /// Returns `false` if the peer is not a live member or the send queue is full.
    pub fn send_service_message(&mut self, to: PeerId, bytes: &[u8]) -> bool {
        let addr = self.spread.addr_of(to).filter(|_| bytes.len() <= self.service_bytes_max(to));
        addr.is_some_and(|addr| self.control.replica_message(addr, bytes))
    }

    /// Returns the largest replica message that the path to a peer can carry, in bytes.
    #[must_use]
    pub fn service_bytes_max(&self, to: PeerId) -> usize {
        let overhead = HEADER_BYTES + PRELUDE_BYTES + SECTION_HEADER_BYTES + self.gate.overhead();
        (self.spread.packet_bytes_to(to) - overhead) & !7
    }

    /// Reports that a queued record will not be published.
    pub const fn skip(&mut self, priority: Priority) {
        self.horizon.replies.took_one(priority);
    }

    /// Runs all due timers.
    pub fn handle_timeout(&mut self, now: Now) {
        self.run_membership_timers(now.at);
        self.drive(now);
    }

    // Outputs.

    /// Returns the next output for the driver to process.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop()
    }

    /// Returns when to call [`Node::handle_timeout`], unless another input arrives first.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let is_alone = self.spread.members().is_empty();
        let digest = (!is_alone).then(|| self.repair.digests.poll_timeout());
        let horizon = (!self.lifecycle.has_left()).then(|| self.horizon.poll_timeout());
        let acks = self.spread.acks.poll_timeout().filter(|_| self.outputs.are_applied());
        [
            self.lifecycle.poll_timeout(is_alone),
            self.introduction.poll_timeout().filter(|_| !self.lifecycle.has_left()),
            self.handover.poll_timeout().filter(|_| !is_alone && !self.lifecycle.has_left()),
            self.confirmations.defer(self.membership.poll_timeout()),
            self.spread.poll_timeout(),
            acks,
            self.repair.poll_timeout(),
            digest,
            horizon,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    // Getters.

    /// Returns this peer's origin.
    ///
    /// The generation increases if the mesh remembers a higher one, up to 8 times per name. The
    /// name itself changes after that, or on a name conflict.
    #[must_use]
    pub const fn origin(&self) -> Origin {
        self.streams.own()
    }

    /// Returns the configuration.
    #[must_use]
    pub const fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Returns all known members, including this peer.
    pub fn members(&self) -> impl Iterator<Item = (&Identity, MemberState)> {
        self.membership.members()
    }

    /// Returns the name of a current or former member.
    #[must_use]
    pub fn name_of(&self, peer: PeerId) -> Option<&PeerName> {
        self.membership.member(peer).map(|identity| &identity.name)
    }

    /// Returns the number of live members, excluding this peer.
    #[must_use]
    pub fn live_members(&self) -> usize {
        self.spread.members().len()
    }

    /// Returns the number of live members that are reachable by multicast.
    #[must_use]
    pub fn multicast_receivers(&self, now: Now) -> usize {
        self.spread.multicast_receivers(now.at)
    }

    /// Returns all known streams, except applied retirements.
    pub fn streams(&self) -> impl Iterator<Item = StreamView> {
        self.streams.views(self.driven_at).filter(|it| it.missing > 0 || !it.origin.is_retirement())
    }

    /// Returns `true` once this peer has adopted the heads of a mesh.
    #[must_use]
    pub const fn joined(&self) -> bool {
        self.streams.joined()
    }

    /// Returns `true` if seeds or multicast are configured, so undiscovered peers may exist.
    #[must_use]
    pub const fn expects_others(&self) -> bool {
        self.horizon.expects_others()
    }

    /// Returns the bytes unacknowledged by the slowest receiver, the send window in bytes, and the
    /// number of lagging receivers.
    #[must_use]
    pub fn flow(&self) -> (u64, u64, usize) {
        let window = &self.spread.window;
        (window.outstanding(), window.size(), window.lagging())
    }

    /// Returns the log's current and maximum size, in bytes.
    #[must_use]
    pub const fn log_bytes(&self) -> (usize, usize) {
        self.streams.log_bytes()
    }

    /// Returns the size of the summaries of evicted records, in bytes.
    #[must_use]
    pub const fn summary_bytes(&self) -> usize {
        self.streams.summary_bytes()
    }

    /// Returns the smoothed round-trip time to a peer, or zero before the first sample.
    #[must_use]
    pub fn round_trip(&self, peer: PeerId) -> Duration {
        self.repair.round_trip(peer)
    }

    /// Returns the cumulative counters.
    #[must_use]
    pub fn stats(&self) -> NodeStats {
        let mut unsaid = [0; Queue::LABELS.len()];
        unsaid[Queue::Control as usize] = self.control.dropped();
        unsaid[Queue::Members as usize] = self.membership.transmits_dropped();
        unsaid[Queue::Relays as usize] = self.spread.relays_dropped();
        let (pulls_sent, repair_times) = (self.repair.pulls(), self.repair.times());
        NodeStats { pulls_sent, repair_times, unsaid, ..self.stats.clone() }
    }

    /// Returns the number of streams with missing records.
    #[must_use]
    pub fn open_repairs(&self) -> usize {
        self.repair.open()
    }

    /// Checks all invariants, and panics if one is violated. For tests and simulators.
    ///
    /// This walks the log and every member. Use [`Node::check_cheap_invariants`] after each step.
    pub fn check_invariants(&self) {
        self.membership.check_invariants();
        self.spread.check_invariants();
        self.gate.check_invariants();
        self.streams.check_invariants();
        self.horizon.check_invariants();
        self.reassembly.check_invariants();
        self.check_cheap_invariants();
    }

    /// Runs the checks of [`Node::check_invariants`] that cost less than handling one input at any
    /// mesh size. In a small mesh, it occasionally checks everything except the log.
    pub fn check_cheap_invariants(&self) {
        let is_due = self.sending.packets.is_multiple_of(CHECK_INTERVAL_PACKETS);
        if is_due && self.spread.members().len() <= CHECKED_MEMBERS_MAX {
            self.spread.check_invariants();
            self.gate.check_invariants();
        }
        self.repair.check_invariants();
        self.control.check_invariants();
        self.pulls.check_invariants();
        let head: Seq = self.streams.own_head().head;
        assert_eq!(
            head.0,
            self.streams.marks(self.streams.own()).0.0,
            "local records must be applied"
        );
    }

    fn count_drop(&mut self, reason: DropReason) {
        self.stats.drops[reason as usize] += 1;
    }

    /// Runs all work that is due, and queues the resulting packets and outputs.
    fn drive(&mut self, now: Now) {
        self.needs_drive = false;
        self.drain_members(now);
        self.drive_lifecycle(now);
        self.spread.window.leave_behind(now.at);
        for addr in self.spread.due_beacon(now.at, &mut self.rng) {
            if !self.config.bugs().beacons_off {
                self.control.beacon(addr, self.streams.own_head());
            }
        }
        while let Some(probe) = self.spread.due_probe(now.at) {
            self.probe_path(&probe);
        }
        self.streams.expire(now.at);
        self.review_endings(now);
        self.drive_retirement(now);
        self.review_key_requests(now);
        self.flush_lost(now);
        self.send_due_acks(now);
        let (live, rng) = (self.spread.members(), &mut self.rng);
        while let Some(request) = self.repair.next_request(now.at, &self.streams, live, rng) {
            if let Some(addr) = self.spread.addr_of(request.to) {
                self.control.pull(addr, &request.pull);
            }
        }
        let since = now.at - Duration::from_secs(1);
        let busy = self.streams.any_moved_since(since);
        let due = self.repair.digests.due(now.at, busy, self.streams.fingerprint(), live, rng);
        if let Some((peer, digest)) = due
            && !self.config.bugs().digests_off
            && let Some(addr) = self.spread.addr_of(peer)
        {
            self.control.digest(addr, &digest);
        }
        if !self.lifecycle.has_left() {
            self.review_displaced(now);
            self.drive_introduction(now);
            if now.at >= self.horizon.poll_timeout() {
                self.review_replacements(now);
                self.drive_horizon(now);
            }
        }
        self.finish_leaving(now);
    }
}

#[cfg(test)]
mod tests;
