//! Dissemination: batches local records and chooses how each batch reaches the members.
//!
//! Batching has no fixed delay. A batch is sent when the driver polls for packets, and records
//! accumulate while the driver is busy.
//!
//! Each batch uses multicast for receivers that have confirmed multicast reception, unicast for up
//! to [`DIRECT_RECEIVERS_MAX`] others, and a relay tree beyond that. Batches are fragmented only
//! for receivers with a small path MTU. Delivery is best-effort: `repair` recovers lost batches.

mod acks;
mod beacons;
mod mtu;
mod multiset;
mod send_window;
mod tree;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::id::{Origin, PeerId, Seq};
use crate::limits::{
    BATCH_BYTES_MAX, BATCH_RECORDS_MAX, DIRECT_RECEIVERS_MAX, MTU_PROBE_SPACING,
    MTU_PROBED_MEMBERS_MAX, PACKET_BYTES_LEAST, PACKET_BYTES_SAFE, RELAY_QUEUE_MAX,
};
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::batch::{Batch, BatchBuilder};
use crate::wire::note::Priority;
use crate::wire::packet::{HEADER_BYTES, PRELUDE_BYTES};
use crate::wire::record::{Record, RecordKind};
use crate::wire::section::{
    Ack, BATCH_HEADER_BYTES_MAX, BatchHead, Interval, SECTION_HEADER_BYTES, WholeBatch,
};

pub use self::acks::Acks;
use self::beacons::Beacons;
pub(crate) use self::mtu::MtuProbe;
pub use self::mtu::PathFault;
use self::mtu::{PathIndex, PathMtu};
pub(crate) use self::send_window::SendWindow;
use self::tree::{ROOT_INTERVAL, RelayTree};

/// The packets that a batch of replicated writes may fill. Only a few values fit in one, and every
/// replica would pay the fixed cost of a batch for those.
const VALUE_BATCH_PACKETS: usize = 8;

/// Maximum bytes of a packet outside the archive, including a 16-byte tag and 8 bytes of padding.
pub const PACKET_OVERHEAD_MAX: usize =
    HEADER_BYTES + PRELUDE_BYTES + SECTION_HEADER_BYTES + BATCH_HEADER_BYTES_MAX + 16 + 8;

/// The destination of a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The multicast group.
    Multicast,
    /// Several addresses, which all receive the same bytes.
    Many(Arc<[SocketAddr]>),
    /// One address.
    One(SocketAddr),
}

impl Destination {
    /// Returns the number of addresses. The multicast group counts as one.
    #[must_use]
    pub fn receivers(&self) -> u64 {
        match self {
            Self::Many(receivers) => receivers.len() as u64,
            Self::Multicast | Self::One(_) => 1,
        }
    }
}

/// A batch to send.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    /// The stream's origin.
    pub origin: Origin,
    /// The batch.
    pub batch: Batch,
    /// The destination.
    pub to: Destination,
    /// The members that the receiver must relay the batch to, if any.
    pub interval: Option<Interval>,
    /// The largest packet that reaches the destination, in bytes.
    pub packet_bytes: usize,
}

impl Job {
    /// Returns the header fields of the batch's section.
    pub(crate) fn head(&self) -> BatchHead {
        BatchHead {
            origin: self.origin,
            first: self.batch.first,
            count: self.batch.count,
            base: self.batch.base,
            raw_len: self.batch.raw_len,
            form: self.batch.form,
            interval: self.interval,
        }
    }

    /// Appends the unfragmented batch to a packet sent by `own`.
    pub(crate) fn put(&self, own: Origin, buf: &mut Vec<u8>) {
        WholeBatch { head: self.head(), archive: &self.batch.wire }.put(own, buf);
    }

    /// Returns the largest archive that fits in one packet, in bytes.
    #[must_use]
    pub(crate) const fn archive_bytes_max(&self) -> usize {
        self.packet_bytes - PACKET_OVERHEAD_MAX
    }

