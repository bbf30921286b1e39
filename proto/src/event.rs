//! Configuration, outputs and statistics of a [`Node`](crate::node::Node).

use std::net::SocketAddr;
use std::time::Duration;

use crate::clock::hlc::Hlc;
use crate::error::DropReason;
use crate::horizon::HorizonConfig;
use crate::id::{Boot, ClusterName, Label, Origin, PeerName, Seq};
use crate::key::Keyring;
use crate::limits::{LOG_AGE_DEFAULT, LOG_BYTES_DEFAULT, PACKET_BYTES_MAX};
use crate::member::{MemberConfig, MemberEvent};
use crate::shards::Touched;
pub use crate::stream::Marks;
use crate::time::Times;
use crate::wire::batch::Body;
use crate::wire::packet::SenderId;
use crate::wire::seal::Suite;
use crate::wire::section::StreamRange;

/// Configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The cluster name.
    pub cluster: ClusterName,
    /// This peer's stable name.
    pub name: PeerName,
    /// The address advertised to other peers.
    pub addr: SocketAddr,
    /// The IP versions that the socket can send to.
    pub reach: Reach,
    /// The peer's region, or empty for none.
    pub region: Label,
    /// The peer's zone, or empty for none.
    pub zone: Label,
    /// This process's generation, which should exceed all earlier generations of the name.
    /// Wall-clock microseconds work well. The node raises it if it finds a higher one on joining.
    pub boot: Boot,
    /// A random ID for this process, which identifies its nonce space.
    pub sender: SenderId,
    /// The keyring. If it is empty, packets are unencrypted.
    pub keys: Keyring,
    /// The cipher suite for outgoing packets.
    pub suite: Suite,
    /// The seed for all random choices.
    pub seed: u64,
    /// Maximum size of the record log, in bytes.
    pub log_bytes: usize,
    /// How long the log retains a batch, within the size limit.
    pub log_age: Duration,
    /// Maximum UDP payload in bytes, used once path MTU discovery has confirmed it.
    pub packet_bytes_max: usize,
    /// Size of the socket's receive buffer, in bytes.
    pub socket_buffer: u32,
    /// Whether a multicast group is available.
    pub multicast: bool,
    /// Membership and failure detection settings.
    pub member: MemberConfig,
    /// Freshness watermark settings.
    pub horizon: HorizonConfig,
    /// For a warm restart, the stream positions that the restored caches already reflect.
    pub resume: Option<Marks>,
    /// The wire version to send. Only compatibility tests change the default.
    pub wire_version: u8,
    /// Injected bugs that the simulator must detect.
    #[cfg(feature = "planted")]
    pub planted: Planted,
}

/// Injected bugs. Each disables a mechanism, to prove that the invariant checkers notice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Planted {
    /// An idle sender does not repeat its head.
    pub beacons_off: bool,
    /// Peers do not discover heads by request: digests are not compared, and the heads in
    /// freshness responses are ignored.
    pub digests_off: bool,
    /// Corrupt packets are accepted in an unencrypted mesh.
    pub seal_off: bool,
    /// A peer keeps advertising an address that its host no longer has.
    pub addresses_kept: bool,
    /// Two live processes with the same name both keep it.
    pub names_kept: bool,
    /// A discovered path MTU is trusted until the next scheduled probe.
    pub paths_trusted: bool,
    /// Acknowledgements cover the highest sequence number received, ignoring gaps.
    pub gaps_confirmed: bool,
    /// Records issued before a receiver joined count as acknowledged by it.
    pub marks_confirmed: bool,
    /// A joining peer's acknowledgement counts although it adopted the stream at its head.
    pub adopted_confirmed: bool,
    /// The records of an atomic group are sent in separate batches.
    pub groups_cut: bool,
    /// Freshness requests wait only for this peer's urgent records.
    pub queue_ignored: bool,
    /// A warm restart does not catch up first.
    pub saved_is_trusted: bool,
}

