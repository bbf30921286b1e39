//! `GET /health`: the verdict on this peer and its view of the mesh.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use weft::Health;
use weft::status::{Finding, Severity, code};

use crate::http::guard::AuthenticatedRequest;
use crate::http::limits::{HEALTH_AGE_MAX, LOOP_TIMEOUT};
use crate::http::state::Admin;
use crate::http::types::{SCHEMA, VerdictDocument};

/// Returns 200 if the peer is healthy or degraded, and 503 if it is unhealthy.
pub(super) async fn health(
    State(admin): State<Admin>,
    authenticated: Option<Extension<Arc<AuthenticatedRequest>>>,
) -> (StatusCode, Json<VerdictDocument>) {
    let responded = admin.refresh_if_older_than(HEALTH_AGE_MAX).await;
    let mut findings = admin.mesh.health().findings;
    // A stalled loop cannot report itself, and its last status may look healthy.
    if !responded && admin.mesh.is_running() {
        let message = format!("the mesh event loop did not respond within {LOOP_TIMEOUT:?}");
        let remedy = "check the host for CPU starvation, and restart the process if it persists";
        findings.insert(0, Finding::new(code::LOOP_STALLED, Severity::Critical, message, remedy));
    }
    let status = Health::of(&findings);
    let codes = findings.iter().map(|finding| finding.code.clone()).collect();
    // Findings name peers, addresses and paths, so they follow the access rule of the status.
    let findings = (authenticated.is_some() || !admin.guard.has_token()).then_some(findings);
    let code =
        if status == Health::Unhealthy { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    (code, Json(VerdictDocument { schema: SCHEMA, status, codes, findings }))
}
