//! Tests of `MemcachedSink` against memcached.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use weft_broker::sink::{DynSink, SinkRunner};
use weft_test_support::certificates::Certificates;
use weft_test_support::servers::Server;
use weft_test_support::{ports, wait_until_async};

use crate::direct::{
    HOSTILE_KEYS, PASSWORD, apply, assert_fails, assert_unavailable, deliver, keys, open,
    tls_options,
};
use crate::suite::{Fixture, NAMESPACE, TIMEOUT, invalidate, numbered, start_peer, suite, writer};

/// A plain connection, independent of the sink's.
struct Client(BufReader<TcpStream>);

impl Client {
    fn new(server: &Server) -> Self {
        Self(BufReader::new(TcpStream::connect(server.addr()).expect("the server runs")))
    }

    fn call(&mut self, command: &str) -> String {
        self.0.get_mut().write_all(format!("{command}\r\n").as_bytes()).expect("the server reads");
        let mut reply = String::new();
        self.0.read_line(&mut reply).expect("the server replies");
        reply.trim_end().to_owned()
    }

    fn put(&mut self, keys: &[impl AsRef<[u8]>]) {
        for key in keys {
            let (key, flag) = encode(key.as_ref());
            assert_eq!(self.call(&format!("ms {key} 1{flag}\r\n1")), "HD");
        }
    }

    fn has(&mut self, key: impl AsRef<[u8]>) -> bool {
        let (key, flag) = encode(key.as_ref());
        let reply = self.call(&format!("mg {key}{flag}"));
        assert!(reply == "HD" || reply == "EN", "{reply}");
        reply == "HD"
    }
}

/// Returns a key as the meta protocol takes it, and the flag for that form.
fn encode(key: &[u8]) -> (String, &str) {
    if key.iter().all(u8::is_ascii_graphic) {
        (String::from_utf8_lossy(key).into_owned(), "")
    } else {
        (BASE64.encode(key), " b")
    }
}

fn url(servers: &[Server]) -> String {
    let hosts: Vec<_> = servers.iter().map(|server| server.addr().to_string()).collect();
    format!("memcached://{}", hosts.join(","))
}

/// Two servers, each of which holds every key.
struct Pool([Server; 2]);

impl Fixture for Pool {
    async fn start() -> Self {
        Self([Server::memcached(&[]), Server::memcached(&[])])
    }

    fn sink(&self, prefix: &str) -> DynSink {
        open(&url(&self.0), prefix)
    }

    fn supports(key: &[u8]) -> bool {
        (1..=250).contains(&key.len())
    }

    async fn put(&self, keys: &[Vec<u8>]) {
        self.0.iter().for_each(|server| Client::new(server).put(keys));
    }

    async fn existing(&self, keys: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let mut clients = self.0.each_ref().map(Client::new);
        keys.iter().filter(|key| clients.iter_mut().any(|c| c.has(key))).cloned().collect()
    }
}

suite!(Pool);

#[tokio::test]
async fn keys_are_deleted_on_every_server_and_inject_nothing() {
    let servers = [Server::memcached(&[]), Server::memcached(&[])];
    let mut doomed = HOSTILE_KEYS.map(<[u8]>::to_vec).to_vec();
    doomed.extend([vec![b'k'; 250], vec![b' '; 186]]);
    doomed.extend((0..=u8::MAX).map(|byte| vec![b'a', byte, b'z']));
    doomed.extend(numbered("key-", 700));
    let mut clients = servers.each_ref().map(Client::new);
    for client in &mut clients {
        client.put(&doomed);
        client.put(&["victim", "a"]);
    }
    let long_injection = [&[b'k'; 60_000][..], b"\r\nflush_all"].concat();
    let impossible = [Vec::new(), vec![b'k'; 251], vec![b' '; 187], long_injection];
    let batch = keys(&[&impossible[..], &doomed].concat());
    assert_eq!(apply(&mut open(&url(&servers), ""), &batch).await, [0, 1, 2, 3]);
    for client in &mut clients {
        for key in &doomed {
            assert!(!client.has(key), "{}", key.escape_ascii());
        }
        assert!(client.has("victim") && client.has("a"));
    }
}

