//! Signing in to the dashboard of an agent, of a service that mounts the routes, and of the demo.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};

use axum::Router;
use axum::routing::get;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use weft::Mesh;
use weft_agent::admin::{self, AdminInterface, Auth};
use weft_test_support::wait_until;

use super::{peer, start};
use crate::agents::{Agent, is_running, signal};
use crate::support::{TIMEOUT, WEFT, loopback_agent, weft};

const TOKEN: &str = "a-token-of-20-characters";

struct Reply {
    status: u16,
    head: String,
    body: String,
}

impl Reply {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("{}{}", self.head, self.body))
    }
}

/// Sends a request over TCP. `Host` is the address unless `headers` start with another.
fn send(addr: SocketAddr, line: &str, headers: &str, body: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(addr).expect("connect");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set a timeout");
    let host =
        if headers.starts_with("Host:") { String::new() } else { format!("Host: {addr}\r\n") };
    let request = format!(
        "{line} HTTP/1.0\r\n{host}{headers}Content-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).expect("send");
    BufReader::new(stream)
}

fn request(addr: SocketAddr, line: &str, headers: &str, body: &str) -> Reply {
    let mut response = String::new();
    send(addr, line, headers, body).read_to_string(&mut response).expect("receive");
    let (head, body) = response.split_once("\r\n\r\n").expect("an HTTP response");
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
    Reply { status, head: head.to_owned(), body: body.to_owned() }
}

/// Opens the fleet's event stream and waits for its first event.
fn open_stream(addr: SocketAddr, prefix: &str, headers: &str) -> BufReader<TcpStream> {
    let headers = format!("{headers}Accept: text/event-stream\r\n");
    let mut stream = send(addr, &format!("GET {prefix}/v1/fleet"), &headers, "");
    assert!((&mut stream).lines().any(|line| line.expect("receive").starts_with("data:")));
    stream
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

/// Exchanges the code in a link as the page does, and returns the session's header.
fn sign_in(addr: SocketAddr, prefix: &str, url: &str) -> String {
    let (_, code) = url.trim().split_once("#code=").expect("a code in the link");
    let body = json!({"code": code}).to_string();
    let session = request(addr, &format!("POST {prefix}/v1/sessions"), "", &body).json();
    bearer(session["token"].as_str().unwrap_or_else(|| panic!("{session}")))
}

fn weft_with_token(args: &[&str]) -> Output {
    Command::new(WEFT).env_clear().env("WEFT_HTTP_TOKEN", TOKEN).args(args).output().expect("run")
}

fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("valid UTF-8")
}

#[test]
fn dashboard_command_signs_in_by_socket_or_token() {
    let token = [("WEFT_HTTP_TOKEN".to_owned(), TOKEN.to_owned())];
    let agent = Agent::start(loopback_agent("a").env(token));
    let (addr, base) = (agent.http(), format!("http://{}", agent.http()));
    let by_socket = stdout(weft(&["dashboard", "--agent", &base]));
    let by_token = stdout(weft_with_token(&["dashboard", "--agent", &base, "-o", "json"]));
    let by_token: Value = serde_json::from_str(&by_token).unwrap();
    assert_eq!(by_token["expires_in_ms"], 60_000);

    assert_eq!(request(addr, "GET /v1/fleet", "", "").status, 401);
    let streams = [by_socket.as_str(), by_token["url"].as_str().unwrap()].map(|url| {
        assert!(url.starts_with(&format!("{base}/#code=")) && !url.contains(TOKEN), "{url}");
        let session = sign_in(addr, "", url);
        assert_eq!(request(addr, "GET /v1/watch", &session, "").status, 403);
        open_stream(addr, "", &session)
    });
    assert!(agent.terminate(TIMEOUT).success(), "open streams must not block the shutdown");
    drop(streams);
}

#[test]
fn dashboard_files_have_security_headers_and_are_not_cached() {
    let agent = Agent::start(loopback_agent("a"));
    for (path, kind) in [("/", "text/html; charset=utf-8"), ("/icon.svg", "image/svg+xml")] {
        let Reply { status, head, .. } = request(agent.http(), &format!("GET {path}"), "", "");
        assert_eq!(status, 200);
        for header in [
            &format!("content-type: {kind}"),
            "x-content-type-options: nosniff",
            "cache-control: no-store",
            "content-security-policy: default-src 'self'; frame-ancestors 'none'; \
             require-trusted-types-for 'script'",
        ] {
            assert!(head.lines().any(|line| line == header), "{header} is not in {head}");
        }
    }
}

#[test]
fn http_origin_admits_a_tls_proxy() {
    let proxied = "Host: weft.example\r\nOrigin: https://weft.example\r\n";
    let agent = Agent::start(loopback_agent("a").with("--http-origin", "https://weft.example/"));
    let runtime = Runtime::new().unwrap();
    let embedded = runtime.block_on(async {
        let mesh = start(peer("shop", "web")).await;
        let admin = AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), None).await.unwrap();
        let addr = admin.addr();
        tokio::spawn(admin.allow_origin("https://weft.example").unwrap().serve());
        addr
    });
    for addr in [agent.http(), embedded] {
        for line in ["GET /", "GET /v1/status"] {
            assert_eq!(request(addr, line, proxied, "").status, 200);
            let other = request(addr, line, &proxied.replace("weft.", "other."), "");
            assert!(other.status == 403 && other.body.contains("--http-origin"), "{}", other.body);
        }
    }
    let invalid = weft(&["config", "print", "--http-origin", "weft.example"]);
    assert!(String::from_utf8_lossy(&invalid.stderr).contains("is not an origin"), "{invalid:?}");
}

