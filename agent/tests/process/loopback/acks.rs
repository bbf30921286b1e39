//! Writes that wait for acknowledgements from other peers.

use std::time::Duration;

use weft::{AckError, Mesh};

use super::{all_see_each_other, peer, start};
use crate::support::SOON;

/// Starts a cluster of three meshes: `a` in zone `x`, and the others in zone `y`.
async fn three() -> Vec<Mesh> {
    let first = start(peer("acks", "a").zone("x")).await;
    let seed = first.status().addr.to_string();
    let mut meshes = vec![first];
    for name in ["b", "c"] {
        meshes.push(start(peer("acks", name).zone("y").seed(&seed)).await);
    }
    all_see_each_other(&meshes).await;
    meshes
}

#[tokio::test]
async fn whoever_waits_for_acknowledgements_learns_who_has_applied_the_write() {
    let meshes = three().await;
    let caches: Vec<_> = meshes.iter().map(|mesh| mesh.cache::<u32>("users").unwrap()).collect();
    for round in 0..100 {
        caches.iter().for_each(|cache| assert!(cache.reserve("ann").fill(round)));
        let acks = caches[0].invalidate("ann").acked(2).timeout(SOON).await.unwrap();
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

#[tokio::test]
async fn what_can_not_be_acknowledged_is_refused_before_it_changes_anything() {
    let meshes = three().await;
    let users = meshes[0].cache::<u32>("users").unwrap();
    assert!(users.reserve("ann").fill(1));
    let ask = |peers| users.invalidate("ann").acked(peers);
    for (ask, refused) in [
        (ask(3), AckError::TooFewPeers { wanted: 3, live: 2 }),
        (ask(2).zones(2), AckError::TooFewZones { wanted: 2, live: vec!["y".to_owned()] }),
        (ask(2).timeout(Duration::ZERO), AckError::ZeroTimeout),
    ] {
        assert_eq!(ask.await, Err(refused));
    }
    assert_eq!((users.get("ann"), meshes[0].status().head), (Some(1), 0));
}

#[tokio::test]
async fn who_has_not_acknowledged_in_time_is_named_and_nothing_is_undone() {
    let meshes = three().await;
    let users = meshes[0].cache::<u32>("users").unwrap();
    assert!(users.reserve("ann").fill(1));
    // The peer crashes without leaving, so it counts as live for a few more seconds.
    meshes[2].fail().await;
    let waited = users.invalidate("ann").acked(2).timeout(Duration::from_secs(1)).await;
    let Err(AckError::Unconfirmed { acks, missing }) = &waited else { panic!("{waited:?}") };
    assert_eq!(acks.by.iter().map(|ack| &*ack.peer).collect::<Vec<_>>(), ["b"]);
    assert_eq!(missing.iter().map(|missing| &*missing.peer).collect::<Vec<_>>(), ["c"]);
    assert_eq!(users.get("ann"), None);
    let text = waited.unwrap_err().to_string();
    assert!(text.ends_with("acknowledgements: 1 received; missing: c"), "{text}");
}

#[tokio::test]
async fn in_a_mesh_of_one_there_is_nobody_to_wait_for() {
    let mesh = Mesh::standalone("alone").start().await.unwrap();
    let users = mesh.cache::<u32>("users").unwrap();
    assert!(users.invalidate("ann").acked_by_all().await.unwrap().by.is_empty());
    let refused = users.invalidate("ann").acked(1).await;
    assert_eq!(refused, Err(AckError::TooFewPeers { wanted: 1, live: 0 }));
}
