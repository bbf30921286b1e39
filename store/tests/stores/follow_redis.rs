//! `follow_redis` against real servers: configuration, permissions, replicas and clusters.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, FromRedisValue, cmd};
use tokio::time::timeout;
use weft_test_support::ports;
use weft_test_support::proxy::Proxy;

use crate::adapters::eventually;
use crate::cluster::Cluster;
use crate::followers::{Follower, Peer, fill, is_cached, peers, settle, wait_until_invalidated};
use crate::servers::{Kind, Server};

const DEADLINE: Duration = Duration::from_secs(60);

/// Runs a command whose arguments are separated by spaces.
async fn query<T: FromRedisValue>(mut connection: MultiplexedConnection, line: &str) -> T {
    let mut words = line.split(' ');
    let mut command = cmd(words.next().expect("a command"));
    let reply = command.arg(words.collect::<Vec<_>>()).query_async(&mut connection).await;
    reply.unwrap_or_else(|error| panic!("{line}: {error}"))
}

async fn connect(url: &str) -> MultiplexedConnection {
    let config = AsyncConnectionConfig::new().set_connection_timeout(Some(DEADLINE));
    let config = config.set_response_timeout(Some(DEADLINE));
    let client = Client::open(url).expect("a valid URL");
    client.get_multiplexed_async_connection_with_config(&config).await.expect("the server runs")
}

async fn run(url: &str, line: &str) {
    query::<()>(connect(url).await, line).await;
}

async fn start() -> Server {
    let arguments = ["--notify-keyspace-events", "KA", "--repl-diskless-sync-delay", "0"];
    Server::start_with(Kind::Redis, &arguments).await
}

async fn settle_at(peers: &[Peer], url: &str) {
    settle(peers, async |key| run(url, &format!("SET users:{key} new")).await).await;
}

/// Creates a user with the ACL `rules`, and returns its URL.
async fn user(url: &str, rules: &str) -> String {
    run(url, &format!("ACL SETUSER follower on >secret ~* &* +@all {rules}")).await;
    url.replace("redis://", "redis://follower:secret@")
}

