//! Read-only routes: status, members and health checks.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use weft::status::code;

use crate::http::limits::{HEALTH_AGE_MAX, LOOP_TIMEOUT};
use crate::http::state::Admin;
use crate::http::types::{Broker, Gate, HealthDocument, Link, Members, SCHEMA, StatusDocument};

/// Handles `GET /v1/status`.
pub(super) async fn status(State(admin): State<Admin>) -> Json<StatusDocument> {
    admin.refresh().await;
    let gateway = admin.gateway_status();
    let links = gateway.regions.into_iter().map(Link::from).collect();
    let mut status = StatusDocument::new(admin.mesh.status(), admin.gates(), links);
    let mismatched = gateway.unlike.iter().map(|name| {
        format!(
            "gateway {name} forwards different namespaces than this peer; give all gateways of a \
             region the same `carry` setting"
        )
    });
    status.findings = admin.mesh.inspector().local().findings;
    let codes = [code::SNAPSHOT_FAILING, code::SINK_NO_CANDIDATE];
    let shown = status.findings.iter().filter(|it| codes.contains(&&*it.code));
    status.warnings.extend(mismatched.chain(shown.map(|it| it.message.clone())));
    let of_sources = status.findings.iter().filter(|it| it.code.starts_with("source_"));
    let of_sources = of_sources.map(ToString::to_string).filter(|it| !status.warnings.contains(it));
    status.warnings.extend(Vec::from_iter(of_sources));
    #[cfg(feature = "strong")]
    if let Some(problem) = admin.mesh.strong_metrics().and_then(|metrics| metrics.voter?.problem) {
        status.warnings.push(format!("this peer's voter: {problem}"));
    }
    status.snapshots = admin.namespaces.snapshots();
    status.gateway_broker = gateway.broker.map(Broker::from);
    status.sinks = admin.sinks();
    status.resp = admin.resp_status();
    Json(StatusDocument { gateway: admin.gateway_addr(), ..status })
}

/// Handles `GET /v1/members`.
pub(super) async fn members(State(admin): State<Admin>) -> Json<Members> {
    admin.refresh().await;
    Json(Members { broker: Broker::of(&admin.mesh), ..admin.mesh.members().into() })
}

/// Handles `GET /livez`: 200 if the mesh event loop responds, otherwise 503.
pub(super) async fn livez(State(admin): State<Admin>) -> (StatusCode, Json<HealthDocument>) {
    let responded = admin.refresh_if_older_than(HEALTH_AGE_MAX).await;
    let reason = if admin.mesh.is_running() {
        format!("the mesh event loop did not respond within {LOOP_TIMEOUT:?}")
    } else {
        "the mesh event loop has stopped".to_owned()
    };
    health_response(vec![Gate::new("loop", responded, &reason)], Vec::new())
}

/// Handles `GET /readyz`: 200 if every readiness check passes, otherwise 503.
pub(super) async fn readyz(State(admin): State<Admin>) -> (StatusCode, Json<HealthDocument>) {
    admin.refresh_if_older_than(HEALTH_AGE_MAX).await;
    let warnings = admin.mesh.status().isolated.into_iter().chain(admin.namespaces.warnings());
    health_response(admin.gates(), warnings.collect())
}

fn health_response(gates: Vec<Gate>, warnings: Vec<String>) -> (StatusCode, Json<HealthDocument>) {
    let ok = gates.iter().all(|gate| gate.open);
    let code = if ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(HealthDocument { schema: SCHEMA, ok, gates, warnings }))
}
