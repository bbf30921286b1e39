//! Tests of `RedisBroker` against redis-server: standalone, as a cluster and behind a Sentinel.

mod removed_node;

use std::fs;
use std::process::{Command, Output};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use redis::aio::MultiplexedConnection;
use redis::streams::StreamReadReply;
use redis::{AsyncConnectionConfig, Client, cmd};
use weft::{Cache, Mesh, Raw, StartError};
use weft_broker::presets::redis_eventual;
use weft_broker::{DynBroker, Locks, RedisBroker, from_url};
use weft_test_support::certificates::Certificates;
use weft_test_support::servers::Server;
use weft_test_support::{ports, wait_until, wait_until_async};

use crate::access::{SECRET, assert_accepted, assert_invalid, assert_refused};
use crate::deployment::{Deployment, retry};
use crate::suite::{Fixture, TIMEOUT, broker_status, filled, keys, wait_until_gone};

/// The rules that docs/guide/brokers.md documents.
pub(crate) const PUBSUB_RULE: &str = "&weft.* +publish +subscribe";
pub(crate) const STREAMS_RULE: &str = "~weft.* +xadd +xread +xrevrange +expire +multi +exec";

/// A server, and the arguments with which redis-cli administers it.
struct Redis {
    server: Server,
    cli: Vec<String>,
}

impl Redis {
    fn plain(arguments: &[&str]) -> Self {
        Self { server: Server::redis(arguments), cli: Vec::new() }
    }

    /// Starts a server that requires TLS, a client certificate and [`SECRET`].
    fn secure(Certificates { ca, cert, key, .. }: &Certificates, arguments: &str) -> Self {
        let line = format!(
            "{arguments} --bind 127.0.0.1 --port 0 --tls-port {{port}} --tls-ca-cert-file {ca} \
             --tls-cert-file {cert} --tls-key-file {key} --tls-cluster yes --tls-replication yes \
             --requirepass {SECRET}"
        );
        let server = Server::start("redis-server", &line.split_whitespace().collect::<Vec<_>>());
        let cli = format!("--tls --cacert {ca} --cert {cert} --key {key} -a {SECRET}");
        Self { server, cli: cli.split(' ').map(str::to_owned).collect() }
    }

    fn addr(&self) -> String {
        self.server.addr().to_string()
    }

    fn port(&self) -> u16 {
        self.server.addr().port()
    }

    /// Runs a command whose arguments are separated by spaces.
    fn output(&self, line: &str) -> Output {
        let mut cli = Command::new("redis-cli");
        cli.args(["-e", "-h", "127.0.0.1", "-p", &self.port().to_string()]).args(&self.cli);
        cli.args(line.split(' ')).output().expect("redis-cli is installed")
    }

    /// Runs a command that must succeed, and returns its reply.
    fn run(&self, line: &str) -> String {
        let output = self.output(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Retries after errors too, because a Sentinel closes the connections of a server it changes.
    fn wait_for(&self, line: &str, text: &str) {
        let has_text = || String::from_utf8_lossy(&self.output(line).stdout).contains(text);
        wait_until(&format!("{line} shows {text}"), TIMEOUT, has_text);
    }

    fn add_user(&self, name: &str, rule: &str) {
        self.run(&format!("ACL SETUSER {name} reset on >{SECRET} resetchannels {rule}"));
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("Log of {}:\n{}", self.addr(), self.server.log());
        }
    }
}

fn tls_options(Certificates { ca, cert, key, .. }: &Certificates) -> String {
    format!("ca_file={ca}&cert_file={cert}&key_file={key}")
}

pub(crate) fn stream_key(channel: &str) -> String {
    let parts: Vec<&str> = channel.split('.').collect();
    format!("weft.{{{}}}.{}", parts[1], parts[2])
}

/// A standalone server whose user `weft` has only the documented permissions.
struct Standalone<const STREAMS: bool>(Redis);

impl<const STREAMS: bool> Standalone<STREAMS> {
    fn client(&self) -> Client {
        Client::open(format!("redis://{}", self.0.addr())).expect("a valid URL")
    }

    async fn connect(&self) -> MultiplexedConnection {
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let connection = self.client().get_multiplexed_async_connection_with_config(&config).await;
        connection.expect("the server runs")
    }
}

impl<const STREAMS: bool> Fixture for Standalone<STREAMS> {
    fn start() -> Self {
        let rule = if STREAMS { STREAMS_RULE } else { PUBSUB_RULE };
        let user = format!("--user weft on >{SECRET} resetchannels {rule}");
        Self(Redis::plain(&user.split(' ').collect::<Vec<_>>()))
    }

