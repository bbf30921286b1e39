//! Tests of `RedisSink` and `RedisStreamSink` against redis-server, standalone and as a cluster.

use std::collections::BTreeSet;
use std::fs;

use redis::{Client, FromRedisValue, cmd};
use weft_broker::sink::{Batch, DynSink, Event, SinkRunner};
use weft_test_support::certificates::Certificates;
use weft_test_support::proxy::Proxy;
use weft_test_support::servers::Server;
use weft_test_support::{ports, wait_until, wait_until_async};

use crate::direct::{
    HOSTILE_KEYS, PASSWORD, apply, assert_fails, assert_unavailable, events, keys, open,
    tls_options,
};
use crate::suite::{
    EventFixture, Fixture, NAMESPACE, TIMEOUT, event_suite, invalidate, numbered, start_peer,
    suite, writer,
};

/// The ACL rules that docs/guide/sinks.md documents, with those for a cluster.
const KEYS_RULE: &str = "~* +unlink +scan +info";
const STREAM_RULE: &str = "~changes +xadd +info";
const CLUSTER_RULE: &str = "+cluster|slots +ping";

/// One server, or the three primaries of a cluster.
struct Redis(Vec<Server>);

fn run<T: FromRedisValue>(node: &Server, command: &redis::Cmd) -> redis::RedisResult<T> {
    command.query(&mut Client::open(format!("redis://{}", node.addr()))?.get_connection()?)
}

fn admin(node: &Server, line: &str) -> String {
    let mut command = redis::Cmd::new();
    run(node, command.arg(line.split(' ').collect::<Vec<_>>())).expect(line)
}

/// Starts a persistent server, whose users `keys` and `stream` have the documented permissions.
fn start_node(extra_rule: &str, arguments: &str) -> Server {
    let line = format!(
        "--appendonly yes --user keys on >{PASSWORD} {KEYS_RULE} {extra_rule} \
         --user stream on >{PASSWORD} {STREAM_RULE} {extra_rule} {arguments}"
    );
    Server::redis(&line.split_whitespace().collect::<Vec<_>>())
}

impl Redis {
    fn standalone() -> Self {
        Self(vec![start_node("", "")])
    }

    fn cluster() -> Self {
        let mut nodes: Vec<(Server, u16)> = Vec::new();
        for slots in ["0 5460", "5461 10922", "10923 16383"] {
            let bus = ports::reserve().port();
            let node =
                start_node(CLUSTER_RULE, &format!("--cluster-enabled yes --cluster-port {bus}"));
            admin(&node, &format!("CLUSTER ADDSLOTSRANGE {slots}"));
            admin(&node, &format!("CLUSTER SET-CONFIG-EPOCH {}", nodes.len() + 1));
            for (other, bus) in &nodes {
                admin(&node, &format!("CLUSTER MEET 127.0.0.1 {} {bus}", other.addr().port()));
            }
            nodes.push((node, bus));
        }
        let cluster = Self(nodes.into_iter().map(|(node, _)| node).collect());
        cluster.wait_until_ready();
        cluster
    }

    fn wait_until_ready(&self) {
        let is_ready = |node: &Server| {
            let info = run::<String>(node, cmd("CLUSTER").arg("INFO"));
            run::<u64>(node, &cmd("DBSIZE")).is_ok()
                && (self.0.len() == 1 || info.is_ok_and(|info| info.contains("cluster_state:ok")))
        };
        wait_until("Redis is ready", TIMEOUT, || self.0.iter().all(is_ready));
    }

    fn restart(&mut self) {
        self.0.iter_mut().for_each(Server::restart);
        self.wait_until_ready();
    }

    fn url(&self, scheme: &str, user: &str) -> String {
        let cluster = if self.0.len() > 1 { "+cluster" } else { "" };
        format!("{scheme}{cluster}://{user}:{PASSWORD}@{}", self.0[0].addr())
    }

    fn keys_url(&self) -> String {
        self.url("redis", "keys")
    }

    fn stream_url(&self) -> String {
        self.url("redis+streams", "stream") + "?stream=changes"
    }

    /// Runs a command on the node that owns its key. The others reply with a redirection.
    fn on_owner<T: FromRedisValue>(&self, command: &redis::Cmd) -> T {
        self.0.iter().find_map(|node| run(node, command).ok()).expect("a node owns the key")
    }

