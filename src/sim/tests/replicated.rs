//! Scripted scenarios for replicated namespaces.

use std::path::Path;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

use weft_proto::event::Arrival;
use weft_proto::rng::mix;

use crate::mesh::Mesh;
use crate::replicated::{
    Replicated, ReplicatedBuilder, ReplicatedError, ReplicatedWrite, Snapshot,
};
use crate::sim::options::Note;
use crate::sim::{PeerAt, Sim, StartOptions};
use crate::types::Raw;

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: usize = 64 << 20;

/// Advances the simulation until `future` completes, waking `peer` between polls.
pub(in crate::sim) fn finish<F: Future>(sim: &mut Sim, peer: PeerAt, future: F) -> F::Output {
    finish_all(sim, [peer], future)
}

pub(super) fn finish_all<F: Future, const N: usize>(
    sim: &mut Sim,
    peers: [PeerAt; N],
    future: F,
) -> F::Output {
    let mut future = Box::pin(future);
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..30_000 {
        if let Poll::Ready(result) = future.as_mut().poll(&mut context) {
            return result;
        }
        peers.into_iter().for_each(|at| sim.wake(at));
        sim.run_for(Duration::from_millis(1));
    }
    panic!("future did not complete within 30 s of virtual time");
}

/// Runs a replicated write until it is visible locally.
pub(super) fn write(
    sim: &mut Sim,
    peer: PeerAt,
    write: ReplicatedWrite<'_>,
) -> Result<(), ReplicatedError> {
    finish(sim, peer, write.into_future())
}

#[expect(clippy::unwrap_used, reason = "a test")]
pub(super) fn set(
    sim: &mut Sim,
    peer: PeerAt,
    replica: &Replicated<Vec<u8>>,
    key: &str,
    value: &str,
) {
    write(sim, peer, replica.set(key, &value.into())).unwrap();
}

#[expect(clippy::unwrap_used, reason = "a test")]
pub(super) fn get(replica: &Replicated<Vec<u8>>, key: &str) -> Option<String> {
    replica.get(key).unwrap().map(|value| String::from_utf8(value).unwrap())
}

/// Returns a mesh in which every peer has a synchronised replica.
pub(super) fn replicated_mesh<const N: usize>(
    names: [&str; N],
) -> (Sim, [PeerAt; N], [Replicated<Vec<u8>>; N]) {
    let mut sim = Sim::new(1);
    let peers = names.map(|name| sim.start(name));
    let replicas = peers.map(|at| sim.replicated(at, "carts", LIMIT));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        replicas.iter().all(|replica| replica.state().is_whole)
    });
    (sim, peers, replicas)
}

#[test]
fn set_and_delete_reach_all_replicas() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "c"]);
    set(&mut sim, peers[0], &replicas[0], "ann", "apple");
    assert_eq!(
        get(&replicas[0], "ann").as_deref(),
        Some("apple"),
        "completed write should be visible locally"
    );
    sim.run_for(SECOND / 100);
    assert!(replicas.iter().all(|replica| get(replica, "ann").as_deref() == Some("apple")));
    set(&mut sim, peers[1], &replicas[1], "ann", "pear");
    sim.run_for(SECOND / 100);
    assert!(replicas.iter().all(|replica| get(replica, "ann").as_deref() == Some("pear")));
    write(&mut sim, peers[2], replicas[2].delete("ann")).unwrap();
    sim.run_for(SECOND / 100);
    assert!(replicas.iter().all(|replica| get(replica, "ann").is_none() && replica.is_empty()));
}

#[test]
fn joiner_copies_all_values_despite_loss() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b"]);
    for number in 0..500 {
        set(&mut sim, peers[0], &replicas[0], &format!("key-{number}"), &"x".repeat(number));
    }
    let long = "y".repeat(60_000);
    set(&mut sim, peers[0], &replicas[0], "long", &long);
    let joiner = sim.start("c");
    sim.links_mut().loss = 0.3;
    let late = sim.replicated(joiner, "carts", LIMIT);
    sim.run_until("replica synchronises", 60 * SECOND, |_| late.state().is_whole);
    assert_eq!(late.len(), 501);
    assert_eq!(get(&late, "long"), Some(long));
    assert_eq!(get(&late, "key-7").as_deref(), Some("xxxxxxx"));
    assert_eq!(late.scan("key-49").count(), 11);
}