impl NodeConfig {
    /// Returns the default configuration for a peer that advertises `addr`.
    #[must_use]
    pub fn new(cluster: ClusterName, name: PeerName, addr: SocketAddr, boot: Boot) -> Self {
        Self {
            cluster,
            name,
            addr,
            reach: Reach::default(),
            region: Label::default(),
            zone: Label::default(),
            boot,
            sender: [0; 16],
            keys: Keyring::default(),
            suite: Suite::ChaCha20Poly1305,
            seed: 0,
            log_bytes: LOG_BYTES_DEFAULT,
            log_age: LOG_AGE_DEFAULT,
            packet_bytes_max: PACKET_BYTES_MAX,
            socket_buffer: 0,
            multicast: false,
            member: MemberConfig::default(),
            horizon: HorizonConfig::default(),
            resume: None,
            wire_version: crate::wire::packet::VERSION,
            #[cfg(feature = "planted")]
            planted: Planted::default(),
        }
    }

    /// Returns the injected bugs. Without the feature `planted`, each is the constant `false`.
    #[inline]
    #[cfg_attr(
        feature = "planted",
        expect(clippy::missing_const_for_fn, reason = "`default` is not const")
    )]
    pub(crate) fn bugs(&self) -> Planted {
        #[cfg(feature = "planted")]
        return self.planted;
        #[cfg(not(feature = "planted"))]
        Planted::default()
    }
}

/// The IP versions that a socket can send to. A socket bound to a specific address can use only
/// that address's version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    /// IPv4 and IPv6.
    #[default]
    All,
    /// IPv4.
    Ipv4,
    /// IPv6.
    Ipv6,
}

impl Reach {
    /// Returns `true` if the socket can send to `addr`.
    #[must_use]
    pub const fn includes(self, addr: SocketAddr) -> bool {
        match self {
            Self::All => true,
            Self::Ipv4 => addr.is_ipv4(),
            Self::Ipv6 => addr.is_ipv6(),
        }
    }
}

/// How a datagram arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// On this peer's own port.
    Unicast,
    /// Through the multicast group.
    Multicast,
}

/// A batch of records to apply to the caches.
#[derive(Clone, Debug)]
pub struct Arrival {
    /// The origin that issued the records.
    pub origin: Origin,
    /// The sequence number of the first record.
    pub first: Seq,
    /// The number of records.
    pub count: u32,
    /// The batch's hybrid logical clock timestamp.
    pub base: Hlc,
    /// The records.
    pub body: Body,
}

/// The reason caches must be flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushReason {
    /// This peer joined and adopted streams at their heads.
    Joined,
    /// No peer can supply these records, but the shards they affected are known.
    GoneShards(StreamRange),
    /// No peer can supply these records, and only their namespaces are known.
    GoneNamespaces(StreamRange),
    /// No peer can supply these records and nothing is known about them, so everything is flushed.
    Gone(StreamRange),
    /// This peer, or one that it has reconnected to, was unreachable for long enough that streams
    /// may have been forgotten.
    Away,
}

impl FlushReason {
    /// Metric labels, in the order of [`NodeStats::flushes`].
    pub const LABELS: [&'static str; 5] =
        ["joined", "gone_shards", "gone_namespaces", "gone", "away"];

    /// Returns the reason for flushing an unrecoverable range that affected `touched`.
    #[must_use]
    pub fn gone(range: StreamRange, touched: &Touched) -> Self {
        if !touched.everywhere().is_empty() {
            Self::Gone(range)
        } else if touched.names_shards() {
            Self::GoneShards(range)
        } else {
            Self::GoneNamespaces(range)
        }
    }

    /// Returns this reason's index in [`FlushReason::LABELS`].
    #[must_use]
    pub const fn slot(&self) -> usize {
        match self {
            Self::Joined => 0,
            Self::GoneShards(_) => 1,
            Self::GoneNamespaces(_) => 2,
            Self::Gone(_) => 3,
            Self::Away => 4,
        }
    }
}

/// An instruction to invalidate part of the caches. A large flush is delivered in several parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flush {
    /// The reason for the flush.
    pub reason: FlushReason,
    /// The shards to invalidate in this part.
    pub now: Touched,
    /// In the last part, the shards that all parts invalidate together. A flush can cover several
    /// lost ranges, and an earlier part has only the shards of the range in its `reason`.
    pub whole: Touched,
    /// Whether this is the last part. A flush is counted when it ends.
    pub ends: bool,
}