    /// Returns `true` if the batch needs more than one packet.
    #[must_use]
    pub(crate) fn is_large(&self) -> bool {
        self.batch.wire.len() > self.archive_bytes_max()
    }
}

/// The state of the path to a live member, for diagnostics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PathView {
    /// The packet size that the path carries, in bytes.
    pub packet_bytes: usize,
    /// When the member's latest unicast packet arrived.
    pub heard_at: Option<Instant>,
    /// Whether the member confirms multicast packets, or `None` if it has not had time to.
    pub multicast: Option<bool>,
}

#[derive(Debug)]
struct Receiver {
    addr: SocketAddr,
    added_at: Instant,
    /// When its latest unicast packet arrived.
    heard_at: Option<Instant>,
    multicast_until: Instant,
    mtu: PathMtu,
    /// Whether the receiver has reported that its batches cannot reach this peer.
    is_inbound_blocked: bool,
    /// Whether the receiver has reported that only small packets reach this peer.
    is_inbound_narrow: bool,
}

impl Receiver {
    /// Returns `true` if multicast packets reach this receiver.
    fn is_in_group(&self, now: Instant) -> bool {
        self.multicast_until > now && !self.mtu.is_narrow()
    }
}

/// Unicast addresses grouped by packet size: normal paths, then small-MTU paths.
type UnicastGroups = [Arc<[SocketAddr]>; 2];

fn unicast_groups<'a>(receivers: impl Iterator<Item = &'a Receiver> + Clone) -> UnicastGroups {
    [false, true].map(|narrow| {
        receivers.clone().filter(|r| r.mtu.is_narrow() == narrow).map(|r| r.addr).collect()
    })
}

/// The state machine that batches, sends and relays records.
#[derive(Debug)]
pub(crate) struct Spread {
    builder: BatchBuilder,
    /// Flow control for this peer's stream.
    pub window: SendWindow,
    /// Pending acknowledgements to other origins.
    pub acks: Acks,
    receivers: BTreeMap<PeerId, Receiver>,
    paths: PathIndex,
    members: Vec<PeerId>,
    tree: RelayTree,
    /// The cached addresses of all receivers. Reset when the members or the small-MTU paths change.
    all_addrs: Option<UnicastGroups>,
    jobs: VecDeque<Job>,
    relays: VecDeque<Job>,
    relays_dropped: u64,
    packet_bytes_max: usize,
    beacons: Beacons,
    compression_ratio: usize,
}

impl Spread {
    /// Creates a state machine whose packets never exceed `packet_bytes_max`.
    #[must_use]
    pub(crate) fn new(log_bytes: usize, packet_bytes_max: usize) -> Self {
        Self {
            builder: BatchBuilder::default(),
            window: SendWindow::new(log_bytes),
            acks: Acks::default(),
            receivers: BTreeMap::new(),
            paths: PathIndex::default(),
            members: Vec::new(),
            tree: RelayTree::default(),
            all_addrs: None,
            jobs: VecDeque::new(),
            relays: VecDeque::new(),
            relays_dropped: 0,
            // Packet sizes are multiples of eight.
            packet_bytes_max: packet_bytes_max & !7,
            beacons: Beacons::default(),
            compression_ratio: 1,
        }
    }

    /// Adds a live member as a receiver, or updates its address.
    pub(crate) fn add(&mut self, peer: PeerId, addr: SocketAddr, now: Instant, rng: &mut Rng) {
        // Pick a random slot, so that peers that start together do not all probe the same peer at
        // once.
        let slot = u32::try_from(rng.below(self.receivers.len() + 1)).unwrap_or(u32::MAX);
        let mtu = PathMtu::new(self.packet_bytes_max, now + MTU_PROBE_SPACING * slot);
        // Remove the old path first: it may have the same deadline, and thus the same key, as the
        // new one.
        if let Some(old) = self.receivers.get(&peer) {
            self.paths.remove(peer, &old.mtu);
        }
        self.paths.add(peer, &mtu);
        let multicast_until = Instant::ZERO;
        let receiver = Receiver {
            addr,
            added_at: now,
            heard_at: None,
            multicast_until,
            mtu,
            is_inbound_blocked: false,
            is_inbound_narrow: false,
        };
        self.receivers.insert(peer, receiver);
        self.window.add(peer, now);
        if let Err(index) = self.members.binary_search(&peer) {
            self.members.insert(index, peer);
        }
        self.members_changed();
    }

