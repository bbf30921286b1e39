//! Routes for inspecting and controlling links to other regions.
//!
//! `GET /v1/regions` lists the regions. `POST /v1/regions/pause` stops or resumes imports from one,
//! and `POST /v1/regions/resync` flushes the forwarded namespaces. `GET /v1/why` explains which
//! regions receive changes to a key.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use serde::Deserialize;
use tokio::time::timeout;
use weft::invalidation::Scope;
use weft::region::Regions;

use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::limits::{ACK_TIMEOUT_MAX, LOOP_TIMEOUT};
use crate::http::params;
use crate::http::state::Admin;
use crate::http::types::{
    PauseRequest, RegionRow, RegionsDocument, ResyncRequest, SCHEMA, WhyResponse,
};

/// Returns the state that gateways report about other regions. The first call starts replicating it
/// to this peer.
pub(super) async fn regions(admin: &Admin) -> Result<&Regions, ApiError> {
    let opened = timeout(ACK_TIMEOUT_MAX, admin.regions());
    let timed_out = || {
        ApiError::unavailable(
            "timed out fetching gateway state from other peers; check that every peer sets \
             --separate-regions",
        )
    };
    opened.await.map_err(|_| timed_out())?.map_err(|error| ApiError::unavailable(error.to_string()))
}

async fn list_regions(regions: &Regions) -> Result<Json<RegionsDocument>, ApiError> {
    let list = timeout(ACK_TIMEOUT_MAX, regions.list()).await;
    let list =
        list.map_err(|_| ApiError::unavailable("timed out waiting for this region's gateways"))?;
    let rows = list.into_iter().map(Into::into).collect();
    Ok(Json(RegionsDocument { schema: SCHEMA, carried: regions.carried(), regions: rows }))
}

pub(super) async fn list(State(admin): State<Admin>) -> Result<Json<RegionsDocument>, ApiError> {
    list_regions(regions(&admin).await?).await
}

/// Fails unless a gateway has a link to `region`.
fn check_linked(regions: &Regions, region: &str) -> Result<(), ApiError> {
    let names = regions.names();
    if names.contains(region) {
        return Ok(());
    }
    let message = if names.is_empty() {
        "this region has no live gateway".to_owned()
    } else {
        let names = names.into_iter().collect::<Vec<_>>().join(", ");
        format!("no gateway has a link to region {region:?}; linked regions: {names}")
    };
    Err(ApiError::bad_request(message))
}

/// Rejects unknown target regions.
///
/// Without a live gateway the regions are unknown, so any target is accepted and the records are
/// forwarded later.
pub(super) async fn check_targets(admin: &Admin, targets: &[String]) -> Result<(), ApiError> {
    const TARGETS_MAX: usize = 1_024;
    if targets.is_empty() {
        return Ok(());
    }
    if targets.len() > TARGETS_MAX {
        return Err(ApiError::bad_request(format!("too many regions: name at most {TARGETS_MAX}")));
    }
    let regions = regions(admin).await?;
    if regions.names().is_empty() {
        return Ok(());
    }
    let local_region = admin.mesh.status().region;
    targets
        .iter()
        .filter(|region| **region != local_region)
        .try_for_each(|region| check_linked(regions, region))
}

pub(super) async fn pause(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<PauseRequest>,
) -> Result<Json<RegionsDocument>, ApiError> {
    let PauseRequest { region, paused } = request;
    let regions = regions(&admin).await?;
    check_linked(regions, &region)?;
    let result = timeout(LOOP_TIMEOUT, regions.pause(&region, paused)).await;
    let result = result.map_err(|_| {
        ApiError::unavailable(
            "the mesh event loop did not respond; the request may still take effect",
        )
    })?;
    result.map_err(|error| ApiError::unavailable(error.to_string()))?;
    list_regions(regions).await
}

pub(super) async fn resync(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<ResyncRequest>,
) -> Result<Json<RegionsDocument>, ApiError> {
    let ResyncRequest { region } = request;
    let regions = regions(&admin).await?;
    check_linked(regions, &region)?;
    let link_down = |_| {
        ApiError::unavailable(format!(
            "cannot resync region {region:?}: its link is down or paused"
        ))
    };
    regions.resync(&region, ACK_TIMEOUT_MAX).await.map_err(link_down)?;
    list_regions(regions).await
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct WhyQuery {
    namespace: String,
    /// Up to 32,000 bytes. Either this or `key_hex` is required.
    key: Option<String>,
    key_hex: Option<String>,
}

pub(super) async fn why(
    State(admin): State<Admin>,
    query: Result<Query<WhyQuery>, QueryRejection>,
) -> Result<Json<WhyResponse>, ApiError> {
    let Query(WhyQuery { namespace, key, key_hex }) =
        query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let key = params::key("key", key, key_hex)?;
    let Json(RegionsDocument { carried, mut regions, .. }) =
        list_regions(regions(&admin).await?).await?;
    let (is_forwarded, scope) =
        (carried.contains(&namespace), admin.mesh.scope_of(&namespace, key));
    let scope_regions = scope.and_then(Scope::regions);
    let in_scope =
        |row: &RegionRow| scope_regions.as_ref().is_none_or(|names| names.contains(&&*row.region));
    regions.retain(|row| is_forwarded && in_scope(row));
    let why = match scope {
        _ if !is_forwarded => format!("no live gateway forwards {namespace}"),
        Some(scope) => {
            format!("gateways forward {namespace}, and the key matches the scope `{scope}`")
        }
        None => format!("gateways forward {namespace}, and no scope matches the key"),
    };
    Ok(Json(WhyResponse { schema: SCHEMA, why, scope: scope.map(ToString::to_string), regions }))
}