    fn broker(&self) -> DynBroker {
        let scheme = if STREAMS { "redis+streams" } else { "redis" };
        from_url(&format!("{scheme}://weft:{SECRET}@{}", self.0.addr())).expect("a valid URL")
    }

    fn kill(&mut self) {
        self.0.server.kill();
    }

    fn restart(&mut self) {
        self.0.server.restart();
    }

    fn pause(&self) {
        self.0.server.pause();
    }

    fn resume(&self) {
        self.0.server.resume();
    }

    async fn publish(&self, channel: &str, payload: &[u8]) {
        let mut command = cmd(if STREAMS { "XADD" } else { "PUBLISH" });
        if STREAMS {
            command.arg(stream_key(channel)).arg("*").arg("data").arg(payload);
        } else {
            command.arg(channel).arg(payload);
        }
        command.exec_async(&mut self.connect().await).await.expect("the server accepts a message");
    }

    async fn subscribe(&self, channel: &str) -> BoxStream<'static, Vec<u8>> {
        if !STREAMS {
            let mut subscriber = self.client().get_async_pubsub().await.expect("the server runs");
            subscriber.subscribe(channel).await.expect("the server accepts a subscription");
            return subscriber.into_on_message().map(|m| m.get_payload_bytes().to_vec()).boxed();
        }
        let start = (self.connect().await, stream_key(channel), "$".to_owned());
        let batches = stream::unfold(start, |(mut connection, key, id)| async move {
            let mut read = cmd("XREAD");
            read.arg(&["BLOCK", "0", "STREAMS", &key, &id]);
            let mut reply: StreamReadReply = read.query_async(&mut connection).await.ok()?;
            let entries = reply.keys.pop()?.ids;
            let payloads: Option<Vec<Vec<u8>>> = entries.iter().map(|e| e.get("data")).collect();
            Some((stream::iter(payloads?), (connection, key, entries.last()?.id.clone())))
        });
        batches.flatten().boxed()
    }
}

mod pubsub {
    crate::suite::suite!(super::Standalone<false>);
}

mod streams {
    crate::suite::suite!(super::Standalone<true>);
}

/// A mesh whose peers each have their own broker URL.
pub(crate) struct Peers {
    pub(crate) peers: Vec<Mesh>,
    pub(crate) caches: Vec<Cache<u8>>,
}

impl Peers {
    pub(crate) async fn start(cluster: &str, urls: &[String]) -> Self {
        let key = weft::new_key().expect("a key");
        let (mut peers, mut caches) = (Vec::new(), Vec::new());
        for (index, url) in urls.iter().enumerate() {
            // On a busy machine, the TLS handshakes can exceed the time limit for starting.
            let starts = async || {
                let builder = Mesh::builder(cluster).name(format!("peer-{index}")).key(key.clone());
                match builder.broker(from_url(url).expect("a valid URL")).start().await {
                    Err(StartError::Broker { error, .. }) if error.is_transient() => return false,
                    started => peers.push(started.expect("the broker accepts a peer")),
                }
                true
            };
            wait_until_async("a peer starts", TIMEOUT, starts).await;
        }
        let has_joined =
            |peer: &Mesh| peer.status().joined && peer.status().members_alive == urls.len();
        wait_until_async("the peers join", TIMEOUT, async || peers.iter().all(has_joined)).await;
        for peer in &peers {
            caches.push(filled(peer, "users", &keys("kept", 10)).await);
        }
        Self { peers, caches }
    }

    /// Fills every cache with new keys, and invalidates them on the first peer.
    async fn invalidate(&self, prefix: &str) -> Vec<String> {
        let keys = keys(prefix, 100);
        for key in &keys {
            assert!(self.caches.iter().all(|cache| cache.reserve(key).fill(1)));
        }
        for key in &keys {
            self.caches[0].invalidate(key).await.expect("the queue accepts a record");
        }
        keys
    }

    /// Waits until `invalidated` is gone everywhere, and checks that no cache was flushed.
    async fn assert_applied(&self, invalidated: &[String]) {
        wait_until_gone(&self.caches, invalidated).await;
        for cache in &self.caches {
            assert!(keys("kept", 10).iter().all(|key| cache.get(key).is_some()));
        }
    }

    async fn assert_delivers(&self, prefix: &str) {
        self.assert_applied(&self.invalidate(prefix).await).await;
    }

