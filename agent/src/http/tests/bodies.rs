//! Tests of request bodies and request timeouts, in virtual time and without sockets.

use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::middleware::from_fn;
use axum::routing::post;
use axum::{Extension, Router};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use tokio::time::{Instant, sleep};

use super::super::guard::{Access, ExtraTime, Guard};
use super::super::limits::REQUEST_TIMEOUT;
use super::super::routes::operations::reserve_wait;
use super::super::serve::Connection;
use super::super::stream::{ChunkBody, ChunkSource};
use super::*;

async fn admin() -> Admin {
    let mesh = Mesh::standalone("test").start().await.expect("a standalone mesh starts");
    let namespaces = Namespaces::open(&mesh, &[], 0, None);
    Admin::new(mesh, namespaces, None)
}

/// Posts `body` as a trusted user, and returns the status and the response body.
async fn send(router: &Router, path: &str, body: impl Into<Body>) -> (u16, String) {
    let request = Request::post(path)
        .header("host", "localhost")
        .header("content-type", "application/json")
        .extension(Connection::new(true, None))
        .body(body.into());
    let response = TowerToHyperService::new(router.clone()).call(request.unwrap()).await.unwrap();
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
    (status, String::from_utf8(body.into()).unwrap())
}

/// Returns the routes of this build that take a JSON body.
fn paths_with_a_body() -> Vec<String> {
    let document: Value = serde_json::from_str(include_str!("../../../openapi.json")).unwrap();
    let paths = document["paths"].as_object().unwrap();
    let with_body = paths.iter().filter(|(_, methods)| methods["post"]["requestBody"].is_object());
    let mut paths = Vec::from_iter(with_body.map(|(path, _)| path.clone()));
    paths.retain(|path| cfg!(feature = "strong") || !path.starts_with("/v1/strong/"));
    assert!(paths.iter().any(|path| path == "/v1/invalidate"), "{paths:?}");
    paths
}

/// A body that never arrives.
struct Stalled;

impl ChunkSource for Stalled {
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        std::future::pending().await
    }
}

/// A body without a length or an end.
struct Endless;

impl ChunkSource for Endless {
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        Some(vec![b' '; 64 * 1024])
    }
}

#[tokio::test]
async fn json_body_in_any_text_encoding_is_decoded_on_every_route() {
    let router = router(admin().await);
    // Each of these is rejected, with a message that shows that the body was parsed.
    let text = "{\r\n\"cl\u{e9}\": 1\r\n}\r\n";
    let with_bom = format!("\u{feff}{text}");
    for path in &paths_with_a_body() {
        let expected = send(&router, path, text).await;
        assert_eq!(expected.0, 422, "{path}: {expected:?}");
        let utf16_le = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let utf16_be = with_bom.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for body in [with_bom.clone().into_bytes(), utf16_le, utf16_be] {
            assert_eq!(send(&router, path, body).await, expected, "{path}");
        }
        let (status, error) = send(&router, path, &b"{\"cl\xe9\": 1}"[..]).await;
        assert!(status == 400 && error.contains("UTF-8"), "{path}: {error}");
    }
}

#[tokio::test]
async fn json_body_without_an_end_is_rejected_with_the_limit() {
    let body = Body::new(ChunkBody::new(Endless));
    let (status, error) = send(&router(admin().await), "/v1/invalidate", body).await;
    assert!(status == 413 && error.contains("4194304 bytes"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn request_timeout_without_a_wait_is_ten_seconds() {
    let router = router(admin().await);
    for path in ["/v1/invalidate", "/v1/operations", "/v1/lease"] {
        let start = Instant::now();
        let (status, _) = send(&router, path, Body::new(ChunkBody::new(Stalled))).await;
        assert_eq!((status, start.elapsed()), (408, REQUEST_TIMEOUT), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn request_timeout_is_extended_by_the_requested_wait() {
    let admin = admin().await;
    let handler = move |Extension(extra): Extension<ExtraTime>, seconds: String| async move {
        let wait = serde_json::from_value(json!({"stage": "sent", "timeout_ms": 20_000})).unwrap();
        let _slot = reserve_wait(&admin, &wait, &extra).await.unwrap();
        sleep(Duration::from_secs(seconds.parse().unwrap())).await;
    };
    let guard = Guard::new(None, Vec::new());
    let guard = from_fn(move |request, next| {
        std::sync::Arc::clone(&guard).handle(Access::Authenticated, request, next)
    });
    let router = Router::new().route("/", post(handler)).route_layer(guard);
    assert_eq!(send(&router, "/", "29").await.0, 200);
    let (status, error) = send(&router, "/", "31").await;
    assert!(status == 408 && error.contains("after 30s"), "{error}");
}
