//! JSON types of the region and operation routes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft::Stage;
use weft::region::{KnownRegion, Operation, Progress};
use weft::status::RegionTraffic;

use super::schema::SCHEMA;

/// The response to `GET /v1/regions`, and to a pause or resync.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct RegionsDocument {
    pub(crate) schema: u32,
    /// The namespaces that are forwarded between regions.
    pub(crate) carried: BTreeSet<String>,
    pub(crate) regions: Vec<RegionRow>,
}

/// The local view of another region.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct RegionRow {
    pub(crate) region: String,
    /// The number of local gateways connected to the region.
    pub(crate) gateways: usize,
    /// An upper bound on the staleness of data from the region, if known.
    pub(crate) age_ms: Option<u64>,
    /// The region that relays its records, if there is no direct connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) via: Option<String>,
    /// Whether imports from the region are paused.
    pub(crate) paused: bool,
    /// The sum over the live gateways.
    #[cfg_attr(test, schemars(with = "super::library::RegionTraffic"))]
    pub(crate) traffic: RegionTraffic,
}

impl From<KnownRegion> for RegionRow {
    fn from(known: KnownRegion) -> Self {
        Self {
            region: known.region,
            gateways: known.gateways,
            age_ms: known.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            via: known.via,
            paused: known.is_paused,
            traffic: known.traffic,
        }
    }
}

/// The body of `POST /v1/regions/pause`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct PauseRequest {
    pub(crate) region: String,
    /// `true` pauses imports from the region, and `false` resumes them.
    pub(crate) paused: bool,
}

/// The body of `POST /v1/regions/resync`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct ResyncRequest {
    pub(crate) region: String,
}

/// The response to `GET /v1/why`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct WhyResponse {
    pub(crate) schema: u32,
    /// A human-readable explanation.
    pub(crate) why: String,
    /// The scope rule that matches the key.
    pub(crate) scope: Option<String>,
    /// The known regions that apply changes to the key.
    pub(crate) regions: Vec<RegionRow>,
}

/// The condition to wait for in other regions. See [`weft::region::Wait`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct WaitRequest {
    #[cfg_attr(test, schemars(with = "super::library::Stage"))]
    pub(crate) stage: Stage,
    /// The regions to wait for. If empty, all regions that the write is sent to.
    #[serde(default)]
    pub(crate) regions: Vec<String>,
    /// If set, only gateways that forward this namespace respond. An invalidation uses its own.
    pub(crate) namespace: Option<String>,
    /// The number of those regions that must reach the stage. All by default.
    pub(crate) quorum: Option<usize>,
    /// From 1 to 60,000 (the default).
    pub(crate) timeout_ms: Option<u64>,
}

/// The body of `POST /v1/operations`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct OperationRequest {
    /// The ID from an earlier response in this region. Defaults to everything that the agent has
    /// published.
    pub(crate) id: Option<String>,
    /// If absent, the current progress is returned without waiting.
    pub(crate) wait: Option<WaitRequest>,
}

/// The response to an [`OperationRequest`].
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct OperationResponse {
    pub(crate) schema: u32,
    /// The operation ID, which is also a consistency token.
    pub(crate) id: String,
    /// Whether the requested stage was reached in time. `None` if the request did not wait.
    pub(crate) enough: Option<bool>,
    #[cfg_attr(test, schemars(with = "BTreeMap<String, super::library::Progress>"))]
    pub(crate) regions: BTreeMap<String, Progress>,
}

impl OperationResponse {
    pub(crate) fn new(operation: Operation, enough: Option<bool>) -> Self {
        Self { schema: SCHEMA, id: operation.id.to_string(), enough, regions: operation.regions }
    }

    #[cfg(feature = "cli")]
    pub(crate) fn timed_out(&self) -> bool {
        self.enough == Some(false)
    }
}

/// The response to `GET /v1/operations`. See [`weft::status::OperationStats`].
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct OperationsDocument {
    pub(crate) schema: u32,
    /// The number of waits in progress.
    pub(crate) pending: u64,
    pub(crate) met: u64,
    pub(crate) timed_out: u64,
    pub(crate) failed: u64,
    /// The number of waits whose caller stopped waiting.
    pub(crate) abandoned: u64,
    /// `met / (met + timed_out + failed)`, or 1 if there are none.
    pub(crate) success_rate: f64,
    /// The mean duration of successful waits.
    pub(crate) mean_latency_ms: f64,
    /// The health rules that are violated.
    pub(crate) problems: Vec<String>,
}
