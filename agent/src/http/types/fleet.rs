//! JSON types of `GET /v1/fleet`.
//!
//! `null` means unknown. Rates are per second, over the interval between a peer's last two reports.
//! Times ending in `at_ms` are Unix milliseconds on the serving peer's clock.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use weft::Health;
use weft::inspect::{InspectError, RoleSummary};
use weft::status::Finding;

use super::broker::Broker;

/// The state of every peer in the serving peer's region.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct FleetDocument {
    pub(crate) schema: u32,
    pub(crate) cluster: String,
    pub(crate) region: String,
    pub(crate) served_by: String,
    /// The serving peer's broker, if the mesh runs over one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) broker: Option<Broker>,
    #[cfg_attr(test, schemars(with = "super::library::Health"))]
    pub(crate) health: Health,
    /// One sentence, such as `Degraded: web-3 is down`.
    pub(crate) verdict: String,
    /// Up to 100, the most severe first.
    pub(crate) findings: Vec<FleetFinding>,
    /// The current totals.
    pub(crate) now: Totals,
    /// The totals of the last five minutes, oldest first, one to five seconds apart.
    pub(crate) history: Vec<Totals>,
    /// Sorted by name. Includes members that are down or have left.
    pub(crate) peers: Vec<PeerRow>,
    /// Up to 200, sorted by name. A peer reports its first 100 namespaces. Redis databases without
    /// keys or lookups are omitted.
    pub(crate) caches: Vec<CacheRow>,
    /// The links to other regions, sorted by name.
    pub(crate) regions: Vec<LinkRow>,
    /// The number of callers that are waiting for other regions.
    pub(crate) operations_pending: u64,
    /// The latest 100, newest first.
    pub(crate) events: Vec<EventRow>,
}

/// A finding, with the peers that report it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct FleetFinding {
    /// `peer` is always set: to the reporting peer if the finding concerns no other.
    #[serde(flatten)]
    #[cfg_attr(test, schemars(with = "super::library::Finding"))]
    pub(crate) finding: Finding,
    pub(crate) reported_by: Vec<String>,
}

/// Figures of the whole fleet at one time, over the peers that answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Totals {
    pub(crate) at_ms: u64,
    /// The number of members that are alive or suspect.
    pub(crate) peers_live: u64,
    /// The worst staleness bound.
    pub(crate) staleness_ms: Option<u64>,
    /// Records published.
    pub(crate) invalidations_per_s: Option<f64>,
    /// Records applied, which counts each once per receiver.
    pub(crate) applied_per_s: Option<f64>,
    /// From 0 to 1. Unknown without lookups.
    pub(crate) hit_ratio: Option<f64>,
}

/// How a peer answered the latest request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum Report {
    Ok,
    /// It has not been asked yet, or was too busy to answer.
    #[default]
    Pending,
    /// It runs a release that does not know the request.
    Unsupported,
    /// It did not reply, or is not live.
    Silent,
}

impl Report {
    pub(crate) const fn of<T>(result: &Result<T, InspectError>) -> Self {
        match result {
            Ok(_) => Self::Ok,
            Err(InspectError::Busy) => Self::Pending,
            Err(InspectError::Unsupported | InspectError::Malformed) => Self::Unsupported,
            Err(_) => Self::Silent,
        }
    }

    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Pending => "pending",
            Self::Unsupported => "unsupported",
            Self::Silent => "silent",
        }
    }
}

/// One member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct PeerRow {
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    pub(crate) zone: String,
    /// `alive`, `suspect`, `down` or `left`, as the serving peer sees it.
    pub(crate) state: String,
    /// When the serving peer saw it enter that state.
    pub(crate) state_at_ms: Option<u64>,
    #[serde(rename = "self")]
    pub(crate) is_self: bool,
    pub(crate) version: Option<String>,
    /// The round trip from the serving peer.
    pub(crate) round_trip_us: Option<u64>,
    pub(crate) report: Report,
    /// Its latest report, which is kept after it falls silent.
    pub(crate) figures: Option<PeerFigures>,
}

/// The figures that a peer reported about itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct PeerFigures {
    /// When the report arrived.
    pub(crate) at_ms: u64,
    pub(crate) uptime_ms: u64,
    pub(crate) staleness_ms: Option<u64>,
    /// Whether the staleness bound excludes unreachable peers.
    pub(crate) among_reachable: bool,
    pub(crate) held_back_by: Option<String>,
    /// The number of records that it has not applied yet, by origin. Omits zeros.
    pub(crate) missing: BTreeMap<String, u64>,
    /// The members that it considers suspect or down.
    pub(crate) unreachable: Vec<String>,
    pub(crate) queue_records: u64,
    pub(crate) queue_capacity: u64,
    pub(crate) issued_per_s: Option<f64>,
    pub(crate) applied_per_s: Option<f64>,
    pub(crate) hit_ratio: Option<f64>,
    /// Its part in the Raft group, the Redis servers, brokers and sinks.
    #[cfg_attr(test, schemars(with = "Vec<super::library::RoleSummary>"))]
    pub(crate) roles: Vec<RoleSummary>,
}

/// One namespace, summed over the peers that answer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct CacheRow {
    pub(crate) namespace: String,
    pub(crate) replicated: bool,
    /// The number of peers that have opened it.
    pub(crate) peers: u64,
    pub(crate) entries: u64,
    /// Zero for a replicated namespace, which is limited in bytes.
    pub(crate) capacity: u64,
    pub(crate) bytes: u64,
    pub(crate) bytes_limit: u64,
    /// Since the caches were opened.
    pub(crate) hit_ratio: Option<f64>,
    pub(crate) lookups_per_s: Option<f64>,
    /// Entries removed by key invalidations.
    pub(crate) invalidated_per_s: Option<f64>,
    /// An upper bound, on the slowest peer.
    pub(crate) load_p99_us: Option<u64>,
    pub(crate) evictions: u64,
    pub(crate) fills_refused: u64,
    pub(crate) violations: u64,
}

/// The link to one other region, over all gateways that answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct LinkRow {
    pub(crate) region: String,
    /// `connected`, `paused` or `disconnected`.
    pub(crate) state: String,
    pub(crate) lag_ms: Option<u64>,
    /// The gateway that imports from the region.
    pub(crate) active_gateway: Option<String>,
    pub(crate) gateways: Vec<String>,
    /// The latest connection error.
    pub(crate) trouble: Option<String>,
    /// The number of records sent.
    pub(crate) sent: u64,
    /// The number of records received.
    pub(crate) received: u64,
}

/// A membership change that the serving peer saw, or a flush or repair on any peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct EventRow {
    pub(crate) at_ms: u64,
    pub(crate) peer: String,
    /// `joined`, `restarted`, `alive`, `suspect`, `down`, `left`, `flush` or `repair`.
    pub(crate) kind: String,
    /// The number of flushes or repairs.
    pub(crate) count: u64,
}
