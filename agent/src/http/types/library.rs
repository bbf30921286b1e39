//! Schemas of the library types that responses contain, for the OpenAPI document.
//!
//! The library does not depend on the generator, so these copies stand in for its types. The tests
//! of the document validate real values against them.

#![expect(dead_code, reason = "only the schemas of these types are used")]

use std::collections::BTreeMap;

use schemars::JsonSchema;

/// A problem and its remedy. The text can come from other peers, so escape it for display.
#[derive(JsonSchema)]
pub(super) struct Finding {
    /// A stable identifier, such as `member_down`. See `docs/operations/diagnostics.md`.
    code: String,
    severity: Severity,
    /// The other peer that it concerns, or `null` if it concerns the reporting peer.
    peer: Option<String>,
    message: String,
    remedy: String,
}

/// How much a finding affects the mesh.
#[derive(JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Severity {
    Info,
    Warning,
    Critical,
}

/// The verdict on a peer or a mesh, which is decided by its most severe finding.
#[derive(JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Health {
    Healthy,
    Degraded,
    Unhealthy,
}

/// One peer's view of another member. `null` means unknown.
#[derive(JsonSchema)]
pub(super) struct PeerLink {
    name: String,
    addr: String,
    /// `alive`, `suspect`, `down` or `left`.
    state: String,
    /// Whether the member is down and has been forgotten.
    forgotten: bool,
    /// The smoothed round-trip time.
    round_trip_us: Option<u64>,
    /// The largest packet that is sent to the member.
    packet_bytes: Option<u64>,
    /// Whether the member confirms the peer's multicast packets, or its broker broadcasts.
    multicast: Option<bool>,
    /// The time since the member's latest unicast packet arrived.
    heard_ms: Option<u64>,
    /// The sequence number up to which the peer has applied the member's stream.
    applied: u64,
    /// The highest sequence number of that stream that the peer knows of.
    head: u64,
    /// The number of records up to `head` that are not applied.
    missing: u64,
}

/// A peer's role in a service.
#[derive(JsonSchema)]
pub(super) struct RoleSummary {
    /// `raft`, `redis`, `broker`, `link broker`, or `sink` followed by a name.
    service: String,
    /// For example, `leader` or `follower`.
    role: String,
    /// Metrics of the service by name, such as `term` or `connections`.
    figures: BTreeMap<String, u64>,
}

/// The progress of a write in one remote region.
#[derive(JsonSchema)]
pub(super) struct Progress {
    stage: Stage,
    /// Up to 16 live peers that have not confirmed the write.
    laggards: Vec<String>,
    /// Up to 16 failed peers, which are not waited for.
    down: Vec<String>,
}

/// How far a write has travelled. Each stage implies the earlier ones.
#[derive(JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stage {
    /// Published in its own region.
    Sent,
    /// Received by a gateway of its own region.
    Exported,
    /// Republished by a gateway of the other region.
    Imported,
    /// Applied, or covered by a flush, on every peer that the remote gateway considers live.
    Applied,
}

/// The numbers of records exchanged with another region.
#[derive(JsonSchema)]
pub(super) struct RegionTraffic {
    invalidations_sent: u64,
    invalidations_received: u64,
    values_sent: u64,
    values_received: u64,
    /// An upper bound on the duplicates after takeovers, reconnections and route changes.
    possible_repeats: u64,
}

/// An opaque position in the events of one peer's filter.
#[derive(JsonSchema)]
pub(super) struct TracePosition {
    filter: u64,
    next: u64,
    earlier: bool,
}