    fn broadcast_key(&self) -> String {
        stream_key(&broker_status(&self.peers[0]).channel)
    }
}

/// Starts three peers over Streams. The last logs in as `consumer`, so it can be locked out alone.
async fn start_with_consumer(redis: &Redis, maxlen: u32) -> Peers {
    redis.add_user("consumer", STREAMS_RULE);
    let urls = ["", "", "consumer:hunter2@"]
        .map(|login| format!("redis+streams://{login}{}?maxlen={maxlen}", redis.addr()));
    Peers::start("shop", &urls).await
}

async fn lock_out_consumer(redis: &Redis, consumer: &Mesh) {
    redis.run("ACL SETUSER consumer off");
    redis.run("CLIENT KILL USER consumer");
    let is_rejected = async || {
        broker_status(consumer).error.is_some_and(|error| error.contains("user name or password"))
    };
    wait_until_async("the consumer is locked out", TIMEOUT, is_rejected).await;
    assert!(!format!("{:?}", consumer.status()).contains(SECRET));
}

/// Appends an entry that peers count as foreign. Repair never resends one, so the count shows
/// exactly which entries a peer has read from the stream.
fn add_marker(redis: &Redis, key: &str) {
    redis.run(&format!("XADD {key} * marker 1"));
}

#[tokio::test]
async fn streams_consumer_starts_at_the_tail_and_resumes_from_its_position() {
    let redis = Redis::plain(&[]);
    let mesh = start_with_consumer(&redis, 100_000).await;
    let (consumer, key) = (&mesh.peers[2], mesh.broadcast_key());
    let has_read = async |peer: &Mesh, markers: u64| {
        let is_read = async || broker_status(peer).foreign >= markers;
        wait_until_async("the markers are read", TIMEOUT, is_read).await;
        assert_eq!(broker_status(peer).foreign, markers);
    };
    add_marker(&redis, &key);
    has_read(consumer, 1).await;

    lock_out_consumer(&redis, consumer).await;
    let missed = mesh.invalidate("missed").await;
    redis.run(&format!("-r 3000 XADD {key} * marker 1"));
    redis.run("ACL SETUSER consumer on");
    // The backlog takes many reads, and the probe in the mailbox must not overtake it.
    let is_connected = async || broker_status(consumer).connected;
    wait_until_async("the consumer reconnects", TIMEOUT, is_connected).await;
    assert_eq!(broker_status(consumer).foreign, 3_001);
    mesh.assert_applied(&missed).await;

    let url = format!("redis+streams://{}?maxlen=100000", redis.addr());
    let newcomer =
        Mesh::builder("shop").broker(from_url(&url).unwrap()).insecure(true).start().await.unwrap();
    add_marker(&redis, &key);
    has_read(&newcomer, 1).await;
}

#[tokio::test]
async fn streams_consumer_is_repaired_beyond_maxlen() {
    let redis = Redis::plain(&[]);
    let mesh = start_with_consumer(&redis, 20).await;
    let (consumer, key) = (&mesh.peers[2], mesh.broadcast_key());
    lock_out_consumer(&redis, consumer).await;
    add_marker(&redis, &key);
    let missed = mesh.invalidate("missed").await;
    wait_until_gone(&mesh.caches[..2], &missed).await;

    // The marker follows the records, so they have left the stream once it has.
    add_marker(&redis, &key);
    let is_trimmed = async || {
        mesh.caches[0].invalidate("filler").await.expect("the queue accepts a record");
        !redis.run(&format!("XRANGE {key} - +")).contains("marker")
    };
    wait_until_async("the stream is trimmed", TIMEOUT, is_trimmed).await;
    assert_eq!(redis.run(&format!("XLEN {key}")), "20");
    assert!(mesh.caches[2].get(&missed[0]).is_some());

    let repairs_sent = async || {
        mesh.peers[0].refresh().await;
        mesh.peers[1].refresh().await;
        mesh.peers[..2].iter().map(|peer| peer.metrics().batches_repaired).sum::<u64>()
    };
    let before = repairs_sent().await;
    redis.run("ACL SETUSER consumer on");
    mesh.assert_applied(&missed).await;
    assert!(repairs_sent().await > before);
    assert_eq!(broker_status(consumer).foreign, 0);
}

