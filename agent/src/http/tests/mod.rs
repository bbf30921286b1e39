//! Tests of responses, errors and limits over real connections.

mod access;
mod bodies;
mod client_caches;
mod loop_failure;
mod sessions;
mod watch;

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::{Value, json};
use weft::{Key, Mesh};

use super::limits::{HEAD_BYTES_MAX, INVALIDATE_KEYS_MAX, URI_BYTES_MAX, WATCHES_MAX};
use super::*;

/// A generous timeout that turns a hang into a test failure.
const TIMEOUT: Duration = Duration::from_secs(20);

/// An admin interface for a single-peer mesh, running on its own thread.
struct Server {
    addr: SocketAddr,
    mesh: Mesh,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    fn start() -> Self {
        Self::start_with(None)
    }

    fn start_with(token: Option<BearerToken>) -> Self {
        let (sender, started) = mpsc::sync_channel(1);
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("build runtime").block_on(async move {
                let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
                let builder =
                    Mesh::builder("test").name("solo").bind(any_port).key(Key::from_bytes([5; 32]));
                let mesh = builder.start().await.expect("start mesh");
                let listeners = Listeners::open(any_port).await.expect("bind");
                let addr = listeners.addr().expect("local address");
                let namespaces =
                    Namespaces::open(&mesh, &[NamespaceSpec::raw("carts")], 1 << 20, None);
                namespaces.wait_synchronised().await;
                sender.send((addr, mesh.clone())).expect("the test is waiting for the address");
                let admin = Admin::new(mesh.clone(), namespaces, token);
                let router = router(admin.clone());
                let until_left = async {
                    let _ = stopped.await;
                    mesh.leave().await;
                    // Streams write their last line before the connections are closed.
                    let ended = tokio::time::timeout(TIMEOUT, admin.drain());
                    ended.await.expect("watch streams should end");
                };
                tokio::select! {
                    () = serve(listeners, router) => {}
                    () = until_left => {}
                }
            });
        });
        let (addr, mesh) = started.recv_timeout(TIMEOUT).expect("the server should start");
        Self { addr, mesh, stop: Some(stop), thread: Some(thread) }
    }

    fn leave(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
    }

    /// Connects over the Unix socket, as a trusted user.
    fn connect(&self) -> UnixStream {
        let stream = weft_test_support::admin_socket::connect(self.addr).expect("connect");
        stream.set_read_timeout(Some(TIMEOUT)).expect("set read timeout");
        stream
    }

    /// Sends `request` verbatim, and returns the status code and body.
    fn send_raw(&self, request: &str) -> (u16, String) {
        exchange(self.connect(), request)
    }

    fn request(&self, line: &str, headers: &str, body: &str) -> (u16, String) {
        self.send_raw(&self.format_request(line, headers, body))
    }

    /// Formats an HTTP request.
    fn format_request(&self, line: &str, headers: &str, body: &str) -> String {
        let (addr, length) = (self.addr, body.len());
        format!(
            "{line} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\nContent-Length: {length}\r\n\
             {headers}\r\n{body}"
        )
    }

    fn get(&self, path: &str) -> (u16, Value) {
        let (status, body) = self.request(&format!("GET {path}"), "", "");
        (status, serde_json::from_str(&body).unwrap_or(Value::String(body)))
    }

    fn invalidate(&self, body: &Value) -> (u16, Value) {
        let headers = "Content-Type: application/json\r\n";
        let (status, body) = self.request("POST /v1/invalidate", headers, &body.to_string());
        (status, serde_json::from_str(&body).unwrap_or(Value::String(body)))
    }

    fn watch(&self, query: &str) -> Lines {
        self.open_stream(&format!("/v1/watch{query}"))
    }

    /// Opens a stream and skips the response head.
    fn open_stream(&self, path: &str) -> Lines {
        let mut stream = self.connect();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", self.addr).expect("send");
        let mut lines = Lines(BufReader::new(stream));
        while !lines.read_line().trim().is_empty() {}
        lines
    }
}

/// Sends `request` verbatim on `stream`, and returns the status code and body.
fn exchange(mut stream: impl Read + Write, request: &str) -> (u16, String) {
    // The server may reset the connection after rejecting a request. Use whatever arrived first.
    let _ = stream.write_all(request.as_bytes());
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response);
    let status = response.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    (status, body.to_owned())
}

