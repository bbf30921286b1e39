//! Calls every operation on real meshes over loopback, and validates the responses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::json;
use tokio::runtime::Runtime;
use weft::status::Finding;
use weft::strong::raw::Request;
use weft::{Gateway, Key, Mesh, MeshBuilder, Stage};

use super::client::{Client, TIMEOUT, TOKEN, Validator};
use super::document::{access, document};
use super::operations::operations;
use crate::http::routes::table;
use crate::http::state::RunningSink;
use crate::http::types::{
    LeaveResponse, ReloadResponse, RespStatus, SCHEMA, SetAsideKey, SinkStatus,
};
use crate::http::{
    Admin, BearerToken, Conflicts, Control, Listeners, NamespaceSpec, Namespaces, ReloadError,
    router, serve,
};

const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Stands in for the agent's process and for a sink.
struct Stub;

impl Control for Stub {
    fn leave(&self) -> BoxFuture<'_, LeaveResponse> {
        let name = "a".to_owned();
        Box::pin(async { LeaveResponse { schema: SCHEMA, name, delivered: true, problem: None } })
    }

    fn reload(&self) -> BoxFuture<'_, Result<ReloadResponse, ReloadError>> {
        let (applied, restart_required, warnings) = (vec!["log".to_owned()], vec![], vec![]);
        let response = ReloadResponse { schema: SCHEMA, applied, restart_required, warnings };
        Box::pin(async { Ok(response) })
    }

    fn log_filter(&self) -> String {
        "info".to_owned()
    }

    fn set_log_filter(&self, _: &str) -> Result<(), String> {
        Ok(())
    }
}

impl RunningSink for Stub {
    fn status(&self) -> SinkStatus {
        SinkStatus {
            name: "cdn".to_owned(),
            elected: Some("a".to_owned()),
            ..SinkStatus::default()
        }
    }

    fn set_aside(&self) -> Vec<SetAsideKey> {
        let [kind, key, key_hex, reason] = ["key", "a", "61", "refused"].map(str::to_owned);
        vec![SetAsideKey { kind, key, key_hex, reason }]
    }

    fn retry(&self) {}

    fn dismiss(&self) -> usize {
        0
    }

    fn skip(&self, _: &[u8]) -> bool {
        true
    }
}

fn key(byte: u8) -> Key {
    Key::from_bytes([byte; 32])
}

fn peer(name: &str, region: &str) -> MeshBuilder {
    Mesh::builder("test").name(name).region(region).separate_regions().bind(ANY_PORT).key(key(5))
}

/// Starts a peer that serves the API.
async fn start_agent(peer: MeshBuilder) -> (Admin, SocketAddr) {
    let mesh = peer.start().await.expect("start mesh");
    let carts = NamespaceSpec { conflicts: Conflicts::Siblings, ..NamespaceSpec::raw("carts") };
    let namespaces = Namespaces::open(&mesh, &[carts], 1 << 20, None);
    namespaces.wait_synchronised().await;
    let mut admin = Admin::new(mesh, namespaces, Some(BearerToken::new(TOKEN).expect("a token")));
    admin.set_control(Arc::new(Stub));
    admin.set_resp(|| RespStatus { running: true, ..RespStatus::default() });
    admin.sinks = Arc::new([Box::new(Stub) as Box<dyn RunningSink>]);
    let listeners = Listeners::open(ANY_PORT).await.expect("bind");
    let addr = listeners.addr().expect("local address");
    tokio::spawn(serve(listeners, router(admin.clone())));
    (admin, addr)
}

/// Starts the voter `a` and the peer `b` in one region, linked to `c` in another. Returns the
/// API addresses of `a` and `c`, and the handles of `b` and `c`.
async fn start_regions(dir: &Path) -> (SocketAddr, SocketAddr, [Mesh; 2]) {
    let (a, a_addr) = start_agent(peer("a", "eu").voters(["a"]).strong_dir(dir)).await;
    let (c, c_addr) = start_agent(peer("c", "us")).await;
    let eu = Gateway::builder(a.mesh()).carry(["users"]).link("us", key(7)).listen(ANY_PORT);
    let eu = eu.start().await.expect("start gateway");
    let hub = eu.addr().expect("gateway address").to_string();
    let us = Gateway::builder(c.mesh()).carry(["users"]).link("eu", key(7)).dial("eu", &*hub);
    a.set_gateway(eu);
    c.set_gateway(us.start().await.expect("start gateway"));

    a.mesh().strong_client().call(Request::OpenSession, TIMEOUT).await.expect("form the group");
    let b = peer("b", "eu").seeds([a.mesh().status().addr.to_string()]);
    let b = b.start().await.expect("start mesh");
    a.mesh().wait_for(|status| status.members_alive == 2).await.expect("b should join");
    assert!(a.mesh().ready().await && b.ready().await);
    let regions = a.regions().await.expect("open regions");
    // A new gateway without seeds would delay `Applied` while it waits to be discovered.
    regions.wait(Stage::Imported).in_regions(["us"]).await.expect("the regions should link");
    (a_addr, c_addr, [b, c.mesh().clone()])
}