#[test]
fn partition_preserves_deletes_and_writes_of_both_sides() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "c"]);
    for key in ["both", "left", "stays"] {
        set(&mut sim, peers[0], &replicas[0], key, "old");
    }
    sim.run_for(SECOND);
    sim.split(&[0, 1], &[2], true);
    sim.run_for(20 * SECOND);
    write(&mut sim, peers[0], replicas[0].delete("left")).unwrap();
    set(&mut sim, peers[2], &replicas[2], "right", "new");
    set(&mut sim, peers[0], &replicas[0], "both", "a");
    sim.run_for(SECOND);
    set(&mut sim, peers[2], &replicas[2], "both", "c");
    sim.run_for(90 * SECOND);
    sim.mend();
    sim.run_for(60 * SECOND);
    for replica in &replicas {
        let found = ["both", "left", "stays", "right"].map(|key| get(replica, key));
        let found = found.each_ref().map(Option::as_deref);
        assert_eq!(found, [Some("c"), None, Some("old"), Some("new")], "last writer should win");
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn day_long_partition_neither_resurrects_nor_loses_values() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b"]);
    set(&mut sim, peers[0], &replicas[0], "deleted", "old");
    sim.run_for(SECOND);
    sim.split(&[0], &[1], true);
    write(&mut sim, peers[0], replicas[0].delete("deleted")).unwrap();
    set(&mut sim, peers[1], &replicas[1], "written", "new");
    sim.run_for(25 * 3_600 * SECOND);
    sim.mend();
    sim.run_until("membership converges again", 60 * SECOND, Sim::agree);
    sim.run_for(10 * SECOND);
    for replica in &replicas {
        assert_eq!(
            [get(replica, "deleted"), get(replica, "written")],
            [None, Some("new".to_owned())]
        );
    }
}

#[test]
fn values_survive_while_one_replica_is_alive() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b"]);
    set(&mut sim, peers[0], &replicas[0], "ann", "apple");
    sim.run_for(SECOND);
    sim.crash(peers[0]);
    let next = sim.start("d");
    let late = sim.replicated(next, "carts", LIMIT);
    sim.run_until("replica synchronises", 30 * SECOND, |_| late.state().is_whole);
    sim.crash(peers[1]);
    assert_eq!(get(&late, "ann").as_deref(), Some("apple"));
}

#[test]
fn ttl_expires_on_all_replicas_including_joiners() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b"]);
    write(&mut sim, peers[0], replicas[0].set("ann", &vec![1]).ttl(5 * SECOND)).unwrap();
    sim.run_for(SECOND);
    let joiner = sim.start("c");
    let late = sim.replicated(joiner, "carts", LIMIT);
    sim.run_until("replica synchronises", 3 * SECOND, |_| late.state().is_whole);
    assert_eq!(late.get("ann").unwrap(), Some(vec![1]));
    sim.run_for(4 * SECOND);
    assert!(replicas.iter().chain([&late]).all(|replica| replica.get("ann").unwrap().is_none()));
    sim.run_for(20 * SECOND);
    assert!(
        replicas.iter().chain([&late]).all(Replicated::is_empty),
        "expired values should be removed"
    );
}

#[test]
fn replica_with_smaller_size_limit_is_rejected() {
    let (mut sim, _, _replicas) = replicated_mesh(["a", "b"]);
    let joiner = sim.start("c");
    let late = sim.replicated(joiner, "carts", LIMIT - 1);
    sim.run_for(20 * SECOND);
    assert!(!late.state().is_whole);
    assert!(
        matches!(late.get("ann"), Err(ReplicatedError::Limit { theirs, .. }) if theirs == LIMIT as u64)
    );
}

#[test]
fn size_limit_rejects_the_excess_of_a_burst() {
    let mut sim = Sim::new(1);
    let peer = sim.start("a");
    let replica = sim.replicated(peer, "carts", 100_000);
    sim.run_until("replica synchronises", 30 * SECOND, |_| replica.state().is_whole);
    let long = vec![0; 6_000];
    let keys: Vec<String> = (0..64).map(|key| format!("key-{key}")).collect();
    let mut writes: Vec<_> = keys.iter().map(|key| replica.set(key, &long).into_future()).collect();
    let mut context = Context::from_waker(Waker::noop());
    assert!(writes.iter_mut().all(|write| write.as_mut().poll(&mut context).is_pending()));
    sim.wake(peer);
    sim.run_for(SECOND);
    let result = writes.iter_mut().map(|write| write.as_mut().poll(&mut context));
    let result: Vec<_> = result.collect();
    let kept = result.iter().filter(|result| matches!(result, Poll::Ready(Ok(())))).count();
    let full = |result: &&_| matches!(result, Poll::Ready(Err(ReplicatedError::Full { .. })));
    assert_eq!((kept, result.iter().filter(full).count()), (16, 48));
    assert_eq!(replica.len(), kept);
}

#[test]
fn reads_fail_after_the_mesh_has_stopped() {
    let mut sim = Sim::new(1);
    let peer = sim.start("a");
    sim.run_for(SECOND);
    let before = sim.replicated(peer, "carts", LIMIT);
    sim.crash(peer);
    let after = sim.replicated(peer, "pages", LIMIT);
    assert!(matches!(before.get("ann"), Err(ReplicatedError::Over)));
    assert!(matches!(after.get("ann"), Err(ReplicatedError::Over)));
}

