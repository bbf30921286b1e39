//! Tests of the HTTP sink against a cache server on loopback.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Instant;

use percent_encoding::percent_decode_str;
use proptest::strategy::{Strategy as _, ValueTree as _};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use weft_broker::BrokerError;
use weft_broker::sink::{Batch, DynSink, HttpSink, Receipt, Sink as _, SinkRunner};
use weft_test_support::certificates::Certificates;
use weft_test_support::wait_until_async;

use crate::suite::{
    Fixture, NAMESPACE, TIMEOUT, hostile_keys, invalidate, numbered, start_peer, suite, writer,
};

/// Purges `/keys/KEY` and `/prefixes?start=PREFIX`. Like nginx, it decodes a path before it resolves
/// dots, and it purges everything for a path that ends up anywhere else.
struct Cache {
    addr: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    resumed: Condvar,
}

#[derive(Default)]
struct State {
    keys: BTreeSet<Vec<u8>>,
    /// The time and the head of each request.
    requests: Vec<(Instant, String)>,
    /// Statuses and headers to respond with, instead of purging.
    script: VecDeque<String>,
    is_paused: bool,
    in_flight: usize,
    in_flight_max: usize,
    is_closed: bool,
}

impl State {
    fn purge(&mut self, target: &str) -> &'static str {
        let decode = |text| Vec::from_iter(percent_decode_str(text));
        if let Some(prefix) = target.strip_prefix("/prefixes?start=") {
            let prefix = decode(prefix.split(['&', '#']).next().unwrap_or_default());
            self.keys.retain(|key| !key.starts_with(&prefix));
            return "200 OK";
        }
        let path = target.split(['?', '#']).next().unwrap_or_default();
        match path.strip_prefix("/keys/").map(decode).filter(|key| Cache::supports(key)) {
            Some(key) if self.keys.remove(&key) => "200 OK",
            Some(_) => "404 Not Found",
            None => {
                self.keys.clear();
                "200 OK"
            }
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no server thread panics")
    }

    fn serve(&self, stream: impl Read + Write) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if stream.read_line(&mut head)? == 0 {
                    return Ok(());
                }
            }
            let mut state = self.state();
            state.requests.push((Instant::now(), head.clone()));
            state.in_flight += 1;
            state.in_flight_max = state.in_flight_max.max(state.in_flight);
            state = self.resumed.wait_while(state, |state| state.is_paused).expect("no panic");
            state.in_flight -= 1;
            let target = head.split(' ').nth(1).unwrap_or_default();
            let status = state.script.pop_front().unwrap_or_else(|| state.purge(target).into());
            drop(state);
            if status.ends_with("endless") {
                stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
                io::copy(&mut io::repeat(b'x'), stream.get_mut())?;
            }
            let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
            stream.get_mut().write_all(response.as_bytes())?;
            stream.get_mut().flush()?;
        }
    }
}

impl Cache {
    fn listen(tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let cache = Self { addr: listener.local_addr().expect("bound"), shared: Arc::default() };
        let shared = Arc::clone(&cache.shared);
        thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !shared.state().is_closed) {
                let (shared, tls) = (Arc::clone(&shared), tls.clone());
                thread::spawn(move || match tls.map(ServerConnection::new) {
                    Some(tls) => shared.serve(StreamOwned::new(tls.expect("valid"), stream)),
                    None => shared.serve(stream),
                });
            }
        });
        cache
    }

    fn http_sink(&self) -> HttpSink {
        HttpSink::new(&format!("http://{}/keys/{{key}}", self.addr)).expect("a valid URL")
    }

    fn respond_with(&self, responses: &[&str]) {
        self.shared.state().script.extend(responses.iter().map(ToString::to_string));
    }

    fn heads(&self) -> Vec<String> {
        self.shared.state().requests.iter().map(|(_, head)| head.clone()).collect()
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.shared.state().is_closed = true;
        let _ = TcpStream::connect(self.addr);
    }
}

impl Fixture for Cache {
    async fn start() -> Self {
        Self::listen(None)
    }

    fn sink(&self, prefix: &str) -> DynSink {
        let url = format!("http://{}/prefixes?start={{prefix}}", self.addr);
        DynSink::new(self.http_sink().prefix(prefix).prefix_url(&url).expect("a valid URL"))
    }

    fn supports(key: &[u8]) -> bool {
        let text = String::from_utf8_lossy(key);
        let parts = text.split(['/', '\\']).filter_map(|part| part.split(';').next());
        let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
        key.len() < 2_000 && !parts.is_empty() && !parts.contains(&".") && !parts.contains(&"..")
    }

