//! Names: two live processes that have one, and those that are made up.

use std::time::Duration;

use super::{all_see_each_other, eventually, peer, shows, start};

/// More than the window and the queue of a publisher hold together.
const FLOOD: u32 = 400_000;

#[tokio::test(flavor = "multi_thread")]
async fn of_two_peers_with_one_name_both_publish_and_are_bound_by_tokens() {
    let seed = start(peer("names", "seed")).await;
    let addr = seed.status().addr.to_string();
    let mut meshes = vec![seed, start(peer("names", "web").seed(&addr)).await];
    all_see_each_other(&meshes).await;
    meshes.push(start(peer("names", "web").seed(&addr)).await);

    // The one that was there first writes on while it loses its name.
    let older = meshes[1].clone();
    let writer = std::thread::spawn(move || {
        (0..FLOOD)
            .for_each(|n| older.invalidate("users", n.to_le_bytes()).blocking().expect("room"));
    });
    eventually("all that it wrote is taken", || writer.is_finished()).await;
    writer.join().expect("no write failed");
    all_see_each_other(&meshes).await;

    let names: Vec<String> = meshes.iter().map(|mesh| mesh.status().name).collect();
    assert!(names[1].starts_with("web~") && names[2] == "web", "{names:?}");
    for mesh in &meshes[1..] {
        let warnings = mesh.status().warnings;
        assert!(warnings.iter().any(|warning| warning.contains("has this peer's name")));
    }
    let caches: Vec<_> = meshes.iter().map(|mesh| mesh.cache::<u32>("users").unwrap()).collect();
    for writer in [1, 2] {
        assert!(caches.iter().all(|cache| cache.reserve("key").fill(1)));
        caches[writer].invalidate("key").await.unwrap();
        let token = meshes[writer].token().await.expect("the mesh was not left");
        for cache in &caches {
            let seen = cache.get_at_least("key", &token, Duration::from_secs(30)).await;
            assert_eq!(seen, Ok(None), "written by {}", names[writer]);
        }
    }
    let missing = |mesh: &weft::Mesh| mesh.metrics().records_missing;
    eventually("nothing is missing", || meshes.iter().all(|mesh| missing(mesh) == 0)).await;

    meshes.pop().expect("the younger one").leave().await;
    shows(&meshes[1], "it has nothing to warn of any more", |status| {
        !status.warnings.iter().any(|warning| warning.contains("this peer's name"))
    })
    .await;
}

#[tokio::test]
async fn peers_that_were_given_no_name_have_different_ones() {
    let unnamed = || weft::Mesh::builder("unnamed").bind(([127, 0, 0, 1], 0).into());
    let first = start(unnamed()).await;
    let second = start(unnamed()).await;
    assert_ne!(first.name(), second.name());
}
