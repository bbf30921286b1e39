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
use weft::{ConsistencyToken, HealthRules, OperationError, Wait};

use super::regions::{check_targets, regions};
use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::guard::ExtraTime;
use crate::http::limits::{WAIT_TIMEOUT_MAX, WAITS_MAX};
use crate::http::state::Admin;
use crate::http::types::{
    OperationAnswer, OperationRequest, OperationsDocument, SCHEMA, WaitRequest,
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
pub(in crate::http) async fn admit<'a>(
    admin: &'a Admin,
    asked: &WaitRequest,
    extra_time: &ExtraTime,
) -> Result<SemaphorePermit<'a>, ApiError> {
    let timeout = asked.timeout_ms.map_or(WAIT_TIMEOUT_MAX, Duration::from_millis);
    if timeout > WAIT_TIMEOUT_MAX {
        let most = WAIT_TIMEOUT_MAX.as_secs();
        return Err(ApiError::bad_request(format!(
            "the timeout for other regions is too long: at most {most} s"
        )));
    }
    check_targets(admin, &asked.regions).await?;
    extra_time.allow(timeout);
    let full = |_| {
        ApiError::unavailable(format!(
            "too many requests are waiting for other regions (limit {WAITS_MAX}); retry later"
        ))
    };
    admin.waits.try_acquire().map_err(full)
}

/// Applies the request's options, other than the stage, to `wait`.
pub(super) fn as_asked<'a>(mut wait: Wait<'a>, asked: &WaitRequest) -> Wait<'a> {
    if !asked.regions.is_empty() {
        wait = wait.in_regions(&asked.regions);
    }
    wait = asked.namespace.iter().fold(wait, Wait::namespace);
    wait = asked.quorum.into_iter().fold(wait, Wait::quorum);
    asked.timeout_ms.map(Duration::from_millis).into_iter().fold(wait, Wait::timeout)
}

/// Runs `wait` and builds the response. A timeout is a regular response, not an error.
pub(super) async fn answer(wait: Wait<'_>) -> Result<OperationAnswer, ApiError> {
    match wait.await {
        Ok(operation) => Ok(OperationAnswer::new(operation, Some(true))),
        Err(OperationError::TimedOut(operation)) => {
            Ok(OperationAnswer::new(operation, Some(false)))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn follow(
    State(admin): State<Admin>,
    Extension(extra_time): Extension<ExtraTime>,
    JsonBody(request): JsonBody<OperationRequest>,
) -> Result<Json<OperationAnswer>, ApiError> {
    let OperationRequest { id, wait } = request;
    let regions = regions(&admin).await?;
    let id: ConsistencyToken = match id {
        Some(id) => id.parse().map_err(|_| {
            ApiError::bad_request("invalid operation ID: expected an ID of the form w1-...")
        })?,
        None => regions.id().await?,
    };
    let Some(asked) = wait else {
        return Ok(Json(OperationAnswer::new(regions.status(&id).await?, None)));
    };
    let _place = admit(&admin, &asked, &extra_time).await?;
    answer(as_asked(regions.wait_for(&id, asked.stage), &asked)).await.map(Json)
}

/// Query parameters that override the default health thresholds.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RulesQuery {
    success_rate: Option<f64>,
    pending: Option<u64>,
    latency_ms: Option<u64>,
}

pub(super) async fn stats(
    State(admin): State<Admin>,
    query: Result<Query<RulesQuery>, QueryRejection>,
) -> Result<Json<OperationsDocument>, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let mut rules = HealthRules::default();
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
