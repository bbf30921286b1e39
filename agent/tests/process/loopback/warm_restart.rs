//! Warm restart: a snapshot restores all entries except those invalidated since it was saved.

use std::time::Instant;

use weft::cache::RestoreError;
use weft::{Cache, EntryOptions, Mesh, Policy, Raw};
use weft_test_support::wait_until;

use super::{peer, start, start_cluster};
use crate::support::TIMEOUT;

const KEYS: u64 = 10_000;

async fn three_peers(names: [&str; 3]) -> (Vec<Mesh>, Vec<Cache<u64>>) {
    let meshes = Vec::from(start_cluster(names.map(|name| peer("restarts", name))).await);
    let caches = meshes.iter().map(|mesh| mesh.cache("users").expect("a valid name")).collect();
    (meshes, caches)
}

#[tokio::test]
async fn restore_skips_only_entries_invalidated_since_the_snapshot() {
    let (mut meshes, mut caches) = three_peers(["a", "b", "c"]).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users");
    let users = caches.pop().unwrap();
    for key in 0..KEYS {
        let options =
            if key % 100 == 7 { EntryOptions::new().tag("team") } else { EntryOptions::new() };
        assert!(users.reserve(key.to_string()).fill_with_options(key, &options));
    }
    assert_eq!(users.save_to(&file, &Raw).unwrap(), KEYS);

    // Invalidated after the snapshot but before shutdown, so the file still has the entry.
    caches[0].invalidate("0").acked(2).await.unwrap();
    let (last, seed) = (meshes.pop().unwrap(), meshes[0].status().addr.to_string());
    last.leave().await;
    drop((last, users));
    // Invalidated while the peer is down, by one peer that stays and one that leaves.
    caches[0].invalidate_keys((1..=500).map(|key: u64| key.to_string())).await.unwrap();
    caches[0].invalidate_tag("team").await.unwrap();
    caches[1].invalidate("501").acked(1).await.unwrap();
    let (leaver, _) = (meshes.pop().unwrap(), caches.pop());
    leaver.leave().await;

    let mesh = start(peer("restarts", "c").seed(&seed).resume(&file)).await;
    let users = mesh.cache::<u64>("users").unwrap();
    let restored = users.restore_from(&file, Raw).await.unwrap();
    assert_eq!((restored.read, restored.restored), (KEYS, KEYS - 502 - 95));
    for key in 0..KEYS {
        let is_changed = key <= 501 || key % 100 == 7;
        assert_eq!(users.get(key.to_string()), (!is_changed).then_some(key), "{key}");
    }
    // Later invalidations also apply to restored entries.
    caches[0].invalidate("600").acked(1).await.unwrap();
    assert_eq!(users.get("600"), None);
}

#[tokio::test]
async fn restore_succeeds_after_a_late_join_although_loaded_values_were_removed() {
    let (meshes, caches) = three_peers(["a", "b", "c"]).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users");
    assert!(caches[2].reserve("saved").fill(1));
    caches[2].save_to(&file, &Raw).unwrap();
    meshes[2].leave().await;

    let seeds = dir.path().join("seeds");
    let mesh = peer("restarts", "c").seed(format!("file:{}", seeds.display())).resume(&file);
    let mesh = start(mesh).await;
    let users = mesh.cache::<u64>("users").unwrap();
    assert!(users.reserve("loaded").fill(2));
    let join = std::thread::spawn({
        let (users, seed) = (users.clone(), meshes[0].status().addr.to_string());
        move || {
            wait_until("the value is removed", TIMEOUT, || users.get("loaded").is_none());
            std::fs::write(seeds, seed).unwrap();
        }
    });
    assert_eq!(users.restore_from(&file, Raw).await.unwrap().restored, 1);
    join.join().unwrap();
}

#[tokio::test]
async fn restore_fails_if_freshness_cannot_be_proven() {
    let (meshes, caches) = three_peers(["a", "b", "c"]).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users");
    assert!(caches[0].reserve("ann").fill(7));
    caches[0].save_to(&file, &Raw).unwrap();

    // A mesh that was not resumed from the file.
    let seed = meshes[1].status().addr.to_string();
    let unaware = start(peer("restarts", "d").seed(&seed)).await;
    let users = unaware.cache::<u64>("users").unwrap();
    let result = users.restore_from(&file, Raw).await;
    assert!(matches!(result, Err(RestoreError::NotResumed)), "{result:?}");

    // A mesh in which none of the original peers remains.
    for mesh in &meshes {
        mesh.leave().await;
    }
    unaware.leave().await;
    let alone = start(peer("restarts", "a").resume(&file)).await;
    let users = alone.cache::<u64>("users").unwrap();
    let restoring = users.restore_from(&file, Raw);
    let (restored, _) = tokio::join!(restoring, alone.leave());
    assert!(matches!(restored, Err(RestoreError::Unproven)), "{restored:?}");
    assert_eq!(users.get("ann"), None);
}