    /// Removes a receiver.
    pub(crate) fn remove(&mut self, peer: PeerId) {
        if let Some(old) = self.receivers.remove(&peer) {
            self.paths.remove(peer, &old.mtu);
        }
        self.window.remove(peer);
        if let Ok(index) = self.members.binary_search(&peer) {
            self.members.remove(index);
        }
        self.members_changed();
    }

    /// Returns `true` if the mesh is small enough to probe paths periodically.
    fn probes_periodically(&self) -> bool {
        self.receivers.len() <= MTU_PROBED_MEMBERS_MAX
    }

    fn members_changed(&mut self) {
        self.all_addrs = None;
        self.tree.clear();
    }

    /// Returns the address of a live member.
    #[must_use]
    pub(crate) fn addr_of(&self, peer: PeerId) -> Option<SocketAddr> {
        self.receivers.get(&peer).map(|receiver| receiver.addr)
    }

    /// Returns the live members, ordered by peer ID.
    #[must_use]
    pub(crate) fn members(&self) -> &[PeerId] {
        &self.members
    }

    /// Records that this peer's multicast packets reach `peer`. The report expires at `until`.
    pub(crate) fn hears_multicast(&mut self, peer: PeerId, until: Instant) {
        if let Some(receiver) = self.receivers.get_mut(&peer) {
            receiver.multicast_until = until;
        }
    }

    /// Records that a unicast packet from `peer` arrived.
    pub(crate) fn heard(&mut self, peer: PeerId, now: Instant) {
        if let Some(receiver) = self.receivers.get_mut(&peer) {
            receiver.heard_at = Some(now);
        }
    }

    /// Describes the path to a receiver. A new one has `grace` to confirm multicast packets.
    pub(crate) fn path(&self, peer: PeerId, now: Instant, grace: Duration) -> Option<PathView> {
        let receiver = self.receivers.get(&peer)?;
        let confirms = receiver.multicast_until > now;
        Some(PathView {
            packet_bytes: receiver.mtu.bytes(),
            heard_at: receiver.heard_at,
            multicast: (confirms || now >= receiver.added_at + grace).then_some(confirms),
        })
    }

    /// Returns the number of receivers that are reachable by multicast at `now`.
    #[must_use]
    pub(crate) fn multicast_receivers(&self, now: Instant) -> usize {
        self.receivers.values().filter(|r| r.is_in_group(now)).count()
    }

    /// Returns the packet size in bytes that all paths carry, excluding small-MTU paths.
    #[must_use]
    pub(crate) fn packet_bytes(&self) -> usize {
        let known = self.paths.min_normal_bytes().filter(|_| self.probes_periodically());
        known.unwrap_or(PACKET_BYTES_SAFE)
    }

    /// Returns the packet size in bytes that all paths carry.
    #[must_use]
    pub(crate) fn packet_bytes_least(&self) -> usize {
        self.packet_bytes().min(self.paths.min_bytes().unwrap_or(PACKET_BYTES_SAFE))
    }

    /// Returns the packet size in bytes that the path to a peer carries.
    #[must_use]
    pub(crate) fn packet_bytes_to(&self, peer: PeerId) -> usize {
        self.receivers.get(&peer).map_or(PACKET_BYTES_SAFE, |receiver| receiver.mtu.bytes())
    }