#[test]
fn size_limit_rejects_writes_until_cleared() {
    let mut sim = Sim::new(1);
    let peer = sim.start("a");
    let replica = sim.replicated(peer, "carts", 10_000);
    sim.run_until("replica synchronises", 30 * SECOND, |_| replica.state().is_whole);
    let long = vec![0; 6_000];
    write(&mut sim, peer, replica.set("a", &long)).unwrap();
    assert!(matches!(
        write(&mut sim, peer, replica.set("b", &long)),
        Err(ReplicatedError::Full { .. })
    ));
    write(&mut sim, peer, replica.clear()).unwrap();
    write(&mut sim, peer, replica.set("b", &long)).unwrap();
}

/// Saves a snapshot of a replica and returns its number of entries.
fn save(sim: &mut Sim, peer: PeerAt, replica: &Replicated<Vec<u8>>, path: &Path) -> u64 {
    snapshot(sim, peer, replica).write_to(path).expect("snapshot is written")
}

fn snapshot(sim: &mut Sim, peer: PeerAt, replica: &Replicated<Vec<u8>>) -> Snapshot {
    finish(sim, peer, replica.snapshot()).expect("event loop is running")
}

#[test]
fn snapshots_restore_undeleted_values_after_all_replicas_crash() {
    let dir = tempfile::tempdir().unwrap();
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b"]);
    for key in ["old", "gone", "both"] {
        set(&mut sim, peers[0], &replicas[0], key, "1");
    }
    sim.run_for(SECOND);
    assert_eq!(save(&mut sim, peers[0], &replicas[0], &dir.path().join("a")), 3);
    write(&mut sim, peers[0], replicas[0].delete("gone")).unwrap();
    set(&mut sim, peers[1], &replicas[1], "both", "2");
    set(&mut sim, peers[1], &replicas[1], "new", "2");
    sim.run_for(SECOND);
    assert_eq!(save(&mut sim, peers[1], &replicas[1], &dir.path().join("b")), 3);
    peers.iter().for_each(|&at| sim.crash(at));
    let peers = ["a", "b"].map(|name| sim.start(name));
    let replicas = [0, 1].map(|at| {
        let path = dir.path().join(["a", "b"][at]);
        sim.replicated_from(peers[at], "carts", LIMIT, &path).unwrap()
    });
    sim.run_until("both replicas synchronise", 30 * SECOND, |_| {
        replicas.iter().all(|replica| replica.state().is_whole)
    });
    sim.run_for(30 * SECOND);
    for replica in &replicas {
        let found = ["old", "gone", "both", "new"].map(|key| get(replica, key));
        let found = found.each_ref().map(Option::as_deref);
        assert_eq!(found, [Some("1"), None, Some("2"), Some("2")]);
    }
}

#[test]
fn snapshot_is_rejected_if_truncated_or_corrupted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let (mut sim, peers, replicas) = replicated_mesh(["a"]);
    set(&mut sim, peers[0], &replicas[0], "ann", "apple");
    save(&mut sim, peers[0], &replicas[0], &path);
    let intact = std::fs::read(&path).unwrap();
    let other = sim.start("b");
    let mut open = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        let opened = sim.replicated_from(other, "carts", LIMIT, &path);
        opened.map(|replica| replica.len())
    };
    assert_eq!(open(&intact).unwrap(), 1);
    for cut in 0..intact.len() {
        assert!(
            matches!(open(&intact[..cut]), Err(ReplicatedError::Snapshot { .. })),
            "truncated at {cut}"
        );
    }
    for at in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[at] ^= 0x40;
        assert!(
            matches!(open(&damaged), Err(ReplicatedError::Snapshot { .. })),
            "corrupted at {at}"
        );
    }
}

#[test]
fn snapshot_written_late_does_not_shadow_writes_after_restore() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let open = |path: &Path| {
        let mesh = Mesh::standalone("shop").start();
        let replica = pollster::block_on(async {
            mesh.await.unwrap().replicated("carts", Raw).restore(path).open().await
        });
        replica.unwrap()
    };
    let before = open(&path);
    let set = |replica: &Replicated<Vec<u8>>, value: &str| {
        pollster::block_on(replica.set("ann", &value.into()).into_future()).unwrap();
    };
    set(&before, "1");
    let snapshot = pollster::block_on(before.snapshot()).unwrap();
    set(&before, "2");
    set(&before, "3");
    assert_eq!(snapshot.write_to(&path).unwrap(), 1);
    let after = open(&path);
    set(&after, "4");
    assert_eq!(get(&after, "ann").as_deref(), Some("4"));
}

#[test]
fn concurrent_snapshot_writes_leave_a_valid_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let (mut sim, peers, replicas) = replicated_mesh(["a"]);
    for number in 0..500 {
        set(&mut sim, peers[0], &replicas[0], &format!("key-{number}"), &"x".repeat(number));
    }
    save(&mut sim, peers[0], &replicas[0], &path);
    let snapshot = snapshot(&mut sim, peers[0], &replicas[0]);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope
                .spawn(|| (0..10).for_each(|_| assert_eq!(snapshot.write_to(&path).unwrap(), 500)));
        }
    });
    let other = sim.start("b");
    assert_eq!(sim.replicated_from(other, "carts", LIMIT, &path).unwrap().len(), 500);
}

