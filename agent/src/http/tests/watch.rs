//! Tests of watch streams over NDJSON, server-sent events and WebSocket, and of resuming by cursor.

use std::io::Read as _;

use super::*;

/// The sample handshake of RFC 6455. `ACCEPTED` is the expected `Sec-WebSocket-Accept` value.
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const ACCEPTED: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

impl Server {
    /// Opens a watch stream with extra headers, and returns it with the response head.
    fn watch_with_headers(&self, headers: &str) -> (Lines, String) {
        let mut stream = self.connect();
        write!(stream, "GET /v1/watch HTTP/1.1\r\nHost: {}\r\n{headers}\r\n", self.addr)
            .expect("send");
        let (mut lines, mut head) = (Lines(BufReader::new(stream)), String::new());
        while !head.ends_with("\r\n\r\n") {
            head += &lines.read_line();
        }
        (lines, head)
    }

    fn invalidate_users(&self, keys: &[&str]) {
        let (code, _) = self.invalidate(&json!({"namespace": "users", "keys": keys}));
        assert_eq!(code, 200);
    }
}

impl Lines {
    /// Skips to the next line that starts with `prefix`, and returns the rest of it.
    pub(super) fn next_with_prefix(&mut self, prefix: &str) -> String {
        loop {
            let line = self.read_line();
            assert!(!line.is_empty(), "unexpected end of stream");
            if let Some(rest) = line.strip_prefix(prefix) {
                return rest.trim_end().to_owned();
            }
        }
    }

    /// Reads the next WebSocket message, which must be a single unmasked frame.
    fn message(&mut self) -> Value {
        let mut head = [0; 2];
        self.0.read_exact(&mut head).expect("read frame header");
        assert_eq!(head[0], 0x81, "expected a final text frame");
        let mut len = u16::from(head[1]);
        if len == 126 {
            let mut extended_len = [0; 2];
            self.0.read_exact(&mut extended_len).expect("read extended length");
            len = u16::from_be_bytes(extended_len);
        }
        let mut text = vec![0; len.into()];
        self.0.read_exact(&mut text).expect("read payload");
        serde_json::from_slice(&text).expect("valid JSON")
    }
}

#[test]
fn watch_streams_hello_applied_and_end_events() {
    let mut server = Server::start();
    let mut all = server.watch("");
    let mut users = server.watch("?namespace=users");
    let hello = all.next();
    assert_eq!((&hello["type"], &hello["schema"]), (&json!("hello"), &json!(1)));
    assert_eq!(hello["peer"], json!("solo"));
    assert_eq!(users.next()["type"], json!("hello"));
    server.invalidate(&json!({"namespace": "other", "keys": ["1"]}));
    server.invalidate_users(&["2"]);
    let first = all.next();
    assert_eq!((&first["type"], &first["namespace"]), (&json!("applied"), &json!("other")));
    assert_eq!((&first["local"], &first["seq"]), (&json!(true), &json!(1)));
    assert_eq!(all.next()["namespace"], json!("users"));
    assert_eq!(users.next()["namespace"], json!("users"));
    server.leave();
    assert_eq!(users.next()["type"], json!("end"));
}

#[test]
fn watch_streams_leases_and_messages() {
    let server = Server::start();
    let mut lines = server.watch("?namespace=users");
    assert_eq!(lines.next()["type"], json!("hello"));
    let post = |path: &str, body: Value| {
        let headers = "Content-Type: application/json\r\n";
        server.request(&format!("POST {path}"), headers, &body.to_string()).0
    };
    let message = json!({"namespace": "users", "key": "42", "message": "moved"});
    assert_eq!(post("/v1/publish", message), 200);
    let event = lines.next();
    assert_eq!((&event["kind"], &event["key"]), (&json!("message"), &json!("42")));
    assert_eq!(event["message"], json!("moved"));
    for lifetime in [30_000, 0] {
        let lease = json!({"namespace": "users", "name": "login", "lifetime_ms": lifetime});
        assert_eq!(post("/v1/lease", lease), 200);
        assert_eq!(lines.next()["kind"], json!("lease"));
    }
    let month = Duration::from_secs(31 * 24 * 3_600).as_millis();
    for (path, body) in [
        ("/v1/lease", json!({"namespace": "users", "name": "", "lifetime_ms": 1})),
        ("/v1/lease", json!({"namespace": "users", "name": "login", "lifetime_ms": month})),
        ("/v1/publish", json!({"namespace": "users", "key": "42"})),
        ("/v1/publish", json!({"namespace": "users", "key": "42", "message_hex": "4"})),
        ("/v1/publish", json!({"namespace": "a b", "key": "42", "message": "moved"})),
    ] {
        assert_eq!(post(path, body.clone()), 400, "{path} {body}");
    }
}