fn run<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, future).await }).expect("timed out")
}

#[test]
fn every_operation_returns_its_documented_response() {
    let (dir, runtime) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap());
    let (a, c, [_b, remote]) = run(&runtime, start_regions(dir.path()));

    // These requests depend on earlier responses. `c` is alone, so it can rotate keys at once.
    let mut client = Client::new(c);
    let id = |byte| json!({"id": key(byte).id().to_string()}).to_string();
    client.call("POST /v1/keys/add", &json!({"key": "06".repeat(32)}).to_string(), 200);
    client.call("POST /v1/keys/drop", &id(5), 409);
    client.call("POST /v1/keys/use", &id(6), 200);
    client.call("POST /v1/keys/drop", &id(5), 200);
    client.addr = a;
    let code = client.call("POST /v1/sessions/codes", "", 200);
    client.call("POST /v1/sessions", &json!({"code": code["code"]}).to_string(), 200);
    let trace = client.call("POST /v1/trace", r#"{"namespace": "users", "key": "42"}"#, 200);
    let invalidation = json!({
        "namespace": "users", "keys": ["42"], "acked": 1, "wait": {"stage": "imported"},
    });
    let acks = &client.call("POST /v1/invalidate", &invalidation.to_string(), 200)["acks"];
    client.call("GET /v1/acks", &format!("boot={}&seq={}", acks["boot"], acks["seq"]), 200);
    let trace = json!({"namespace": "users", "key": "42", "after": trace["cursor"]});
    client.call("POST /v1/trace", &trace.to_string(), 200);

    // All other operations must succeed with their examples, in the documented order.
    for operation in operations() {
        let route = format!("{} {}", operation.method, operation.path);
        if !client.succeeded.contains(&route) {
            let expected = if route == "POST /v1/audit" { 202 } else { 200 };
            client.call(&route, operation.example, expected);
        }
    }

    // These failures have the route's own body instead of the common one.
    let conflict = r#"{"namespace": "config", "when": [{"key": "mode", "revision": 0}]}"#;
    client.call("POST /v1/strong/txn", conflict, 409);
    run(&runtime, remote.leave());
    let wait = json!({"stage": "applied", "regions": ["us"], "timeout_ms": 1});
    client.call("POST /v1/invalidate", r#"{"namespace": "users", "all": true}"#, 200);
    let id = &client.call("POST /v1/operations", "{}", 200)["id"];
    client.call("POST /v1/operations", &json!({"id": id, "wait": wait}).to_string(), 504);

    let served = client.call("GET /v1/openapi.json", "", 200);
    assert!(served == document(&operations()), "run `scripts/docs.sh reference`");

    client.accept = "text/event-stream";
    client.call("GET /v1/watch", "", 200);
    client.call("GET /v1/fleet", "", 200);
}

#[test]
fn errors_match_the_document() {
    let runtime = Runtime::new().unwrap();
    let (admin, addr) = run(&runtime, start_agent(peer("a", "eu")));
    let mut client = Client::new(addr);
    let document = document(&operations());
    for operation in operations() {
        let route = format!("{} {}", operation.method, operation.path);
        let declared = &document["paths"][operation.path][operation.method.to_lowercase()];
        client.token = None;
        if access(&operation).0 != "Public" {
            client.call(&route, operation.example, 401);
        }
        client.token = Some(TOKEN);
        if declared["requestBody"].is_object() {
            client.call(&route, r#"{"unknown": 1}"#, 422);
        } else if declared["parameters"][0]["in"] == "query" {
            client.call(&route, "unknown=1", 400);
        }
    }
    client.call("GET /v1/values", "namespace=other&key=a", 404);
    client.call("GET /v1/acks", "boot=1&seq=1", 503);
    run(&runtime, admin.mesh().leave());
    client.call("GET /livez", "", 503);
}

#[test]
fn router_has_no_undocumented_route_or_method() {
    let runtime = Runtime::new().unwrap();
    let client = Client::new(run(&runtime, start_agent(peer("a", "eu"))).1);
    let operations = operations();
    for (path, ..) in table() {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"] {
            if !operations.iter().any(|it| (it.method, it.path) == (method, path)) {
                let status = client.send(method, path, "").status();
                assert_eq!(status, 405, "describe {method} {path} in operations.rs");
            }
        }
    }
}

#[test]
fn validator_rejects_undeclared_missing_and_mistyped_fields() {
    let mut validator = Validator::new(&document(&operations()));
    let schema = json!({"$ref": "#/components/schemas/VerdictDocument"});
    let valid =
        json!({"schema": 1, "status": "healthy", "codes": [], "findings": [Finding::default()]});
    assert_eq!(validator.check(&schema, &valid), Ok(()));

    let mut invalid = [valid.clone(), valid.clone(), valid.clone(), valid];
    invalid[0]["extra"] = json!(1);
    invalid[1]["findings"][0]["extra"] = json!(1);
    invalid[2]["findings"][0] = json!({});
    invalid[3]["schema"] = json!("1");
    for value in invalid {
        assert!(validator.check(&schema, &value).is_err(), "{value}");
    }
}
