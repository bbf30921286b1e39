//! Brokers whose address moves to another server, and brokers that are slow.

use std::time::Duration;

use weft::Mesh;
use weft_broker::{DynBroker, from_url};
use weft_test_support::proxy::Proxy;
use weft_test_support::servers::Server;
use weft_test_support::wait_until_async;

use crate::deployment::retry;
use crate::suite::{TIMEOUT, broker_status, filled, keys, wait_until_gone};

fn through(proxy: &Proxy, scheme: &str) -> DynBroker {
    from_url(&format!("{scheme}://127.0.0.1:{}", proxy.port())).expect("a valid URL")
}

async fn start_peer(broker: &DynBroker, name: &str) -> Mesh {
    let builder = Mesh::builder("shop").name(name).key(weft::Key::from_bytes([7; 32]));
    retry(async || builder.clone().broker(broker.clone()).start().await, |_| true).await
}

async fn assert_one_mesh(peers: &[&Mesh]) {
    let has_joined =
        |peer: &&Mesh| peer.status().joined && peer.status().members_alive == peers.len();
    wait_until_async("the peers meet", TIMEOUT, async || peers.iter().all(has_joined)).await;
    let (keys, mut caches) = (keys("key", 100), Vec::new());
    for peer in peers {
        caches.push(filled(peer, "users", &keys).await);
    }
    caches[0].invalidate_keys(&keys).await.expect("the peer runs");
    wait_until_gone(&caches, &keys).await;
}

/// Starts three peers at once, which must find each other.
pub(crate) async fn assert_peers_meet(broker: &DynBroker) {
    let (a, b, c) =
        tokio::join!(start_peer(broker, "a"), start_peer(broker, "b"), start_peer(broker, "c"));
    assert_one_mesh(&[&a, &b, &c]).await;
}

fn run(server: &Server, line: &str) -> String {
    let mut client = redis::Client::open(format!("redis://{}", server.addr())).expect("a URL");
    redis::Cmd::new().arg(Vec::from_iter(line.split(' '))).query(&mut client).expect(line)
}

#[tokio::test]
async fn peers_leave_a_redis_primary_that_was_demoted() {
    let old = Server::redis(&["--repl-diskless-sync-delay", "0"]);
    let new = Server::redis(&["--replicaof", "127.0.0.1", &old.addr().port().to_string()]);
    let is_online = async || run(&old, "INFO replication").contains("state=online");
    wait_until_async("the replica is online", TIMEOUT, is_online).await;
    let address = Proxy::start(old.addr().port()).await;
    let broker = through(&address, "redis");
    let early = start_peer(&broker, "early").await;

    run(&old, "FAILOVER");
    let has_left = async || broker_status(&early).error.is_some_and(|it| it.contains("replica"));
    wait_until_async("the peer reports the replica", TIMEOUT, has_left).await;
    address.redirect(new.addr().port());
    assert_one_mesh(&[&early, &start_peer(&broker, "late").await]).await;
}

#[tokio::test]
async fn peers_follow_their_address_while_the_old_server_keeps_working() {
    let follow = async |scheme, start: fn(&[&str]) -> Server| {
        let (old, new) = (start(&[]), start(&[]));
        let address = Proxy::start(old.addr().port()).await;
        let broker = through(&address, scheme);
        let early = start_peer(&broker, "early").await;
        address.redirect(new.addr().port());
        assert_one_mesh(&[&early, &start_peer(&broker, "late").await]).await;
    };
    tokio::join!(
        follow("redis", Server::redis),
        follow("redis+streams", Server::redis),
        follow("nats", Server::nats)
    );
}

#[tokio::test]
async fn peers_meet_over_slow_redis() {
    let server = Server::redis(&[]);
    let network = Proxy::start(server.addr().port()).await;
    network.delay(Duration::from_millis(650));
    assert_peers_meet(&through(&network, "redis")).await;
}
