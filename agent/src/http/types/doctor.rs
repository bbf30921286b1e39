//! JSON types of `POST /v1/doctor`, `POST /v1/fleet/canary` and `GET /v1/fleet/links`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use weft::inspect::PeerLink;
use weft::status::Finding;

use super::broker::Broker;
use super::fleet::Report;

/// The body of a request that takes no parameters: `{}`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RunRequest {}

/// The result of one run of every check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct DoctorDocument {
    pub(crate) schema: u32,
    /// Whether no check failed. Warnings and unknown results do not count.
    pub(crate) ok: bool,
    pub(crate) took_ms: u64,
    /// The number of members that have not left, including the serving peer.
    pub(crate) peers: usize,
    /// The number of them that reported.
    pub(crate) peers_reporting: usize,
    /// Always the same checks in the same order, for each of UDP and brokers.
    pub(crate) checks: Vec<Check>,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Check {
    /// A stable identifier, such as `clock_skew`.
    pub(crate) name: String,
    pub(crate) title: String,
    pub(crate) status: CheckStatus,
    /// One line on the extent of the check, or on the number of findings.
    pub(crate) detail: String,
    /// The most severe first, and at most 20. Each message names the peer or link.
    #[cfg_attr(test, schemars(with = "Vec<super::library::Finding>"))]
    pub(crate) findings: Vec<Finding>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum CheckStatus {
    Ok,
    Warning,
    Failed,
    /// No fault was found, but a live peer could not be examined.
    #[serde(other)]
    Unknown,
}

/// The delivery of one canary from each origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct CanaryDocument {
    pub(crate) schema: u32,
    /// One row for each member that has not left, sorted by name.
    pub(crate) rows: Vec<CanaryRow>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct CanaryRow {
    pub(crate) origin: String,
    /// `pending` also if the origin was not asked, because the mesh is too large.
    pub(crate) report: Report,
    /// The time until each other member's acknowledgement arrived, or `null` if none did. Empty
    /// unless `report` is `ok`.
    pub(crate) round_trip_us: BTreeMap<String, Option<u64>>,
}

/// One peer's view of the other members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct LinksDocument {
    pub(crate) schema: u32,
    pub(crate) peer: String,
    pub(crate) report: Report,
    /// Up to 2,048 members, sorted by name. Empty unless `report` is `ok`.
    #[cfg_attr(test, schemars(with = "Vec<super::library::PeerLink>"))]
    pub(crate) links: Vec<PeerLink>,
    /// The serving peer's broker, if the mesh runs over one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) broker: Option<Broker>,
}
