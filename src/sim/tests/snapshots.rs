//! Snapshots restored into the wrong namespace, and snapshots of format version 2.

#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use weft_proto::id::KeyHasher;

use super::replicated::{finish, get, set, write};
use crate::replicated::{Replicated, ReplicatedError};
use crate::sim::{PeerAt, Sim};

const SETTLE: Duration = Duration::from_secs(40);
const LIMIT: usize = 1 << 20;

type Replica = Replicated<Vec<u8>>;

fn save(sim: &mut Sim, peer: PeerAt, replica: &Replica, path: &Path) {
    finish(sim, peer, replica.snapshot()).unwrap().write_to(path).unwrap();
}

/// Saves a replica as release `b31bfee` did: with a trailer that ends after the number of entries.
fn save_version_2(sim: &mut Sim, peer: PeerAt, replica: &Replica, namespace: &str, path: &Path) {
    save(sim, peer, replica, path);
    let hasher: &KeyHasher = &sim.node(peer).config().cluster.key_hasher();
    let mut bytes = fs::read(path).unwrap();
    let mut trailer = bytes.split_off(bytes.len() - (1 + 8 + 3 + namespace.len()));
    trailer.truncate(1 + 8);
    bytes.truncate(bytes.len() - (4 + 8));
    bytes.extend(9_u32.to_le_bytes());
    bytes.extend(hasher.hash(&trailer).0.to_le_bytes());
    fs::write(path, [bytes, trailer].concat()).unwrap();
}

/// Returns a peer with `users` and `carts`. `carts` was cleared and written after `users`.
fn shop(sim: &mut Sim) -> (PeerAt, Replica, Replica) {
    let peer = sim.start("a");
    let [users, carts] = ["users", "carts"].map(|name| sim.replicated(peer, name, LIMIT));
    sim.run_for(SETTLE);
    set(sim, peer, &users, "ann", "Ann");
    set(sim, peer, &users, "bob", "Bob");
    sim.run_for(Duration::from_secs(1));
    write(sim, peer, carts.clear()).unwrap();
    set(sim, peer, &carts, "ann", "apples");
    (peer, users, carts)
}

fn values(replica: &Replica) -> [String; 2] {
    ["ann", "bob"].map(|key| get(replica, key).unwrap_or_default())
}

#[test]
fn snapshot_of_another_namespace_is_refused_and_not_overwritten() {
    let (dir, mut sim) = (tempfile::tempdir().unwrap(), Sim::new(1));
    let path = dir.path().join("users");
    let (peer, users, carts) = shop(&mut sim);
    save(&mut sim, peer, &carts, &path);
    let before = fs::read(&path).unwrap();

    let joiner = sim.start("b");
    let refused = sim.replicated_from(joiner, "users", LIMIT, &path).unwrap_err();
    assert!(matches!(refused, ReplicatedError::Snapshot { .. }), "{refused:?}");
    assert!(refused.to_string().contains(r#"namespace "carts", not "users""#), "{refused}");
    sim.run_for(SETTLE);
    assert_eq!(values(&users), ["Ann", "Bob"]);

    finish(&mut sim, peer, users.snapshot()).unwrap().write_to(&path).unwrap_err();
    assert_eq!(fs::read(&path).unwrap(), before);
}

#[test]
fn snapshot_v2_of_another_namespace_deletes_nothing_and_is_backed_up() {
    let (dir, mut sim) = (tempfile::tempdir().unwrap(), Sim::new(1));
    let path = dir.path().join("users");
    let (peer, users, carts) = shop(&mut sim);
    save_version_2(&mut sim, peer, &carts, "carts", &path);
    let before = fs::read(&path).unwrap();

    let joiner = sim.start("b");
    let restored = sim.replicated_from(joiner, "users", LIMIT, &path).unwrap();
    sim.run_for(SETTLE);
    assert_eq!([&users, &restored].map(values), [["Ann", "Bob"]; 2]);

    save(&mut sim, joiner, &restored, &path);
    let mut files = fs::read_dir(&dir).unwrap().map(|file| fs::read(file.unwrap().path()).unwrap());
    assert!(files.any(|bytes| bytes == before));
}

#[test]
fn snapshot_v2_does_not_undo_deletions_of_running_replicas() {
    let (dir, mut sim) = (tempfile::tempdir().unwrap(), Sim::new(1));
    let path = dir.path().join("users");
    let (peer, users, _carts) = shop(&mut sim);
    save_version_2(&mut sim, peer, &users, "users", &path);
    write(&mut sim, peer, users.delete("bob")).unwrap();
    // Long enough for the tombstone to be forgotten.
    sim.run_for(3 * SETTLE);

    let joiner = sim.start("b");
    let restored = sim.replicated_from(joiner, "users", LIMIT, &path).unwrap();
    sim.run_for(SETTLE);
    assert_eq!([&users, &restored].map(values), [["Ann", ""]; 2]);
    save(&mut sim, joiner, &restored, &path);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "a matching file needs no backup");
}

#[test]
fn snapshot_v2_full_restart_keeps_the_newest_values_of_all_files() {
    let (dir, mut sim) = (tempfile::tempdir().unwrap(), Sim::new(1));
    let (peer, users, _carts) = shop(&mut sim);
    save_version_2(&mut sim, peer, &users, "users", &dir.path().join("b"));
    set(&mut sim, peer, &users, "bob", "Robert");
    save_version_2(&mut sim, peer, &users, "users", &dir.path().join("c"));
    sim.crash(peer);

    let mut sim = Sim::new(2);
    let restored = ["b", "c"].map(|name| {
        let peer = sim.start(name);
        sim.replicated_from(peer, "users", LIMIT, &dir.path().join(name)).unwrap()
    });
    sim.run_for(SETTLE);
    assert_eq!(restored.each_ref().map(values), [["Ann", "Robert"]; 2]);
}

#[test]
fn snapshot_v2_of_another_namespace_is_not_merged_into_a_populated_one() {
    let (dir, mut other_run) = (tempfile::tempdir().unwrap(), Sim::new(2));
    let path = dir.path().join("users");
    other_run.run_for(10 * SETTLE);
    let peers = ["x", "y"].map(|name| other_run.start(name));
    let carts = peers.map(|peer| other_run.replicated(peer, "carts", LIMIT));
    other_run.run_for(SETTLE);
    set(&mut other_run, peers[0], &carts[0], "ann", "apples");
    save_version_2(&mut other_run, peers[0], &carts[0], "carts", &path);

    for starts_alone in [false, true] {
        let mut sim = Sim::new(1);
        let (_, users, _carts) = shop(&mut sim);
        sim.split(&[0], &[1], starts_alone);
        let joiner = sim.start("b");
        let restored = sim.replicated_from(joiner, "users", LIMIT, &path).unwrap();
        sim.run_for(SETTLE);
        sim.mend();
        sim.run_for(SETTLE);
        assert_eq!(values(&users), ["Ann", "Bob"]);
        let refused = restored.get("ann").unwrap_err();
        assert!(refused.to_string().contains("records no namespace"), "{refused}");
    }
}