/// Starts a process on the host of one that has exited.
fn restart(sim: &mut Sim, name: &str, host: usize) -> PeerAt {
    sim.start_with(StartOptions { host: Some(host), ..StartOptions::new(name) })
}

#[test]
fn snapshot_of_late_replica_propagates_promptly() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("late");
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "late"]);
    set(&mut sim, peers[2], &replicas[2], "ann", "1");
    save(&mut sim, peers[2], &replicas[2], &path);
    peers.iter().for_each(|&at| sim.crash(at));
    let others = [("a", 0), ("b", 1)].map(|(name, host)| restart(&mut sim, name, host));
    let replicas = others.map(|at| sim.replicated(at, "carts", LIMIT));
    let late = restart(&mut sim, "late", 2);
    let all_synced =
        |replicas: &[Replicated<Vec<u8>>]| replicas.iter().all(|replica| replica.state().is_whole);
    sim.run_until("both replicas synchronise", 30 * SECOND, |_| all_synced(&replicas));
    // Let the two finish their first scheduled anti-entropy round.
    sim.run_for(15 * SECOND);
    let restored = sim.replicated_from(late, "carts", LIMIT, &path).unwrap();
    sim.run_until("replica synchronises", 9 * SECOND, |_| restored.state().is_whole);
    sim.run_for(SECOND / 2);
    assert_eq!(replicas.each_ref().map(|replica| get(replica, "ann").is_some()), [true; 2]);
}

#[test]
fn values_of_last_replica_are_not_recovered_from_logs_of_non_replicas() {
    let mut sim = Sim::new(1);
    let peers = ["holds", "watches"].map(|name| sim.start(name));
    let replica = sim.replicated(peers[0], "carts", LIMIT);
    sim.run_until("replica synchronises", 30 * SECOND, |_| replica.state().is_whole);
    set(&mut sim, peers[0], &replica, "ann", "1");
    sim.run_for(SECOND);
    sim.crash(peers[0]);
    let restarted = restart(&mut sim, "holds", 0);
    let replica = sim.replicated(restarted, "carts", LIMIT);
    sim.run_until("replica synchronises", 30 * SECOND, |_| replica.state().is_whole);
    sim.run_for(5 * SECOND);
    assert_eq!(get(&replica, "ann"), None);
}

#[test]
fn redelivered_delete_removes_older_write_that_arrived_late() {
    let (mut sim, peers, replicas) = replicated_mesh(["a"]);
    sim.watch();
    set(&mut sim, peers[0], &replicas[0], "ann", "1");
    write(&mut sim, peers[0], replicas[0].delete("ann")).unwrap();
    let mut notes = Vec::new();
    sim.take_notes(&mut notes);
    let issued = |note| if let Note::Issued(_, arrival) = note { Some(arrival) } else { None };
    let [set, delete] =
        notes.into_iter().filter_map(issued).collect::<Vec<_>>().try_into().unwrap();

    let (mut other, [at], [replica]) = replicated_mesh(["z"]);
    let mut apply = |arrival: &Arrival| {
        let now = other.time_at(at);
        let peer = &mut other.processes[at.0].station.peer;
        peer.services.replicas.apply_remote(&peer.node, std::slice::from_ref(arrival), now);
        other.run_for(80 * SECOND); // the tombstone expires
    };
    apply(&delete);
    apply(&set);
    assert_eq!(replica.len(), 1, "write should apply without a tombstone");
    apply(&delete);
    assert!(replica.is_empty());
}

#[expect(clippy::unwrap_used, reason = "a test")]
/// Opens a namespace of lists, merged by appending, at each of `peers`.
pub(super) fn lists<const N: usize>(sim: &mut Sim, peers: [PeerAt; N]) -> [Replicated<Vec<u8>>; N] {
    let append = |old: Vec<u8>, new: Vec<u8>| [old, new].concat();
    let open =
        |builder: ReplicatedBuilder<_>| builder.fold("append", append).open_unsynced().unwrap();
    let replicas = peers.map(|at| sim.open_replicated_with(at, "lists", Raw, open));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        replicas.iter().all(|replica| replica.state().is_whole)
    });
    replicas
}

#[expect(clippy::unwrap_used, reason = "a test")]
/// Returns the bytes of a list, sorted.
pub(super) fn sorted(replica: &Replicated<Vec<u8>>, key: &str) -> Vec<u8> {
    let mut list = replica.get(key).unwrap().unwrap_or_default();
    list.sort_unstable();
    list
}

