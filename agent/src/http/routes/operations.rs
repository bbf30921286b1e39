//! Cross-region progress of writes.
//!
//! `POST /v1/operations` reports or waits for the stage that a write has reached in other regions.
//! `GET /v1/operations` returns statistics about those waits.

use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::{Extension, Json};
use serde::Deserialize;
use tokio::sync::SemaphorePermit;
use weft::ConsistencyToken;
use weft::region::{OperationError, Wait};

use super::regions::{check_targets, regions};
use crate::http::body::JsonBody;
use crate::http::confirmation::{Confirmed, Strictness};
use crate::http::error::ApiError;
use crate::http::guard::ExtraTime;
use crate::http::limits::{WAIT_TIMEOUT_MAX, WAITS_MAX};
use crate::http::state::Admin;
use crate::http::types::{
    OperationRequest, OperationResponse, OperationsDocument, SCHEMA, WaitRequest,
};

impl From<OperationError> for ApiError {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::TooMany { .. } | OperationError::Publish(_) => {
                Self::unavailable(error.to_string())
            }
            _ => Self::bad_request(error.to_string()),
        }
    }
}

/// Validates a wait for other regions, reserves a slot for it and extends the request's timeout.
pub(in crate::http) async fn reserve_wait<'a>(
    admin: &'a Admin,
    wait_request: &WaitRequest,
    extra_time: &ExtraTime,
) -> Result<SemaphorePermit<'a>, ApiError> {
    let timeout = wait_request.timeout_ms.map_or(WAIT_TIMEOUT_MAX, Duration::from_millis);
    if timeout > WAIT_TIMEOUT_MAX {
        let max_secs = WAIT_TIMEOUT_MAX.as_secs();
        return Err(ApiError::bad_request(format!(
            "the timeout for other regions is too long: at most {max_secs} s"
        )));
    }
    check_targets(admin, &wait_request.regions).await?;
    extra_time.extend(timeout);
    let full = |_| {
        ApiError::unavailable(format!(
            "too many requests are waiting for locks or other regions (limit {WAITS_MAX}); \
             retry later"
        ))
    };
    admin.waits.try_acquire().map_err(full)
}

/// Applies the request's options, other than the stage, to `wait`.
pub(super) fn with_wait_options<'a>(mut wait: Wait<'a>, wait_request: &WaitRequest) -> Wait<'a> {
    if !wait_request.regions.is_empty() {
        wait = wait.in_regions(&wait_request.regions);
    }
    wait = wait_request.namespace.iter().fold(wait, Wait::namespace);
    wait = wait_request.quorum.into_iter().fold(wait, Wait::quorum);
    wait_request.timeout_ms.map(Duration::from_millis).into_iter().fold(wait, Wait::timeout)
}

/// Runs `wait` and builds the response. A timeout is a regular response, not an error.
pub(super) async fn run_wait(wait: Wait<'_>) -> Result<OperationResponse, ApiError> {
    match wait.await {
        Ok(operation) => Ok(OperationResponse::new(operation, Some(true))),
        Err(OperationError::TimedOut(operation)) => {
            Ok(OperationResponse::new(operation, Some(false)))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn progress(
    State(admin): State<Admin>,
    Extension(extra_time): Extension<ExtraTime>,
    strictness: Strictness,
    JsonBody(request): JsonBody<OperationRequest>,
) -> Result<Confirmed<OperationResponse>, ApiError> {
    let OperationRequest { id, wait } = request;
    let regions = regions(&admin).await?;
    let id: ConsistencyToken = match id {
        Some(id) => id.parse().map_err(|_| {
            ApiError::bad_request("invalid operation ID: expected an ID of the form w1-...")
        })?,
        None => regions.id().await?,
    };
    let Some(wait_request) = wait else {
        return Ok(
            strictness.respond(true, OperationResponse::new(regions.status(&id).await?, None))
        );
    };
    let _slot = reserve_wait(&admin, &wait_request, &extra_time).await?;
    run_wait(with_wait_options(regions.wait_for(&id, wait_request.stage), &wait_request))
        .await
        .map(|response| strictness.respond(response.enough != Some(false), response))
}

/// Query parameters that override the configured health thresholds.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct RulesQuery {
    /// The lowest healthy success rate, from 0 to 1.
    success_rate: Option<f64>,
    /// The threshold for the number of waits in progress.
    pending: Option<u64>,
    /// The threshold for the mean latency.
    latency_ms: Option<u64>,
}

pub(super) async fn stats(
    State(admin): State<Admin>,
    query: Result<Query<RulesQuery>, QueryRejection>,
) -> Result<Json<OperationsDocument>, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let mut rules = admin.mesh.health_rules();
    rules.success_rate = query.success_rate.unwrap_or(rules.success_rate);
    rules.pending = query.pending.unwrap_or(rules.pending);
    rules.latency = query.latency_ms.map_or(rules.latency, Duration::from_millis);
    if !(0.0..=1.0).contains(&rules.success_rate) {
        return Err(ApiError::bad_request("success_rate must be between 0 and 1"));
    }
    let stats = regions(&admin).await?.stats();
    Ok(Json(OperationsDocument {
        schema: SCHEMA,
        pending: stats.pending,
        met: stats.met,
        timed_out: stats.timed_out,
        failed: stats.failed,
        abandoned: stats.abandoned,
        success_rate: stats.success_rate(),
        mean_latency_ms: stats.mean_latency().as_secs_f64() * 1e3,
        problems: stats.problems(&rules),
    }))
}