    fn archive_bytes(&self) -> usize {
        self.packet_bytes() - PACKET_OVERHEAD_MAX
    }

    /// Adds all of the records to the current batch, or none. Several records form an atomic group.
    ///
    /// Returns `false` if they do not fit. Call [`Spread::close_batch`] and try again.
    pub(crate) fn push(&mut self, records: &[Record<'_>]) -> bool {
        let scale = match records.first() {
            Some(Record { kind: RecordKind::Value, .. }) => VALUE_BATCH_PACKETS,
            // Texts may exceed a packet before compression, by the last compression ratio.
            Some(Record { text: Some(_), .. }) => self.compression_ratio,
            _ => 1,
        };
        self.builder.push_group(records, self.archive_bytes() * scale)
    }

    /// Returns `true` if `count` values with `bytes` bytes of text fit in the current batch.
    pub(crate) fn has_space(&self, count: usize, bytes: usize) -> bool {
        // Each text also has a prefix length and a suffix length.
        self.builder.len() as usize + count <= BATCH_RECORDS_MAX
            && self.builder.bytes() + bytes + 5 * count
                <= self.archive_bytes() * VALUE_BATCH_PACKETS
    }

    /// Adds a record to the last run of the current batch, even if the batch outgrows a packet.
    pub(crate) fn push_beyond_packet(&mut self, record: &Record<'_>) {
        let added = self.builder.push(record, BATCH_BYTES_MAX);
        debug_assert!(added, "a group must fit in a batch");
    }

    /// Returns `true` if the current batch contains records.
    #[must_use]
    pub(crate) const fn is_gathering(&self) -> bool {
        !self.builder.is_empty()
    }

    /// Returns the number of records in the current batch.
    pub(crate) const fn gathered(&self) -> u32 {
        self.builder.len()
    }

    /// Closes the current batch, numbering its records from `first`.
    pub(crate) fn close_batch(
        &mut self,
        first: Seq,
        base: crate::clock::hlc::Hlc,
    ) -> Option<Batch> {
        if self.builder.is_empty() {
            return None;
        }
        let batch = self.builder.finish(first, base);
        if batch.form.lz4 {
            self.compression_ratio = (batch.raw_len as usize / batch.wire.len()).clamp(1, 8);
        }
        Some(batch)
    }

    /// Queues a local batch for all receivers.
    pub(crate) fn carry(&mut self, origin: Origin, batch: &Batch, now: Instant, rng: &mut Rng) {
        self.window.issue(batch.last(), batch.wire.len(), now);
        self.beacons.on_batch(now);
        if !self.window.has_room_for(Priority::Normal) {
            self.beacons.request_soon(now);
        }
        let packet_bytes = self.packet_bytes();
        let job = |to, interval, packet_bytes| Job {
            origin,
            batch: batch.clone(),
            to,
            interval,
            packet_bytes,
        };
        let needs_unicast = |receiver: &&Receiver| !receiver.is_in_group(now);
        let unicast_count = self.receivers.values().filter(needs_unicast).count();
        let multicast_count = self.receivers.len() - unicast_count;
        if unicast_count > DIRECT_RECEIVERS_MAX {
            let targets = self.tree.split(origin, ROOT_INTERVAL, &self.members, rng);
            for (member, interval) in targets {
                if let Some(receiver) = self.receivers.get(&member) {
                    let to = Destination::One(receiver.addr);
                    self.jobs.push_back(job(to, interval, receiver.mtu.bytes()));
                }
            }
            return;
        }
        // Multicast gains nothing for a single receiver.
        let [normal, narrow] = if multicast_count >= 2 {
            self.jobs.push_back(job(Destination::Multicast, None, packet_bytes));
            unicast_groups(self.receivers.values().filter(needs_unicast))
        } else {
            self.all_addrs.get_or_insert_with(|| unicast_groups(self.receivers.values())).clone()
        };
        for (to, packet_bytes) in [(normal, packet_bytes), (narrow, PACKET_BYTES_LEAST)] {
            if !to.is_empty() {
                self.jobs.push_back(job(Destination::Many(to), None, packet_bytes));
            }
        }
    }

    /// Queues a newly received batch for relay to the members in its interval.
    pub(crate) fn relay(
        &mut self,
        origin: Origin,
        batch: &Batch,
        interval: Interval,
        from: PeerId,
        rng: &mut Rng,
    ) {
        let targets = self.tree.split(origin, interval, &self.members, rng);
        for (member, interval) in targets {
            if member == origin.peer || member == from {
                continue;
            }
            if self.relays.len() == RELAY_QUEUE_MAX {
                self.relays.pop_front();
                self.relays_dropped += 1;
            }
            if let Some(receiver) = self.receivers.get(&member) {
                let (to, packet_bytes) = (Destination::One(receiver.addr), receiver.mtu.bytes());
                let job = Job { origin, batch: batch.clone(), to, interval, packet_bytes };
                self.relays.push_back(job);
            }
        }
    }

    /// Returns the next batch to send. Local batches precede relayed ones.
    pub(crate) fn next_job(&mut self) -> Option<Job> {
        self.jobs.pop_front().or_else(|| self.relays.pop_front())
    }

    /// Returns `true` if any batch is waiting to be sent.
    #[must_use]
    pub(crate) fn has_jobs(&self) -> bool {
        !self.jobs.is_empty() || !self.relays.is_empty()
    }

    /// Returns the number of relays dropped because the queue was full.
    #[must_use]
    pub(crate) const fn relays_dropped(&self) -> u64 {
        self.relays_dropped
    }

    /// Returns up to [`DIRECT_RECEIVERS_MAX`] receivers that are due a beacon (a repeat of this
    /// peer's head).
    pub(crate) fn due_beacon(&mut self, now: Instant, rng: &mut Rng) -> Vec<SocketAddr> {
        if !self.beacons.take_due(now) {
            return Vec::new();
        }
        let mut behind: Vec<_> = self.window.behind().filter_map(|p| self.addr_of(p)).collect();
        while behind.len() > DIRECT_RECEIVERS_MAX {
            behind.swap_remove(rng.below(behind.len()));
        }
        behind
    }

    /// Restarts the beacon schedule, for example after joining or before leaving.
    pub(crate) const fn restart_beacon(&mut self, now: Instant) {
        self.beacons.restart_requests(now);
    }

    /// Schedules an immediate beacon, and later repeats, to receivers that have not acknowledged
    /// the head.
    pub(crate) fn beacon_now(&mut self, now: Instant) {
        self.beacons.request_now(now);
    }

    /// Restarts the beacon schedule if it has finished.
    pub(crate) const fn keep_beacon(&mut self, now: Instant) {
        self.beacons.keep_requesting(now);
    }

    /// Processes a receiver's acknowledgement of the local stream.
    pub(crate) fn on_ack(&mut self, peer: PeerId, ack: &Ack, now: Instant) {
        self.window.ack(peer, ack, now);
        if self.window.is_confirmed_by_all() {
            self.beacons.cancel();
        }
    }

    /// Returns `true` if the receiver has recently confirmed multicast reception.
    #[must_use]
    pub(crate) fn is_in_group(&self, peer: PeerId, now: Instant) -> bool {
        self.receivers.get(&peer).is_some_and(|receiver| receiver.is_in_group(now))
    }

    /// Calls `change` on a peer's path, keeping the index and the cached addresses consistent.
    fn with_path<T>(&mut self, peer: PeerId, change: impl FnOnce(&mut PathMtu) -> T) -> Option<T> {
        let receiver = self.receivers.get_mut(&peer)?;
        self.paths.remove(peer, &receiver.mtu);
        let was_narrow = receiver.mtu.is_narrow();
        let result = change(&mut receiver.mtu);
        self.paths.add(peer, &receiver.mtu);
        if receiver.mtu.is_narrow() != was_narrow {
            self.all_addrs = None;
        }
        Some(result)
    }

    /// Returns the next path MTU probe that is due.
    pub(crate) fn due_probe(&mut self, now: Instant) -> Option<MtuProbe> {
        let periodic = self.probes_periodically();
        while let Some(peer) = self.paths.due(now) {
            let sizes = self.with_path(peer, |path| path.due(now, periodic))?;
            if !sizes.is_empty() {
                let Receiver { addr: to, mtu, .. } = self.receivers.get(&peer)?;
                return Some(MtuProbe { peer, to: *to, sizes, is_blocked: mtu.is_blocked() });
            }
        }
        None
    }

    /// Records that a probe of `bytes` reached `peer`.
    pub(crate) fn probed(&mut self, peer: PeerId, bytes: usize, now: Instant) {
        self.with_path(peer, |path| path.on_probe_acked(bytes, now));
    }

    /// Records a peer's report of whether its batches can reach this peer.
    pub(crate) fn told_of_path(&mut self, peer: PeerId, is_inbound_blocked: bool) {
        if let Some(receiver) = self.receivers.get_mut(&peer) {
            receiver.is_inbound_blocked = is_inbound_blocked;
        }
    }

    /// Records a peer's report of whether only its small packets reach this peer.
    pub(crate) fn told_of_narrow_path(&mut self, peer: PeerId, is_narrow: bool) {
        if let Some(receiver) = self.receivers.get_mut(&peer) {
            receiver.is_inbound_narrow = is_narrow;
        }
    }

    /// Returns the peers whose batches reach this peer, but only in small packets.
    pub(crate) fn narrow_senders(&self) -> impl Iterator<Item = PeerId> {
        self.receivers.iter().filter_map(|(&peer, receiver)| {
            (receiver.is_inbound_narrow && !receiver.is_inbound_blocked).then_some(peer)
        })
    }

    /// Returns the paths that cannot carry normal-size packets.
    pub(crate) fn path_faults(&self) -> impl Iterator<Item = (PeerId, PathFault)> {
        self.receivers.iter().flat_map(|(&peer, receiver)| {
            let to = receiver.mtu.fault();
            let from = receiver.is_inbound_blocked.then_some(PathFault::BlockedFrom);
            to.into_iter().chain(from).map(move |fault| (peer, fault))
        })
    }

    /// Marks a path for probing, because the records that `peer` pulls may have exceeded its MTU.
    pub(crate) fn doubt_path(&mut self, peer: PeerId, now: Instant) {
        self.with_path(peer, |path| path.on_suspected_loss(now));
    }

    /// Records that the operating system rejected a packet of `bytes` to `to` as too large.
    pub(crate) fn refused(&mut self, to: SocketAddr, bytes: usize, now: Instant) {
        let matching = self.receivers.iter().filter(|(_, receiver)| receiver.addr == to);
        for peer in matching.map(|(&peer, _)| peer).collect::<Vec<_>>() {
            self.with_path(peer, |path| path.on_too_large(bytes, now));
        }
    }

    /// Returns the next deadline, excluding that of [`Acks`].
    #[must_use]
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let beacon = self.beacons.poll_timeout();
        [beacon, self.paths.next_probe(), self.window.next_check()].into_iter().flatten().min()
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(crate) fn check_invariants(&self) {
        self.window.check_invariants();
        self.acks.check_invariants();
        assert!(self.relays.len() <= RELAY_QUEUE_MAX, "too many relays");
        assert!(self.members.iter().eq(self.receivers.keys()), "member list out of sync");
        let mut paths = PathIndex::default();
        self.receivers.iter().for_each(|(&peer, receiver)| paths.add(peer, &receiver.mtu));
        assert_eq!(paths, self.paths, "path index out of sync");
    }
}