#[test]
fn concurrent_merged_writes_each_count_once() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b", "c"].map(|name| sim.start(name));
    let replicas = lists(&mut sim, peers);
    sim.links_mut().loss = 0.3;
    for round in 0..5 {
        for (index, at) in peers.into_iter().enumerate() {
            let number = round * 3 + index as u8;
            write(&mut sim, at, replicas[index].set("all", &vec![number])).unwrap();
        }
    }
    sim.links_mut().loss = 0.0;
    sim.run_for(5 * SECOND);
    assert!(replicas.iter().all(|replica| sorted(replica, "all") == (0..15).collect::<Vec<_>>()));
    assert_eq!(
        replicas[0].get("all").unwrap(),
        replicas[2].get("all").unwrap(),
        "replicas should merge in the same order"
    );
    assert_eq!(replicas[0].len(), 3, "each writer should have one contribution");
    write(&mut sim, peers[0], replicas[0].reset("all", &vec![77])).unwrap();
    write(&mut sim, peers[0], replicas[0].set("all", &vec![78]).ttl(3 * SECOND)).unwrap();
    sim.run_for(SECOND);
    assert!(
        replicas.iter().all(|replica| sorted(replica, "all") == [77, 78] && replica.len() == 1)
    );
    write(&mut sim, peers[1], replicas[1].delete("all")).unwrap();
    sim.run_for(SECOND);
    assert!(
        replicas.iter().all(|replica| replica.get("all").unwrap().is_none() && replica.is_empty())
    );
}

#[test]
fn merged_write_survives_concurrent_delete_across_partition() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let replicas = lists(&mut sim, peers);
    write(&mut sim, peers[0], replicas[0].set("all", &vec![1])).unwrap();
    sim.run_for(SECOND);
    sim.split(&[0], &[1], true);
    sim.run_for(20 * SECOND);
    write(&mut sim, peers[0], replicas[0].delete("all")).unwrap();
    write(&mut sim, peers[1], replicas[1].set("all", &vec![2])).unwrap();
    sim.run_for(90 * SECOND);
    sim.mend();
    sim.run_for(60 * SECOND);
    assert_eq!(replicas.each_ref().map(|replica| sorted(replica, "all")), [[2], [2]]);
}

#[test]
fn restarted_peer_continues_its_contribution() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let replicas = lists(&mut sim, peers);
    write(&mut sim, peers[0], replicas[0].set("all", &vec![1])).unwrap();
    write(&mut sim, peers[1], replicas[1].set("all", &vec![2])).unwrap();
    sim.run_for(SECOND);
    sim.crash(peers[0]);
    let restarted = restart(&mut sim, "a", 0);
    let [restarted_replica] = lists(&mut sim, [restarted]);
    write(&mut sim, restarted, restarted_replica.set("all", &vec![3])).unwrap();
    assert_eq!(
        restarted_replica.len(),
        3,
        "should not merge with a possibly incomplete earlier contribution"
    );
    sim.run_for(60 * SECOND);
    write(&mut sim, restarted, restarted_replica.set("all", &vec![4])).unwrap();
    sim.run_for(SECOND);
    assert_eq!(
        [&restarted_replica, &replicas[1]].map(|replica| sorted(replica, "all")),
        [[1, 2, 3, 4]; 2]
    );
    assert_eq!([&restarted_replica, &replicas[1]].map(Replicated::len), [2; 2]);
}

#[test]
fn map_remove_affects_only_observed_writes() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let open = |builder: ReplicatedBuilder<Vec<u8>>| builder.open_maps_unsynced().unwrap();
    let maps = peers.map(|at| sim.open_replicated_with(at, "maps", Raw, open));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        maps.iter().all(|replica| replica.state().is_whole)
    });
    for field in ["x", "y", "z"] {
        write(&mut sim, peers[0], maps[0].set("ann", field, &vec![1])).unwrap();
    }
    write(&mut sim, peers[0], maps[0].set("eve", "x", &vec![9])).unwrap();
    sim.run_for(SECOND);
    sim.split(&[0], &[1], true);
    write(&mut sim, peers[0], maps[0].remove("ann", "x")).unwrap();
    write(&mut sim, peers[0], maps[0].remove("ann", "y")).unwrap();
    write(&mut sim, peers[1], maps[1].set("ann", "y", &vec![2])).unwrap();
    sim.run_for(SECOND);
    sim.mend();
    sim.run_for(30 * SECOND);
    for maps in &maps {
        let fields = maps.fields("ann").unwrap();
        assert_eq!(fields, [(b"y".to_vec(), vec![2]), (b"z".to_vec(), vec![1])].into());
        assert_eq!(maps.get("ann", "x").unwrap(), None);
    }
    write(&mut sim, peers[1], maps[1].delete("ann")).unwrap();
    sim.run_for(SECOND);
    assert!(maps.iter().all(|maps| maps.fields("ann").unwrap().is_empty()));
    assert!(maps.iter().all(|maps| maps.get("eve", "x").unwrap() == Some(vec![9])));
}

