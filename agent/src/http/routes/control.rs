//! Routes that control the agent process: leave, reload and the log level.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};

use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::guard::ExtraTime;
use crate::http::state::{Admin, Control, ReloadError};
use crate::http::types::{
    EmptyRequest, LeaveResponse, LogLevelRequest, LogLevelResponse, ReloadResponse, SCHEMA,
};

/// A shutdown can take almost the whole request timeout, so its request gets this margin.
const LEAVE_MARGIN: Duration = Duration::from_secs(5);

const LOG_REMEDY: &str = "change the filter of the service's `tracing` subscriber";

/// Handles `POST /v1/leave`.
pub(super) async fn leave(
    State(admin): State<Admin>,
    Extension(extra_time): Extension<ExtraTime>,
    JsonBody(EmptyRequest {}): JsonBody<EmptyRequest>,
) -> Result<Json<LeaveResponse>, ApiError> {
    let control = control(&admin, "stop the service, which should call `Mesh::leave`")?;
    extra_time.extend(LEAVE_MARGIN);
    Ok(Json(control.leave().await))
}

/// Handles `POST /v1/reload`.
pub(super) async fn reload(
    State(admin): State<Admin>,
    JsonBody(EmptyRequest {}): JsonBody<EmptyRequest>,
) -> Result<Json<ReloadResponse>, ApiError> {
    let control = control(&admin, "change the configuration of the service")?;
    control.reload().await.map(Json).map_err(|error| match error {
        ReloadError::Invalid(problem) => ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, problem),
        ReloadError::Stalled => ApiError::unavailable(error.to_string()),
    })
}

/// Handles `GET /v1/log-level`.
pub(super) async fn log_level(
    State(admin): State<Admin>,
) -> Result<Json<LogLevelResponse>, ApiError> {
    let filter = control(&admin, LOG_REMEDY)?.log_filter();
    Ok(Json(LogLevelResponse { schema: SCHEMA, filter }))
}

/// Handles `POST /v1/log-level`.
pub(super) async fn set_log_level(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<LogLevelRequest>,
) -> Result<Json<LogLevelResponse>, ApiError> {
    let control = control(&admin, LOG_REMEDY)?;
    control.set_log_filter(&request.filter).map_err(ApiError::bad_request)?;
    Ok(Json(LogLevelResponse { schema: SCHEMA, filter: control.log_filter() }))
}

fn control<'a>(admin: &'a Admin, remedy: &str) -> Result<&'a dyn Control, ApiError> {
    admin.control.as_deref().ok_or_else(|| {
        let message = format!("this peer is embedded in a service, not an agent: {remedy}");
        ApiError::new(StatusCode::CONFLICT, message)
    })
}