    fn put(&self, keys: &[impl AsRef<[u8]>]) {
        let mut pipeline = redis::pipe();
        for key in keys {
            pipeline.set(key.as_ref(), 1);
        }
        for node in &self.0 {
            let client = Client::open(format!("redis://{}", node.addr())).expect("a valid URL");
            let mut connection = client.get_connection().expect("the server runs");
            pipeline.ignore_errors().exec(&mut connection).expect("the server responds");
        }
        let stored = self.keys();
        assert!(keys.iter().all(|key| stored.contains(key.as_ref())));
    }

    fn keys(&self) -> BTreeSet<Vec<u8>> {
        let list = |node| run::<Vec<Vec<u8>>>(node, cmd("KEYS").arg("*")).expect("a list");
        self.0.iter().flat_map(list).collect()
    }

    /// Returns the fields and values of each entry.
    fn entries(&self) -> Vec<Vec<String>> {
        let entries: Vec<(String, Vec<String>)> =
            self.on_owner(cmd("XRANGE").arg(&["changes", "-", "+"]));
        entries.into_iter().map(|(_, fields)| fields).collect()
    }
}

struct Deployment<const IS_CLUSTER: bool>(Redis);

impl<const IS_CLUSTER: bool> Fixture for Deployment<IS_CLUSTER> {
    async fn start() -> Self {
        Self(if IS_CLUSTER { Redis::cluster() } else { Redis::standalone() })
    }

    fn sink(&self, prefix: &str) -> DynSink {
        open(&self.0.keys_url(), prefix)
    }

    fn supports(_: &[u8]) -> bool {
        true
    }

    async fn put(&self, keys: &[Vec<u8>]) {
        self.0.put(keys);
    }

    async fn existing(&self, keys: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let stored = self.0.keys();
        keys.iter().filter(|key| stored.contains(*key)).cloned().collect()
    }
}

impl EventFixture for Redis {
    async fn start() -> Self {
        Self::standalone()
    }

    fn sink(&self) -> DynSink {
        open(&self.stream_url(), "")
    }

    async fn events(&self) -> Vec<String> {
        self.entries().into_iter().filter_map(|mut fields| fields.pop()).collect()
    }
}

suite!(Deployment<false>);
event_suite!(Redis);

mod cluster {
    crate::suite::suite!(super::Deployment<true>);
}

fn set(keys: &[impl AsRef<[u8]>]) -> BTreeSet<Vec<u8>> {
    keys.iter().map(|key| key.as_ref().to_vec()).collect()
}

fn entries_of(events: &[Event]) -> Vec<Vec<&str>> {
    events.iter().map(|event| vec!["id", event.id(), "event", event.json()]).collect()
}

async fn deletes_exactly_the_keys_and_prefixes(redis: &Redis) {
    let mut sink = open(&redis.keys_url(), "");
    let mut doomed = numbered("key-", 900);
    doomed.extend(HOSTILE_KEYS.map(<[u8]>::to_vec));
    doomed.extend([Vec::new(), vec![b'k'; 65_536]]);
    let kept = ["victim", "p:victim", "page", "Page:1"];
    redis.put(&kept);
    redis.put(&doomed);
    assert!(apply(&mut sink, &keys(&doomed)).await.is_empty());
    assert_eq!(redis.keys(), set(&kept));

    let globs: [&[u8]; 6] = [b"?", b"p?", b"\\", b"p\\:", b"[a-z]", b"[^x]"];
    for prefix in HOSTILE_KEYS.into_iter().chain(globs) {
        redis.put(&[prefix.to_vec(), [prefix, b"/1"].concat()]);
        apply(&mut sink, &Batch::Prefix(prefix.to_vec())).await;
        assert_eq!(redis.keys(), set(&kept), "{}", prefix.escape_ascii());
    }
    // Each primary needs several calls of `SCAN`.
    redis.put(&numbered("page:", 7_000));
    apply(&mut sink, &Batch::Prefix(b"page:".to_vec())).await;
    assert_eq!(redis.keys(), set(&kept));
}

async fn stream_is_ordered_and_bounded(redis: &Redis) {
    let mut sink = open(&(redis.stream_url() + "&maxlen=50"), "");
    let mut names = HOSTILE_KEYS.map(<[u8]>::to_vec).to_vec();
    names.push(vec![0xff; 60_000]);
    names.extend(numbered("key-", 200));
    let (events, before) = (events(&names).await, redis.keys());
    let (first, rest) = events.split_at(HOSTILE_KEYS.len() + 1);
    apply(&mut sink, &Batch::Events(first.to_vec())).await;
    assert!(entries_of(first) == redis.entries()[redis.entries().len() - first.len()..]);
    apply(&mut sink, &Batch::Events(rest.to_vec())).await;
    assert_eq!(redis.entries(), entries_of(&events[events.len() - 50..]));
    assert_eq!(redis.keys(), &before | &set(&["changes"]));
}

