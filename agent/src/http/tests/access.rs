//! Tests that unauthenticated clients have limited access and cannot lock out other clients.

use std::io::Write as _;
use std::net::TcpStream;

use serde_json::{Value, json};

use super::super::limits::CONNECTIONS_MAX;
use super::super::*;
use super::{PATIENCE, Server, exchange};

impl Server {
    /// Connects over TCP, where clients are not trusted.
    fn connect_tcp(&self) -> TcpStream {
        let stream = TcpStream::connect(self.addr).expect("connect");
        stream.set_read_timeout(Some(PATIENCE)).expect("set read timeout");
        stream
    }

    fn over_tcp(&self, line: &str, headers: &str, body: &str) -> (u16, String) {
        exchange(self.connect_tcp(), &self.text(line, headers, body))
    }
}

const JSON: &str = "Content-Type: application/json\r\n";
const CHANGES: [(&str, &str); 10] = [
    ("/v1/invalidate", r#"{"namespace": "users", "keys": ["1"]}"#),
    ("/v1/forget", r#"{"peer": "a"}"#),
    ("/v1/regions/pause", r#"{"region": "us", "paused": true}"#),
    ("/v1/regions/resync", r#"{"region": "us"}"#),
    ("/v1/operations", "{}"),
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
fn without_a_token_strangers_see_the_state_and_change_nothing() {
    let server = Server::start();
    for path in ["/livez", "/readyz", "/metrics", "/v1/status", "/v1/members", "/v1/keys"] {
        assert_eq!(server.over_tcp(&format!("GET {path}"), "", "").0, 200, "{path}");
    }
    let keys = server.get("/v1/keys");
    for (path, body) in CHANGES {
        let (code, answer) = server.over_tcp(&format!("POST {path}"), JSON, body);
        assert_eq!(code, 401, "{path}: {answer}");
        let way = format!("--abstract-unix-socket weft/{} http://localhost{path}", server.addr);
        assert!(answer.contains("token") && answer.contains(&way), "{path}: {answer}");
    }
    for (path, code) in [("/v1/watch", 401), ("/v1/status/", 404), ("/v1/invalidate", 401)] {
        assert_eq!(server.over_tcp(&format!("GET {path}"), "", "").0, code, "{path}");
    }
    assert_eq!(server.get("/v1/keys"), keys);
    assert_eq!(server.get("/v1/status").1["head"], json!(0));
}

#[test]
fn with_a_token_only_health_is_told_without_it() {
    let token = "a-token-of-20-characters";
    let server = Server::start_with(Some(BearerToken::new(token).expect("valid token")));
    for path in ["/v1/status", "/v1/members", "/v1/watch", "/v1/keys", "/metrics"] {
        assert_eq!(server.over_tcp(&format!("GET {path}"), "", "").0, 401, "{path}");
    }
    assert_eq!(server.over_tcp("GET /nowhere", "", "").0, 404);
    let wrong = "Authorization: Bearer a-token-of-20-characterS\r\n";
    let (code, answer) = server.over_tcp("GET /v1/status", wrong, "");
    assert!(code == 401 && answer.contains("does not match"), "{answer}");
    let right = format!("Authorization: Bearer {token}\r\n");
    assert_eq!(server.over_tcp("GET /v1/status", &right, "").0, 200);
    let (path, body) = CHANGES[0];
    assert_eq!(server.over_tcp(&format!("POST {path}"), &format!("{JSON}{right}"), body).0, 200);
    assert_eq!(server.over_tcp("GET /livez", "", "").0, 200);
    assert_eq!(server.get("/v1/status").0, 200, "the agent's own user needs no token");
}

#[test]
fn a_full_house_shuts_nobody_out() {
    let server = Server::start();
    let mut watcher = server.watch("");
    let half = |_| {
        let mut stream = server.connect_tcp();
        write!(stream, "GET /v1/status HTTP/1.1\r\nHost: {}\r\n", server.addr).expect("send");
        stream
    };
    let held: Vec<TcpStream> = (0..CONNECTIONS_MAX * 2).map(half).collect();
    for _ in 0..20 {
        assert_eq!(server.over_tcp("GET /livez", "", "").0, 200);
    }
    assert_eq!(server.get("/v1/status").0, 200);
    assert_eq!(watcher.next()["type"], json!("hello"));
    server.invalidate(&json!({"namespace": "users", "keys": ["1"]}));
    assert_eq!(watcher.next()["type"], json!("applied"), "authenticated stream must stay open");
    drop(held);
}

#[test]
fn addresses_that_are_no_text_are_refused_everywhere() {
    let server = Server::start();
    for line in ["GET /v1/watch?key=%ff", "GET /v1/status?%ff", "GET /livez?a=%c3", "GET /%80"] {
        let (code, body) = server.over_tcp(line, "", "");
        let body: Value = serde_json::from_str(&body).expect("valid JSON");
        assert_eq!(code, 400, "{line}: {body}");
        assert!(body["error"].as_str().is_some_and(|text| text.contains("key_hex")), "{body}");
    }
}