/// An axum server that shuts down gracefully once its peer has left.
struct Service {
    addr: SocketAddr,
    mesh: Mesh,
    server: tokio::task::JoinHandle<std::io::Result<()>>,
    runtime: Runtime,
}

impl Service {
    fn start(mount: impl FnOnce(Router, &Mesh) -> Router) -> Self {
        let runtime = Runtime::new().expect("build a runtime");
        let mesh = runtime.block_on(start(peer("shop", "web")));
        let app = Router::new().route("/cart", get(async || "cart")).fallback(async || "shop");
        let app = mount(app, &mesh);
        let listener =
            runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("bind");
        let (addr, handle) = (listener.local_addr().expect("an address"), mesh.clone());
        let server = runtime.spawn(async move {
            let left = async move { handle.closed().await };
            axum::serve(listener, app).with_graceful_shutdown(left).await
        });
        Self { addr, mesh, server, runtime }
    }
}

#[test]
fn service_mounts_the_admin_routes_in_one_line() {
    type Mount = fn(Router, Router) -> Router;
    let mounts: [(&str, Mount); 3] = [
        ("/weft", |app, weft| app.nest("/weft", weft)),
        ("/admin/weft", |app, weft| app.nest_service("/admin/weft", weft)),
        ("", |app, weft| app.merge(weft)),
    ];
    for (prefix, mount) in mounts {
        let auth = Auth::token(TOKEN).unwrap();
        let service = Service::start(|app, mesh| mount(app, admin::router(mesh, auth)));
        let (addr, base) = (service.addr, format!("http://{}{prefix}", service.addr));
        let get = |path: &str, headers| request(addr, &format!("GET {prefix}{path}"), headers, "");
        assert_eq!(request(addr, "GET /cart", "", "").body, "cart");
        assert_eq!(request(addr, "GET /other", "", "").body, "shop");
        assert_eq!([get("/livez", "").status, get("/v1/status", "").status], [200, 401]);
        assert!(!weft(&["status", "--agent", &base]).status.success(), "no local user is trusted");

        for command in ["status", "members", "top"] {
            assert!(stdout(weft_with_token(&[command, "--agent", &base])).contains("web"));
        }
        stdout(weft_with_token(&[
            "invalidate",
            "-n",
            "users",
            "1",
            "--agent",
            &format!("{base}/"),
        ]));

        let doctor = stdout(weft_with_token(&["doctor", "--agent", &base, "-o", "json"]));
        assert_eq!(serde_json::from_str::<Value>(&doctor).unwrap()["ok"], true, "{doctor}");

        let url = stdout(weft_with_token(&["dashboard", "--agent", &base]));
        let page = url.strip_prefix(&base).and_then(|rest| rest.split('#').next()).unwrap();
        assert!(get(page, "").body.contains("<html"), "{url}");
        let session = sign_in(addr, prefix, &url);
        assert_eq!(get("/v1/status", &session).json()["name"], "web");
        assert_eq!(get("/v1/watch", &session).status, 403);

        let streams = [&session, &bearer(TOKEN)].map(|headers| open_stream(addr, prefix, headers));
        service.runtime.block_on(async {
            service.mesh.leave().await;
            let stopped = tokio::time::timeout(TIMEOUT, service.server).await;
            stopped.expect("open streams must not block the shutdown").unwrap().unwrap();
        });
        drop(streams);
    }
}

