//! The dashboard's sign-in: `POST /v1/sessions/codes` and `POST /v1/sessions`.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use tokio::time::Instant;

use crate::http::body::{SmallJsonBody, discard};
use crate::http::error::ApiError;
use crate::http::limits::{CODE_LIFETIME, SESSION_LIFETIME};
use crate::http::state::Admin;
use crate::http::types::{CodeResponse, SCHEMA, SessionRequest, SessionResponse};

/// Handles `POST /v1/sessions/codes`.
pub(super) async fn create_code(State(admin): State<Admin>, body: Body) -> Json<CodeResponse> {
    discard(body).await;
    let expires_in_ms = CODE_LIFETIME.as_secs() * 1_000;
    Json(CodeResponse { schema: SCHEMA, code: admin.create_sign_in_code(), expires_in_ms })
}

/// Handles `POST /v1/sessions`.
pub(super) async fn open(
    State(admin): State<Admin>,
    SmallJsonBody(request): SmallJsonBody<SessionRequest>,
) -> Result<Json<SessionResponse>, ApiError> {
    let token = admin.guard.sessions.open(&request.code, Instant::now()).ok_or_else(|| {
        ApiError::new(
            StatusCode::UNAUTHORIZED,
            "the sign-in code is unknown, used or expired; run `weft dashboard` for a new link",
        )
    })?;
    let expires_in_ms = SESSION_LIFETIME.as_secs() * 1_000;
    Ok(Json(SessionResponse { schema: SCHEMA, token, expires_in_ms }))
}