#[tokio::test]
async fn standalone_deletes_exactly_the_keys_and_bounds_the_stream() {
    let redis = Redis::standalone();
    deletes_exactly_the_keys_and_prefixes(&redis).await;
    stream_is_ordered_and_bounded(&redis).await;
}

#[tokio::test]
async fn cluster_deletes_on_every_primary_and_bounds_the_stream() {
    let mut redis = Redis::cluster();
    deletes_exactly_the_keys_and_prefixes(&redis).await;
    stream_is_ordered_and_bounded(&redis).await;

    // A primary that is down must fail the batch, although the others delete their keys.
    let (mut sink, doomed) = (open(&redis.keys_url(), ""), numbered("late-", 100));
    apply(&mut sink, &keys(&["missing"])).await;
    redis.put(&doomed);
    redis.0[2].kill();
    // The first attempt has a broken connection to it, and the second has none.
    for _ in 0..2 {
        assert_unavailable(&mut sink, &keys(&doomed)).await;
    }
    assert_unavailable(&mut sink, &Batch::Prefix(b"late-".to_vec())).await;
    redis.0[2].restart();
    redis.wait_until_ready();
    assert!(!redis.keys().is_disjoint(&set(&doomed)));
    apply(&mut sink, &keys(&doomed)).await;
    assert!(redis.keys().is_disjoint(&set(&doomed)));
}

#[tokio::test]
async fn sinks_time_out_and_reconnect() {
    let mut redis = Redis::standalone();
    let events = events(&["a", "b"]).await;
    let (mut deleter, mut appender) = (open(&redis.keys_url(), ""), open(&redis.stream_url(), ""));
    let (delete, append) = (keys(&["b"]), Batch::Events(events[..1].to_vec()));
    apply(&mut deleter, &delete).await;
    apply(&mut appender, &append).await;
    redis.0[0].pause();
    tokio::join!(
        assert_unavailable(&mut deleter, &delete),
        assert_unavailable(&mut appender, &append)
    );
    redis.restart();
    redis.put(&["b"]);
    apply(&mut deleter, &delete).await;
    apply(&mut appender, &Batch::Events(events[1..].to_vec())).await;
    assert_eq!(redis.keys(), set(&["changes"]));
    let mut entries = redis.entries();
    entries.dedup();
    assert_eq!(entries, entries_of(&events));
}

#[tokio::test]
async fn sinks_explain_wrong_credentials_certificates_and_types() {
    let (ours, other) = (Certificates::generate(), Certificates::generate());
    let (Certificates { ca, cert, key, .. }, port) = (&ours, ports::reserve().port());
    let tls = format!(
        "--tls-port {port} --tls-ca-cert-file {ca} --tls-cert-file {cert} --tls-key-file {key}"
    );
    let redis = Redis(vec![start_node("", &tls)]);
    let append = Batch::Events(events(&["a"]).await);
    let password = redis.0[0].directory().join("password");
    fs::write(&password, format!("{PASSWORD}\r\n")).unwrap();
    redis.put(&["a"]);
    for (scheme, user, denied, option, batch) in [
        ("rediss", "keys", "stream", "", &keys(&["a"])),
        ("rediss+streams", "stream", "keys", "stream=changes", &append),
    ] {
        let url = |login: &str, options: &str| {
            format!("{scheme}://{login}@127.0.0.1:{port}?{option}&{options}")
        };
        let (login, options) = (format!("{user}:{PASSWORD}"), tls_options(&ours));
        assert_fails(&url(&format!("{login}x"), &options), batch, "user name or password").await;
        assert_fails(&url(&format!("{denied}:{PASSWORD}"), &options), batch, "ACL").await;
        assert_fails(&url(&login, &tls_options(&other)), batch, "`ca_file`").await;
        let url = url(user, &format!("{options}&password_file={}", password.display()));
        apply(&mut open(&url, ""), batch).await;
    }
    assert_eq!(redis.keys(), set(&["changes"]));
    redis.put(&["changes"]);
    assert_fails(&redis.stream_url(), &append, "another type").await;
}

async fn run_sink(url: &str, mesh: &weft::Mesh) -> SinkRunner {
    SinkRunner::builder("test", NAMESPACE, open(url, "")).start(mesh).await.expect("valid settings")
}