    async fn put(&self, keys: &[Vec<u8>]) {
        self.shared.state().keys.extend(keys.iter().cloned());
    }

    async fn existing(&self, keys: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let state = self.shared.state();
        keys.iter().filter(|key| state.keys.contains(*key)).cloned().collect()
    }
}

suite!(Cache);

/// Delivers one key, and returns `true` if it was refused.
async fn purge(sink: &mut HttpSink, key: &[u8]) -> Result<bool, BrokerError> {
    let mut receipt = Receipt::default();
    sink.deliver(&Batch::Keys(vec![key.to_vec()]), &mut receipt).await?;
    Ok(receipt.refused().count() > 0)
}

#[tokio::test]
async fn request_has_the_configured_method_url_and_headers() {
    let cache = Cache::listen(None);
    let url = format!("\u{feff} HTTP://{}?token=hunter2&key={{key}}&soft\r\n", cache.addr);
    for method in ["purge", "POST"] {
        let sink = HttpSink::new(&url).unwrap().method(method).unwrap();
        let mut sink = sink.header("X-Token", "hunter2\r\n").unwrap();
        assert!(!format!("{sink:?} {:?}", sink.info()).contains("hunter2"));
        assert_eq!(purge(&mut sink, b"../a b&c=\xff").await, Ok(false));
        assert_eq!(purge(&mut sink, b"").await, Ok(true));
    }
    let heads = cache.heads();
    let line = "/?token=hunter2&key=..%2Fa%20b%26c%3D%FF&soft HTTP/1.1\r\n";
    assert_eq!(heads.len(), 2);
    assert!(heads[0].starts_with(&format!("PURGE {line}")), "{heads:?}");
    assert!(heads[1].starts_with(&format!("POST {line}")), "{heads:?}");
    assert!(heads[0].contains("x-token: hunter2\r\n") && heads[1].contains("content-length: 0"));
    assert!(heads.iter().all(|head| !head.contains("chunked")), "{heads:?}");
}

#[tokio::test]
async fn no_key_changes_the_structure_of_the_url() {
    let cache = Cache::listen(None);
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let strategy = "[./\\\\%2eE;?#&@:a \r\n]{0,6}".prop_map(String::into_bytes);
    let mut keys = hostile_keys();
    keys.extend((0..200).map(|_| strategy.new_tree(&mut runner).unwrap().current()));
    for (head, tail) in [("", ""), (".", ""), ("%2e", ""), ("", ".json")] {
        let url = format!("http://{}/a/{head}{{key}}{tail}/b?c=d", cache.addr);
        let mut sink = HttpSink::new(&url).unwrap();
        for key in &keys {
            let is_refused = purge(&mut sink, key).await.unwrap();
            let request = cache.shared.state().requests.pop();
            assert_eq!(request.is_none(), is_refused);
            let Some((_, request)) = request else { continue };
            let target = request.split(' ').nth(1).unwrap();
            let parsed = url::Url::parse(&format!("http://{}{target}", cache.addr)).unwrap();
            let segments: Vec<_> = parsed.path_segments().unwrap().collect();
            assert!(matches!(segments[..], ["a", _, "b"]), "{target}");
            assert_eq!(parsed.query(), Some("c=d"));
            let decoded = Vec::from_iter(percent_decode_str(segments[1]));
            let head = Vec::from_iter(percent_decode_str(head));
            assert!(Cache::supports(&decoded), "{target}");
            assert_eq!(decoded, [&head, key, tail.as_bytes()].concat());
        }
    }
}

#[tokio::test]
async fn no_path_leaves_its_directory() {
    let cache = Cache::listen(None);
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let strategy = "([./\\\\;?#@a \n]|%2e|%2F|\\.\\.){0,6}".prop_map(String::into_bytes);
    let mut sink = HttpSink::new(&format!("http://{}/site/{{+key}}", cache.addr)).unwrap();
    let keys = (0..500).map(|_| strategy.new_tree(&mut runner).unwrap().current());
    for key in keys.chain(hostile_keys()) {
        purge(&mut sink, &key).await.unwrap();
    }
    assert!(cache.heads().len() > 100);
    for head in cache.heads() {
        let [_, target, "HTTP/1.1"] = Vec::from_iter(head.lines().next().unwrap().split(' '))[..]
        else {
            panic!("{head}")
        };
        let path = Vec::from_iter(percent_decode_str(target.split('?').next().unwrap()));
        assert!(path.starts_with(b"/site/") && Cache::supports(&path), "{target}");
    }
}

