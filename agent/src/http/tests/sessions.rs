//! Tests of what a dashboard session may do, and of the limits on viewers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::super::guard::Access;
use super::super::limits::{
    CONNECTIONS_MAX, PUBLIC_BODY_BYTES_MAX, SESSION_REQUESTS_MAX, VIEWER_STREAMS_MAX,
};
use super::super::routes::table;
use super::super::*;
use super::Server;

const JSON: &str = "Content-Type: application/json\r\n";
const TOKEN: &str = "a-token-of-20-characters";

/// The routes to which a session may `POST`. Add one only if it reads no values and changes neither
/// data nor configuration.
const HARMLESS_POSTS: [&str; 4] = ["/v1/sessions", "/v1/doctor", "/v1/fleet/canary", "/v1/trace"];
/// The paths that a session may `GET`, which must not reveal values.
const HARMLESS_GETS: [&str; 13] = [
    "/v1/openapi.json",
    "/livez",
    "/readyz",
    "/health",
    "/metrics",
    "/v1/status",
    "/v1/members",
    "/v1/keys",
    "/v1/strong/status",
    "/v1/fleet",
    "/v1/fleet/links",
    "/v1/fleet/invalidated",
    "/v1/audit",
];

fn field(body: &str, name: &str) -> String {
    let document: Value = serde_json::from_str(body).expect("valid JSON");
    document[name].as_str().unwrap_or_else(|| panic!("no {name} in {body}")).to_owned()
}

impl Server {
    fn with_token() -> Self {
        Self::start_with(Some(BearerToken::new(TOKEN).expect("valid token")))
    }

    /// Opens a session and returns its `Authorization` header.
    fn sign_in(&self) -> String {
        let code = field(&self.request("POST /v1/sessions/codes", "", "").1, "code");
        let (_, body) =
            self.request_tcp("POST /v1/sessions", JSON, &json!({"code": code}).to_string());
        format!("Authorization: Bearer {}\r\n", field(&body, "token"))
    }

    /// Sends a request head over TCP, and returns the first status code and the open connection.
    fn begin(&self, line: &str, headers: &str) -> (u16, TcpStream) {
        let mut stream = self.connect_tcp();
        write!(stream, "{line} HTTP/1.1\r\nHost: {}\r\n{headers}\r\n", self.addr).expect("send");
        let mut status = String::new();
        BufReader::new(&stream).read_line(&mut status).expect("a status line");
        (status.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status"), stream)
    }
}

#[test]
fn session_cannot_change_anything_or_read_values_on_any_route() {
    for server in [Server::start(), Server::with_token()] {
        let session = server.sign_in();
        for (path, access, _) in table() {
            for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"] {
                let is_harmless = match method {
                    "GET" | "HEAD" => HARMLESS_GETS.contains(&path),
                    "POST" => HARMLESS_POSTS.contains(&path),
                    _ => false,
                };
                if is_harmless {
                    continue;
                }
                let line = format!("{method} {path}");
                let (code, _) = server.request_tcp(&line, &format!("{JSON}{session}"), "{}");
                // A route that is open to sessions may have no handler for this method.
                assert!(matches!(code, 403 | 405), "{line} ({access:?}) gave a session {code}");
            }
        }
        assert_eq!(server.get("/v1/status").1["head"], json!(0));
    }
}

#[test]
fn viewer_routes_need_a_session_even_without_a_token() {
    let server = Server::start();
    let is_for_viewers = |access| matches!(access, Access::Viewer | Access::ViewerGet);
    for (path, ..) in table().filter(|(_, access, _)| is_for_viewers(*access)) {
        for method in ["GET", "POST"] {
            let (code, body) = server.request_tcp(&format!("{method} {path}"), JSON, "{}");
            assert!(code == 401 && body.contains("weft dashboard"), "{method} {path}: {body}");
        }
    }
}

#[test]
fn session_reads_peer_state_if_a_token_is_configured() {
    let server = Server::with_token();
    let session = server.sign_in();
    for path in ["/v1/status", "/v1/members", "/v1/fleet"] {
        assert_eq!(server.request_tcp(&format!("GET {path}"), &session, "").0, 200, "{path}");
    }
    let foreign = Server::with_token().sign_in();
    assert_eq!(server.request_tcp("GET /v1/status", &foreign, "").0, 401);
}

#[test]
fn code_needs_an_operator_and_works_once() {
    let server = Server::start();
    assert_eq!(server.request_tcp("POST /v1/sessions/codes", JSON, "{}").0, 401);
    let code = field(&server.request("POST /v1/sessions/codes", JSON, "{}").1, "code");
    let open = |code: &str| {
        server.request_tcp("POST /v1/sessions", JSON, &json!({"code": code}).to_string()).0
    };
    let long = "0".repeat(PUBLIC_BODY_BYTES_MAX);
    assert_eq!([open(""), open(&long), open(&code), open(&code)], [401, 413, 200, 401]);
}

#[test]
fn operator_is_served_when_viewers_reach_their_limits() {
    const STREAM: &str = "Accept: text/event-stream\r\n";
    let server = Server::start();
    let session = server.sign_in();
    let mut open = Vec::new();
    for headers in [STREAM.to_owned(), format!("{STREAM}{session}")] {
        for _ in 0..VIEWER_STREAMS_MAX {
            let (code, stream) = server.begin("GET /v1/fleet", &headers);
            assert_eq!(code, 200);
            open.push(stream);
        }
        assert_eq!(server.begin("GET /v1/fleet", &headers).0, 503);
    }
    // The server sends 100 once the handler waits for the body, which never arrives.
    let stalled = format!("{JSON}Content-Length: 9\r\nExpect: 100-continue\r\n");
    for _ in VIEWER_STREAMS_MAX..SESSION_REQUESTS_MAX {
        let (code, stream) = server.begin("POST /v1/sessions", &format!("{stalled}{session}"));
        assert_eq!(code, 100);
        open.push(stream);
    }
    assert_eq!(server.request_tcp("GET /v1/status", &session, "").0, 503);
    let mut operator = server.connect();
    write!(operator, "GET /v1/fleet HTTP/1.1\r\nHost: localhost\r\n{STREAM}\r\n").unwrap();
    assert_eq!(BufReader::new(&operator).lines().next().unwrap().unwrap(), "HTTP/1.1 200 OK");

    open.extend((0..CONNECTIONS_MAX).map(|_| server.begin("POST /v1/sessions", &stalled).1));
    assert_eq!(server.invalidate(&json!({"namespace": "users", "keys": ["1"]})).0, 200);
    assert_eq!(server.request_tcp("GET /livez", "", "").0, 200);
}

#[test]
fn cross_site_requests_reach_the_page_but_no_api_route() {
    let server = Server::start();
    let site = |site: &str| format!("Sec-Fetch-Site: {site}\r\n");
    for (path, ..) in table() {
        assert_eq!(
            server.request(&format!("GET {path}"), &site("cross-site"), "").0,
            403,
            "{path}"
        );
    }
    assert_eq!(server.request_tcp("GET /", &site("cross-site"), "").0, 200);
    for allowed in ["same-origin", "none"] {
        assert_eq!(server.request_tcp("GET /v1/status", &site(allowed), "").0, 200);
    }
}