#[test]
fn delete_tag_removes_tagged_values() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b"]);
    for key in ["x", "y"] {
        write(&mut sim, peers[0], replicas[0].set(key, &vec![1]).tag("red").tag("blue")).unwrap();
    }
    set(&mut sim, peers[0], &replicas[0], "z", "plain");
    sim.run_for(SECOND);
    let deleted = finish(&mut sim, peers[1], replicas[1].delete_tag("blue")).unwrap();
    sim.run_for(SECOND);
    assert_eq!(deleted, 2);
    assert!(
        replicas.iter().all(|replica| replica.len() == 1 && replica.get("z").unwrap().is_some())
    );
    let long = write(&mut sim, peers[0], replicas[0].set("x", &vec![1]).tag("x".repeat(257)));
    assert!(matches!(long, Err(ReplicatedError::Publish(_))), "{long:?}");
}

#[test]
fn mebibyte_values_arrive_despite_loss() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "c"]);
    sim.links_mut().loss = 0.2;
    let long = "y".repeat((1 << 20) - 4);
    let (writer, value) = (replicas[0].clone(), long.clone().into_bytes());
    let mut writes = Box::pin(async move { writer.set("long", &value).await });
    let mut context = Context::from_waker(Waker::noop());
    assert!(writes.as_mut().poll(&mut context).is_pending());
    sim.wake(peers[0]);
    sim.run_for(Duration::from_millis(1));
    set(&mut sim, peers[0], &replicas[0], "short", "1");
    finish(&mut sim, peers[0], writes).unwrap();
    sim.run_until("all replicas have the value", 30 * SECOND, |_| {
        replicas.iter().all(|replica| get(replica, "long").as_ref() == Some(&long))
    });
    let joiner = sim.start("d");
    let late = sim.replicated(joiner, "carts", LIMIT);
    sim.run_until("replica synchronises", 60 * SECOND, |_| late.state().is_whole);
    assert!(get(&late, "long").as_ref() == Some(&long));
    let too_long = write(&mut sim, peers[0], replicas[0].set("long!", &long.into_bytes()));
    assert!(matches!(too_long, Err(ReplicatedError::TooLong { .. })), "{too_long:?}");
}

#[test]
fn acked_write_counts_only_replicas() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "c"]);
    sim.start("holds-nothing");
    sim.run_for(SECOND);
    let three = write(&mut sim, peers[0], replicas[0].set("x", &vec![1]).acked(3));
    assert!(
        matches!(three, Err(ReplicatedError::TooFewHolders { wanted: 3, holders: 2 })),
        "{three:?}"
    );
    assert_eq!(get(&replicas[0], "x"), None);
    let before = sim.now();
    write(&mut sim, peers[0], replicas[0].set("x", &vec![1]).acked(2)).unwrap();
    assert!(sim.now() - before < SECOND / 50, "{:?}", sim.now() - before);
    assert!(replicas.iter().all(|replica| replica.get("x").unwrap() == Some(vec![1])));
    sim.split(&[0], &[1, 2, 3], true);
    let alone = replicas[0].set("x", &vec![2]).acked(1).timeout(SECOND / 2);
    let alone = write(&mut sim, peers[0], alone);
    assert!(matches!(alone, Err(ReplicatedError::Uncopied { wanted: 1, holders: 0 })), "{alone:?}");
    assert_eq!(
        replicas[0].get("x").unwrap(),
        Some(vec![2]),
        "unacknowledged write should not be rolled back"
    );
}

#[test]
fn large_values_do_not_evict_invalidations_from_the_log() {
    let mut sim = Sim::new(1);
    let options = |name: &str| StartOptions { log_bytes: 1 << 20, ..StartOptions::new(name) };
    let peers = ["a", "b", "c"].map(|name| sim.start_with(options(name)));
    let replicas = peers.map(|at| sim.replicated(at, "carts", LIMIT));
    let [writer, _, users] = peers.map(|at| sim.cache::<u32>(at, "users"));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        replicas.iter().all(|replica| replica.state().is_whole)
    });
    users.reserve("ann").fill(1);
    sim.split(&[0, 1], &[2], true);
    writer.invalidate("ann").try_now().unwrap();
    sim.wake(peers[0]);
    // Incompressible data.
    let value: Vec<u8> = (0..5_000).flat_map(|number| mix(number).to_le_bytes()).collect();
    for number in 0..100 {
        write(&mut sim, peers[0], replicas[0].set(format!("key-{number}"), &value)).unwrap();
    }
    sim.watch();
    sim.mend();
    sim.run_until("replica has all values", 5 * SECOND, |_| replicas[2].len() == 100);
    sim.run_for(SECOND);
    assert!(replicas[2].get("key-1").unwrap() == Some(value));
    assert_eq!(users.get("ann"), None);
    let mut notes = Vec::new();
    sim.take_notes(&mut notes);
    assert!(!notes.iter().any(|note| matches!(note, Note::Flushed(..))), "no peer should flush");
}