/// An event or instruction that a node returns to its driver.
#[derive(Clone, Debug)]
pub enum Output {
    /// Apply these records.
    Apply(Arrival),
    /// Local records received their sequence numbers. The caller applied them before publishing.
    Issued(Arrival),
    /// Invalidate the given entries that were cached before now.
    Flush(Flush),
    /// Membership changed.
    Member(MemberEvent),
    /// Part of a directory message arrived.
    Directory(SocketAddr, Vec<u8>),
    /// A live member sent a message for a local replica, request handler or channel.
    Service(Origin, Vec<u8>),
    /// The node has left. The flag is `true` if a peer acknowledged its last record. Send the
    /// remaining packets, then stop.
    Left(bool),
}

/// The purpose of a control packet (one without a batch), determined by its first section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Acknowledges records to their origin.
    Confirmation,
    /// Repeats this peer's head to receivers that have not acknowledged it.
    Beacon,
    /// Compares heads for anti-entropy, or sends them to peers that lack them.
    Comparison,
    /// Requests missing records, or ends the response.
    Pull,
    /// Carries a freshness request or response.
    Horizon,
    /// Carries a SWIM message or a hello.
    Membership,
    /// Probes the path MTU, or acknowledges a probe.
    Path,
    /// Serves a replica, a request or a channel.
    Service,
    /// Carries cookies, key IDs, stream endings, directory messages or multicast reception reports.
    Other,
}

impl Purpose {
    /// Metric labels, in the order of [`NodeStats::control_packets`].
    pub const LABELS: [&'static str; 9] = [
        "confirmations",
        "beacons",
        "comparisons",
        "pulls",
        "horizon",
        "membership",
        "paths",
        "holding",
        "other",
    ];
}

/// Cumulative counters since the node started. The driver publishes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// Records issued by this peer.
    pub records_issued: u64,
    /// Records from other peers that were applied.
    pub records_applied: u64,
    /// Batches received whose records had all been applied already.
    pub batches_duplicate: u64,
    /// Batches applied.
    pub batches_applied: u64,
    /// Batches issued by this peer.
    pub batches_issued: u64,
    /// Batches relayed for other origins.
    pub batches_relayed: u64,
    /// Packets sent with a batch or a fragment, for any reason. Counted once per unicast receiver
    /// and once per multicast.
    pub batch_packets: u64,
    /// Other packets sent, counted in the same way, in the order of [`Purpose::LABELS`].
    pub control_packets: [u64; Purpose::LABELS.len()],
    /// Batches sent in response to pulls.
    pub batches_repaired: u64,
    /// Pulls sent.
    pub pulls_sent: u64,
    /// Time taken to recover missing records.
    pub repair_times: Times,
    /// Pulls answered.
    pub pulls_answered: u64,
    /// Flushes, in the order of [`FlushReason::LABELS`].
    pub flushes: [u64; FlushReason::LABELS.len()],
    /// Ended streams that were forgotten because every member had all their records.
    pub streams_forgotten: u64,
    /// Timestamps that the local clock ignored because they were too far in the future.
    pub stamps_ahead: u64,
    /// Size of this peer's batches before compression, in bytes.
    pub bytes_raw: u64,
    /// Size of this peer's batches after compression, in bytes.
    pub bytes_wire: u64,
    /// Dropped input, in the order of [`DropReason::ALL`].
    pub drops: [u64; DropReason::ALL.len()],
    /// Outgoing messages dropped because a queue was full, in the order of [`Queue::LABELS`].
    pub unsaid: [u64; Queue::LABELS.len()],
}

/// An outgoing queue. Messages dropped from a full queue are retried, or repaired by other peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// Control sections of all kinds.
    Control,
    /// Membership messages.
    Members,
    /// Batches relayed for other origins.
    Relays,
}

impl Queue {
    /// Metric labels, in the order of [`NodeStats::unsaid`].
    pub const LABELS: [&'static str; 3] = ["control", "members", "relays"];
}
