//! Writes that wait for acknowledgements from other peers.

use std::time::Duration;

use weft::Mesh;
use weft::invalidation::AckError;

use crate::virtual_time::*;

/// Starts a cluster of three meshes: `a` in zone `x`, and the others in zone `y`.
pub(crate) async fn three_peers() -> [Mesh; 3] {
    let zones = [("a", "x"), ("b", "y"), ("c", "y")];
    start_cluster(zones.map(|(name, zone)| peer("zones", name).zone(zone))).await
}

async fn acks_list_the_peers_that_applied_the_write() {
    let meshes = three_peers().await;
    let caches: Vec<_> = meshes.iter().map(|mesh| mesh.cache::<u32>("users").unwrap()).collect();
    for round in 0..100 {
        caches.iter().for_each(|cache| assert!(cache.reserve("ann").fill(round)));
        let acks = caches[0].invalidate("ann").acked(2).timeout(TIMEOUT).await.unwrap();
        // No polling: the acknowledgements guarantee that every peer has applied it.
        assert!(caches.iter().all(|cache| cache.get("ann").is_none()), "round {round}");
        let mut by: Vec<_> = acks.by.iter().map(|ack| (&*ack.peer, &*ack.zone)).collect();
        by.sort_unstable();
        assert_eq!((acks.seq, by), (u64::from(round) + 1, vec![("b", "y"), ("c", "y")]));
    }
    caches.iter().for_each(|cache| assert!(cache.reserve("bob").fill(1)));
    let write = caches[1].begin_write("bob").await.unwrap();
    write.insert(2);
    assert_eq!(meshes[1].acked_by_all().zones(2).await.unwrap().by.len(), 2);
    assert_eq!(
        caches.iter().map(|cache| cache.get("bob")).collect::<Vec<_>>(),
        [None, Some(2), None]
    );
}

async fn unsatisfiable_ack_request_fails_but_invalidates() {
    let meshes = three_peers().await;
    let users = meshes[0].cache::<u32>("users").unwrap();
    assert!(users.reserve("ann").fill(1));
    let request = |peers| users.invalidate("ann").acked(peers);
    for (request, expected) in [
        (request(3), AckError::TooFewPeers { wanted: 3, live: 2 }),
        (request(2).zones(2), AckError::TooFewZones { wanted: 2, live: vec!["y".to_owned()] }),
        (request(2).timeout(Duration::ZERO), AckError::ZeroTimeout),
    ] {
        assert_eq!(request.await, Err(expected));
    }
    assert_eq!((users.get("ann"), meshes[0].acked(2).await.unwrap().seq), (None, 3));
}

async fn ack_timeout_names_missing_peers_and_does_not_roll_back() {
    let meshes = three_peers().await;
    let users = meshes[0].cache::<u32>("users").unwrap();
    assert!(users.reserve("ann").fill(1));
    // The peer crashes without leaving, so it counts as live for a few more seconds.
    crash(&meshes[2]);
    let result = users.invalidate("ann").acked(2).timeout(Duration::from_secs(1)).await;
    let Err(AckError::Unconfirmed { acks, missing }) = &result else { panic!("{result:?}") };
    assert_eq!(acks.by.iter().map(|ack| &*ack.peer).collect::<Vec<_>>(), ["b"]);
    assert_eq!(missing.iter().map(|missing| &*missing.peer).collect::<Vec<_>>(), ["c"]);
    assert_eq!(users.get("ann"), None);
    let text = result.unwrap_err().to_string();
    assert!(text.ends_with("acknowledgements: 1 received; missing: c"), "{text}");
}

async fn standalone_mesh_has_no_peers_to_acknowledge() {
    let mesh = Mesh::standalone("alone").start().await.unwrap();
    let users = mesh.cache::<u32>("users").unwrap();
    assert!(users.invalidate("ann").acked_by_all().await.unwrap().by.is_empty());
    let result = users.invalidate("ann").acked(1).await;
    assert_eq!(result, Err(AckError::TooFewPeers { wanted: 1, live: 0 }));
}

simulated!(
    acks_list_the_peers_that_applied_the_write,
    unsatisfiable_ack_request_fails_but_invalidates,
    ack_timeout_names_missing_peers_and_does_not_roll_back,
    standalone_mesh_has_no_peers_to_acknowledge
);
