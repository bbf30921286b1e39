//! What replicas keep and exchange about processes that have left.

#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::rng::mix;
use weft_proto::wire::value::{RecordRange, RecordRanges};

use super::replicated::{finish, get, lists, replicated_mesh, set, sorted, write};
use crate::bugs::Bug;
use crate::replicated::Replicated;
use crate::sim::{PeerAt, Sim, StartOptions};
use crate::snapshot::put_block;

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: usize = 64 << 20;

type Replica = Replicated<Vec<u8>>;

pub(super) fn save(sim: &mut Sim, peer: PeerAt, replica: &Replica, path: &Path) {
    finish(sim, peer, replica.snapshot()).unwrap().write_to(path).unwrap();
}

pub(super) fn finding_codes(sim: &Sim, peer: PeerAt) -> Vec<String> {
    let findings = sim.processes[peer.0].mesh.status().findings.into_iter();
    findings.map(|it| it.code).filter(|code| code.starts_with("replica_")).collect()
}

/// Starts a replica from a snapshot of `source` whose context also has `ranges`.
fn start_with_history(
    sim: &mut Sim,
    (peer, source): (PeerAt, &Replica),
    ranges: &[RecordRange],
) -> Replica {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    save(sim, peer, source, &path);
    let mut bytes = fs::read(&path).unwrap();
    let trailer = bytes.split_off(bytes.len() - (12 + 1 + 8 + 3 + "carts".len()));
    let block = [vec![1], RecordRanges::bytes(ranges)].concat();
    put_block(&mut bytes, &sim.node(peer).config().cluster.key_hasher(), &block).unwrap();
    fs::write(&path, [bytes, trailer].concat()).unwrap();
    let peer = sim.start(&format!("historian-{}", sim.hosts()));
    let replica = sim.replicated_from(peer, "carts", LIMIT, &path).unwrap();
    sim.run_until("the replica opens", 30 * SECOND, |_| replica.state().is_whole);
    replica
}

/// Returns one record each of `count` writers that are younger than all simulated peers.
fn past_writers(count: u64) -> Vec<RecordRange> {
    let origin = |index| Origin { peer: PeerId(mix(index)), boot: Boot((1 << 51) + index) };
    (1..=count).map(|index| (origin(index), 1, 1)).collect()
}