#[tokio::test]
async fn streams_expire_and_survive_ids_that_go_back() {
    let redis = Redis::plain(&[]);
    let url = format!("redis+streams://{}/3", redis.addr());
    let mesh = Peers::start("shop", &[url.clone(), url]).await;
    let streams = redis.run("-n 3 KEYS *");
    assert_eq!(streams.lines().count(), 3, "a broadcast stream and two mailboxes: {streams}");
    for key in streams.lines() {
        let seconds: i64 = redis.run(&format!("-n 3 TTL {key}")).parse().unwrap();
        assert!((0..=60).contains(&seconds), "{key} expires in {seconds}");
    }

    // This acts like a primary whose clock is ahead, and then a failover to an empty one.
    for key in streams.lines() {
        redis.run(&format!("-n 3 XADD {key} 99999999999999-0 marker 1"));
    }
    let has_read = async || mesh.peers.iter().all(|peer| broker_status(peer).foreign == 2);
    wait_until_async("the markers are read", TIMEOUT, has_read).await;
    redis.run("FLUSHALL");
    mesh.assert_delivers("after").await;
}

/// Starts three primaries that share the slots.
fn start_cluster(certificates: &Certificates, ranges: [&str; 3]) -> [Redis; 3] {
    let nodes = ranges.map(|slots| {
        let bus = ports::reserve().port();
        let arguments = format!("--cluster-enabled yes --cluster-port {bus}");
        let node = Redis::secure(certificates, &arguments);
        node.run(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
        (node, bus)
    });
    for (index, (node, _)) in nodes.iter().enumerate() {
        node.run(&format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1));
        for (other, bus) in &nodes[..index] {
            node.run(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", other.port()));
        }
    }
    nodes.map(|(node, _)| {
        node.wait_for("CLUSTER INFO", "cluster_state:ok");
        node
    })
}

#[tokio::test]
async fn cluster_carries_both_transports_through_a_slot_move_and_a_dead_node() {
    let certificates = Certificates::generate();
    let mut nodes = start_cluster(&certificates, ["0 5460", "5461 10922", "10923 16383"]);
    nodes.iter().for_each(|node| node.add_user("pubsub", PUBSUB_RULE));
    nodes.iter().for_each(|node| node.add_user("streams", STREAMS_RULE));
    let url = |scheme: &str, user: &str, hosts: &str| {
        format!("{scheme}://{user}:{SECRET}@{hosts}?{}", tls_options(&certificates))
    };
    let hosts = nodes.each_ref().map(Redis::addr);
    assert_refused(&url("rediss", "pubsub", &hosts[0]), &["use redis+cluster://"]).await;

    // Each peer knows one node, so two of them are redirected.
    let urls = hosts.each_ref().map(|host| url("rediss+cluster+streams", "streams", host));
    let mesh = Peers::start("streams", &urls).await;
    mesh.assert_delivers("before").await;
    let slot = nodes[0].run(&format!("CLUSTER KEYSLOT {}", mesh.broadcast_key()));
    let holds_streams = |node: &Redis| node.run(&format!("CLUSTER COUNTKEYSINSLOT {slot}")) != "0";
    let owner = nodes.iter().position(holds_streams).unwrap();
    let (old, new) = (&nodes[owner], &nodes[(owner + 1) % 3]);
    new.run(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", old.run("CLUSTER MYID")));
    new.run(&format!("CLUSTER SETSLOT {slot} NODE {}", new.run("CLUSTER MYID")));
    wait_until("the streams move", TIMEOUT, || holds_streams(new) && !holds_streams(old));
    mesh.assert_delivers("moved").await;
    drop(mesh);

    // The first peer finds only the first node while the second hangs, and must leave it later.
    nodes[1].server.pause();
    let urls = [&hosts[..2].join(","), &hosts[2]].map(|host| url("rediss+cluster", "pubsub", host));
    let mesh = Peers::start("pubsub", &urls).await;
    mesh.assert_delivers("before").await;
    nodes[1].server.resume();
    nodes[0].server.kill();
    mesh.assert_delivers("killed").await;
}

/// Starts a Sentinel that monitors `primary` under the name `main`. It fails over only on request:
/// on a busy machine, short timeouts make it depose a live primary or reject its only replica.
fn start_sentinel(certificates: &Certificates, primary: &Redis) -> Redis {
    let port = primary.port();
    let config = primary.server.directory().join("sentinel.conf");
    let lines = format!(
        "sentinel monitor main 127.0.0.1 {port} 1\nsentinel auth-pass main {SECRET}\n\
         sentinel down-after-milliseconds main 600000\nsentinel failover-timeout main 30000\n"
    );
    fs::write(&config, lines).expect("a writable directory");
    Redis::secure(certificates, &format!("{} --sentinel", config.display()))
}

/// Makes the Sentinel promote `replica`. It refuses until it has recent news of the replica.
fn fail_over(sentinel: &Redis, replica: &Redis) {
    wait_until("the Sentinel promotes the replica", TIMEOUT, || {
        let state = sentinel.run("SENTINEL MASTER main");
        let is_done = state.contains(&format!("\nport\n{}\n", replica.port()));
        if !is_done && !state.contains("failover_in_progress") {
            sentinel.output("SENTINEL FAILOVER main");
        }
        is_done
    });
}

#[tokio::test]
async fn sentinel_failover_moves_both_transports_to_the_new_primary() {
    let certificates = Certificates::generate();
    let common = format!("--masterauth {SECRET} --repl-diskless-sync-delay 0");
    let primary = Redis::secure(&certificates, &common);
    let arguments = format!("{common} --replicaof 127.0.0.1 {}", primary.port());
    let mut replica = Redis::secure(&certificates, &arguments);
    replica.wait_for("INFO replication", "master_link_status:up");
    let sentinel = start_sentinel(&certificates, &primary);
    sentinel.wait_for("SENTINEL REPLICAS main", "master-link-status\nok");
    let options = tls_options(&certificates);
    let url = |scheme: &str, host: &str, path: &str| {
        format!("{scheme}://:{SECRET}@{host}/{path}?{options}")
    };

    // No Sentinel runs at the first address.
    let sentinels = format!("{},{}", ports::reserve(), sentinel.addr());
    sentinel.add_user("finder", "+sentinel|get-master-addr-by-name");
    let file = sentinel.server.directory().join("password");
    fs::write(&file, "\u{feff}other\r\n").unwrap();
    let login = format!("&sentinel_user=finder&sentinel_password_file={}", file.display());
    let streams = url("rediss+sentinel+streams", &sentinels, "main/1") + &login;
    assert_refused(&streams, &["a Sentinel rejected"]).await;
    sentinel.run("ACL SETUSER finder resetpass >other");
    assert_refused(&url("rediss+sentinel", &sentinels, "typo"), &["no primary named"]).await;
    assert_refused(&url("rediss", &sentinel.addr(), ""), &["use redis+sentinel://"]).await;
    assert_refused(&url("rediss+sentinel", &primary.addr(), "main"), &["not a Sentinel"]).await;

    let pubsub = url("rediss+sentinel", &sentinels, "main");
    let meshes = [
        Peers::start("pubsub", &[pubsub.clone(), pubsub]).await,
        Peers::start("streams", &[streams.clone(), streams]).await,
    ];
    for mesh in &meshes {
        mesh.assert_delivers("before").await;
    }

    // The old primary stays up, and peers must leave it when it becomes a replica.
    fail_over(&sentinel, &replica);
    primary.wait_for("INFO replication", "master_link_status:up");
    wait_until("the peers leave", TIMEOUT, || primary.run("PUBSUB CHANNELS weft.*").is_empty());
    for mesh in &meshes {
        mesh.assert_delivers("demoted").await;
    }

    // From here on the Sentinel needs no password, and so refuses one.
    sentinel.wait_for("SENTINEL REPLICAS main", "master-link-status\nok");
    sentinel.run("ACL SETUSER default nopass");
    replica.server.kill();
    fail_over(&sentinel, &primary);
    for mesh in &meshes {
        mesh.assert_delivers("killed").await;
    }
}

#[tokio::test]
async fn wrong_credentials_and_permissions_are_explained() {
    let mut redis = Redis::plain(&[]);
    let addr = redis.addr();
    assert_refused(&format!("redis://:{SECRET}@{addr}"), &["Redis has no password"]).await;
    redis.add_user("deaf", "+@all ~*");
    redis.add_user("mute", "&* ~* +@all -publish -xadd");
    redis.run("CONFIG SET requirepass right");
    redis.cli = vec!["-a".to_owned(), "right".to_owned()];
    for (url, cause) in [
        ("redis://ADDR", "requires a password"),
        ("redis+streams://ADDR/1", "requires a password"),
        ("redis://:hunter2@ADDR", "rejected the user name or password"),
        ("redis://hunter2@ADDR", "redis://:PASSWORD@HOST"),
        ("redis://deaf:hunter2@ADDR", "add `&weft.*`"),
        ("redis://mute:hunter2@ADDR", "'publish' command; allow the command"),
        ("redis+streams://mute:hunter2@ADDR", "'xadd' command; allow the command"),
        ("redis://:right@ADDR/99", "check the database number"),
        ("redis+cluster://:right@ADDR", "remove +cluster"),
    ] {
        assert_refused(&url.replace("ADDR", &addr), &[cause]).await;
    }

    // A server without `AUTH` repeats the password in its reply. One without `HELLO` is usable.
    let old = Redis::plain(&["--rename-command", "AUTH", "", "--rename-command", "HELLO", ""]);
    assert_refused(&format!("redis://:{SECRET}@{}", old.addr()), &["rejected"]).await;
    assert_accepted(&format!("redis://{}", old.addr())).await;
}

#[tokio::test]
async fn wrong_certificates_and_ports_are_explained() {
    let (certificates, other) = (Certificates::generate(), Certificates::generate());
    let (secure, plain) = (Redis::secure(&certificates, ""), Redis::plain(&[]));
    let replica = Redis::plain(&["--replicaof", "127.0.0.1", &plain.port().to_string()]);
    let (ca, options) = (&certificates.ca, tls_options(&certificates));
    let base = format!("rediss://:{SECRET}@{}", secure.addr());
    let foreign = format!("cert_file={}&key_file={}", other.cert, other.key);
    let cases = [
        (format!("{base}?{}", tls_options(&other)), "set `ca_file`"),
        (format!("{base}?ca_file={ca}"), "set `cert_file` and `key_file`"),
        (format!("{base}?ca_file={ca}&{foreign}"), "`cert_file`"),
        (format!("rediss://localhost:{}?{options}", secure.port()), "use a host name"),
        (format!("rediss://{}?{options}", plain.addr()), "that the port uses TLS"),
        (format!("redis://:{SECRET}@{}", secure.addr()), "use rediss://"),
        (format!("redis://{}", ports::reserve()), "that the server runs"),
        (format!("redis://{}", replica.addr()), "is a replica"),
    ];
    // Transient errors are retried for seconds, so the cases run together.
    futures_util::future::join_all(
        cases.iter().map(async |(url, cause)| assert_refused(url, &[cause]).await),
    )
    .await;
    assert_accepted(&format!("{base}?{options}")).await;
}

#[tokio::test]
async fn valkey_schemes_serve_brokers_locks_sinks_and_stores() {
    let certificates = Certificates::generate();
    for redis in [
        Deployment::redis(),
        Deployment::redis_with_tls(&certificates),
        Deployment::redis_cluster(),
    ] {
        let url = redis.url.replacen("redis", "valkey", 1);
        assert_accepted(&url.replace("://", "+streams://")).await;
        weft_broker::sink::from_url(&url, "pages:").unwrap();
        let locks = retry(async || Locks::connect(&url, "shop").await, |_| true).await;
        assert!(locks.lock("backup").timeout(TIMEOUT).acquire().await.unwrap().is_held());
        let preset = async || redis_eventual("shop", &url, weft::new_key().unwrap(), Raw).await;
        let (_mesh, shared) = retry(preset, |_| true).await;
        shared.put("greeting", "hello".to_owned()).await.unwrap();
    }
    weft_broker::sink::from_url("valkeys+sentinel+streams://127.0.0.1/main?stream=a", "").unwrap();
}

#[test]
fn invalid_urls_are_explained() {
    for (url, cause) in [
        ("redis+stream://:hunter2@a", "unknown Redis scheme"),
        ("redis+cluster+sentinel://:hunter2@a/main", "unknown Redis scheme"),
        ("redis://:hunter2@a,b", "several hosts"),
        ("redis://:hunter2@a/main", "not a number"),
        ("redis+cluster://:hunter2@a/1", "only database 0"),
        ("redis+sentinel://:hunter2@a", "name is missing"),
        ("redis+sentinel://a/main?sentinel_password_file=", "cannot read"),
        ("redis://:hunter2@a?maxlen=100", "use redis+streams://"),
        ("redis+streams://:hunter2@a?maxlen=9", "from 10"),
        ("redis+streams://:hunter2@a?maxlen=1,000", "not a number"),
        ("redis://a?sentinel_user=hunter2", "unknown option"),
        ("rediss://:hunter2@a?ca_file=", "cannot read"),
    ] {
        assert_invalid(url, cause);
    }
    let broker = RedisBroker::new("redis+sentinel://ann:hunter2@a/main/".parse().unwrap()).unwrap();
    assert!(!format!("{broker:?}").contains(SECRET));
}
