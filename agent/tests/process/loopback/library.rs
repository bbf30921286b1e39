//! Several meshes in one process: caches, clusters, multicast, backpressure.

use std::net::{SocketAddr, UdpSocket};

use weft::cache::Written;
use weft::mesh::{BindError, Multicast};
use weft::{Cache, Mesh, PublishError, Raw, StartError, Versioned};

use super::{
    catch_up, eventually, peer, start, start_cluster, wait_for_applied, wait_for_membership,
    wait_for_status,
};

/// Returns a multicast group on a port that is currently free on all addresses.
fn multicast() -> Multicast {
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a free port");
    let port = socket.local_addr().expect("socket is bound").port();
    Multicast { group: SocketAddr::from(([239, 255, 87, 77], port)), interfaces: Vec::new() }
}

fn drops(mesh: &Mesh, reason: &str) -> u64 {
    let metrics = mesh.metrics();
    metrics.drops.iter().filter(|(name, _)| *name == reason).map(|(_, count)| count).sum()
}

#[tokio::test]
async fn invalidation_reaches_five_meshes_in_one_process() {
    let meshes = start_cluster([0, 1, 2, 3, 4].map(|n| peer("five", &format!("mesh-{n}")))).await;

    let caches: Vec<_> = meshes.iter().map(|m| m.cache::<u32>("users").unwrap()).collect();
    for cache in &caches {
        assert!(cache.reserve("stale").fill(1));
        assert!(cache.reserve("fresh").fill(2));
    }
    caches[3].invalidate("stale").await.unwrap();
    assert_eq!(caches[3].get("stale"), None, "removed locally at once");
    eventually("all peers remove the key", || caches.iter().all(|c| c.get("stale").is_none()))
        .await;
    for cache in &caches {
        assert_eq!(cache.get("fresh"), Some(2), "other keys stay");
    }

    // A write stores its value locally and invalidates the key on other peers.
    assert_eq!(caches[0].begin_write("fresh").await.unwrap().insert(3), Written::Stored);
    eventually("other peers remove the old value", || {
        caches[1..].iter().all(|c| c.get("fresh").is_none())
    })
    .await;
    assert_eq!(caches[0].get("fresh"), Some(3));
}

#[tokio::test]
async fn pushed_value_replaces_older_versions_on_other_peers() {
    let meshes = start_cluster(["writer", "reader", "other"].map(|name| peer("push", name))).await;
    let cache = |mesh: &Mesh| mesh.cache_builder("prices").push(Raw).build().unwrap();
    let caches: Vec<Cache<Versioned<u64>>> = meshes.iter().map(cache).collect();
    for cache in &caches[..2] {
        assert!(cache.reserve("apple").fill(Versioned::new(1, 100)));
    }
    for version in 2..100 {
        let write = caches[0].begin_write("apple").await.unwrap();
        assert_eq!(write.insert(Versioned::new(version, 100 + version)), Written::Stored);
        // There is no loader, so the reader's value must have come with the record.
        let has_new_value =
            || caches[1].get("apple") == Some(Versioned::new(version, 100 + version));
        eventually("the reader has the new value", has_new_value).await;
    }
    catch_up(&meshes[2], &meshes[0]).await;
    assert_eq!(caches[2].get("apple"), None, "a peer without the key does not store it");
}

#[tokio::test]
async fn clusters_sharing_a_multicast_group_stay_separate() {
    let multicast = multicast();
    let mut clusters = Vec::new();
    for cluster in ["red", "blue"] {
        let mut meshes = Vec::new();
        for n in 0..2 {
            let builder = peer(cluster, &format!("{cluster}-{n}")).multicast(multicast.clone());
            meshes.push(start(builder).await);
        }
        clusters.push(meshes);
    }
    for meshes in &clusters {
        wait_for_membership(meshes).await;
    }
    let all: Vec<&Mesh> = clusters.iter().flatten().collect();
    eventually("foreign packets are counted", || {
        all.iter().all(|mesh| drops(mesh, "foreign_cluster") > 0)
    })
    .await;

    let red = clusters[0][0].cache::<u32>("users").unwrap();
    let blue = clusters[1][0].cache::<u32>("users").unwrap();
    assert!(red.reserve("key").fill(1) && blue.reserve("key").fill(1));
    clusters[0][1].invalidate("users", "key").await.unwrap();
    eventually("the same cluster applies it", || red.get("key").is_none()).await;
    clusters[1][1].invalidate("users", "other").await.unwrap();
    // Barrier: everything that arrived with or before this record has now been handled.
    wait_for_applied(&clusters[1][0], "blue-1", 1).await;
    assert_eq!(blue.get("key"), Some(1), "the other cluster does not apply it");
    for (meshes, prefix) in clusters.iter().zip(["red-", "blue-"]) {
        for member in meshes.iter().flat_map(Mesh::members) {
            assert!(member.name.starts_with(prefix), "{member:?}");
        }
    }
}