#[test]
fn mounted_dashboard_redirects_to_a_url_under_its_prefix() {
    let service = Service::start(|app, mesh| {
        let weft = || admin::router(mesh, Auth::anonymous());
        app.nest("/a", weft()).nest("/b/", weft()).nest_service("/c/d", weft())
    });
    for path in ["/a", "/b/", "/c/d", "/c/d/"] {
        let Reply { status, head, .. } = request(service.addr, &format!("GET {path}"), "", "");
        let page = format!("{}/index.html", path.trim_end_matches('/'));
        assert!(status == 307 && head.contains(&format!("location: {page}\r")), "{path}: {head}");
        assert!(request(service.addr, &format!("GET {page}"), "", "").body.contains("<html"));
    }
}

#[test]
fn anonymous_router_is_read_only_and_accepts_only_listed_host_names() {
    let auth = Auth::anonymous().allow_origin("http://shop:8080").unwrap();
    let service = Service::start(|app, mesh| app.nest("/weft", admin::router(mesh, auth)));
    let status = |line, headers| request(service.addr, line, headers, "{}").status;
    assert_eq!(status("GET /weft/v1/status", "Host: shop:8080\r\n"), 200);
    assert_eq!(status("GET /weft/v1/status", "Host: other:8080\r\n"), 403);
    assert_eq!(status("GET /cart", "Host: other:8080\r\n"), 200, "the service is not guarded");
    for line in ["POST /weft/v1/invalidate", "POST /weft/v1/sessions/codes", "GET /weft/v1/watch"] {
        assert_eq!(status(line, ""), 401, "{line}");
    }
    assert!(Auth::token("short").is_err() && Auth::anonymous().allow_origin("shop").is_err());
}

/// A running `weft demo --dashboard` of three peers, which is killed on drop.
struct Demo {
    child: Child,
    events: Receiver<Value>,
    /// The demo's `TMPDIR`.
    temp: tempfile::TempDir,
}