#[test]
fn history_is_kept_within_its_limits() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let open =
        |builder: ReplicatedBuilder<Vec<u8>>| builder.history(3, 100_000).open_unsynced().unwrap();
    let replicas = peers.map(|at| sim.open_replicated_with(at, "past", Raw, open));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        replicas.iter().all(|replica| replica.state().is_whole)
    });
    let mut written_at = Vec::new();
    for number in 0..5 {
        write(&mut sim, peers[0], replicas[0].set("x", &vec![number])).unwrap();
        written_at.push(replicas[0].meta("x").unwrap().unwrap().written_at);
        sim.run_for(SECOND);
    }
    write(&mut sim, peers[1], replicas[1].delete("x")).unwrap();
    sim.run_for(SECOND);
    for replica in &replicas {
        let past = replica.history("x").unwrap();
        let values: Vec<_> = past.iter().map(|past| past.value.clone()).collect();
        assert_eq!(values, [None, Some(vec![4]), Some(vec![3])]);
        assert_eq!(past[1].written_at, written_at[4]);
        assert_eq!(replica.at("x", written_at[4] + SECOND / 2).unwrap(), Some(vec![4]));
        assert_eq!(replica.at("x", written_at[3]).unwrap(), Some(vec![3]));
        assert_eq!(
            replica.at("x", written_at[4] + 10 * SECOND).unwrap(),
            None,
            "key was deleted by then"
        );
        assert!(matches!(replica.at("x", written_at[1]), Err(ReplicatedError::Forgotten)));
        assert!((100..1_000).contains(&replica.state().history_bytes), "{:?}", replica.state());
    }
    for number in 0..200 {
        set(&mut sim, peers[0], &replicas[0], &format!("key-{number}"), &"x".repeat(1_000));
    }
    assert!(replicas[0].state().history_bytes <= 100_000, "{:?}", replicas[0].state());
    assert!(replicas[0].history("key-0").unwrap().is_empty());
    assert_eq!(replicas[0].history("key-199").unwrap().len(), 1);
    let late = sim.start("c");
    let late = sim.open_replicated_with(late, "past", Raw, open);
    sim.run_until("replica synchronises", 30 * SECOND, |_| late.state().is_whole);
    assert!(
        matches!(late.at("x", written_at[4]), Err(ReplicatedError::Forgotten)),
        "joiner should have no earlier history"
    );
    let first = replicas[0].at("key-0", SystemTime::UNIX_EPOCH + u32::MAX * SECOND);
    assert_eq!(
        first.unwrap().map(|value| value.len()),
        Some(1_000),
        "current value needs no history"
    );
}

#[test]
fn meta_reports_write_time_size_tags_and_ttl() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b"]);
    write(&mut sim, peers[0], replicas[0].set("x", &vec![1, 2]).tag("red").ttl(60 * SECOND))
        .unwrap();
    sim.run_for(SECOND);
    let [local, remote] = replicas.each_ref().map(|replica| replica.meta("x").unwrap().unwrap());
    assert_eq!((local.written_at, &local.records), (remote.written_at, &remote.records));
    assert_eq!((remote.bytes, remote.tags), (2, vec![b"red".to_vec()]));
    assert!(
        remote.ends_in.is_some_and(|remaining| remaining < 60 * SECOND && remaining > 58 * SECOND)
    );
    assert!(replicas[0].meta("y").unwrap().is_none());
}

#[test]
fn concurrent_large_writes_all_arrive() {
    const WRITES: usize = 12;
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "c"]);
    let value = vec![7; (1 << 20) - 8];
    let writes_of = |at: usize| {
        let (replica, value) = (&replicas[at], &value);
        let writes = (0..WRITES).map(move |number| replica.set(format!("{at}/{number}"), value));
        futures_util::future::try_join_all(writes.map(ReplicatedWrite::into_future))
    };
    let both = futures_util::future::join(writes_of(0), writes_of(1));
    let both = finish_all(&mut sim, [peers[0], peers[1]], both);
    both.0.and(both.1).unwrap();
    sim.run_until("all replicas have all values", 30 * SECOND, |_| {
        replicas.iter().all(|replica| replica.len() == 2 * WRITES)
    });
}

#[test]
fn update_preserves_ttl_and_tags() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b"]);
    write(&mut sim, peers[0], replicas[0].set("x", &vec![1]).ttl(10 * SECOND).tag("red")).unwrap();
    sim.run_for(4 * SECOND);
    let append = |old: Option<Vec<u8>>| old.map(|old| [old, vec![2]].concat());
    finish(&mut sim, peers[1], replicas[1].update("x", append)).unwrap();
    sim.run_for(SECOND);
    let meta = replicas[0].meta("x").unwrap().unwrap();
    assert_eq!((meta.bytes, meta.tags), (2, vec![b"red".to_vec()]));
    assert!(meta.ends_in.is_some_and(|remaining| remaining < 6 * SECOND), "{:?}", meta.ends_in);
    let long = write(&mut sim, peers[0], replicas[0].set(vec![0; 33_000], &vec![1]));
    assert!(
        matches!(long, Err(ReplicatedError::KeyLength { len: 33_000, max: 32_000 })),
        "{long:?}"
    );
}

