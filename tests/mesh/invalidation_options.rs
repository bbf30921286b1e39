//! Invalidation options: targets, soft invalidation, priority and acknowledgement queries.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::Notify;
use weft::cache::{Loaded, Stale};
use weft::invalidation::AckError;
use weft::{Cache, Mesh, Priority, PublishError};

use crate::virtual_time::*;

/// Starts three meshes with a cache each: `a` in zone `x`, and `b` and `c` in zone `y`.
async fn three_peers() -> ([Mesh; 3], Vec<Cache<u32>>) {
    let meshes = crate::acks::three_peers().await;
    let cache = |mesh: &Mesh| {
        mesh.cache_builder("users").stale_while_revalidate(true).build().expect("a valid name")
    };
    let caches = meshes.iter().map(cache).collect();
    (meshes, caches)
}

fn is_cached(caches: &[Cache<u32>]) -> Vec<bool> {
    caches.iter().map(|cache| cache.get("ann").is_some()).collect()
}

async fn targeted_invalidation_applies_only_to_named_peers_and_zones() {
    let (meshes, caches) = three_peers().await;
    let fill = || caches.iter().for_each(|cache| assert!(cache.reserve("ann").fill(1)));

    fill();
    let acks = caches[0].invalidate("ann").only_peers(["b"]).acked_by_all().timeout(TIMEOUT).await;
    assert_eq!(acks.unwrap().by.iter().map(|ack| &*ack.peer).collect::<Vec<_>>(), ["b"]);
    // Barrier: a peer that has applied a later record has also processed this one.
    meshes[0].acked(2).timeout(TIMEOUT).await.unwrap();
    assert_eq!(is_cached(&caches), [false, false, true]);

    fill();
    caches[1].invalidate_prefix("an").only_zones(["y"]).acked(1).timeout(TIMEOUT).await.unwrap();
    meshes[1].acked(2).timeout(TIMEOUT).await.unwrap();
    assert_eq!(is_cached(&caches), [true, false, false]);

    fill();
    let heads = || meshes.iter().map(|mesh| mesh.status().head).collect::<Vec<_>>();
    let before = heads();
    let users = &caches[0];
    let unknown = |name: &str| Err(PublishError::UnknownTarget { name: name.to_owned() });
    assert_eq!(users.invalidate("ann").only_peers(["b", "d"]).await, unknown("d"));
    assert_eq!(users.invalidate("ann").only_zones([""]).await, unknown(""));
    let many = users.invalidate("ann").only_peers(vec!["b"; 33]).await;
    assert_eq!(many, Err(PublishError::TooManyTargets { targets: 33, max: 32 }));
    let too_few = users.invalidate("ann").only_peers(["b"]).acked(2).check();
    assert_eq!(too_few, Err(AckError::TooFewPeers { wanted: 2, live: 1 }));
    let too_few = users.invalidate("ann").only_zones(["y"]).acked(2).zones(2).check();
    assert_eq!(too_few, Err(AckError::TooFewZones { wanted: 2, live: vec!["y".to_owned()] }));
    assert_eq!(
        (is_cached(&caches), heads()),
        (vec![true; 3], before),
        "rejected invalidations have no effect"
    );
}

async fn soft_invalidation_serves_stale_value_during_reload() {
    let (meshes, caches) = three_peers().await;
    let load = |cache: &Cache<u32>, value: u32, started: &Arc<Notify>, release: &Arc<Notify>| {
        let (cache, started, release) = (cache.clone(), Arc::clone(started), Arc::clone(release));
        async move {
            let loader = async move || {
                started.notify_one();
                release.notified().await;
                Ok::<_, std::io::Error>(value)
            };
            cache.get_or_load_stale("ann", loader).await.unwrap()
        }
    };
    let never = Arc::new(Notify::new());
    for (round, form) in [0, 1, 2].into_iter().enumerate() {
        let old = u32::try_from(round).unwrap();
        caches.iter().for_each(|cache| assert!(cache.reserve("ann").fill(old)));
        let users = &caches[0];
        match form {
            0 => users.invalidate("ann").soft().acked(2).timeout(TIMEOUT).await.unwrap(),
            1 => users.invalidate_all().soft().acked(2).timeout(TIMEOUT).await.unwrap(),
            _ => users.invalidate_pattern("a?n").soft().acked(2).timeout(TIMEOUT).await.unwrap(),
        };
        assert_eq!(is_cached(&caches), [false; 3], "a plain get does not return stale values");
        for cache in &caches {
            let (started, release) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
            let first = meshes[0].runtime().spawn(load(cache, old + 1, &started, &release));
            started.notified().await;
            let Loaded { value, stale, .. } = load(cache, 99, &never, &never).await;
            assert_eq!((value, stale), (old, Some(Stale::Loading)));
            release.notify_one();
            let Loaded { value, stale, .. } = first.await.unwrap();
            assert_eq!((value, stale), (old + 1, None));
            assert_eq!(cache.get("ann"), Some(old + 1));
        }
    }
    // After a hard invalidation, every caller waits for the load.
    caches[0].invalidate("ann").acked(2).timeout(TIMEOUT).await.unwrap();
    let (started, release) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let first = meshes[0].runtime().spawn(load(&caches[1], 7, &started, &release));
    started.notified().await;
    let mut second = meshes[0].runtime().spawn(load(&caches[1], 8, &started, &release));
    sleep(POLL_INTERVAL).await;
    assert!((&mut second).now_or_never().is_none());
    release.notify_one();
    assert_eq!((first.await.unwrap().value, (&mut second).await.unwrap().value), (7, 7));
}

async fn high_priority_invalidation_is_published_and_covered_by_a_token() {
    let mesh = Mesh::builder("priority").name("a").queue_capacity(16);
    let mesh = start(mesh).await;
    let users = mesh.cache::<u32>("users").unwrap();
    users.invalidate("ann").priority(Priority::High).reason("a price").await.unwrap();
    let token = mesh.token().await.unwrap();
    let found = users.get_at_least("ann", &token, Duration::from_secs(60)).await;
    mesh.refresh().await;
    assert_eq!((found, mesh.status().head), (Ok(None), 1));
}

async fn acks_can_be_queried_after_a_timeout() {
    let (meshes, caches) = three_peers().await;
    let mut events = meshes[0].ack_events();
    crash(&meshes[2]);
    let result = caches[0].invalidate("ann").acked(2).timeout(Duration::from_secs(1)).await;
    let Err(AckError::Unconfirmed { acks, .. }) = result else { panic!("{result:?}") };
    let (by, missing) = meshes[0].acks(acks.boot, acks.seq).await.unwrap();
    assert_eq!(by.by.iter().map(|ack| &*ack.peer).collect::<Vec<_>>(), ["b"]);
    assert!(missing.iter().all(|missing| missing.peer == "c"));
    assert_eq!(meshes[0].acks(acks.boot + 1, 1).await, Err(AckError::Interrupted));
    let event = events.next().await.unwrap();
    let weft::invalidation::AckEvent::Unconfirmed { seq, missing, .. } = event else {
        panic!("{event:?}")
    };
    assert_eq!((seq, missing), (acks.seq, vec!["c".to_owned()]));
    let counts = meshes[0].metrics().acks;
    assert!(counts.contains(&("unconfirmed", 1)) && counts.contains(&("met", 0)), "{counts:?}");
}

simulated!(
    targeted_invalidation_applies_only_to_named_peers_and_zones,
    soft_invalidation_serves_stale_value_during_reload,
    high_priority_invalidation_is_published_and_covered_by_a_token,
    acks_can_be_queried_after_a_timeout
);