#[tokio::test]
async fn header_file_is_read_for_each_batch() {
    let (cache, file) = (Cache::listen(None), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, "old").unwrap();
    let mut sink = cache.http_sink().header_file("Authorization", file.path()).unwrap();
    purge(&mut sink, b"a").await.unwrap();
    std::fs::write(&file, "\u{feff}new \r\n").unwrap();
    purge(&mut sink, b"a").await.unwrap();
    assert!(cache.heads()[1].contains("authorization: new\r\n"), "{:?}", cache.heads());
}

#[tokio::test]
async fn request_that_hangs_is_abandoned_early_once_others_were_fast() {
    let cache = Cache::listen(None);
    let mut sink = cache.http_sink();
    purge(&mut sink, b"a").await.unwrap();
    cache.shared.state().is_paused = true;
    let error = purge(&mut sink, b"b").await.unwrap_err().to_string();
    assert!(error.contains("no response within"), "{error}");
}

#[test]
fn invalid_settings_name_the_cause_and_hide_the_secret() {
    let check = |result: Result<HttpSink, BrokerError>, cause: &str| {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{cause}: {error}");
    };
    for (url, cause) in [
        ("hunter2", "http://"),
        ("ftp://127.0.0.1/hunter2/{key}", "http://"),
        ("http://ann:hunter2@127.0.0.1/{key}", "Authorization"),
        ("http://ann:hunter2/x@127.0.0.1/{key}", "port"),
        ("http://127.0.0.1/{key}?password_file=hunter2", "Authorization"),
        ("http://127.0.0.1/hunter2", "lacks {key}"),
        ("http://{key}.localhost/hunter2", "lacks {key}"),
        ("http://127.0.0.1{key}/hunter2/{key}", "host"),
        ("http://127.0.0.1,127.0.0.2/hunter2/{key}", "several hosts"),
        ("http://127.0.0.1/hunter2/{key}/{key}", "malformed"),
        ("http://127.0.0.1/{+key}?hunter2", "could change the query"),
        ("http://127.0.0.1/hunter2#{key}", "malformed"),
        ("http://127.0.0.1/hunter2 /{key}", "malformed"),
        ("http://127.0.0.1/hunter2/%2{key}", "malformed"),
        ("http://127.0.0.1/hunter2/{key}?ca_file=ca.pem", "use https://"),
        ("https://127.0.0.1/hunter2/{key}?ca_file=/missing/ca.pem", "cannot read `ca_file`"),
    ] {
        check(HttpSink::new(url), cause);
    }
    let sink = || HttpSink::new("http://127.0.0.1/{key}").unwrap();
    check(sink().prefix_url("http://127.0.0.1/hunter2/{key}"), "lacks {prefix}");
    check(sink().method("GET /hunter2"), "method");
    check(sink().method("connect"), "method");
    check(sink().header("X-Token: hunter2", ""), "name is malformed");
    check(sink().header("X-Token", "hunter2\r\nHost: x"), "one line");
    check(sink().header("Content-Length", "1"), "no body");
    check(sink().concurrency(0), "1 to 64");
    check(sink().concurrency(65), "1 to 64");
}

#[tokio::test]
async fn status_decides_between_success_refusal_and_retry() {
    let (cache, elsewhere) = (Cache::listen(None), Cache::listen(None));
    let mut sink = cache.http_sink();
    let redirect = format!("307 Moved\r\nLocation: http://{}/keys/a", elsewhere.addr);
    let huge = format!("200 OK\r\nX-Large: {}", "x".repeat(200_000));
    // An error is `true` if it is transient.
    for (response, expected) in [
        ("400 Before any success", Err(false)),
        ("204 No Content", Ok(false)),
        ("431 Headers Too Large", Err(false)),
        ("404 Not Found", Ok(false)),
        ("200 endless", Ok(false)),
        ("400 Bad Request", Ok(true)),
        ("414 Too Long", Ok(true)),
        ("429 Slow Down\r\nRetry-After: 99999999999999999999999", Err(true)),
        ("503 Unavailable", Err(true)),
        ("not a status", Err(true)),
        (&huge, Err(true)),
        ("401 Unauthorized", Err(false)),
        ("405 Not Allowed", Err(false)),
        (&redirect, Err(false)),
    ] {
        cache.respond_with(&[response]);
        let result = purge(&mut sink, b"a").await.map_err(|error| error.is_transient());
        assert_eq!(result, expected, "{response:.40}");
    }
    assert!(elsewhere.heads().is_empty());
}

