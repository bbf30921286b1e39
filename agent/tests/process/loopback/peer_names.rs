//! Duplicate and generated peer names.

use std::time::Duration;

use super::{eventually, peer, start, wait_for_membership, wait_for_status};

/// Exceeds a publisher's send window and queue combined.
const BURST: u32 = 400_000;

#[tokio::test(flavor = "multi_thread")]
async fn peers_with_a_duplicate_name_both_publish_and_issue_valid_tokens() {
    let seed = start(peer("names", "seed")).await;
    let addr = seed.status().addr.to_string();
    let mut meshes = vec![seed, start(peer("names", "web").seed(&addr)).await];
    wait_for_membership(&meshes).await;
    meshes.push(start(peer("names", "web").seed(&addr)).await);

    // The older peer keeps publishing while it is renamed.
    let older = meshes[1].clone();
    let writer = std::thread::spawn(move || {
        (0..BURST)
            .for_each(|n| older.invalidate("users", n.to_le_bytes()).blocking().expect("publish"));
    });
    eventually("the writer finishes", || writer.is_finished()).await;
    writer.join().expect("no write failed");
    wait_for_membership(&meshes).await;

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
        let token = meshes[writer].token().await.expect("mesh is running");
        for cache in &caches {
            let seen = cache.get_at_least("key", &token, Duration::from_secs(30)).await;
            assert_eq!(seen, Ok(None), "written by {}", names[writer]);
        }
    }
    let missing = |mesh: &weft::Mesh| mesh.metrics().records_missing;
    eventually("no records are missing", || meshes.iter().all(|mesh| missing(mesh) == 0)).await;

    meshes.pop().expect("the newer peer").leave().await;
    wait_for_status(&meshes[1], "the warning clears", |status| {
        !status.warnings.iter().any(|warning| warning.contains("this peer's name"))
    })
    .await;
}

#[tokio::test]
async fn generated_names_are_unique() {
    let unnamed = || weft::Mesh::builder("unnamed").bind(([127, 0, 0, 1], 0).into());
    let first = start(unnamed()).await;
    let second = start(unnamed()).await;
    assert_ne!(first.name(), second.name());
}
