//! JSON types of `GET /v1/status`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use weft::region::RegionStatus;
use weft::status::{
    Finding, Flushes, HorizonStatus, MulticastStatus, RegionTraffic, Status, StreamState,
};

use super::broker::Broker;
use super::health::Gate;
use super::keys::encryption_label;
use super::resp::RespStatus;
use super::schema::SCHEMA;
use super::sink::SinkStatus;

/// The response to `GET /v1/status`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct StatusDocument {
    pub(crate) schema: u32,
    /// The version of Weft.
    pub(crate) version: String,
    pub(crate) name: String,
    pub(crate) cluster: String,
    /// The peer's mesh address.
    pub(crate) addr: SocketAddr,
    /// The peer's generation, which increases with each restart.
    pub(crate) boot: u64,
    pub(crate) region: String,
    pub(crate) zone: String,
    pub(crate) insecure: bool,
    /// The cipher, or `off`.
    pub(crate) encryption: String,
    /// Key IDs. The first key encrypts outgoing packets.
    pub(crate) keys: Vec<String>,
    /// A human-readable multicast summary, or `off`.
    pub(crate) multicast: String,
    /// The structured form of `multicast`. `None` if multicast is off.
    pub(crate) multicast_group: Option<MulticastGroup>,
    /// The broker that the mesh runs over. With one, `addr` only identifies this process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) broker: Option<Broker>,
    pub(crate) uptime_ms: u64,
    /// Whether all `gates` are open, as in `GET /readyz`.
    pub(crate) ready: bool,
    pub(crate) gates: Vec<Gate>,
    /// The sequence number of this peer's latest record.
    pub(crate) head: u64,
    pub(crate) members_alive: usize,
    pub(crate) queue: Queue,
    pub(crate) streams: Vec<Stream>,
    pub(crate) horizon: Horizon,
    /// The address on which this peer accepts gateways of other regions, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gateway: Option<SocketAddr>,
    /// The broker through which this peer reaches gateways of other regions, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gateway_broker: Option<Broker>,
    /// Links to other regions, if this peer is a gateway.
    pub(crate) links: Vec<Link>,
    /// The number of cache flushes by reason: `joined`, `away`, `gone`, `gone_namespaces` and
    /// `gone_shards`.
    pub(crate) flushes: BTreeMap<String, u64>,
    /// The buffer sizes are 0 if the mesh runs over a broker.
    pub(crate) socket: Socket,
    /// One per replicated namespace, if the agent has a snapshot directory.
    pub(crate) snapshots: Vec<SnapshotStatus>,
    /// The Redis-protocol server, if the agent runs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resp: Option<RespStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) sinks: Vec<SinkStatus>,
    /// The namespaces in which writers send full keys, because some peer has requested them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) requested_keys: Vec<String>,
    /// Current problems, as sentences. They include a voter of this peer that has stopped, waits
    /// for its disk or cannot join.
    pub(crate) warnings: Vec<String>,
    /// The warnings with codes and remedies, and further conditions such as disconnected links.
    #[cfg_attr(test, schemars(with = "Vec<super::library::Finding>"))]
    pub(crate) findings: Vec<Finding>,
}

/// The state of a replicated namespace's snapshot file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct SnapshotStatus {
    pub(crate) namespace: String,
    /// Whether the values have changed since this process saved them, or it has not saved them yet.
    pub(crate) unsaved: bool,
    /// Whether the namespace is open and has no values.
    pub(crate) empty: bool,
    /// The time since the file was last known to be up to date, or else since the agent started.
    pub(crate) age_ms: u64,
    /// The number of failed saves.
    pub(crate) failures: u64,
    /// Why the latest save failed, if it did.
    pub(crate) error: Option<String>,
}

/// A multicast group, and how many members receive this peer's packets through it.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct MulticastGroup {
    pub(crate) addr: SocketAddr,
    /// The number of live members that have confirmed reception.
    pub(crate) heard_by: usize,
    /// The total number of other live members.
    pub(crate) of: usize,
}

impl From<MulticastStatus> for MulticastGroup {
    fn from(status: MulticastStatus) -> Self {
        Self { addr: status.group, heard_by: status.heard_by, of: status.of }
    }
}

/// The queue of records waiting for the event loop.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Queue {
    pub(crate) records: usize,
    pub(crate) capacity: usize,
}

/// This peer's progress in the stream of one origin.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Stream {
    pub(crate) peer: String,
    pub(crate) boot: u64,
    /// All records up to this sequence number are applied.
    pub(crate) applied: u64,
    /// The highest sequence number that is known to exist.
    pub(crate) head: u64,
    /// The number of records up to `head` that are not applied.
    pub(crate) missing: u64,
    /// The lowest sequence number in the local log.
    pub(crate) floor: u64,
    /// The space that the stream uses in the local log.
    pub(crate) log_bytes: u64,
    /// Whether this generation of the origin is a live member.
    pub(crate) alive: bool,
    /// The state of the origin: `open`, `down`, `left` or `restarted`.
    pub(crate) state: String,
    /// Whether every record has been applied and no more are expected.
    #[serde(rename = "sealed")]
    pub(crate) ended: bool,
}

