//! `/v1/sinks/*`: lists, retries and skips the keys that a sink has set aside, and dismisses its gaps.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use tokio::time::{Instant, sleep};
use weft::text::excerpt;

use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::state::{Admin, RunningSink};
use crate::http::types::{SCHEMA, SetAsideDocument, SinkRequest, SinkResponse, SkipRequest};

/// A sink starts about two seconds after its agent is ready. Clients wait for five by default.
const START_TIMEOUT: Duration = Duration::from_secs(3);
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns a sink once it is a candidate. Until then, it knows neither its keys nor its gaps.
async fn find<'a>(admin: &'a Admin, name: &str) -> Result<&'a dyn RunningSink, ApiError> {
    let sink = admin.sinks.iter().find(|sink| sink.status().name == name);
    let sink = sink.ok_or_else(|| {
        let problem = format!(
            "this agent has no sink {}; check the name, or use one of its candidates",
            excerpt(name)
        );
        ApiError::new(StatusCode::NOT_FOUND, problem)
    })?;
    let deadline = Instant::now() + START_TIMEOUT;
    while sink.status().elected.is_none() {
        if Instant::now() >= deadline {
            return Err(ApiError::unavailable(
                "the sink is not running on this agent; retry once it is ready, or use another candidate",
            ));
        }
        sleep(START_POLL_INTERVAL).await;
    }
    Ok(&**sink)
}

pub(super) async fn list(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<SinkRequest>,
) -> Result<Json<SetAsideDocument>, ApiError> {
    Ok(Json(SetAsideDocument {
        schema: SCHEMA,
        keys: find(&admin, &request.sink).await?.set_aside(),
    }))
}

pub(super) async fn retry(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<SinkRequest>,
) -> Result<Json<SinkResponse>, ApiError> {
    let sink = find(&admin, &request.sink).await?;
    let count = sink.set_aside().len();
    sink.retry();
    Ok(Json(SinkResponse { schema: SCHEMA, count }))
}

pub(super) async fn dismiss(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<SinkRequest>,
) -> Result<Json<SinkResponse>, ApiError> {
    #[cfg(feature = "brokers")]
    if let Some(roster) = &admin.sink_roster {
        let failed =
            |error| ApiError::unavailable(format!("cannot retire the sink: {error}; retry"));
        let count = roster.retire(&request.sink).await.map_err(failed)?;
        if count > 0 {
            tracing::info!(sink = request.sink, "sink retired by an operator");
            return Ok(Json(SinkResponse { schema: SCHEMA, count }));
        }
    }
    let count = find(&admin, &request.sink).await?.dismiss();
    tracing::info!(sink = request.sink, count, "findings dismissed by an operator");
    Ok(Json(SinkResponse { schema: SCHEMA, count }))
}

pub(super) async fn skip(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<SkipRequest>,
) -> Result<Json<SinkResponse>, ApiError> {
    let (sink, SkipRequest { keys, mut keys_hex, all, .. }) =
        (find(&admin, &request.sink).await?, request);
    if all != (keys.is_empty() && keys_hex.is_empty()) {
        return Err(ApiError::bad_request("give either keys and keys_hex, or all"));
    }
    if all {
        keys_hex = sink.set_aside().into_iter().map(|key| key.key_hex).collect();
    }
    let binary: Result<Vec<_>, _> = keys_hex.iter().map(hex::decode).collect();
    let binary = binary
        .map_err(|_| ApiError::bad_request("keys_hex must contain pairs of hexadecimal digits"))?;
    let keys = keys.into_iter().map(String::into_bytes).chain(binary);
    let count = keys.filter(|key| sink.skip(key)).count();
    tracing::info!(sink = sink.status().name, count, "keys skipped by an operator");
    Ok(Json(SinkResponse { schema: SCHEMA, count }))
}