impl Drop for Server {
    fn drop(&mut self) {
        self.leave();
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// Reads the lines of a watch stream, skipping the framing of the chunked encoding.
struct Lines(BufReader<UnixStream>);

impl Lines {
    fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a line should arrive before the timeout");
        line
    }

    fn next(&mut self) -> Value {
        loop {
            let line = self.read_line();
            assert!(!line.is_empty(), "unexpected end of stream");
            if line.starts_with('{') {
                return serde_json::from_str(&line).expect("valid JSON");
            }
        }
    }
}

#[test]
fn status_and_members_are_versioned() {
    let server = Server::start();
    let (code, status) = server.get("/v1/status");
    assert_eq!((code, &status["schema"], &status["name"]), (200, &json!(1), &json!("solo")));
    assert_eq!(status["ready"], json!(true));
    let (code, members) = server.get("/v1/members");
    assert_eq!((code, &members["schema"]), (200, &json!(1)));
    assert_eq!(members["members"][0]["name"], json!("solo"));
    assert_eq!(members["members"][0]["state"], json!("alive"));
    assert_eq!(members["members"][0]["self"], json!(true));
}

#[test]
fn health_checks_and_metrics_report_ready_peer() {
    let server = Server::start();
    let (code, live) = server.get("/livez");
    assert_eq!((code, &live["ok"]), (200, &json!(true)));
    let (code, ready) = server.get("/readyz");
    assert_eq!((code, &ready["ok"]), (200, &json!(true)));
    assert_eq!(ready["gates"][0]["name"], json!("joined"));
    let (code, text) = server.request("GET /metrics", "", "");
    assert_eq!(code, 200);
    assert!(text.contains("\nweft_ready 1\n"), "{text}");
    assert!(text.contains("# TYPE process_cpu_seconds_total counter"), "{text}");
}

#[test]
fn invalidate_request_is_published_or_rejected_as_a_whole() {
    let server = Server::start();
    let keys = json!({"namespace": "users", "keys": ["a", "b"], "keys_hex": ["00ff"]});
    assert_eq!(server.invalidate(&keys), (200, json!({"schema": 1, "published": 3})));

    let all = json!({"namespace": "users", "all": true});
    assert_eq!(server.invalidate(&all), (200, json!({"schema": 1, "published": 1})));

    let broad = json!({"namespace": "users", "tags": ["staff"], "prefixes": ["a/", "b/"],
        "patterns": ["c/*/d"], "reason": "roles were changed"});
    assert_eq!(server.invalidate(&broad), (200, json!({"schema": 1, "published": 4})));

    let acked =
        json!({"namespace": "users", "keys": ["a"], "acked": 0, "priority": "high", "soft": true});
    let (code, response) = server.invalidate(&acked);
    assert_eq!((code, &response["acks"]["enough"]), (200, &json!(true)), "{response}");
    let (boot, seq) = (&response["acks"]["boot"], &response["acks"]["seq"]);
    let (code, state) = server.get(&format!("/v1/acks?boot={boot}&seq={seq}"));
    assert_eq!((code, &state["enough"], &state["seq"]), (200, &json!(true), seq), "{state}");
    assert_eq!(server.get("/v1/acks?boot=1&seq=1").0, 503, "unknown generation");
    assert_eq!(server.get("/v1/acks?boot=1").0, 400);

    let head = |server: &Server| server.get("/v1/status").1["head"].clone();
    let before = head(&server);
    let long = "x".repeat(weft_proto::limits::KEY_BYTES_MAX + 1);
    let many = vec!["x"; INVALIDATE_KEYS_MAX + 1];
    for (body, expected) in [
        (json!({"namespace": "users", "keys": []}), "no keys"),
        (json!({"namespace": "users", "keys": ["a"], "all": true}), "cannot be combined"),
        (json!({"namespace": "", "all": true}), "not valid"),
        (json!({"namespace": "", "keys": ["a"]}), "not valid"),
        (json!({"namespace": "users", "keys": ["a", long]}), "the limit is 65536"),
        (json!({"namespace": "users", "keys": many}), "at most 10000"),
        (json!({"namespace": "users", "keys_hex": ["0"]}), "keys_hex"),
        (json!({"namespace": "users", "tags": ["a"], "all": true}), "cannot be combined"),
        (json!({"namespace": "users", "keys": ["a"], "tags": [""]}), "1 to 256"),
        (json!({"namespace": "users", "keys": ["a"], "patterns": ["*"]}), "must begin with"),
        (json!({"namespace": "users", "keys": ["a"], "reason": long}), "the limit is 128"),
        (json!({"namespace": "users", "keys": ["a"], "zones": 1}), "require acked"),
        (json!({"namespace": "users", "keys": ["a"], "only_peers": ["b"]}), "no known peer"),
        (json!({"namespace": "users", "tags": ["a"], "cascade": true}), "cascade"),
        (json!({"namespace": "users", "keys": ["a"], "acked": 0, "timeout_ms": 0}), "zero"),
        (json!({"namespace": "users", "keys": ["a"], "acked": 0, "timeout_ms": 9_999}), "3000"),
    ] {
        let (code, response) = server.invalidate(&body);
        assert_eq!(code, 400, "{response}");
        assert!(
            response["error"].as_str().is_some_and(|text| text.contains(expected)),
            "{response}"
        );
    }
    let (code, response) = server.invalidate(&json!({"namespace": "n", "keys": ["a"], "tag": 1}));
    assert_eq!(code, 422, "{response}");
    assert_eq!(head(&server), before, "rejected requests must publish nothing");
}

#[test]
fn invalidate_publishes_although_its_wait_cannot_be_satisfied() {
    let server = Server::start();
    let mut watch = server.watch("?namespace=users");
    assert_eq!(watch.next()["type"], "hello");
    let send = |tag: &str, mut request: Value| {
        request["namespace"] = json!("users");
        request["tags"] = json!([tag, tag]);
        server.invalidate(&request)
    };
    for (request, status, expected) in [
        (json!({"acked": 1}), 503, "not enough live peers to acknowledge: 1 required, 0 live"),
        (json!({"acked": 0, "zones": 1}), 503, "not enough zones"),
        (json!({"wait": {"stage": "applied"}}), 400, "no other region is known"),
    ] {
        for invalid in [json!({"quorum": 0}), json!({"timeout_ms": 0})] {
            let mut wait = invalid;
            wait["stage"] = json!("applied");
            let (code, response) = send("invalid", json!({"wait": wait}));
            assert_eq!((code, &response["published"]), (400, &Value::Null), "{response}");
        }
        let (code, response) = send(expected, request);
        assert_eq!((code, &response["published"]), (status, &json!(2)), "{response}");
        assert!(response["error"].as_str().unwrap().contains(expected), "{response}");
        assert_eq!([&watch.next()["key"], &watch.next()["key"]], [expected; 2]);
    }
}

#[test]
fn longest_key_fits_in_body_when_fully_escaped() {
    let server = Server::start();
    let key = "\u{1}".repeat(weft_proto::limits::KEY_BYTES_MAX);
    let (code, response) = server.invalidate(&json!({"namespace": "users", "keys": [key]}));
    assert_eq!((code, response), (200, json!({"schema": 1, "published": 1})));
}

#[test]
fn error_responses_are_json() {
    let server = Server::start();
    for (line, expected) in [
        ("GET /nothing", 404),
        ("DELETE /v1/status", 405),
        ("POST /v1/invalidate", 415),
        ("POST /v1/forget", 415),
        ("POST /v1/keys/add", 415),
        ("POST /v1/keys/use", 415),
        ("GET /v1/watch?namespace=a%20b", 400),
        ("GET /v1/watch?unknown=1", 400),
        ("GET /v1/watch?key=a&key_hex=00", 400),
        ("GET /v1/watch?prefix=a&pattern=b", 400),
        ("GET /v1/watch?pattern=*", 400),
        ("GET /v1/watch?after=then", 400),
    ] {
        let (code, body) = server.request(line, "", "");
        let body: Value = serde_json::from_str(&body).unwrap_or_else(|_| panic!("{line}: {body}"));
        assert_eq!(code, expected, "{line}");
        let message = body["error"].as_str().unwrap_or_else(|| panic!("{line}: {body}"));
        assert_eq!(
            code == 415,
            message.contains("Content-Type: application/json"),
            "{line}: {message}"
        );
    }
}

#[test]
fn foreign_host_and_origin_are_rejected() {
    let server = Server::start();
    let with_host = |host: &str, extra_headers: &str| {
        server
            .send_raw(&format!(
                "GET /v1/status HTTP/1.1\r\n{host}Connection: close\r\n{extra_headers}\r\n"
            ))
            .0
    };
    assert_eq!(with_host("Host: localhost\r\n", ""), 200);
    assert_eq!(with_host("Host: evil.example\r\n", ""), 403);
    assert_eq!(with_host("", ""), 400);
    assert_eq!(with_host("Host: localhost\r\nHost: evil.example\r\n", ""), 400);
    assert_eq!(with_host("Host: localhost\r\n", "Origin: http://evil.example\r\n"), 403);
    assert_eq!(with_host("Host: localhost\r\n", "Origin: http://localhost\r\n"), 200);
}

#[test]
fn oversized_requests_are_rejected() {
    let server = Server::start();
    let uri = format!("GET /v1/watch?key={}", "x".repeat(URI_BYTES_MAX));
    assert_eq!(server.request(&uri, "", "").0, 414);
    let header = format!("X-Long: {}\r\n", "x".repeat(HEAD_BYTES_MAX));
    assert_eq!(server.request("GET /livez", &header, "").0, 431);
    let many: String = (0..100).map(|i| format!("X-{i}: 1\r\n")).collect();
    assert_eq!(server.request("GET /livez", &many, "").0, 431);
    let body = json!({"namespace": "n", "keys": ["x".repeat(BODY_BYTES_MAX)]});
    assert_eq!(server.invalidate(&body).0, 413);
}

#[test]
fn status_succeeds_at_watch_stream_limit() {
    let server = Server::start();
    let mut open: Vec<Lines> = (0..WATCHES_MAX).map(|_| server.watch("")).collect();
    let (code, response) = server.get("/v1/watch");
    assert_eq!(code, 503, "{response}");
    assert_eq!(server.get("/v1/status").0, 200);
    let (_, metrics) = server.request("GET /metrics", "", "");
    assert!(metrics.contains(&format!("\nweft_watchers {WATCHES_MAX}\n")), "{metrics}");
    assert_eq!(open[0].next()["type"], json!("hello"));
}

#[test]
fn keys_are_listed_added_used_and_dropped_by_id() {
    let server = Server::start();
    let json = "Content-Type: application/json\r\n";
    let id = |byte| Key::from_bytes([byte; 32]).id().to_string();
    let keys = |response: (u16, String)| {
        assert_eq!(response.0, 200, "{response:?}");
        serde_json::from_str::<Value>(&response.1).expect("JSON")["keys"].clone()
    };
    assert_eq!(keys(server.request("GET /v1/keys", "", "")), json!([id(5)]));
    let new = "06".repeat(32);
    let add = format!("{{\"key\":\"{new}\"}}");
    assert_eq!(keys(server.request("POST /v1/keys/add", json, &add)), json!([id(5), id(6)]));
    assert_eq!(server.request("POST /v1/keys/add", json, &add).0, 409, "twice");
    let name = |byte| format!("{{\"id\":\"{}\"}}", id(byte));
    assert_eq!(server.request("POST /v1/keys/drop", json, &name(5)).0, 409, "in use");
    assert_eq!(keys(server.request("POST /v1/keys/use", json, &name(6))), json!([id(6), id(5)]));
    assert_eq!(keys(server.request("POST /v1/keys/drop", json, &name(5))), json!([id(6)]));
    assert_eq!(server.request("POST /v1/keys/use", json, &name(5)).0, 409, "unknown");
    // Error responses must never echo a key.
    let secret = "07".repeat(33);
    for body in [format!("{{\"key\":\"{secret}\"}}"), format!("[\"{secret}\"]"), secret.clone()] {
        let (status, message) = server.request("POST /v1/keys/add", json, &body);
        assert!((400..500).contains(&status) && !message.contains("0707"), "{status} {message}");
    }
}