#[test]
fn watch_resumes_from_cursor_without_gaps_or_duplicates() {
    let server = Server::start();
    let mut lines = server.watch("");
    let hello = lines.next()["cursor"].as_str().expect("event has a cursor").to_owned();
    server.invalidate_users(&["1"]);
    let first = lines.next()["cursor"].as_str().expect("event has a cursor").to_owned();
    drop(lines);
    server.invalidate_users(&["2", "3"]);
    for (cursor, next) in [(&*first, 2), (&hello, 1), ("0", 1)] {
        let mut lines = server.watch(&format!("?after={cursor}"));
        assert_eq!(lines.next()["type"], json!("hello"));
        for seq in next..=3 {
            assert_eq!(lines.next()["seq"], json!(seq), "after {cursor}");
        }
    }
    let (code, metrics) = server.request("GET /metrics", "", "");
    assert!(code == 200 && metrics.contains("\nweft_watch_records_missing_total 0\n"), "{metrics}");
}

#[test]
fn server_sent_events_resume_from_last_event_id() {
    let server = Server::start();
    let accept = "Accept: text/event-stream\r\n";
    let (mut events, head) = server.watch_with_headers(accept);
    assert!(head.contains("text/event-stream"), "{head}");
    assert!(events.next_with_prefix("data: ").contains("hello"));
    events.next_with_prefix("id: ");
    server.invalidate_users(&["1"]);
    assert!(events.next_with_prefix("data: ").contains("\"seq\":1,"));
    let id = events.next_with_prefix("id: ");
    drop(events);
    server.invalidate_users(&["2"]);
    let (mut events, _) = server.watch_with_headers(&format!("{accept}Last-Event-ID: {id}\r\n"));
    assert!(events.next_with_prefix("data: ").contains("hello"));
    assert!(events.next_with_prefix("data: ").contains("\"seq\":2,"));
}

#[test]
fn websocket_sends_one_message_per_event() {
    let mut server = Server::start();
    let (mut socket, head) = server.watch_with_headers(UPGRADE);
    assert!(head.starts_with("HTTP/1.1 101 ") && head.contains(ACCEPTED), "{head}");
    assert_eq!(socket.message()["type"], json!("hello"));
    server.invalidate_users(&["1", "2"]);
    assert_eq!([socket.message(), socket.message()].map(|event| event["seq"].clone()), [1, 2]);
    server.leave();
    assert_eq!(socket.message()["type"], json!("end"));

    let server = Server::start();
    for headers in [
        "Connection: Upgrade\r\nUpgrade: websocket\r\n",
        &UPGRADE.replace("Connection: Upgrade\r\n", ""),
        &UPGRADE.replace("Version: 13", "Version: 8"),
    ] {
        let (_, head) = server.watch_with_headers(headers);
        assert!(head.starts_with("HTTP/1.1 400 "), "{head}");
    }
}

#[test]
fn browser_events_carry_a_token_that_reads_accept() {
    let server = Server::start();
    assert_eq!(server.get("/v1/events").0, 400);
    assert_eq!(server.get("/v1/events?namespace=a%20b").0, 400);
    let mut lines = server.open_stream("/v1/events?namespace=users");
    let mut next = || serde_json::from_str::<Value>(&lines.next_with_prefix("data: ")).unwrap();
    assert_eq!([&next()["type"], &next()["type"]], ["reset", "ping"]);
    server.invalidate(&json!({"namespace": "users", "keys": ["1"], "full_keys": true}));
    let event = next();
    assert_eq!(event["keys"], json!(["1"]));
    server.invalidate_users(&["2"]);
    assert_eq!(next()["keys"], json!(["2"]), "the stream has requested the keys");
    server.invalidate(&json!({"namespace": "users", "prefixes": ["3"]}));
    assert_eq!(next()["type"], "reset");

    let unreachable = format!("w1-{}", "1".repeat(48));
    for (token, code) in [(event["token"].as_str().unwrap(), 200), ("x", 400), (&unreachable, 503)]
    {
        let (status, body) =
            server.get(&format!("/v1/values?namespace=carts&key=1&at_least={token}"));
        assert_eq!(status, code, "{body}");
    }
}
