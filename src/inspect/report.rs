//! The types of a peer's summary.
//!
//! Peers of different releases exchange these, so fields are only added, and each has a default.
//! Times are ages on the reporting peer's clock, because wall clocks differ between hosts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::tree::CollectTree as _;
use crate::view::Finding;

/// The state of one peer, returned by [`Inspector::summary`](super::Inspector::summary).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Summary {
    /// The peer's current name.
    pub name: String,
    /// The version of Weft that it runs.
    pub version: String,
    /// Its generation. The counters restart when this changes.
    pub boot: u64,
    /// The time since it started, in milliseconds.
    pub uptime_ms: u64,
    /// The age of its [horizon](crate::Mesh::horizon) in milliseconds, if it has one.
    pub staleness_ms: Option<u64>,
    /// Whether the horizon excludes unreachable peers.
    pub among_reachable: bool,
    /// The peer whose stream delays the horizon most.
    pub held_back_by: Option<String>,
    /// Totals since the peer started.
    pub counters: Counters,
    /// The number of records that it knows of but has not applied, by origin. Omits zeros.
    pub missing: BTreeMap<String, u64>,
    /// The members that it considers suspect or down.
    pub unreachable: Vec<String>,
    /// The number of records in its publish queue.
    pub queue_records: u64,
    /// The capacity of its publish queue.
    pub queue_capacity: u64,
    /// The number of callers that are waiting for other regions.
    pub operations_pending: u64,
    /// Its first 100 namespaces, by name.
    pub caches: Vec<CacheSummary>,
    /// Its links to other regions, if it is a gateway.
    pub links: Vec<LinkSummary>,
    /// Its roles in services that elect a leader.
    pub roles: Vec<RoleSummary>,
    /// Its 64 most severe findings.
    pub findings: Vec<Finding>,
    /// Its events, oldest first: the latest 64 with history, and otherwise those of the last 15 s.
    pub events: Vec<Event>,
    /// Samples of the last five minutes, five seconds apart and oldest first, if requested.
    pub history: Vec<HistorySample>,
}

/// A peer's totals since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Counters {
    /// Records that it published.
    pub issued: u64,
    /// Records of other peers that it applied.
    pub applied: u64,
    /// Hits in its open caches.
    pub hits: u64,
    /// Misses in its open caches.
    pub misses: u64,
    /// Flushes, other than the one on joining.
    pub flushes: u64,
    /// Gaps that repair closed.
    pub repairs: u64,
}

/// The statistics of one namespace on one peer. See [`CacheStats`](crate::CacheStats).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CacheSummary {
    /// The name of the namespace.
    pub namespace: String,
    /// Whether the namespace is [replicated](crate::Replicated).
    pub replicated: bool,
    /// The number of entries.
    pub entries: u64,
    /// The maximum number of entries, or zero for a replica.
    pub capacity: u64,
    /// The size of a replica in bytes.
    pub bytes: u64,
    /// The maximum size of a replica in bytes.
    pub bytes_limit: u64,
    /// Lookups that found a value.
    pub hits: u64,
    /// Lookups that found no value.
    pub misses: u64,
    /// Entries that key invalidations removed.
    pub invalidated: u64,
    /// Entries evicted to stay within the capacity.
    pub evictions: u64,
    /// Fills that an invalidation overtook.
    pub fills_refused: u64,
    /// Entries that a consistency check found to be wrong.
    pub violations: u64,
    /// An upper bound on the 99th percentile of the load time in microseconds, or `None` before the
    /// first load. Loads of more than 30 s count as 30 s.
    pub load_p99_us: Option<u64>,
}

/// A gateway's link to another region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LinkSummary {
    /// The name of the other region.
    pub region: String,
    /// The number of open connections to its gateways.
    pub connections: u64,
    /// Whether this gateway is the one that imports from the region.
    pub imports: bool,
    /// Whether importing is paused.
    pub paused: bool,
    /// An upper bound on the replication lag in milliseconds, if this gateway knows one.
    pub lag_ms: Option<u64>,
    /// Why the last connection attempt failed, while disconnected.
    pub trouble: Option<String>,
    /// Invalidations and values sent.
    pub sent: u64,
    /// Invalidations and values received.
    pub received: u64,
}

/// A peer's role in a service that elects a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RoleSummary {
    /// The service: `raft`, `redis`, `broker`, `link broker`, or `sink` or `source` with a name.
    pub service: String,
    /// The peer's role, such as `leader` or `follower`.
    pub role: String,
    /// Figures of the service by name, such as `term` or `connections`.
    pub figures: BTreeMap<String, u64>,
}

impl RoleSummary {
    /// Creates the summary of a role.
    #[must_use]
    pub fn new(service: &str, role: &str, figures: &[(&str, u64)]) -> Self {
        let figures = figures.iter().map(|&(name, value)| (name.to_owned(), value)).collect_tree();
        Self { service: service.to_owned(), role: role.to_owned(), figures }
    }
}

/// A membership change, flush or repair that a peer observed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Event {
    /// The event's number, which increases within one generation of the reporting peer.
    pub id: u64,
    /// The time since the event, in milliseconds.
    pub age_ms: u64,
    /// `joined`, `restarted`, `alive`, `suspect`, `down`, `left`, `flush` or `repair`.
    pub kind: String,
    /// The member whose state changed, or `None` for a flush or repair on the reporting peer.
    pub peer: Option<String>,
    /// The number of flushes or repairs.
    pub count: u64,
}

/// A peer's state at one earlier time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HistorySample {
    /// The time since the sample was taken, in milliseconds.
    pub age_ms: u64,
    /// The number of live members, including the peer itself.
    pub members_live: u64,
    /// The age of the horizon in milliseconds, if there was one.
    pub staleness_ms: Option<u64>,
    /// The totals up to that time.
    pub counters: Counters,
}
