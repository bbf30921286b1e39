//! Member and status snapshots, which the event loop publishes by atomic swap.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use weft_proto::clock::vector::VectorClock;
use weft_proto::id::PeerId;
use weft_proto::key::KeyId;
use weft_proto::wire::seal::Suite;

use super::broker::BrokerStatus;
use super::horizon::HorizonStatus;
use super::metrics::Metrics;
use super::paths::Paths;
use crate::finding::Finding;

/// A consistent snapshot of the peer's state, published by the event loop.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// When the snapshot was built, on the clock of [`monotonic_nanos`](crate::mesh::monotonic_nanos).
    pub(crate) built_at: u64,
    pub(crate) members: Vec<Member>,
    /// The names of the peers that are down and not forgotten, even if `members` no longer has them.
    pub(crate) absent: BTreeMap<PeerId, String>,
    pub(crate) status: Status,
    pub(crate) metrics: Metrics,
    pub(crate) horizon: HorizonStatus,
    /// The applied position in every stream. `status` lists only a limited number of them.
    pub(crate) vector_clock: VectorClock,
    pub(crate) paths: Paths,
    /// Whether one of the seeds stands for this peer.
    pub(crate) is_seed: bool,
    /// Why this peer has no member on another host, if it expects one.
    pub(crate) silence: Option<String>,
    /// Whether this peer keeps emptying its caches, because it has not joined.
    pub(crate) is_on_probation: bool,
}

/// The state of a member, according to this peer's SWIM failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "lowercase"))]
#[non_exhaustive]
pub enum MemberState {
    /// The member responds to probes.
    Alive,
    /// The member missed recent probes and has a few seconds to respond before it is declared down.
    Suspect,
    /// The member was declared down. This peer keeps trying to reach it indefinitely.
    Down,
    /// The member left gracefully.
    Left,
}

impl MemberState {
    /// Returns `true` if the member is alive or suspect. Records are sent only to live members.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

/// A peer in the mesh, as returned by [`Mesh::members`](crate::Mesh::members).
#[derive(Clone, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Member {
    /// The member's name.
    pub name: String,
    /// The member's advertised address.
    pub addr: SocketAddr,
    /// The member's region, or an empty string if it has none.
    pub region: String,
    /// The member's zone, or an empty string if it has none.
    pub zone: String,
    /// The member's generation, which identifies one run of its process and increases on restart.
    #[doc(alias = "generation")]
    pub boot: u64,
    /// The member's state, as seen by this peer.
    pub state: MemberState,
    /// Whether this member is the local peer.
    pub is_self: bool,
    /// The smoothed round-trip time in microseconds, or zero before the first measurement.
    pub round_trip_us: u64,
    /// Metadata that the member [published](crate::MeshBuilder::fact) about itself, such as its
    /// version. It spreads by gossip, so it may be outdated or missing.
    #[doc(alias = "metadata")]
    pub facts: BTreeMap<String, String>,
}

/// The state of a stream's origin, the process that publishes its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "lowercase"))]
#[non_exhaustive]
pub enum StreamState {
    /// The origin is live, or is not known to have stopped.
    #[default]
    Open,
    /// The origin was declared down.
    Down,
    /// The origin left gracefully.
    Left,
    /// The origin was replaced by a newer generation of the same peer.
    Restarted,
}

/// This peer's progress in applying one stream.
///
/// A stream is the sequence of records published by one generation of one peer, called its origin.
/// Sequence numbers start at 1.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct StreamStatus {
    /// The origin's name, or its peer ID in hexadecimal if the name is unknown.
    pub peer: String,
    /// The origin's generation.
    pub boot: u64,
    /// The sequence number up to which every record has been applied. This is the stream's entry in
    /// this peer's version vector.
    pub applied: u64,
    /// The highest sequence number known to exist.
    pub head: u64,
    /// The number of records up to `head` that have not been applied.
    pub missing: u64,
    /// The lowest sequence number that this peer's repair log can supply.
    pub floor: u64,
    /// The bytes that this stream occupies in the repair log.
    pub log_bytes: u64,
    /// Whether this generation of the origin is a live member.
    pub alive: bool,
    /// The state of the origin.
    pub state: StreamState,
    /// Whether every record has been applied and no more are expected.
    pub ended: bool,
}

/// The multicast group that this peer has joined, and how many members it reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct MulticastStatus {
    /// The group's address and port.
    pub group: SocketAddr,
    /// The number of live members that have confirmed receiving this peer's multicast packets. The
    /// others are reached by unicast.
    pub heard_by: usize,
    /// The number of live members, excluding this peer.
    pub of: usize,
}

/// The number of full or partial cache flushes, by cause.
///
/// When a peer cannot obtain some invalidations, it flushes every entry that they could have
/// affected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Flushes {
    /// Flushes because this peer joined and skipped the records published before then.
    pub joined: u64,
    /// Flushes of only the affected shards (256ths of a namespace), after unrecoverable records.
    pub gone_shards: u64,
    /// Flushes of entire namespaces, because the affected shards were unknown.
    pub gone_namespaces: u64,
    /// Flushes of all caches, because the affected namespaces were unknown.
    pub gone: u64,
    /// Flushes because this peer, or a peer that it reconnected to, was out of contact for 12
    /// hours.
    pub away: u64,
}