#[tokio::test]
async fn failed_server_fails_the_batch_until_it_restarts() {
    let mut servers = [Server::memcached(&[]), Server::memcached(&[])];
    let (mut sink, batch) = (open(&url(&servers), ""), keys(&["a"]));
    apply(&mut sink, &batch).await;
    Client::new(&servers[1]).put(&["a"]);
    servers[0].pause();
    assert_unavailable(&mut sink, &batch).await;
    assert!(!Client::new(&servers[1]).has("a"));
    servers[0].kill();
    let error = deliver(&mut sink, &batch).await.unwrap_err().to_string();
    assert!(error.contains(&format!("port {}", servers[0].addr().port())), "{error}");
    servers.iter_mut().for_each(Server::restart);
    servers.iter().for_each(|server| Client::new(server).put(&["a"]));
    apply(&mut sink, &batch).await;
    assert!(servers.iter().all(|server| !Client::new(server).has("a")));
}

#[tokio::test]
async fn tls_and_authentication_work_and_explain_failures() {
    let (ours, other) = (Certificates::generate(), Certificates::generate());
    let (Certificates { ca, cert, key, .. }, secure) = (&ours, ports::reserve());
    let directory = tempfile::tempdir().unwrap();
    let users = directory.path().join("users");
    fs::write(&users, format!("weft:{PASSWORD}\n")).unwrap();
    // The server's first listener has no TLS, for the test's own client.
    let line = format!(
        "-u root -l notls:127.0.0.1:{{port}},{secure} -Y {} -Z -o \
         ssl_chain_cert={cert},ssl_key={key},ssl_ca_cert={ca},ssl_verify_mode=2",
        users.display()
    );
    let server = Server::start("memcached", &line.split(' ').collect::<Vec<_>>());
    let mut client = Client::new(&server);
    assert_eq!(client.call(&format!("set a 0 0 12\r\nweft {PASSWORD}")), "STORED");
    client.put(&["a", "a b"]);

    let batch = keys(&["a", "a b"]);
    let url = |login: &str, options: &str| format!("memcached+tls://{login}@{secure}?{options}");
    let (login, options) = (format!("weft:{PASSWORD}"), tls_options(&ours));
    assert_fails(&url("", &options), &batch, "requires a password").await;
    assert_fails(&url(&format!("{login}x"), &options), &batch, "user name or password").await;
    assert_fails(&url(&login, &tls_options(&other)), &batch, "`ca_file`").await;
    assert_fails(&url(&login, &format!("ca_file={ca}")), &batch, "`cert_file`").await;
    assert_fails(&format!("memcached://{login}@{secure}"), &batch, "+tls").await;
    assert!(client.has("a"));
    apply(&mut open(&url(&login, &options), ""), &batch).await;
    assert!(!client.has("a") && !client.has("a b"));
}

#[tokio::test]
async fn credentials_are_not_stored_in_a_server_without_authentication() {
    let server = Server::memcached(&[]);
    let url = format!("memcached://weft:{PASSWORD}@{}", server.addr());
    assert_fails(&url, &keys(&["a"]), "has no authentication").await;
    assert!(!Client::new(&server).has("weft"));
}

#[tokio::test]
async fn hung_server_blocks_no_other_and_catches_up() {
    let (pool, keys) = (Pool::start().await, numbered("key-", 3_000));
    pool.put(&keys).await;
    pool.0[0].pause();
    let mesh = start_peer("only", None).await;
    let runner = SinkRunner::builder("pool", NAMESPACE, pool.sink("")).start(&mesh).await.unwrap();
    let is_purged = async |server| {
        let mut client = Client::new(server);
        !keys.iter().rev().any(|key| client.has(key))
    };
    // The second round repeats keys that still wait for the hung server.
    for _ in 0..2 {
        Client::new(&pool.0[1]).put(&keys);
        invalidate(&writer(&mesh), &keys).await;
        wait_until_async("one server is purged", TIMEOUT, async || is_purged(&pool.0[1]).await)
            .await;
    }
    let status = runner.status();
    assert!(status.failing && status.delivered == 0 && status.pending >= 3_000, "{status:?}");
    pool.0[0].resume();
    wait_until_async("the other catches up", TIMEOUT, async || is_purged(&pool.0[0]).await).await;
}
