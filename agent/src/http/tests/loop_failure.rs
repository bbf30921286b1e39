//! Tests of health checks, status and metrics after the mesh event loop has failed.

use serde_json::json;

use super::{Server, TIMEOUT};

#[tokio::test]
async fn event_loop_failure_is_reported_immediately() {
    let server = Server::start();
    let cache = server.mesh.cache_builder::<u8>("users");
    let cache = cache.max_staleness(TIMEOUT * 100).build().expect("valid namespace");
    assert!(cache.reserve("1").fill(1));
    assert_eq!(cache.get("1"), Some(1));
    server.mesh.fail().await;
    assert_eq!(cache.get("1"), None, "reads must miss after the event loop fails");
    assert_eq!(server.get("/livez").0, 503);
    assert_eq!(server.get("/readyz").0, 503);
    let (code, health) = server.get("/health");
    assert_eq!((code, &health["findings"][0]["code"]), (503, &json!("loop_failed")));
    let (_, status) = server.get("/v1/status");
    assert_eq!(status["ready"], json!(false));
    assert!(status["warnings"][0].as_str().is_some_and(|text| text.contains("failed")), "{status}");
    let (_, metrics) = server.request("GET /metrics", "", "");
    assert!(metrics.contains("\nweft_mesh_running 0\n") && metrics.contains("\nweft_ready 0\n"));
    assert!(!server.mesh.status().joined && !server.mesh.status().running);
}