/// Buffer sizes and drop counts of the mesh's UDP socket.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct SocketStatus {
    /// The requested receive buffer size in bytes.
    pub recv_buffer_asked: u64,
    /// The receive buffer size that the operating system granted, in bytes.
    pub recv_buffer_granted: u64,
    /// The requested send buffer size in bytes.
    pub send_buffer_asked: u64,
    /// The send buffer size that the operating system granted, in bytes.
    pub send_buffer_granted: u64,
    /// Datagrams dropped by the kernel at a full receive buffer. Repair recovers their records.
    pub kernel_drops: u64,
    /// The largest UDP payload, in bytes, that the paths to all members are known to carry.
    pub packet_bytes: u64,
}

/// A snapshot of this peer's state, returned by [`Mesh::status`](crate::Mesh::status).
#[derive(Clone, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Status {
    /// This peer's current name. If a more recently started live process has the same configured
    /// name, this one has `~` and a number appended.
    pub name: String,
    /// The name of the mesh.
    pub cluster: String,
    /// The address that this peer advertises to other peers.
    pub addr: SocketAddr,
    /// This peer's generation, which identifies this run of the process and increases on restart.
    #[doc(alias = "generation")]
    pub boot: u64,
    /// This peer's region, or an empty string if it has none.
    pub region: String,
    /// This peer's zone, or an empty string if it has none.
    pub zone: String,
    /// Whether this peer uses a non-loopback address or a remote broker without encryption.
    pub insecure: bool,
    /// The cipher that encrypts outgoing packets, or `None` if the mesh has no key.
    #[cfg_attr(feature = "serde", serde(serialize_with = "as_text::cipher"))]
    pub encryption: Option<Suite>,
    /// The IDs of the keys in this peer's keyring. The first key encrypts outgoing packets.
    #[cfg_attr(feature = "serde", serde(serialize_with = "as_text::ids"))]
    pub keys: Vec<KeyId>,
    /// The multicast group, if this peer has joined one.
    pub multicast: Option<MulticastStatus>,
    /// The connection to the [broker](crate::MeshBuilder::broker), if the mesh runs over one.
    pub broker: Option<BrokerStatus>,
    /// Whether this peer participates in the mesh.
    ///
    /// Becomes `false` when the peer has left or its event loop has failed; a failure also adds a
    /// warning. The other fields then describe the peer's final state.
    pub running: bool,
    /// Whether this peer has joined: it has adopted the current head of every stream, and has
    /// introduced itself to the members.
    pub joined: bool,
    /// The reason this peer is isolated although other peers evidently exist, if it is. Either they
    /// cannot reach its advertised address, or its seeds use another key, cluster name or protocol
    /// version.
    pub shut_out: Option<String>,
    /// Whether this peer assumes that it is the first member of its mesh: it is alone, has run for
    /// at least ten seconds and has seen no evidence of other peers.
    pub is_first: bool,
    /// A warning if this peer has seeds or a multicast group, but has given up waiting for other
    /// peers and is alone. It may be [ready](crate::Mesh::ready) nevertheless.
    pub isolated: Option<String>,
    /// The time since this peer started, in milliseconds.
    pub uptime_ms: u64,
    /// The sequence number of the latest record that this peer published.
    pub head: u64,
    /// The number of live members, including this peer.
    pub members_alive: usize,
    /// The number of records waiting in the publish queue.
    pub queue_len: usize,
    /// The capacity of the publish queue in records. Publishers wait while it is full.
    pub queue_capacity: usize,
    /// Up to 1,024 known streams, those of live origins first. A live peer that has published
    /// nothing is listed with an empty stream.
    pub streams: Vec<StreamStatus>,
    /// The horizon, which bounds how stale this peer's caches are.
    pub horizon: HorizonStatus,
    /// The number of cache flushes, by cause.
    pub flushes: Flushes,
    /// The state of the UDP socket. Over a broker, only the packet size is set.
    pub socket: SocketStatus,
    /// Live members whose records cannot reach this peer directly, because the path drops packets
    /// large enough to carry a record. Other peers may still forward those records.
    pub unheard: Vec<String>,
    /// The namespaces for which some peer has [requested](crate::Mesh::request_keys) full keys.
    pub requested_keys: Vec<String>,
    /// Human-readable descriptions of conditions that need an operator's attention.
    pub warnings: Vec<String>,
    /// The same conditions as `warnings`, each with a code, a severity and a remedy.
    pub findings: Vec<Finding>,
}

impl Default for Status {
    fn default() -> Self {
        Self {
            name: String::new(),
            cluster: String::new(),
            addr: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            boot: 0,
            region: String::new(),
            zone: String::new(),
            insecure: false,
            encryption: None,
            keys: Vec::new(),
            multicast: None,
            broker: None,
            running: true,
            joined: false,
            shut_out: None,
            is_first: false,
            isolated: None,
            uptime_ms: 0,
            head: 0,
            members_alive: 1,
            queue_len: 0,
            queue_capacity: 0,
            streams: Vec::new(),
            horizon: HorizonStatus::default(),
            flushes: Flushes::default(),
            socket: SocketStatus::default(),
            unheard: Vec::new(),
            requested_keys: Vec::new(),
            warnings: Vec::new(),
            findings: Vec::new(),
        }
    }
}

/// Serializers that write values in their text form.
#[cfg(feature = "serde")]
mod as_text {
    use serde::{Serialize as _, Serializer};

    use super::{KeyId, Suite};

    pub(super) fn cipher<S: Serializer>(
        suite: &Option<Suite>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        suite.map(Suite::label).serialize(serializer)
    }

    pub(super) fn ids<S: Serializer>(ids: &[KeyId], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(ids.iter().map(ToString::to_string))
    }
}