#[test]
fn merged_writes_do_not_extend_ttl() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let replicas = lists(&mut sim, peers);
    // The remaining time to live travels back and forth, with latency on every hop.
    sim.links_mut().delay = SECOND / 25;
    write(&mut sim, peers[0], replicas[0].set("all", &vec![1]).ttl(3 * SECOND)).unwrap();
    sim.run_for(SECOND / 20);
    for number in 0..40 {
        let at = number % 2;
        write(&mut sim, peers[at], replicas[at].set("all", &vec![2])).unwrap();
        sim.run_for(SECOND / 20);
    }
    assert!(replicas.iter().all(|replica| sorted(replica, "all").len() == 41));
    sim.run_for(SECOND * 5 / 4);
    assert!(replicas.iter().all(|replica| replica.get("all").unwrap().is_none()));
}

#[test]
fn merged_writes_count_once_after_staggered_restores() {
    let dir = tempfile::tempdir().unwrap();
    let mut sim = Sim::new(1);
    let peers = ["a", "b", "c"].map(|name| sim.start(name));
    let replicas = lists(&mut sim, [peers[0], peers[1]]);
    for (at, number) in [1, 2].into_iter().enumerate() {
        write(&mut sim, peers[0], replicas[0].set("all", &vec![number])).unwrap();
        sim.run_for(SECOND);
        let snapshot = finish(&mut sim, peers[at], replicas[at].snapshot()).unwrap();
        snapshot.write_to(dir.path().join(["a", "b"][at])).unwrap();
    }
    // No survivor knows the heads of the old streams.
    peers.into_iter().for_each(|at| sim.crash(at));
    restart(&mut sim, "c", 2);
    sim.run_for(SECOND);
    let mut restore = |at: usize| {
        let (name, append) = (["a", "b"][at], |old: Vec<u8>, new: Vec<u8>| [old, new].concat());
        let peer = restart(&mut sim, name, at);
        let path = dir.path().join(name);
        let open = |builder: ReplicatedBuilder<_>| {
            builder.fold("append", append).restore(path).open_unsynced().unwrap()
        };
        let replica = sim.open_replicated_with(peer, "lists", Raw, open);
        sim.run_until("replica synchronises", 30 * SECOND, |_| replica.state().is_whole);
        sim.run_for(30 * SECOND);
        write(&mut sim, peer, replica.set("all", &vec![3 + at as u8])).unwrap();
        replica
    };
    // The first peer's snapshot lacks its own later write.
    let replicas = [0, 1].map(&mut restore);
    sim.run_for(30 * SECOND);
    assert_eq!(replicas.each_ref().map(|replica| sorted(replica, "all")), [[1, 2, 3, 4]; 2]);
}

#[test]
fn renamed_peer_leaves_its_contribution_to_the_new_owner_of_its_name() {
    let mut sim = Sim::new(1);
    let [first, other] = ["a", "b"].map(|name| sim.start(name));
    let [first_replica, other_replica] = lists(&mut sim, [first, other]);
    write(&mut sim, first, first_replica.set("all", &vec![1])).unwrap();
    let second = sim.start("a");
    sim.run_for(60 * SECOND);
    let [second_replica] = lists(&mut sim, [second]);
    sim.run_for(60 * SECOND);
    sim.links_mut().delay = SECOND / 10;
    write(&mut sim, first, first_replica.set("all", &vec![2])).unwrap();
    write(&mut sim, second, second_replica.set("all", &vec![3])).unwrap();
    sim.run_for(30 * SECOND);
    let all =
        [&first_replica, &other_replica, &second_replica].map(|replica| sorted(replica, "all"));
    assert_eq!(all, [[1, 2, 3]; 3]);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn update_replaces_more_contributions_than_fit_in_one_record() {
    const CONTRIBUTIONS: usize = 1_100;
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let [_kept] = lists(&mut sim, [peers[1]]);
    let users = sim.cache::<u32>(peers[0], "users");
    for _ in 0..CONTRIBUTIONS {
        // Each reopening acts as a separate writer.
        let [replica] = lists(&mut sim, [peers[0]]);
        write(&mut sim, peers[0], replica.set("all", &vec![1])).unwrap();
        drop(replica);
        // Keep the writes' sequence numbers from being consecutive.
        users.invalidate("ann").try_now().unwrap();
        sim.run_for(Duration::from_millis(2));
    }
    let [replica] = lists(&mut sim, [peers[0]]);
    assert_eq!((replica.len(), sorted(&replica, "all").len()), (CONTRIBUTIONS, CONTRIBUTIONS));
    sim.run_for(SECOND);
    assert_eq!(super::departed_writers::finding_codes(&sim, peers[0]), ["replica_shares"]);
    let append = |old: Option<Vec<u8>>| old.map(|old| [old, vec![2]].concat());
    finish(&mut sim, peers[0], replica.update("all", append)).unwrap();
    assert_eq!((replica.len(), sorted(&replica, "all").len()), (1, CONTRIBUTIONS + 1));
}