impl Demo {
    fn start(kill_every: &str) -> Self {
        let temp = tempfile::tempdir().expect("a directory");
        let mut child = Command::new(WEFT)
            .args(["demo", "--dashboard", "--peers=3", "--rate=20", "-o", "json"])
            .args(["--kill-every", kill_every])
            .env("TMPDIR", temp.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("start the demo");
        let lines = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        let (sender, events) = sync_channel(1_024);
        std::thread::spawn(move || {
            let mut events = lines.map_while(|line| serde_json::from_str(&line.ok()?).ok());
            events.try_for_each(|event| sender.send(event))
        });
        Self { child, events, temp }
    }

    fn has_files(&self) -> bool {
        self.temp.path().read_dir().expect("list the directory").next().is_some()
    }

    fn next(&self, kind: &str) -> Value {
        let event = self.events.recv_timeout(TIMEOUT).expect("an event");
        assert_eq!(event["event"], kind, "{event}");
        event
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn demo_dashboard_shows_a_killed_peer_recover_and_leaves_no_process() {
    let mut demo = Demo::start("6");
    let ready = demo.next("ready");
    let base = ready["agent"].as_str().unwrap();
    let addr = base.trim_start_matches("http://").parse().unwrap();
    let session = sign_in(addr, "", ready["url"].as_str().unwrap());
    sign_in(addr, "", &stdout(weft(&["dashboard", "--agent", base])));
    let victim = || {
        let members = request(addr, "GET /v1/members", &session, "").json();
        members["members"].as_array()?.iter().find(|member| member["name"] == "peer-2").cloned()
    };
    let before = victim().unwrap();
    assert_eq!(before["zone"], "zone-b");
    wait_until("the fleet reports its caches", TIMEOUT, || {
        let fleet = request(addr, "GET /v1/fleet", &session, "").body;
        ["users", "products", "carts"].iter().all(|name| fleet.contains(name))
    });

    let killed = demo.next("killed");
    assert!(killed["peer"] == "peer-2" && !is_running(&killed["pid"]), "{killed}");
    let restarted = demo.next("restarted");
    wait_until("the peer returns as a new generation", TIMEOUT, || {
        victim().is_some_and(|now| now["state"] == "alive" && now["boot"] != before["boot"])
    });

    signal(&demo.child, libc::SIGINT);
    wait_until("the demo exits", TIMEOUT, || demo.child.try_wait().unwrap().is_some());
    assert!(demo.child.wait().unwrap().success());
    let mut pids = ready["pids"].as_array().unwrap().clone();
    pids.extend(demo.events.iter().chain([restarted]).map(|event| event["pid"].clone()));
    assert!(!pids.iter().any(is_running), "{pids:?}");
    assert!(!demo.has_files());
}

#[test]
fn demo_dashboard_has_readable_keys_busy_services_and_a_second_region() {
    let demo = Demo::start("0");
    let ready = demo.next("ready");
    let addr = ready["agent"].as_str().unwrap().trim_start_matches("http://").parse().unwrap();
    let session = sign_in(addr, "", ready["url"].as_str().unwrap());
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    wait_until("every service has traffic", 2 * TIMEOUT, || {
        let fleet = request(addr, "GET /v1/fleet", &session, "").json();
        let peers = list(&fleet["peers"]);
        let busy = |service: &str, figure: &str| {
            let roles = peers.iter().flat_map(|peer| list(&peer["figures"]["roles"]));
            let roles = roles.filter(|role| role["service"] == service);
            roles.filter(|role| role["figures"][figure].as_u64() > Some(0)).count()
        };
        let link = &fleet["regions"][0];
        busy("redis", "hits") == 3
            && busy("raft", "keys") == if cfg!(feature = "strong") { 3 } else { 0 }
            && ["sent", "received"].into_iter().all(|figure| link[figure].as_u64() > Some(0))
            && fleet["health"] == "healthy"
    });
    wait_until("a sample has the key of a cart", TIMEOUT, || {
        let rows = list(&request(addr, "GET /v1/fleet/invalidated", &session, "").json()["keys"]);
        assert!(rows.iter().all(|row| row["key"].is_string()), "{rows:?}");
        rows.iter().any(|row| row["key"].as_str().unwrap().starts_with("cart:"))
    });
    let client = redis::Client::open(ready["redis"].as_str().unwrap()).unwrap();
    assert!(super::resp::run::<u64>(&mut client.get_connection().unwrap(), "DBSIZE") > 0);
}

#[test]
fn demo_dashboard_peers_exit_when_the_demo_is_killed() {
    let mut demo = Demo::start("0");
    let pids = demo.next("ready")["pids"].as_array().unwrap().clone();
    assert!(pids.len() == 2 && pids.iter().all(is_running), "{pids:?}");
    assert!(demo.has_files());
    demo.child.kill().unwrap();
    wait_until("the peers exit", TIMEOUT, || !pids.iter().any(is_running));
    assert!(!demo.has_files());
}