async fn wait_for_deliveries(runner: &SinkRunner, count: u64) {
    let is_done = async || runner.status().delivered >= count;
    wait_until_async("the items are delivered", TIMEOUT, is_done).await;
}

#[tokio::test]
async fn waiting_prefixes_share_a_scan() {
    let (redis, mesh) = (Redis::standalone(), start_peer("only", None).await);
    redis.put(&["user:1/a", "user:10/a", "user:99/", "user:100/a", "user:1", "other"]);
    for number in 0..100 {
        mesh.invalidate_prefix(NAMESPACE, format!("user:{number}/")).await.unwrap();
    }
    mesh.invalidate_prefix(NAMESPACE, "user:1/0").await.unwrap();
    mesh.token().await.unwrap();
    wait_for_deliveries(&run_sink(&redis.keys_url(), &mesh).await, 101).await;
    assert_eq!(redis.keys(), set(&["user:100/a", "user:1", "other"]));
    let statistics = admin(&redis.0[0], "INFO commandstats");
    assert!(statistics.contains("cmdstat_scan:calls=1,"), "{statistics}");
}

#[tokio::test]
async fn key_outside_the_acl_rule_blocks_no_other() {
    let (redis, mesh) = (Redis::standalone(), start_peer("only", None).await);
    admin(&redis.0[0], "ACL SETUSER keys resetkeys ~page*");
    let keys = [vec![b"admin".to_vec()], numbered("page", 50)].concat();
    redis.put(&keys);
    invalidate(&writer(&mesh), &keys).await;
    wait_for_deliveries(&run_sink(&redis.keys_url(), &mesh).await, 50).await;
    assert_eq!(redis.keys(), set(&["admin"]));
}

#[tokio::test]
async fn deletions_follow_a_sentinel_failover() {
    let (old, keys) = (start_node("", "--repl-diskless-sync-delay 0"), numbered("page", 60));
    let (port, config) = (old.addr().port(), old.directory().join("sentinel.conf"));
    let new = Redis(vec![start_node("", &format!("--replicaof 127.0.0.1 {port}"))]);
    let old = Redis(vec![old]);
    old.put(&keys);
    let is_copied = || run(&new.0[0], &cmd("DBSIZE")).ok() == Some(keys.len());
    wait_until("the replica has the keys", TIMEOUT, is_copied);
    let timeout = "sentinel down-after-milliseconds main 600000";
    fs::write(&config, format!("sentinel monitor main 127.0.0.1 {port} 1\n{timeout}\n")).unwrap();
    let arguments = format!("{} --sentinel --bind 127.0.0.1 --port {{port}}", config.display());
    let sentinel = Server::start("redis-server", &Vec::from_iter(arguments.split(' ')));
    let mesh = start_peer("only", None).await;
    let url = format!("redis+sentinel://keys:{PASSWORD}@{}/main", sentinel.addr());
    let runner = run_sink(&url, &mesh).await;
    invalidate(&writer(&mesh), &keys[..1]).await;
    wait_for_deliveries(&runner, 1).await;

    wait_until("the Sentinel promotes the replica", TIMEOUT, || {
        let role = run::<String>(&new.0[0], cmd("INFO").arg("replication"));
        let is_promoted = role.is_ok_and(|text| text.contains("role:master"));
        if !is_promoted {
            // It refuses until it has news of the replica, and during the failover.
            let _ = run::<()>(&sentinel, cmd("SENTINEL").arg(&["FAILOVER", "main"]));
        }
        is_promoted
    });
    invalidate(&writer(&mesh), &keys[1..]).await;
    let is_empty = || run(&new.0[0], &cmd("DBSIZE")).ok() == Some(0);
    wait_until("the keys are gone from the new primary", TIMEOUT, is_empty);
    assert_eq!(runner.status().gaps, 0);
}

#[tokio::test]
async fn events_are_repeated_when_the_address_moves_to_another_server() {
    let (old, new, mesh) = (Redis::standalone(), Redis::standalone(), start_peer("a", None).await);
    let address = Proxy::start(old.0[0].addr().port()).await;
    let port = address.port();
    let url = format!("redis+streams://stream:{PASSWORD}@127.0.0.1:{port}?stream=changes");
    let runner = run_sink(&url, &mesh).await;
    wait_for_deliveries(&runner, 1).await;
    address.redirect(new.0[0].addr().port());
    writer(&mesh).invalidate("home").await.unwrap();
    let has_event = async || new.events().await.iter().any(|json| json.contains("home"));
    wait_until_async("the new server has the event", TIMEOUT, has_event).await;
}
