//! Examples that need only a mesh, files or keys.

use std::fs;

use futures_util::FutureExt as _;
use pollster::block_on;
use weft::watch::WatchBatch;
use weft::{Mesh, Raw, new_key};
use weft_test_support::wait_until;

use crate::{ANY_PORT, DEADLINE, peer, places, start};

/// Starts the seed that the examples join.
fn seed() -> Mesh {
    let seed = block_on(start(peer()));
    places::set("WEFT_SEED", seed.status().addr);
    seed
}

#[test]
#[expect(clippy::unused_async, reason = "the example has a stand-in for a database query")]
fn readme_invalidates_the_key_on_another_peer() {
    let seed = seed();
    let mut batches = seed.watch_batches();
    example!("readme-rust")().unwrap();
    let is_invalidated = || {
        let Some(Some(WatchBatch::Applied(batch))) = batches.next().now_or_never() else {
            return false;
        };
        &*batch.runs[0].namespace == "users"
    };
    wait_until("the seed applies the record", DEADLINE, is_invalidated);
}

#[test]
fn warm_restart_starts_with_and_without_a_snapshot() {
    let (_seed, directory) = (seed(), tempfile::tempdir().unwrap());
    let file = directory.path().join("users");
    places::set("/var/lib/shop/users.cache", file.display());
    let main = example!("caching-warm-restart");
    for _ in 0..2 {
        main().unwrap();
        assert!(file.exists());
    }
}

#[tokio::test]
async fn replicated_value_is_set_and_deleted() {
    let mesh = start(peer()).await;
    let carts = mesh.replicated::<String>("carts", Raw).open().await.unwrap();
    example!("replicated-values-replicated-values")(&mesh).await.unwrap();
    assert!(carts.is_empty());
}

#[tokio::test]
async fn replicated_snapshot_is_written_and_can_be_restored() {
    let (mesh, directory) = (start(peer()).await, tempfile::tempdir().unwrap());
    let file = directory.path().join("carts");
    places::set("/var/lib/shop/carts", file.display());
    let save = example!("replicated-values-snapshots");
    for mesh in [mesh, start(peer()).await] {
        save(&mesh).await.unwrap();
        assert!(file.exists());
    }
}

#[tokio::test]
async fn redis_database_is_read_and_written_as_a_namespace() {
    let mesh = start(peer()).await;
    let database = mesh.replicated::<String>("redis0", Raw).open().await.unwrap();
    database.set("greeting", &"hello".to_owned()).await.unwrap();
    example!("redis-databases-and-rust-peers")(&mesh).await.unwrap();
    assert_eq!(database.get("greeting").unwrap().as_deref(), Some("goodbye"));
}

#[tokio::test]
async fn key_file_is_read_and_its_key_is_rotated() {
    let (old, new) = (new_key().unwrap(), new_key().unwrap());
    let seed = start(peer().key(old.clone())).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("\u{feff}# Keys\r\n{} # first\r\n", *old.to_text())).unwrap();
    places::set("/etc/weft/key", file.path().display());
    places::set("10.0.0.5:7946", ANY_PORT);
    places::set("weft.internal:7946", seed.status().addr);
    let mesh = example!("security-keys-in-a-service")().await.unwrap();
    wait_until("the peer joins", DEADLINE, || mesh.status().members_alive == 2);

    seed.leave().await;
    wait_until("the seed leaves", DEADLINE, || mesh.status().members_alive == 1);
    example!("security-keys-in-a-service-next")(&mesh, &old, &new).await.unwrap();
    assert!(mesh.use_key(old.id()).await.is_err(), "the old key is gone");
}

#[test]
fn local_mesh_preset_runs() {
    example!("weft-local_mesh")().unwrap();
}

#[test]
fn eventual_preset_runs() {
    example!("weft-mesh_eventual")().unwrap();
}

#[test]
fn strong_preset_stores_its_state() {
    let directory = tempfile::tempdir().unwrap();
    places::set("state", directory.path().display());
    example!("weft-mesh_strong")().unwrap();
    assert!(directory.path().join("a").is_dir());
}
