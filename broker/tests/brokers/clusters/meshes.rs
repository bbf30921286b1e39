//! Meshes whose broker is a cluster apply every invalidation without a flush, and recover.

use weft::{Health, Mesh};

use super::nats::NatsCluster;
use super::redis::RedisCluster;
use super::writer::Writer;
use super::{Cluster, Fault, faults, poll};
use crate::redis::{PUBSUB_RULE, Peers, STREAMS_RULE, stream_key};
use crate::suite::broker_status;

/// The additional permissions that docs/guide/brokers.md lists for a Cluster.
const CLUSTER_RULE: &str = "+cluster|slots +cluster|info";

faults!(nats: killed = Killed, frozen = Frozen);
faults!(redis_pubsub: killed = Killed, frozen = Frozen);
faults!(redis_streams: killed = Killed, frozen = Frozen, deposed = Deposed);

/// `choose` receives the mesh's broadcast channel, and returns the server to fail.
async fn survive<C: Cluster>(
    mut cluster: C,
    urls: [String; 3],
    fault: Fault,
    choose: impl Fn(&C, &str) -> Option<usize>,
) {
    let (mesh, writer) = (Peers::start("shop", &urls).await, Writer::new());
    for cache in &mesh.caches {
        assert!(writer.keys.iter().all(|key| cache.reserve(key).fill(1)));
    }
    let is_gone = |key: &str| mesh.caches.iter().all(|cache| cache.get(key).is_none());
    let advance = async |_: &C| writer.advance(async || Some(is_gone)).await;
    let reconnects = || mesh.peers.iter().map(|peer| broker_status(peer).reconnects).sum::<u64>();
    let test = async {
        advance(&cluster).await;
        let index = choose(&cluster, &broker_status(&mesh.peers[0]).channel);
        advance(&cluster).await;
        let before = reconnects();
        cluster.fail_over(index.expect("a server carries the mesh"), fault, advance).await;
        assert!(reconnects() > before, "no peer used the server");
    };
    writer.during(&mesh.caches, test).await;
    let is_healthy =
        |peer: &Mesh| peer.health().status == Health::Healthy && peer.status().members_alive == 3;
    poll("the peers are healthy", async || mesh.peers.iter().all(is_healthy)).await;
}

/// Each peer prefers another server, so the others see the affected one disappear.
async fn nats(fault: Fault) {
    let cluster = NatsCluster::start(None).await;
    let urls = [0, 1, 2].map(|first| cluster.url(first));
    survive(cluster, urls, fault, |cluster, channel| {
        (0..3).find(|&index| cluster.has_client(index, channel))
    })
    .await;
}

async fn redis_pubsub(fault: Fault) {
    let cluster = RedisCluster::start(&format!("{PUBSUB_RULE} {CLUSTER_RULE}")).await;
    let urls = [0, 1, 2].map(|first| cluster.url("redis+cluster", first));
    survive(cluster, urls, fault, |cluster, channel| {
        let mut nodes = cluster.nodes.live();
        nodes.position(|node| node.query::<(String, u8)>(&["PUBSUB", "NUMSUB", channel]).1 > 0)
    })
    .await;
}

/// The new primary lacks the last entries, so the peers' positions are beyond its streams' ends.
async fn redis_streams(fault: Fault) {
    let cluster = RedisCluster::start(&format!("{STREAMS_RULE} {CLUSTER_RULE}")).await;
    let urls = [0, 1, 2].map(|first| cluster.url("redis+cluster+streams", first));
    survive(cluster, urls, fault, |cluster, channel| {
        let owner = cluster.owner(&stream_key(channel));
        cluster.stop_replication(owner);
        Some(owner)
    })
    .await;
}
