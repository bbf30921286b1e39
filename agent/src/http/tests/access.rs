//! Tests that unauthenticated clients have limited access and cannot lock out other clients.

use std::io::Write as _;
use std::net::TcpStream;

use serde_json::{Value, json};

use super::super::limits::CONNECTIONS_MAX;
use super::super::*;
use super::{Server, TIMEOUT, exchange};

impl Server {
    /// Connects over TCP, where clients are not trusted.
    pub(super) fn connect_tcp(&self) -> TcpStream {
        let stream = TcpStream::connect(self.addr).expect("connect");
        stream.set_read_timeout(Some(TIMEOUT)).expect("set read timeout");
        stream
    }

    pub(super) fn request_tcp(&self, line: &str, headers: &str, body: &str) -> (u16, String) {
        exchange(self.connect_tcp(), &self.format_request(line, headers, body))
    }
}

const JSON: &str = "Content-Type: application/json\r\n";
const WRITE_REQUESTS: [(&str, &str); 16] = [
    ("/v1/invalidate", r#"{"namespace": "users", "keys": ["1"]}"#),
    ("/v1/forget", r#"{"peer": "a"}"#),
    ("/v1/regions/pause", r#"{"region": "us", "paused": true}"#),
    ("/v1/regions/resync", r#"{"region": "us"}"#),
    ("/v1/operations", "{}"),
    ("/v1/sinks/list", r#"{"sink": "cdn"}"#),
    ("/v1/sinks/retry", r#"{"sink": "cdn"}"#),
    ("/v1/sinks/skip", r#"{"sink": "cdn", "all": true}"#),
    ("/v1/leave", "{}"),
    ("/v1/reload", "{}"),
    ("/v1/log-level", r#"{"filter": "debug"}"#),
    ("/v1/lease", r#"{"namespace": "users", "name": "a", "lifetime_ms": 9}"#),
    ("/v1/publish", r#"{"namespace": "users", "key": "1", "message": "hi"}"#),
    (
        "/v1/keys/add",
        r#"{"key": "0606060606060606060606060606060606060606060606060606060606060606"}"#,
    ),
    ("/v1/keys/use", r#"{"id": "00000000"}"#),
    ("/v1/keys/drop", r#"{"id": "00000000"}"#),
];

#[test]
fn unauthenticated_client_is_read_only_if_no_token_is_configured() {
    let server = Server::start();
    for path in
        ["/livez", "/readyz", "/health", "/metrics", "/v1/status", "/v1/members", "/v1/keys"]
    {
        assert_eq!(server.request_tcp(&format!("GET {path}"), "", "").0, 200, "{path}");
    }
    let keys = server.get("/v1/keys");
    let option = if cfg!(all(target_os = "linux", not(feature = "portable"))) {
        "--abstract-unix-socket weft".to_owned()
    } else {
        format!("--unix-socket /tmp/weft-{}", rustix::process::geteuid().as_raw())
    };
    for (path, body) in WRITE_REQUESTS {
        let (code, response) = server.request_tcp(&format!("POST {path}"), JSON, body);
        assert_eq!(code, 401, "{path}: {response}");
        let hint = format!("{option}/{} http://localhost{path}", server.addr);
        assert!(response.contains("token") && response.contains(&hint), "{path}: {response}");
    }
    for (path, code) in [("/v1/watch", 401), ("/v1/status/", 404), ("/v1/invalidate", 401)] {
        assert_eq!(server.request_tcp(&format!("GET {path}"), "", "").0, code, "{path}");
    }
    assert_eq!(server.get("/v1/keys"), keys);
    assert_eq!(server.get("/v1/status").1["head"], json!(0));
}

#[test]
fn only_health_checks_are_public_if_a_token_is_configured() {
    let token = "a-token-of-20-characters";
    let server = Server::start_with(Some(BearerToken::new(token).expect("valid token")));
    let streams = ["/v1/watch", "/v1/events", "/v1/caches/events"];
    for path in ["/v1/status", "/v1/members", "/v1/keys", "/metrics"].into_iter().chain(streams) {
        assert_eq!(server.request_tcp(&format!("GET {path}"), "", "").0, 401, "{path}");
    }
    assert_eq!(server.request_tcp("GET /nowhere", "", "").0, 404);
    let wrong = "Authorization: Bearer a-token-of-20-characterS\r\n";
    let (code, response) = server.request_tcp("GET /v1/status", wrong, "");
    assert!(code == 401 && response.contains("does not match"), "{response}");
    let right = format!("Authorization: Bearer {token}\r\n");
    assert_eq!(server.request_tcp("GET /v1/status", &right, "").0, 200);
    let (path, body) = WRITE_REQUESTS[0];
    assert_eq!(server.request_tcp(&format!("POST {path}"), &format!("{JSON}{right}"), body).0, 200);
    assert_eq!(server.request_tcp("GET /livez", "", "").0, 200);
    assert_eq!(server.get("/v1/status").0, 200, "the agent's own user needs no token");
}

#[test]
fn health_check_succeeds_at_connection_limit() {
    let server = Server::start();
    let mut watcher = server.watch("");
    let send_partial_request = |_| {
        let mut stream = server.connect_tcp();
        write!(stream, "GET /v1/status HTTP/1.1\r\nHost: {}\r\n", server.addr).expect("send");
        stream
    };
    let stalled: Vec<TcpStream> = (0..CONNECTIONS_MAX * 2).map(send_partial_request).collect();
    for _ in 0..20 {
        assert_eq!(server.request_tcp("GET /livez", "", "").0, 200);
    }
    assert_eq!(server.get("/v1/status").0, 200);
    assert_eq!(watcher.next()["type"], json!("hello"));
    server.invalidate(&json!({"namespace": "users", "keys": ["1"]}));
    assert_eq!(watcher.next()["type"], json!("applied"), "authenticated stream must stay open");
    drop(stalled);
}

#[test]
fn invalid_utf8_in_url_is_rejected_on_every_path() {
    let server = Server::start();
    for line in ["GET /v1/watch?key=%ff", "GET /v1/status?%ff", "GET /livez?a=%c3", "GET /%80"] {
        let (code, body) = server.request_tcp(line, "", "");
        let body: Value = serde_json::from_str(&body).expect("valid JSON");
        assert_eq!(code, 400, "{line}: {body}");
        assert!(body["error"].as_str().is_some_and(|text| text.contains("key_hex")), "{body}");
    }
}