#[tokio::test]
async fn restore_excludes_local_and_targeted_keys_and_fails_after_a_publish() {
    let (mut meshes, mut caches) = three_peers(["a", "b", "c"]).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users");
    let users = caches.pop().unwrap();
    let draft = Policy::new().local();
    users.set_policies([("draft:*", draft)]).unwrap();
    for key in ["draft:1", "own", "targeted", "stays"] {
        assert!(users.reserve(key).fill(1));
    }
    assert_eq!(users.save_to(&file, &Raw).unwrap(), 3);
    // Applies locally, but reaches only one of the other peers.
    users.invalidate("targeted").only_peers(["a"]).await.unwrap();
    let (last, seed) = (meshes.pop().unwrap(), meshes[0].status().addr.to_string());
    last.leave().await;
    drop((last, users));

    let restart = async || start(peer("restarts", "c").seed(&seed).resume(&file)).await;
    let mesh = restart().await;
    let users = mesh.cache::<u64>("users").unwrap();
    let restored = users.restore_from(&file, Raw).await.unwrap();
    assert_eq!((restored.read, restored.restored), (3, 2));
    assert_eq!((users.get("targeted"), users.get("stays")), (None, Some(1)));
    mesh.leave().await;
    drop((mesh, users));

    let mesh = restart().await;
    mesh.invalidate("users", "own").await.unwrap();
    let users = mesh.cache::<u64>("users").unwrap();
    let result = users.restore_from(&file, Raw).await;
    assert!(matches!(result, Err(RestoreError::TooLate)), "{result:?}");
}

#[tokio::test]
async fn snapshot_is_refused_before_the_peer_has_joined() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users");
    // The seed never responds.
    let silent_seed = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let mesh =
        start(peer("restarts", "a").seed(silent_seed.local_addr().unwrap().to_string())).await;
    let users = mesh.cache::<u64>("users").unwrap();
    let result = users.save_to(&file, &Raw).unwrap_err();
    assert_eq!(result.kind(), std::io::ErrorKind::NotConnected);
    assert!(!file.exists());
}

/// Prints the time to save and restore a large cache, and the number of hits afterwards.
#[tokio::test]
#[ignore = "benchmark; run it in a release build, with --nocapture"]
async fn warm_restart_is_measured() {
    const ENTRIES: u64 = 1_000_000;
    const CHANGED: u64 = 10_000;
    let (mut meshes, mut caches) = three_peers(["a", "b", "c"]).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users");
    let users = caches.pop().unwrap();
    for key in 0..ENTRIES {
        assert!(users.reserve(key.to_string()).fill(key));
    }
    let hits = |users: &Cache<u64>| {
        (0..ENTRIES).filter(|key| users.get(key.to_string()).is_some()).count()
    };
    let before = hits(&users);
    let started = Instant::now();
    users.save_to(&file, &Raw).unwrap();
    println!("saved {before} entries in {:?}", started.elapsed());
    let (last, seed) = (meshes.pop().unwrap(), meshes[0].status().addr.to_string());
    last.leave().await;
    drop((last, users));
    caches[0].invalidate_keys((0..CHANGED).map(|key| key.to_string())).await.unwrap();

    let started = Instant::now();
    let mesh = start(peer("restarts", "c").seed(&seed).resume(&file)).await;
    let users = mesh.cache::<u64>("users").unwrap();
    users.restore_from(&file, Raw).await.unwrap();
    let elapsed = started.elapsed();
    println!(
        "{elapsed:?} after the start there are {} of {before}; {CHANGED} had changed",
        hits(&users)
    );
}

#[tokio::test]
async fn local_invalidation_voids_the_snapshot() {
    let (meshes, caches) = three_peers(["a", "b", "c"]).await;
    let dir = tempfile::tempdir().unwrap();
    let (file, seed) = (dir.path().join("users"), meshes[0].status().addr.to_string());
    let restart = async |name| {
        let mesh = start(peer("restarts", name).seed(&seed).resume(&file)).await;
        let users = mesh.cache::<u64>("users").unwrap();
        drop(users.restore_from(&file, Raw).await);
        users
    };
    assert!(caches[2].reserve("ann").fill(1) && caches[2].reserve("bob").fill(2));
    caches[2].save_to(&file, &Raw).unwrap();
    caches[2].invalidate("ann").local().unwrap();
    assert_eq!(restart("d").await.get("ann"), None);

    // The same holds for a file that the process has only restored.
    caches[2].save_to(&file, &Raw).unwrap();
    let restored = restart("e").await;
    assert_eq!(restored.get("bob"), Some(2));
    restored.invalidate_prefix("b").local().unwrap();
    assert_eq!(restart("f").await.get("bob"), None);
}