/// Waits for `count` heartbeats, and returns the channel and the fields of the last one.
async fn heartbeats(url: &str, count: usize) -> (String, Vec<String>) {
    let client = Client::open(url).expect("a valid URL");
    let mut subscriber = client.get_async_pubsub().await.expect("the server runs");
    subscriber.psubscribe("weft:*").await.expect("the server runs");
    let heartbeats = subscriber.into_on_message().filter_map(|message| {
        let text: String = message.get_payload().expect("text");
        let fields: Vec<String> = text.split(' ').map(str::to_owned).collect();
        std::future::ready((fields.len() == 5).then(|| (message.get_channel_name().into(), fields)))
    });
    let last = timeout(DEADLINE, heartbeats.skip(count - 1).next()).await;
    last.expect("a follower publishes").expect("the server runs")
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_invalidates_changed_keys_on_all_peers() {
    let (server, peers) = (start().await, peers(3).await);
    let url = server.url();
    let _followers: Vec<_> =
        peers.iter().map(|peer| peer.follow_redis(&url, 0, "users:")).collect();
    settle_at(&peers, &url).await;
    fill(&peers, 0..=99);
    for key in 0..=98 {
        run(&url, &format!("MSET users:{key} new other:99 new")).await;
    }
    wait_until_invalidated(&peers, 0..=98).await;
    assert!(is_cached(&peers, 99));
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_shares_the_election_with_released_followers() {
    let (server, peers) = (start().await, peers(2).await);
    let _follower = peers[0].follow_redis(&server.url(), 0, "users:");
    let (channel, fields) = heartbeats(&server.url(), 2).await;
    assert_eq!(channel, "weft:3e20cea56db4c080");
    assert!(u64::from_str_radix(&fields[0], 16).is_ok(), "{fields:?}");
    assert!(fields[1..].iter().all(|field| field.parse::<u64>().is_ok()), "{fields:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_keeps_its_connections_and_writes_nothing() {
    let (server, peers) = (start().await, peers(1).await);
    let (url, proxy) = (server.url(), Proxy::start(server.port()).await);
    let _follower = peers[0].follow_redis(&server.url_at(proxy.port()), 0, "users:");
    heartbeats(&url, 1).await;
    let before = proxy.accepted();
    heartbeats(&url, 3).await;
    // A slow run may include one periodic check of the address.
    assert!(proxy.accepted() <= before + 1);
    let info: String = query(connect(&url).await, "INFO persistence").await;
    assert!(info.contains("rdb_changes_since_last_save:0"), "{info}");
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_detects_notifications_lost_in_a_restart() {
    let (mut server, peers) = (Server::start(Kind::Redis).await, peers(1).await);
    let url = server.url();
    run(&url, "CONFIG SET notify-keyspace-events KA").await;
    let follower = peers[0].follow_redis(&url, 0, "users:");
    settle_at(&peers, &url).await;

    server.restart().await;
    follower.wait_until_logged("notify-keyspace-events").await;
    for key in 1..=2 {
        fill(&peers, key..=key);
        run(&url, &format!("SET users:{key} new")).await;
        wait_until_invalidated(&peers, key..=key).await;
    }

    // No event reports this change, so the recovery must cover it.
    fill(&peers, 3..=3);
    run(&url, "SET users:3 new").await;
    run(&url, "CONFIG SET notify-keyspace-events KA").await;
    follower.wait_until_logged("INFO").await;
    wait_until_invalidated(&peers, 3..=3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_detects_partly_enabled_notifications() {
    let case = async |(flags, rules): (&str, &str)| {
        let (server, peers) = (start().await, peers(1).await);
        let url = server.url();
        let follower = peers[0].follow_redis(&user(&url, rules).await, 0, "users:");
        settle_at(&peers, &url).await;
        assert!(!follower.has_logged("WARN"), "{rules}: {follower:?}");

        run(&url, &format!("CONFIG SET notify-keyspace-events {flags}")).await;
        fill(&peers, 1..=1);
        follower.wait_until_logged("notify-keyspace-events").await;
        wait_until_invalidated(&peers, 1..=1).await;
    };
    let cases = [
        ("EA", "-@write"),
        ("Kg$lshzxtd", "+config"),
        ("EA", "-config"),
        ("K$lshzxetd", "-config"),
        ("Kg$lszxetd", "-config"),
        ("Kg$lshzetd", "-@dangerous"),
    ];
    join_all(cases.map(case)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_warns_if_it_cannot_verify_notifications() {
    let case = async |(rules, database, cause): (&str, u32, &str)| {
        let (server, peers) = (start().await, peers(1).await);
        let follower = peers[0].follow_redis(&user(&server.url(), rules).await, database, "users:");
        follower.wait_until_logged(cause).await;
        for key in 1..=2 {
            fill(&peers, key..=key);
            wait_until_invalidated(&peers, key..=key).await;
        }
    };
    let cases = [("-config -@write", 0, "CONFIG GET"), ("+config", 99, "database 99")];
    join_all(cases.map(case)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_detects_flush_and_swap() {
    let case = async |rules: &str| {
        let (server, peers) = (start().await, peers(1).await);
        let url = format!("{}/3", server.url());
        let _follower = peers[0].follow_redis(&user(&server.url(), rules).await, 3, "users:");
        for command in ["FLUSHDB", "FLUSHALL ASYNC", "SWAPDB 3 4"] {
            settle_at(&peers, &url).await;
            fill(&peers, 1..=1);
            run(&url, command).await;
            wait_until_invalidated(&peers, 1..=1).await;
        }
    };
    join_all(["+config", "-config", "-@dangerous"].map(case)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_handles_glob_prefixes_long_keys_and_eviction() {
    let (server, peers) = (start().await, peers(1).await);
    let (other, url) = (server.url(), format!("{}/3", server.url()));
    let _follower = peers[0].follow_redis(&other, 3, r"u[a-z]*\?");
    settle(&peers, async |key| run(&url, &format!(r"SET u[a-z]*\?{key} new")).await).await;

    run(&url, r"SET u[a-z]*\?3 old EX 600").await;
    run(&other, r"SET u[a-z]*\?1 new").await;
    fill(&peers, 1..=2);
    let long = "k".repeat(70_000);
    run(&url, &format!(r"MSET uaaaaaaa?1 new u[a-z]*\?{long} new u[a-z]*\?2 new")).await;
    wait_until_invalidated(&peers, 2..=2).await;

    fill(&peers, 3..=3);
    run(&url, "CONFIG SET maxmemory-policy volatile-random").await;
    run(&url, "CONFIG SET maxmemory 1").await;
    wait_until_invalidated(&peers, 3..=3).await;
    heartbeats(&url, 6).await;
    assert!(is_cached(&peers, 1), "neither another database nor a similar key affects it");
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_leaves_a_demoted_primary() {
    let (old, new, peers) = (start().await, start().await, peers(1).await);
    let proxy = Proxy::start(old.port()).await;
    let _follower = peers[0].follow_redis(&old.url_at(proxy.port()), 0, "users:");
    settle_at(&peers, &old.url()).await;

    proxy.redirect(new.port());
    fill(&peers, 1..=1);
    run(&new.url(), "SET users:1 new").await;
    run(&old.url(), &format!("REPLICAOF 127.0.0.1 {}", ports::reserve().port())).await;
    wait_until_invalidated(&peers, 1..=1).await;
    settle_at(&peers, &new.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_on_a_replica_needs_the_replication_link() {
    let (primary, replica, peers) = (start().await, start().await, peers(1).await);
    let link = Proxy::start(primary.port()).await;
    run(&replica.url(), &format!("REPLICAOF 127.0.0.1 {}", link.port())).await;
    eventually("the replica is synchronised", async || {
        let info: String = query(connect(&replica.url()).await, "INFO replication").await;
        info.contains("master_link_status:up")
    })
    .await;
    let follower = peers[0].follow_redis(&replica.url(), 0, "users:");
    settle_at(&peers, &primary.url()).await;

    link.silence_new();
    link.cut();
    fill(&peers, 1..=1);
    run(&primary.url(), "SET users:1 new").await;
    follower.wait_until_logged("replica").await;
    wait_until_invalidated(&peers, 1..=1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_covers_every_primary_of_a_cluster() {
    let case = async |(count, rules): (usize, &str)| {
        let (cluster, peers) = (Cluster::start().await, peers(count).await);
        let mut followers: Vec<Follower> = Vec::new();
        let mut urls = Vec::new();
        for url in cluster.urls() {
            run(&url, "CONFIG SET notify-keyspace-events KA").await;
            urls.push(user(&url, rules).await);
        }
        followers
            .extend(peers.iter().zip(&urls).map(|(peer, url)| peer.follow_redis(url, 0, "u:")));
        let change = async |key: usize| {
            let key = format!("u:{key}");
            query::<()>(cluster.primary_of(&key).await, &format!("SET {key} new")).await;
        };
        // Each primary has its own election, which begins with an invalidation of all keys.
        eventually("changes on all primaries invalidate only their keys", async || {
            fill(&peers, 0..=90);
            for key in 1..=90 {
                change(key).await;
            }
            wait_until_invalidated(&peers, 1..=90).await;
            is_cached(&peers, 0)
        })
        .await;
        assert!(!followers.iter().any(|follower| follower.has_logged("WARN")), "{followers:?}");
    };
    join_all([(3, "+config"), (1, "-@dangerous")].map(case)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_follows_a_new_primary_of_a_cluster() {
    let (mut cluster, peers) = (Cluster::start().await, peers(1).await);
    let urls = cluster.urls();
    for url in &urls {
        run(url, "CONFIG SET notify-keyspace-events KA").await;
    }
    let _follower = peers[0].follow_redis(&urls[0], 0, "{a}");
    let primary = cluster.primary_of("a").await;
    settle(&peers, async |key| query(primary.clone(), &format!("SET {{a}}{key} new")).await).await;

    let replica = cluster.add_replica(2).await;
    run(&replica, "CONFIG SET notify-keyspace-events KA").await;
    // The old primary becomes a replica, and must not report the changes of the new one.
    run(&urls[2], "CONFIG SET notify-keyspace-events E").await;
    run(&replica, "CLUSTER FAILOVER TAKEOVER").await;
    settle(&peers, async |key| run(&replica, &format!("SET {{a}}{key} new")).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_cut_off_follower_relies_only_on_followers_of_its_server() {
    let (server, other, peers) = (start().await, start().await, peers(3).await);
    let (url, proxy) = (server.url(), Proxy::start(server.port()).await);
    let _unrelated = peers[2].follow_redis(&other.url(), 0, "users:");
    let cut_off = peers[0].follow_redis(&server.url_at(proxy.port()), 0, "users:");
    heartbeats(&url, 1).await;
    let standby = peers[1].follow_redis(&url, 0, "users:");
    heartbeats(&url, 4).await;
    settle_at(&peers, &other.url()).await;

    fill(&peers, 1..=2);
    proxy.silence();
    run(&url, "SET users:1 new").await;
    wait_until_invalidated(&peers, 1..=1).await;
    cut_off.wait_until_logged("another follower").await;
    assert!(is_cached(&peers, 2), "the standby covers all changes");

    standby.stop();
    wait_until_invalidated(&peers, 2..=2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_redis_outwaits_the_default_timeout_of_the_client() {
    let (server, peers) = (start().await, peers(1).await);
    let proxy = Proxy::start(server.port()).await;
    proxy.delay(Duration::from_millis(550));
    let _follower = peers[0].follow_redis(&server.url_at(proxy.port()), 0, "users:");
    heartbeats(&server.url(), 2).await;
    settle_at(&peers, &server.url()).await;
}