#[tokio::test]
async fn requests_in_flight_are_limited() {
    let cache = Cache::listen(None);
    let mut sink = cache.http_sink().concurrency(3).unwrap();
    cache.shared.state().is_paused = true;
    let (batch, mut receipt) = (Batch::Keys(numbered("k", 30)), Receipt::default());
    let resume = async {
        let is_full = async || cache.shared.state().in_flight >= 3;
        wait_until_async("three requests arrive", TIMEOUT, is_full).await;
        cache.shared.state().is_paused = false;
        cache.shared.resumed.notify_all();
    };
    tokio::join!(sink.deliver(&batch, &mut receipt), resume).0.unwrap();
    assert_eq!((cache.heads().len(), cache.shared.state().in_flight_max), (30, 3));

    // Each failure takes a slot until a request succeeds, so this counts those that were sent at once.
    cache.respond_with(&["503 Unavailable"; 30]);
    sink.deliver(&batch, &mut receipt).await.unwrap_err();
    assert_eq!(cache.heads().len(), 33);
}

#[tokio::test]
async fn runner_obeys_retry_after_and_repeats_only_unfinished_keys() {
    let (cache, mesh) = (Cache::listen(None), start_peer("only", None).await);
    cache.respond_with(&["200 OK", "400 Bad Request", "429 Slow Down\r\nRetry-After: 1"]);
    invalidate(&writer(&mesh), &numbered("k", 4)).await;
    let sink = cache.http_sink().concurrency(1).unwrap();
    let runner = SinkRunner::builder("cdn", NAMESPACE, sink).start(&mesh).await.unwrap();
    wait_until_async("the keys are purged", TIMEOUT, async || runner.status().delivered == 3).await;
    let keys = cache.heads().into_iter().map(|head| head["DELETE /keys/".len()..][..2].to_owned());
    assert_eq!(Vec::from_iter(keys), ["k0", "k1", "k2", "k3", "k2"]);
    // A lower bound holds under any load.
    let requests = cache.shared.state().requests.clone();
    assert!((requests[3].0 - requests[2].0).as_secs() >= 1);
    let status = runner.status();
    assert_eq!((status.failures, status.refused, status.failing), (1, 1, false));
    assert_eq!(status.last_refusal.unwrap(), "\"k1\": the server responded with 400 Bad Request");
}

#[tokio::test]
async fn https_verifies_the_server_and_presents_a_client_certificate() {
    let (files, other) = (Certificates::generate(), Certificates::generate());
    let sink = |addr: SocketAddr, options: &str| {
        HttpSink::new(&format!("https://{addr}/keys/{{key}}?token=hunter2&{options}"))
    };
    let trust = format!("ca_file={}", files.ca);
    let identity = |key| format!("{trust}&cert_file={}&key_file={key}", files.cert);
    let error = sink(([127, 0, 0, 1], 1).into(), &identity(&other.key)).unwrap_err();
    assert!(error.to_string().contains("belong together"), "{error}");

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&files.ca).unwrap()).unwrap();
    let provider = || Arc::clone(CryptoProvider::get_default().expect("the sink installed one"));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
    let chain = vec![CertificateDer::from_pem_file(&files.cert).unwrap()];
    let key = PrivateKeyDer::from_pem_file(&files.key).unwrap();
    let config =
        ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let config = config.unwrap().with_client_cert_verifier(verifier.build().unwrap());
    let cache = Cache::listen(Some(config.with_single_cert(chain, key).unwrap().into()));

    let mut untrusting = sink(cache.addr, &format!("ca_file={}", other.ca)).unwrap();
    let error = purge(&mut untrusting, b"a").await.unwrap_err().to_string();
    assert!(error.contains("set `ca_file`") && !error.contains("hunter2"), "{error}");
    assert!(purge(&mut sink(cache.addr, &trust).unwrap(), b"a").await.is_err());
    assert!(cache.heads().is_empty());
    assert_eq!(purge(&mut sink(cache.addr, &identity(&files.key)).unwrap(), b"a").await, Ok(false));
    assert!(cache.heads()[0].starts_with("DELETE /keys/a?token=hunter2 HTTP/1.1\r\n"));
}
