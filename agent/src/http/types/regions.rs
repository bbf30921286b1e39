//! JSON types of the region and operation routes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft::{KnownRegion, Operation, Progress, Stage};

use super::schema::SCHEMA;

/// `GET /v1/regions`, and the answer to a pause.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RegionsDocument {
    pub(crate) schema: u32,
    /// Namespaces whose records cross.
    #[serde(default)]
    pub(crate) carried: BTreeSet<String>,
    pub(crate) regions: Vec<RegionRow>,
}

/// Another region, as this one sees it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RegionRow {
    pub(crate) region: String,
    /// Gateways of this region that are connected with it.
    pub(crate) gateways: usize,
    /// How old what came from there may be, where that is known.
    pub(crate) age_ms: Option<u64>,
    /// By which region its records come, where it is not connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) via: Option<String>,
    /// Nothing is taken in from there.
    pub(crate) paused: bool,
}

impl From<KnownRegion> for RegionRow {
    fn from(known: KnownRegion) -> Self {
        Self {
            region: known.region,
            gateways: known.gateways,
            age_ms: known.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            via: known.via,
            paused: known.is_paused,
        }
    }
}

/// `POST /v1/regions/pause`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PauseRequest {
    pub(crate) region: String,
    /// Whether nothing is to be taken in from there.
    pub(crate) paused: bool,
}

/// `POST /v1/regions/resync`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResyncRequest {
    pub(crate) region: String,
}

/// `GET /v1/why`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WhyAnswer {
    pub(crate) schema: u32,
    /// For people.
    pub(crate) why: String,
    /// The rule that matches the key.
    pub(crate) scope: Option<String>,
    /// The known regions in which a change of it is applied.
    pub(crate) regions: Vec<RegionRow>,
}

/// What is waited for in other regions: see [`weft::Wait`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WaitRequest {
    pub(crate) stage: Stage,
    /// All that the write goes to, if none is named.
    #[serde(default)]
    pub(crate) regions: Vec<String>,
    /// Only gateways answer that carry it.
    pub(crate) namespace: Option<String>,
    pub(crate) quorum: Option<usize>,
    pub(crate) timeout_ms: Option<u64>,
}

/// `POST /v1/operations`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct OperationRequest {
    /// Without one: all that the agent has published.
    pub(crate) id: Option<String>,
    /// Without it: how things stand.
    pub(crate) wait: Option<WaitRequest>,
}

/// The answer to that.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OperationAnswer {
    pub(crate) schema: u32,
    pub(crate) id: String,
    /// Whether it has come far enough in time, where that was waited for.
    pub(crate) enough: Option<bool>,
    pub(crate) regions: BTreeMap<String, Progress>,
}

impl OperationAnswer {
    pub(crate) fn new(operation: Operation, enough: Option<bool>) -> Self {
        Self { schema: SCHEMA, id: operation.id.to_string(), enough, regions: operation.regions }
    }

    #[cfg(feature = "cli")]
    pub(crate) fn is_late(&self) -> bool {
        self.enough == Some(false)
    }
}

/// `GET /v1/operations`: see [`weft::OperationStats`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OperationsDocument {
    pub(crate) schema: u32,
    pub(crate) pending: u64,
    pub(crate) met: u64,
    pub(crate) timed_out: u64,
    pub(crate) failed: u64,
    pub(crate) abandoned: u64,
    pub(crate) success_rate: f64,
    pub(crate) mean_latency_ms: f64,
    /// Rules of health that are broken.
    pub(crate) problems: Vec<String>,
}