fn idle_bytes(sim: &mut Sim) -> u64 {
    sim.run_for(60 * SECOND);
    let before = sim.totals().bytes;
    sim.run_for(60 * SECOND);
    sim.totals().bytes - before
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn deleted_value_stays_deleted_after_16_400_writers() {
    let (dir, mut sim) = (tempfile::tempdir().unwrap(), Sim::new(1));
    let path = dir.path().join("carts");
    let peer = sim.start_with(StartOptions { log_age: Some(SECOND), ..StartOptions::new("a") });
    let carts = sim.replicated(peer, "carts", LIMIT);
    sim.run_for(20 * SECOND);
    set(&mut sim, peer, &carts, "ann", "apples");
    save(&mut sim, peer, &carts, &path);
    write(&mut sim, peer, carts.delete("ann")).unwrap();
    // Neither a tombstone nor the log may reveal the deletion.
    let users = sim.cache::<u8>(peer, "users");
    for key in 0..5_000_u32 {
        users.invalidate(key.to_le_bytes()).try_now().unwrap();
    }
    sim.wake(peer);
    sim.run_for(70 * SECOND);
    for ranges in past_writers(16_400).chunks(8_200) {
        let _historian = start_with_history(&mut sim, (peer, &carts), ranges);
        sim.run_for(SECOND);
    }
    sim.run_for(70 * SECOND);

    let returned = sim.start("b");
    let restored = sim.replicated_from(returned, "carts", LIMIT, &path).unwrap();
    sim.run_for(20 * SECOND);
    assert_eq!([&carts, &restored].map(|it| get(it, "ann")), [None, None]);
    assert_eq!(finding_codes(&sim, returned), ["replica_writers"]);
}

#[test]
fn idle_traffic_does_not_depend_on_past_writers() {
    let [fresh, aged] = [0, 2_000].map(|count| {
        let (mut sim, [peer], [carts]) = replicated_mesh(["a"]);
        set(&mut sim, peer, &carts, "ann", "apples");
        let _historian = start_with_history(&mut sim, (peer, &carts), &past_writers(count));
        idle_bytes(&mut sim)
    });
    assert!(aged * 10 <= fresh * 11, "{aged} bytes, against {fresh} in a fresh mesh");
}

#[test]
fn peers_that_only_invalidate_leave_nothing_in_a_snapshot() {
    let (mut sim, [peer], [carts]) = replicated_mesh(["a"]);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    set(&mut sim, peer, &carts, "ann", "apples");
    let sizes = [0, 10].map(|pods| {
        for index in 0..pods {
            let pod = sim.start(&format!("pod-{index}"));
            sim.cache::<u8>(pod, "users").invalidate("ann").try_now().unwrap();
            sim.run_for(SECOND);
            sim.leave(pod);
        }
        save(&mut sim, peer, &carts, &path);
        fs::metadata(&path).unwrap().len()
    });
    assert_eq!(sizes[0], sizes[1]);
}

#[test]
fn fragmented_context_is_reported_before_it_is_cut() {
    let (mut sim, [peer], [carts]) = replicated_mesh(["a"]);
    set(&mut sim, peer, &carts, "ann", "apples");
    let (origin, ..) = past_writers(1)[0];
    let ranges = Vec::from_iter((1..=8_192).map(|index| (origin, 2 * index, 2 * index)));
    let _historian = start_with_history(&mut sim, (peer, &carts), &ranges);
    sim.run_for(30 * SECOND);
    assert_eq!(finding_codes(&sim, peer), ["replica_context_full"]);
}

/// Restarts a peer beside a replica that has given up on its stream, but lacks its last addition.
fn list_after_presumed_end(adopts_unclosed: bool) -> Vec<u8> {
    let mut sim = Sim::new(1);
    let peers = ["a", "b", "c"].map(|name| sim.start(name));
    let replicas = lists(&mut sim, peers);
    write(&mut sim, peers[0], replicas[0].set("all", &vec![1])).unwrap();
    sim.run_for(SECOND);
    // Only a peer that the others have never met receives the second addition.
    sim.split(&[0, 3], &[1, 2, 4], true);
    let hidden = sim.start("d");
    let _copy = lists(&mut sim, [hidden]);
    write(&mut sim, peers[0], replicas[0].set("all", &vec![2])).unwrap();
    sim.run_for(SECOND);
    let origin = sim.node(peers[0]).origin();
    sim.crash(peers[0]);
    sim.run_for(30 * SECOND);
    sim.run_until("the stream ends", 300 * SECOND, |sim| !sim.node(peers[1]).tracks(origin));
    let restarted = sim.start("a");
    sim.run_for(60 * SECOND);
    let bugs = &mut sim.processes[restarted.0].station.peer.services.replicas.bugs;
    bugs.add(Bug::AdoptsUnclosed, adopts_unclosed);
    let [list] = lists(&mut sim, [restarted]);
    sim.run_for(60 * SECOND);
    write(&mut sim, restarted, list.set("all", &vec![3])).unwrap();
    sim.mend();
    sim.run_for(90 * SECOND);
    sorted(&list, "all")
}

#[test]
fn fold_counts_once_if_a_generation_was_only_presumed_to_have_ended() {
    assert_eq!(list_after_presumed_end(false), [1, 2, 3]);
    assert_eq!(list_after_presumed_end(true), [1, 1, 2, 3], "the injected bug should show");
}

#[test]
fn stable_name_keeps_one_share_although_its_streams_are_forgotten() {
    let mut sim = Sim::new(1);
    let seed = sim.start("a");
    let [list] = lists(&mut sim, [seed]);
    for item in 0..3 {
        let worker = sim.start("worker");
        let [own] = lists(&mut sim, [worker]);
        sim.run_for(60 * SECOND);
        write(&mut sim, worker, own.set("all", &vec![item])).unwrap();
        sim.leave(worker);
        sim.run_for(60 * SECOND);
    }
    assert_eq!((sorted(&list, "all"), list.len()), (vec![0, 1, 2], 1));
}