#[tokio::test]
async fn portable_io_interoperates_with_batched_io() {
    const RECORDS: u64 = 5_000;
    let portable = peer("mixed", "portable").portable_io(true);
    let meshes = start_cluster([peer("mixed", "native"), portable]).await;
    for n in 0..RECORDS {
        for mesh in &meshes {
            mesh.invalidate("users", n.to_le_bytes()).await.unwrap();
        }
    }
    wait_for_applied(&meshes[0], "portable", RECORDS).await;
    wait_for_applied(&meshes[1], "native", RECORDS).await;
    let metrics = meshes[1].metrics();
    assert!(
        metrics.socket_calls.received >= metrics.packets.received,
        "one call per datagram: {metrics:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn full_queue_rejects_try_now_and_loses_no_accepted_record() {
    const ATTEMPTS: u64 = 200_000;
    let meshes =
        start_cluster([peer("full", "publisher").queue_capacity(16), peer("full", "receiver")])
            .await;
    let cache = meshes[0].cache::<u32>("users").unwrap();

    let (mut accepted, mut rejected) = (0, 0);
    for n in 0..ATTEMPTS {
        let key = n.to_le_bytes();
        assert!(cache.reserve(key).fill(1));
        match cache.invalidate(key).try_now() {
            Ok(()) => {
                assert_eq!(cache.get(key), None);
                accepted += 1;
            }
            Err(PublishError::Backpressure) => {
                assert_eq!(cache.get(key), Some(1), "a rejected invalidation has no effect");
                rejected += 1;
            }
            Err(error) => panic!("{error}"),
        }
        if accepted > 1_000 && rejected > 1_000 {
            break;
        }
    }
    // Whether the loop above fills the queue depends on scheduling, but 17 keys never fit.
    let too_many = cache.invalidate_keys((0..17_u8).map(|key| [key])).try_now();
    assert_eq!(too_many, Err(PublishError::Backpressure));
    // The awaiting form succeeds once the queue has capacity.
    meshes[0].invalidate("users", "last").await.unwrap();
    accepted += 1;
    wait_for_applied(&meshes[1], "publisher", accepted).await;
    meshes[0].refresh().await;
    assert_eq!(meshes[0].status().head, accepted);
}

#[tokio::test]
async fn start_errors_have_distinct_variants() {
    let first = start(peer("taken", "first")).await;
    let second = peer("taken", "second").bind(first.status().addr).start().await.err();
    assert!(matches!(second, Some(StartError::Bind(BindError::InUse { .. }))), "{second:?}");
    let unseeded = peer("taken", "third").seed("no port").start().await.err();
    assert!(matches!(unseeded, Some(StartError::Seed(_))), "{unseeded:?}");
}

#[tokio::test]
async fn live_member_has_a_stream_before_it_publishes() {
    let seed = start(peer("streams", "seed")).await;
    let other = start(peer("streams", "other").seed(seed.status().addr.to_string())).await;
    let streams =
        wait_for_status(&other, "membership converges", |status| status.members_alive == 2)
            .await
            .streams;
    let mut live: Vec<_> =
        streams.iter().filter(|stream| stream.alive).map(|stream| &stream.peer).collect();
    live.sort();
    assert_eq!(live, ["other", "seed"]);
}

#[tokio::test]
async fn programs_that_leave_without_waiting_for_readiness_lose_no_invalidation() {
    let server = start(peer("hasty", "server")).await;
    let (users, seed) = (server.cache::<u32>("users").unwrap(), server.status().addr.to_string());
    let program = async |name: String| {
        assert!(users.reserve(&name).fill(1));
        let mesh = start(peer("hasty", &name).seed(&seed)).await;
        mesh.invalidate("users", &name).await.unwrap();
        assert!(mesh.leave().await.confirmed, "{name}");
        eventually("the server drops the key", || users.get(&name).is_none()).await;
    };
    for round in 0..5 {
        tokio::join!(program(format!("a-{round}")), program(format!("b-{round}")));
    }
}