/// The proven freshness of this process's caches.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Horizon {
    /// Every record older than this has been applied. `None` until there is a freshness proof.
    pub(crate) age_ms: Option<u64>,
    /// `available` or `strict`.
    pub(crate) policy: String,
    /// Whether unreachable peers are excluded.
    pub(crate) among_reachable: bool,
    /// The peer whose stream delays the horizon most.
    pub(crate) held_back_by: Option<String>,
}

impl From<HorizonStatus> for Horizon {
    fn from(status: HorizonStatus) -> Self {
        Self {
            age_ms: status.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            policy: status.policy.word().to_owned(),
            among_reachable: status.among_reachable,
            held_back_by: status.held_back_by,
        }
    }
}

/// A gateway's link to another region.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Link {
    pub(crate) region: String,
    /// The number of connections to the region's gateways.
    pub(crate) connections: usize,
    /// Whether this gateway imports the region's records into the local mesh.
    pub(crate) imports: bool,
    /// An upper bound on the staleness of data from the region, if this gateway imports it and the
    /// bound is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) age_ms: Option<u64>,
    /// Whether a gateway of the region forwards different namespaces than this one.
    pub(crate) carries_others: bool,
    /// Whether imports from the region are paused.
    pub(crate) paused: bool,
    /// The latest connection error, while disconnected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) trouble: Option<String>,
    /// The records that this gateway has exchanged with the region.
    #[cfg_attr(test, schemars(with = "super::library::RegionTraffic"))]
    pub(crate) traffic: RegionTraffic,
}

impl From<RegionStatus> for Link {
    fn from(status: RegionStatus) -> Self {
        Self {
            region: status.region,
            connections: status.connections,
            imports: status.imports,
            age_ms: status.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            carries_others: status.carries_others,
            paused: status.is_paused,
            traffic: status.traffic,
            trouble: status.trouble,
        }
    }
}

/// Socket buffer sizes, and the packets that the kernel dropped because a buffer was full.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Socket {
    pub(crate) recv_buffer_asked_bytes: u64,
    pub(crate) recv_buffer_granted_bytes: u64,
    pub(crate) send_buffer_asked_bytes: u64,
    pub(crate) send_buffer_granted_bytes: u64,
    pub(crate) kernel_drops: u64,
    /// The largest datagram sent.
    pub(crate) packet_bytes: u64,
}

impl StatusDocument {
    pub(crate) fn new(status: Status, gates: Vec<Gate>, links: Vec<Link>) -> Self {
        let streams = status.streams.into_iter().map(|stream| Stream {
            peer: stream.peer,
            boot: stream.boot,
            applied: stream.applied,
            head: stream.head,
            missing: stream.missing,
            floor: stream.floor,
            log_bytes: stream.log_bytes,
            alive: stream.alive,
            state: stream_state_label(stream.state).to_owned(),
            ended: stream.ended,
        });
        let socket = status.socket;
        Self {
            schema: SCHEMA,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            name: status.name,
            cluster: status.cluster,
            addr: status.addr,
            boot: status.boot,
            region: status.region,
            zone: status.zone,
            insecure: status.insecure,
            encryption: encryption_label(status.encryption).to_owned(),
            keys: status.keys.iter().map(ToString::to_string).collect(),
            multicast: multicast_summary(status.multicast),
            multicast_group: status.multicast.map(MulticastGroup::from),
            broker: status.broker.map(Broker::from),
            uptime_ms: status.uptime_ms,
            ready: gates.iter().all(|gate| gate.open),
            gates,
            head: status.head,
            members_alive: status.members_alive,
            queue: Queue { records: status.queue_len, capacity: status.queue_capacity },
            streams: streams.collect(),
            horizon: status.horizon.into(),
            gateway: None,
            gateway_broker: None,
            links,
            flushes: flushes_by_reason(status.flushes),
            socket: Socket {
                recv_buffer_asked_bytes: socket.recv_buffer_asked,
                recv_buffer_granted_bytes: socket.recv_buffer_granted,
                send_buffer_asked_bytes: socket.send_buffer_asked,
                send_buffer_granted_bytes: socket.send_buffer_granted,
                kernel_drops: socket.kernel_drops,
                packet_bytes: socket.packet_bytes,
            },
            snapshots: Vec::new(),
            resp: None,
            sinks: Vec::new(),
            requested_keys: status.requested_keys,
            warnings: status.warnings,
            findings: status.findings,
        }
    }
}

const fn stream_state_label(state: StreamState) -> &'static str {
    match state {
        StreamState::Open => "open",
        StreamState::Down => "down",
        StreamState::Left => "left",
        StreamState::Restarted => "restarted",
        _ => "unknown",
    }
}

/// Describes the multicast group and how many members receive from this peer, or returns `off`.
pub(crate) fn multicast_summary(multicast: Option<MulticastStatus>) -> String {
    let describe = |MulticastStatus { group, heard_by, of, .. }| {
        format!("{group} heard by {heard_by} of {of}")
    };
    multicast.map_or_else(|| "off".to_owned(), describe)
}

fn flushes_by_reason(flushes: Flushes) -> BTreeMap<String, u64> {
    let Flushes { joined, gone_shards, gone_namespaces, gone, away, .. } = flushes;
    let by_reason = [
        ("joined", joined),
        ("gone_shards", gone_shards),
        ("gone_namespaces", gone_namespaces),
        ("gone", gone),
        ("away", away),
    ];
    by_reason.into_iter().map(|(reason, count)| (reason.to_owned(), count)).collect()
}
