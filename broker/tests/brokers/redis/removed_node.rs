//! A cluster node that `redis-cli --cluster del-node` has removed, and that keeps running.

use weft_broker::Locks;
use weft_broker::presets::redis_eventual;
use weft_test_support::certificates::Certificates;
use weft_test_support::{ports, wait_until_async};

use super::{PUBSUB_RULE, Peers, Redis, start_cluster, tls_options};
use crate::access::{SECRET, assert_accepted, assert_refused};
use crate::deployment::retry;
use crate::suite::{TIMEOUT, broker_status};

/// Moves the only slot of the first node to the second, and then removes the first.
fn remove_first(nodes: &[Redis; 3]) {
    let [removed, heir] = [0, 1].map(|index| nodes[index].run("CLUSTER MYID"));
    nodes[0].run("CONFIG SET cluster-allow-replica-migration no");
    nodes[1].run(&format!("CLUSTER SETSLOT 0 IMPORTING {removed}"));
    for index in [1, 0, 2] {
        nodes[index].run(&format!("CLUSTER SETSLOT 0 NODE {heir}"));
    }
    nodes[1].run(&format!("--cluster del-node {} {removed}", nodes[1].addr()));
}

/// Starts a cluster in which the user `weft` has `rule`. Returns a URL with the first two nodes.
/// The user is disabled on the second, so that clients choose the first.
fn start(certificates: &Certificates, rule: &str) -> ([Redis; 3], String) {
    let nodes = start_cluster(certificates, ["0 0", "1 1", "2 16383"]);
    nodes.iter().for_each(|node| node.add_user("weft", rule));
    nodes[1].run("ACL SETUSER weft off");
    let hosts = format!("{},{}", nodes[0].addr(), nodes[1].addr());
    (nodes, format!("rediss+cluster://weft:{SECRET}@{hosts}?{}", tls_options(certificates)))
}

#[tokio::test]
async fn peer_reports_it_and_moves_to_another_node() {
    let certificates = Certificates::generate();
    let (nodes, url) = start(&certificates, &format!("{PUBSUB_RULE} +cluster|slots"));
    let other = url.replace(&nodes[0].addr(), &nodes[2].addr());
    let only_first = url.replace(&format!(",{}", nodes[1].addr()), "");
    let mesh = Peers::start("shop", &[other, url]).await;
    let stranded = Peers::start("blog", &[only_first.clone(), only_first]).await;
    remove_first(&nodes);

    wait_until_async("the peers leave the node", TIMEOUT, async || {
        let error = broker_status(&stranded.peers[0]).error;
        error.is_some_and(|it| it.contains("removed")) && !broker_status(&mesh.peers[1]).connected
    })
    .await;
    let missed = mesh.invalidate("missed").await;
    nodes[1].run("ACL SETUSER weft on");
    mesh.assert_applied(&missed).await;
}

#[tokio::test]
async fn locks_and_the_store_move_to_another_node() {
    let certificates = Certificates::generate();
    let (nodes, url) = start(&certificates, "~* &* +@all");
    let key = weft::new_key().unwrap();
    let preset = async || redis_eventual::<String>("shop", &url, key.clone(), weft::Raw).await;
    let (_mesh, shared) = retry(preset, |_| true).await;
    let locks = retry(async || Locks::connect(&url, "shop").await, |_| true).await;
    remove_first(&nodes);

    // The clients ask for the slots again while only the removed node admits them.
    nodes[2].run("ACL SETUSER weft off");
    nodes[2].run("CLIENT KILL USER weft");
    let is_written = async || shared.put("greeting", "hello".to_owned()).await.is_ok();
    assert!(!is_written().await);
    for node in &nodes {
        node.run("ACL SETUSER weft on");
    }
    wait_until_async("the store accepts a write", TIMEOUT, is_written).await;
    assert!(locks.lock("backup").timeout(TIMEOUT).acquire().await.unwrap().is_held());
}

#[tokio::test]
async fn peer_does_not_start_on_it() {
    let bus = ports::reserve().port().to_string();
    let node = Redis::plain(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
    node.add_user("weft", &format!("{PUBSUB_RULE} +cluster|slots +cluster|info"));
    // What `--cluster create` and `--cluster del-node` send to a node.
    for command in ["ADDSLOTSRANGE 0 16383", "SET-CONFIG-EPOCH 1", "RESET SOFT"] {
        node.run(&format!("CLUSTER {command}"));
    }
    for login in [String::new(), format!("weft:{SECRET}@")] {
        assert_refused(&format!("redis+cluster://{login}{}", node.addr()), &["was removed"]).await;
    }
}

#[tokio::test]
async fn cluster_that_never_had_slots_still_carries_a_mesh() {
    let bus = ports::reserve().port().to_string();
    let node = Redis::plain(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
    assert_accepted(&format!("redis+cluster://{}", node.addr())).await;
    node.add_user("weft", &format!("{PUBSUB_RULE} +cluster|slots"));
    assert_accepted(&format!("redis+cluster://weft:{SECRET}@{}", node.addr())).await;
}
