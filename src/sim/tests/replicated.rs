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
pub(in crate::sim) fn finish<F: Future>(sim: &mut Sim, at: PeerAt, future: F) -> F::Output {
    finish_all(sim, [at], future)
}

pub(super) fn finish_all<F: Future, const N: usize>(
    sim: &mut Sim,
    peers: [PeerAt; N],
    future: F,
) -> F::Output {
    let mut future = Box::pin(future);
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..30_000 {
        if let Poll::Ready(done) = future.as_mut().poll(&mut context) {
            return done;
        }
        peers.into_iter().for_each(|at| sim.wake(at));
        sim.run_for(Duration::from_millis(1));
    }
    panic!("future did not complete within 30 s of virtual time");
}

/// Runs a replicated write until it is visible locally.
pub(super) fn write(
    sim: &mut Sim,
    at: PeerAt,
    write: ReplicatedWrite<'_>,
) -> Result<(), ReplicatedError> {
    finish(sim, at, write.into_future())
}

#[expect(clippy::unwrap_used, reason = "a test")]
pub(super) fn set(sim: &mut Sim, at: PeerAt, held: &Replicated<Vec<u8>>, key: &str, value: &str) {
    write(sim, at, held.set(key, &value.into())).unwrap();
}

#[expect(clippy::unwrap_used, reason = "a test")]
pub(super) fn get(held: &Replicated<Vec<u8>>, key: &str) -> Option<String> {
    held.get(key).unwrap().map(|value| String::from_utf8(value).unwrap())
}

/// Returns a mesh in which every peer has a synchronised replica.
pub(super) fn holders<const N: usize>(
    names: [&str; N],
) -> (Sim, [PeerAt; N], [Replicated<Vec<u8>>; N]) {
    let mut sim = Sim::new(1);
    let peers = names.map(|name| sim.start(name));
    let held = peers.map(|at| sim.replicated(at, "carts", LIMIT));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        held.iter().all(|one| one.state().is_whole)
    });
    (sim, peers, held)
}

#[test]
fn what_one_peer_writes_all_others_have() {
    let (mut sim, peers, held) = holders(["a", "b", "c"]);
    set(&mut sim, peers[0], &held[0], "ann", "apple");
    assert_eq!(
        get(&held[0], "ann").as_deref(),
        Some("apple"),
        "completed write should be visible locally"
    );
    sim.run_for(SECOND / 100);
    assert!(held.iter().all(|held| get(held, "ann").as_deref() == Some("apple")));
    set(&mut sim, peers[1], &held[1], "ann", "pear");
    sim.run_for(SECOND / 100);
    assert!(held.iter().all(|held| get(held, "ann").as_deref() == Some("pear")));
    write(&mut sim, peers[2], held[2].delete("ann")).unwrap();
    sim.run_for(SECOND / 100);
    assert!(held.iter().all(|held| get(held, "ann").is_none() && held.is_empty()));
}

#[test]
fn who_comes_later_copies_everything_however_long() {
    let (mut sim, peers, held) = holders(["a", "b"]);
    for number in 0..500 {
        set(&mut sim, peers[0], &held[0], &format!("key-{number}"), &"x".repeat(number));
    }
    let long = "y".repeat(60_000);
    set(&mut sim, peers[0], &held[0], "long", &long);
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
fn what_was_deleted_behind_a_split_stays_deleted_and_what_was_written_stays() {
    let (mut sim, peers, held) = holders(["a", "b", "c"]);
    for key in ["both", "left", "stays"] {
        set(&mut sim, peers[0], &held[0], key, "old");
    }
    sim.run_for(SECOND);
    sim.split(&[0, 1], &[2], true);
    sim.run_for(20 * SECOND);
    write(&mut sim, peers[0], held[0].delete("left")).unwrap();
    set(&mut sim, peers[2], &held[2], "right", "new");
    set(&mut sim, peers[0], &held[0], "both", "a");
    sim.run_for(SECOND);
    set(&mut sim, peers[2], &held[2], "both", "c");
    sim.run_for(90 * SECOND);
    sim.mend();
    sim.run_for(60 * SECOND);
    for held in &held {
        let found = ["both", "left", "stays", "right"].map(|key| get(held, key));
        let found = found.each_ref().map(Option::as_deref);
        assert_eq!(found, [Some("c"), None, Some("old"), Some("new")], "last writer should win");
    }
}

#[test]
fn a_split_of_a_day_brings_back_nothing_and_loses_nothing() {
    let (mut sim, peers, held) = holders(["a", "b"]);
    set(&mut sim, peers[0], &held[0], "deleted", "old");
    sim.run_for(SECOND);
    sim.split(&[0], &[1], true);
    write(&mut sim, peers[0], held[0].delete("deleted")).unwrap();
    set(&mut sim, peers[1], &held[1], "written", "new");
    sim.run_for(25 * 3_600 * SECOND);
    sim.mend();
    sim.run_until("membership converges again", 60 * SECOND, Sim::agree);
    sim.run_for(10 * SECOND);
    for held in &held {
        assert_eq!([get(held, "deleted"), get(held, "written")], [None, Some("new".to_owned())]);
    }
}

#[test]
fn values_survive_while_one_holder_does() {
    let (mut sim, peers, held) = holders(["a", "b"]);
    set(&mut sim, peers[0], &held[0], "ann", "apple");
    sim.run_for(SECOND);
    sim.crash(peers[0]);
    let next = sim.start("d");
    let late = sim.replicated(next, "carts", LIMIT);
    sim.run_until("replica synchronises", 30 * SECOND, |_| late.state().is_whole);
    sim.crash(peers[1]);
    assert_eq!(get(&late, "ann").as_deref(), Some("apple"));
}

#[test]
fn values_expire_everywhere_whatever_the_calendars_say() {
    let (mut sim, peers, held) = holders(["a", "b"]);
    write(&mut sim, peers[0], held[0].set("ann", &vec![1]).ttl(5 * SECOND)).unwrap();
    sim.run_for(SECOND);
    let joiner = sim.start("c");
    let late = sim.replicated(joiner, "carts", LIMIT);
    sim.run_until("replica synchronises", 3 * SECOND, |_| late.state().is_whole);
    assert_eq!(late.get("ann").unwrap(), Some(vec![1]));
    sim.run_for(4 * SECOND);
    assert!(held.iter().chain([&late]).all(|held| held.get("ann").unwrap().is_none()));
    sim.run_for(20 * SECOND);
    assert!(
        held.iter().chain([&late]).all(Replicated::is_empty),
        "expired values should be removed"
    );
}

#[test]
fn whoever_may_hold_less_than_the_others_is_refused() {
    let (mut sim, _, _held) = holders(["a", "b"]);
    let joiner = sim.start("c");
    let late = sim.replicated(joiner, "carts", LIMIT - 1);
    sim.run_for(20 * SECOND);
    assert!(!late.state().is_whole);
    assert!(
        matches!(late.get("ann"), Err(ReplicatedError::Limit { theirs, .. }) if theirs == LIMIT as u64)
    );
}

#[test]
fn of_a_burst_that_finds_no_room_the_rest_is_refused() {
    let mut sim = Sim::new(1);
    let peer = sim.start("a");
    let held = sim.replicated(peer, "carts", 100_000);
    sim.run_until("replica synchronises", 30 * SECOND, |_| held.state().is_whole);
    let long = vec![0; 6_000];
    let keys: Vec<String> = (0..64).map(|key| format!("key-{key}")).collect();
    let mut writes: Vec<_> = keys.iter().map(|key| held.set(key, &long).into_future()).collect();
    let mut context = Context::from_waker(Waker::noop());
    assert!(writes.iter_mut().all(|write| write.as_mut().poll(&mut context).is_pending()));
    sim.wake(peer);
    sim.run_for(SECOND);
    let done = writes.iter_mut().map(|write| write.as_mut().poll(&mut context));
    let done: Vec<_> = done.collect();
    let kept = done.iter().filter(|done| matches!(done, Poll::Ready(Ok(())))).count();
    let full = |done: &&_| matches!(done, Poll::Ready(Err(ReplicatedError::Full { .. })));
    assert_eq!((kept, done.iter().filter(full).count()), (16, 48));
    assert_eq!(held.len(), kept);
}

#[test]
fn whoever_opens_it_when_the_mesh_has_ended_is_told() {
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
fn what_finds_no_room_is_refused() {
    let mut sim = Sim::new(1);
    let peer = sim.start("a");
    let held = sim.replicated(peer, "carts", 10_000);
    sim.run_until("replica synchronises", 30 * SECOND, |_| held.state().is_whole);
    let long = vec![0; 6_000];
    write(&mut sim, peer, held.set("a", &long)).unwrap();
    assert!(matches!(
        write(&mut sim, peer, held.set("b", &long)),
        Err(ReplicatedError::Full { .. })
    ));
    write(&mut sim, peer, held.clear()).unwrap();
    write(&mut sim, peer, held.set("b", &long)).unwrap();
}

/// Saves a snapshot of a replica and returns its number of entries.
fn save(sim: &mut Sim, at: PeerAt, held: &Replicated<Vec<u8>>, path: &Path) -> u64 {
    snapshot(sim, at, held).write_to(path).expect("snapshot is written")
}

fn snapshot(sim: &mut Sim, at: PeerAt, held: &Replicated<Vec<u8>>) -> Snapshot {
    let mut snapshot = Box::pin(held.snapshot());
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..1_000 {
        if let Poll::Ready(snapshot) = snapshot.as_mut().poll(&mut context) {
            return snapshot.expect("event loop is running");
        }
        sim.wake(at);
        sim.run_for(Duration::from_millis(1));
    }
    panic!("snapshot did not complete within 1 s of virtual time");
}

#[test]
fn after_an_end_of_all_holders_snapshots_bring_back_what_was_not_deleted_since() {
    let dir = tempfile::tempdir().unwrap();
    let (mut sim, peers, held) = holders(["a", "b"]);
    for key in ["old", "gone", "both"] {
        set(&mut sim, peers[0], &held[0], key, "1");
    }
    sim.run_for(SECOND);
    assert_eq!(save(&mut sim, peers[0], &held[0], &dir.path().join("a")), 3);
    write(&mut sim, peers[0], held[0].delete("gone")).unwrap();
    set(&mut sim, peers[1], &held[1], "both", "2");
    set(&mut sim, peers[1], &held[1], "new", "2");
    sim.run_for(SECOND);
    assert_eq!(save(&mut sim, peers[1], &held[1], &dir.path().join("b")), 3);
    peers.iter().for_each(|&at| sim.crash(at));
    let peers = ["a", "b"].map(|name| sim.start(name));
    let held = [0, 1].map(|at| {
        let path = dir.path().join(["a", "b"][at]);
        sim.replicated_from(peers[at], "carts", LIMIT, &path).unwrap()
    });
    sim.run_until("both replicas synchronise", 30 * SECOND, |_| {
        held.iter().all(|one| one.state().is_whole)
    });
    sim.run_for(30 * SECOND);
    for held in &held {
        let found = ["old", "gone", "both", "new"].map(|key| get(held, key));
        let found = found.each_ref().map(Option::as_deref);
        assert_eq!(found, [Some("1"), None, Some("2"), Some("2")]);
    }
}

#[test]
fn a_snapshot_that_was_damaged_or_cut_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let (mut sim, peers, held) = holders(["a"]);
    set(&mut sim, peers[0], &held[0], "ann", "apple");
    save(&mut sim, peers[0], &held[0], &path);
    let whole = std::fs::read(&path).unwrap();
    let other = sim.start("b");
    let mut opens = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        let opened = sim.replicated_from(other, "carts", LIMIT, &path);
        opened.map(|held| held.len())
    };
    assert_eq!(opens(&whole).unwrap(), 1);
    for cut in 0..whole.len() {
        assert!(
            matches!(opens(&whole[..cut]), Err(ReplicatedError::Snapshot { .. })),
            "truncated at {cut}"
        );
    }
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x40;
        assert!(
            matches!(opens(&damaged), Err(ReplicatedError::Snapshot { .. })),
            "corrupted at {at}"
        );
    }
}

#[test]
fn a_snapshot_that_is_written_late_leaves_no_version_behind() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let open = |path: &Path| {
        let mesh = Mesh::standalone("shop").start();
        let held = pollster::block_on(async {
            mesh.await.unwrap().replicated("carts", Raw).restore(path).open().await
        });
        held.unwrap()
    };
    let before = open(&path);
    let set = |held: &Replicated<Vec<u8>>, value: &str| {
        pollster::block_on(held.set("ann", &value.into()).into_future()).unwrap();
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
fn snapshots_that_are_written_at_the_same_time_leave_a_whole_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let (mut sim, peers, held) = holders(["a"]);
    for number in 0..500 {
        set(&mut sim, peers[0], &held[0], &format!("key-{number}"), &"x".repeat(number));
    }
    save(&mut sim, peers[0], &held[0], &path);
    let snapshot = snapshot(&mut sim, peers[0], &held[0]);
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
fn start_anew(sim: &mut Sim, name: &str, host: usize) -> PeerAt {
    sim.start_with(StartOptions { host: Some(host), ..StartOptions::new(name) })
}

#[test]
fn what_a_holder_that_comes_late_has_in_its_snapshot_is_soon_everywhere() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("late");
    let (mut sim, peers, held) = holders(["a", "b", "late"]);
    set(&mut sim, peers[2], &held[2], "ann", "1");
    save(&mut sim, peers[2], &held[2], &path);
    peers.iter().for_each(|&at| sim.crash(at));
    let others = [("a", 0), ("b", 1)].map(|(name, host)| start_anew(&mut sim, name, host));
    let held = others.map(|at| sim.replicated(at, "carts", LIMIT));
    let late = start_anew(&mut sim, "late", 2);
    let all_whole = |held: &[Replicated<Vec<u8>>]| held.iter().all(|one| one.state().is_whole);
    sim.run_until("both replicas synchronise", 30 * SECOND, |_| all_whole(&held));
    // Let the two finish their first scheduled anti-entropy round.
    sim.run_for(15 * SECOND);
    let restored = sim.replicated_from(late, "carts", LIMIT, &path).unwrap();
    sim.run_until("replica synchronises", 9 * SECOND, |_| restored.state().is_whole);
    sim.run_for(SECOND / 2);
    assert_eq!(held.each_ref().map(|held| get(held, "ann").is_some()), [true; 2]);
}

#[test]
fn what_the_last_holder_had_does_not_come_back_out_of_the_logs_of_others() {
    let mut sim = Sim::new(1);
    let peers = ["holds", "watches"].map(|name| sim.start(name));
    let held = sim.replicated(peers[0], "carts", LIMIT);
    sim.run_until("replica synchronises", 30 * SECOND, |_| held.state().is_whole);
    set(&mut sim, peers[0], &held, "ann", "1");
    sim.run_for(SECOND);
    sim.crash(peers[0]);
    let anew = start_anew(&mut sim, "holds", 0);
    let held = sim.replicated(anew, "carts", LIMIT);
    sim.run_until("replica synchronises", 30 * SECOND, |_| held.state().is_whole);
    sim.run_for(5 * SECOND);
    assert_eq!(get(&held, "ann"), None);
}

#[test]
fn an_older_write_that_comes_after_what_replaced_it_goes_when_that_comes_again() {
    let (mut sim, peers, held) = holders(["a"]);
    sim.watch();
    set(&mut sim, peers[0], &held[0], "ann", "1");
    write(&mut sim, peers[0], held[0].delete("ann")).unwrap();
    let mut notes = Vec::new();
    sim.take_notes(&mut notes);
    let issued = |note| if let Note::Issued(_, arrival) = note { Some(arrival) } else { None };
    let [set, delete] =
        notes.into_iter().filter_map(issued).collect::<Vec<_>>().try_into().unwrap();

    let (mut other, [at], [held]) = holders(["z"]);
    let mut apply = |arrival: &Arrival| {
        let now = other.time_at(at);
        let peer = &mut other.processes[at.0].peer;
        peer.holder.applied(&peer.node, std::slice::from_ref(arrival), now);
        other.run_for(80 * SECOND); // the tombstone expires
    };
    apply(&delete);
    apply(&set);
    assert_eq!(held.len(), 1, "write should apply without a tombstone");
    apply(&delete);
    assert!(held.is_empty());
}

#[expect(clippy::unwrap_used, reason = "a test")]
/// Opens a namespace of lists, merged by appending, at each of `peers`.
pub(super) fn lists<const N: usize>(sim: &mut Sim, peers: [PeerAt; N]) -> [Replicated<Vec<u8>>; N] {
    let append = |old: Vec<u8>, new: Vec<u8>| [old, new].concat();
    let open = |builder: ReplicatedBuilder<_>| builder.fold("append", append).begin().unwrap();
    let held = peers.map(|at| sim.hold(at, "lists", Raw, open));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        held.iter().all(|one| one.state().is_whole)
    });
    held
}

#[expect(clippy::unwrap_used, reason = "a test")]
/// Returns the bytes of a list, sorted.
pub(super) fn sorted(held: &Replicated<Vec<u8>>, key: &str) -> Vec<u8> {
    let mut list = held.get(key).unwrap().unwrap_or_default();
    list.sort_unstable();
    list
}

#[test]
fn what_several_add_to_a_value_at_the_same_time_all_counts_once() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b", "c"].map(|name| sim.start(name));
    let held = lists(&mut sim, peers);
    sim.links_mut().loss = 0.3;
    for round in 0..5 {
        for (place, at) in peers.into_iter().enumerate() {
            let number = round * 3 + place as u8;
            write(&mut sim, at, held[place].set("all", &vec![number])).unwrap();
        }
    }
    sim.links_mut().loss = 0.0;
    sim.run_for(5 * SECOND);
    assert!(held.iter().all(|held| sorted(held, "all") == (0..15).collect::<Vec<_>>()));
    assert_eq!(
        held[0].get("all").unwrap(),
        held[2].get("all").unwrap(),
        "replicas should merge in the same order"
    );
    assert_eq!(held[0].len(), 3, "each writer should have one contribution");
    write(&mut sim, peers[0], held[0].reset("all", &vec![77])).unwrap();
    write(&mut sim, peers[0], held[0].set("all", &vec![78]).ttl(3 * SECOND)).unwrap();
    sim.run_for(SECOND);
    assert!(held.iter().all(|held| sorted(held, "all") == [77, 78] && held.len() == 1));
    write(&mut sim, peers[1], held[1].delete("all")).unwrap();
    sim.run_for(SECOND);
    assert!(held.iter().all(|held| held.get("all").unwrap().is_none() && held.is_empty()));
}

#[test]
fn what_is_added_behind_a_split_stays_when_the_value_is_deleted_on_the_other_side() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let held = lists(&mut sim, peers);
    write(&mut sim, peers[0], held[0].set("all", &vec![1])).unwrap();
    sim.run_for(SECOND);
    sim.split(&[0], &[1], true);
    sim.run_for(20 * SECOND);
    write(&mut sim, peers[0], held[0].delete("all")).unwrap();
    write(&mut sim, peers[1], held[1].set("all", &vec![2])).unwrap();
    sim.run_for(90 * SECOND);
    sim.mend();
    sim.run_for(60 * SECOND);
    assert_eq!(held.each_ref().map(|held| sorted(held, "all")), [[2], [2]]);
}

#[test]
fn a_peer_that_is_restarted_goes_on_with_its_share() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let held = lists(&mut sim, peers);
    write(&mut sim, peers[0], held[0].set("all", &vec![1])).unwrap();
    write(&mut sim, peers[1], held[1].set("all", &vec![2])).unwrap();
    sim.run_for(SECOND);
    sim.crash(peers[0]);
    let again = start_anew(&mut sim, "a", 0);
    let [again_held] = lists(&mut sim, [again]);
    write(&mut sim, again, again_held.set("all", &vec![3])).unwrap();
    assert_eq!(
        again_held.len(),
        3,
        "should not merge with a possibly incomplete earlier contribution"
    );
    sim.run_for(60 * SECOND);
    write(&mut sim, again, again_held.set("all", &vec![4])).unwrap();
    sim.run_for(SECOND);
    assert_eq!([&again_held, &held[1]].map(|held| sorted(held, "all")), [[1, 2, 3, 4]; 2]);
    assert_eq!([&again_held, &held[1]].map(Replicated::len), [2; 2]);
}

#[test]
fn of_a_map_only_what_was_seen_is_removed() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let open = |builder: ReplicatedBuilder<Vec<u8>>| builder.begin_maps().unwrap();
    let maps = peers.map(|at| sim.hold(at, "maps", Raw, open));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        maps.iter().all(|one| one.state().is_whole)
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
fn a_tag_deletes_what_was_set_with_it() {
    let (mut sim, peers, held) = holders(["a", "b"]);
    for key in ["x", "y"] {
        write(&mut sim, peers[0], held[0].set(key, &vec![1]).tag("red").tag("blue")).unwrap();
    }
    set(&mut sim, peers[0], &held[0], "z", "plain");
    sim.run_for(SECOND);
    let deleted = finish(&mut sim, peers[1], held[1].delete_tag("blue")).unwrap();
    sim.run_for(SECOND);
    assert_eq!(deleted, 2);
    assert!(held.iter().all(|held| held.len() == 1 && held.get("z").unwrap().is_some()));
    let long = write(&mut sim, peers[0], held[0].set("x", &vec![1]).tag("x".repeat(257)));
    assert!(matches!(long, Err(ReplicatedError::Publish(_))), "{long:?}");
}

#[test]
fn values_of_a_mebibyte_arrive_whatever_is_lost() {
    let (mut sim, peers, held) = holders(["a", "b", "c"]);
    sim.links_mut().loss = 0.2;
    let long = "y".repeat((1 << 20) - 4);
    let (writer, value) = (held[0].clone(), long.clone().into_bytes());
    let mut writes = Box::pin(async move { writer.set("long", &value).await });
    let mut context = Context::from_waker(Waker::noop());
    assert!(writes.as_mut().poll(&mut context).is_pending());
    sim.wake(peers[0]);
    sim.run_for(Duration::from_millis(1));
    set(&mut sim, peers[0], &held[0], "short", "1");
    finish(&mut sim, peers[0], writes).unwrap();
    sim.run_until("all replicas have the value", 30 * SECOND, |_| {
        held.iter().all(|held| get(held, "long").as_ref() == Some(&long))
    });
    let joiner = sim.start("d");
    let late = sim.replicated(joiner, "carts", LIMIT);
    sim.run_until("replica synchronises", 60 * SECOND, |_| late.state().is_whole);
    assert!(get(&late, "long").as_ref() == Some(&long));
    let too_long = write(&mut sim, peers[0], held[0].set("long!", &long.into_bytes()));
    assert!(matches!(too_long, Err(ReplicatedError::TooLong { .. })), "{too_long:?}");
}

#[test]
fn what_others_have_is_told_by_them_and_no_others_count() {
    let (mut sim, peers, held) = holders(["a", "b", "c"]);
    sim.start("holds-nothing");
    sim.run_for(SECOND);
    let three = write(&mut sim, peers[0], held[0].set("x", &vec![1]).acked(3));
    assert!(
        matches!(three, Err(ReplicatedError::TooFewHolders { wanted: 3, holders: 2 })),
        "{three:?}"
    );
    assert_eq!(get(&held[0], "x"), None);
    let before = sim.now();
    write(&mut sim, peers[0], held[0].set("x", &vec![1]).acked(2)).unwrap();
    assert!(sim.now() - before < SECOND / 50, "{:?}", sim.now() - before);
    assert!(held.iter().all(|held| held.get("x").unwrap() == Some(vec![1])));
    sim.split(&[0], &[1, 2, 3], true);
    let alone = held[0].set("x", &vec![2]).acked(1).timeout(SECOND / 2);
    let alone = write(&mut sim, peers[0], alone);
    assert!(matches!(alone, Err(ReplicatedError::Uncopied { wanted: 1, holders: 0 })), "{alone:?}");
    assert_eq!(
        held[0].get("x").unwrap(),
        Some(vec![2]),
        "unacknowledged write should not be rolled back"
    );
}

#[test]
fn values_shorten_the_time_for_which_nothing_else_can_be_repaired() {
    let mut sim = Sim::new(1);
    let options = |name: &str| StartOptions { log_bytes: 1 << 20, ..StartOptions::new(name) };
    let peers = ["a", "b", "c"].map(|name| sim.start_with(options(name)));
    let held = peers.map(|at| sim.replicated(at, "carts", LIMIT));
    let [writer, _, users] = peers.map(|at| sim.cache::<u32>(at, "users"));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        held.iter().all(|one| one.state().is_whole)
    });
    users.reserve("ann").fill(1);
    sim.split(&[0, 1], &[2], true);
    writer.invalidate("ann").try_now().unwrap();
    sim.wake(peers[0]);
    // Incompressible data.
    let value: Vec<u8> = (0..5_000).flat_map(|number| mix(number).to_le_bytes()).collect();
    for number in 0..100 {
        write(&mut sim, peers[0], held[0].set(format!("key-{number}"), &value)).unwrap();
    }
    sim.watch();
    sim.mend();
    sim.run_until("replica has all values", 5 * SECOND, |_| held[2].len() == 100);
    sim.run_for(SECOND);
    assert!(held[2].get("key-1").unwrap() == Some(value));
    assert_eq!(users.get("ann"), None);
    let mut notes = Vec::new();
    sim.take_notes(&mut notes);
    assert!(!notes.iter().any(|note| matches!(note, Note::Flushed(..))), "no peer should flush");
}

#[test]
fn what_a_key_was_before_is_known_as_far_as_there_is_room() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let open = |builder: ReplicatedBuilder<Vec<u8>>| builder.history(3, 100_000).begin().unwrap();
    let held = peers.map(|at| sim.hold(at, "past", Raw, open));
    sim.run_until("all replicas synchronise", 30 * SECOND, |_| {
        held.iter().all(|one| one.state().is_whole)
    });
    let mut when = Vec::new();
    for number in 0..5 {
        write(&mut sim, peers[0], held[0].set("x", &vec![number])).unwrap();
        when.push(held[0].meta("x").unwrap().unwrap().written_at);
        sim.run_for(SECOND);
    }
    write(&mut sim, peers[1], held[1].delete("x")).unwrap();
    sim.run_for(SECOND);
    for held in &held {
        let past = held.history("x").unwrap();
        let values: Vec<_> = past.iter().map(|past| past.value.clone()).collect();
        assert_eq!(values, [None, Some(vec![4]), Some(vec![3])]);
        assert_eq!(past[1].written_at, when[4]);
        assert_eq!(held.at("x", when[4] + SECOND / 2).unwrap(), Some(vec![4]));
        assert_eq!(held.at("x", when[3]).unwrap(), Some(vec![3]));
        assert_eq!(held.at("x", when[4] + 10 * SECOND).unwrap(), None, "key was deleted by then");
        assert!(matches!(held.at("x", when[1]), Err(ReplicatedError::Forgotten)));
        assert!((100..1_000).contains(&held.state().history_bytes), "{:?}", held.state());
    }
    for number in 0..200 {
        set(&mut sim, peers[0], &held[0], &format!("key-{number}"), &"x".repeat(1_000));
    }
    assert!(held[0].state().history_bytes <= 100_000, "{:?}", held[0].state());
    assert!(held[0].history("key-0").unwrap().is_empty());
    assert_eq!(held[0].history("key-199").unwrap().len(), 1);
    let late = sim.start("c");
    let late = sim.hold(late, "past", Raw, open);
    sim.run_until("replica synchronises", 30 * SECOND, |_| late.state().is_whole);
    assert!(
        matches!(late.at("x", when[4]), Err(ReplicatedError::Forgotten)),
        "joiner should have no earlier history"
    );
    let first = held[0].at("key-0", SystemTime::UNIX_EPOCH + u32::MAX * SECOND);
    assert_eq!(
        first.unwrap().map(|value| value.len()),
        Some(1_000),
        "current value needs no history"
    );
}

#[test]
fn a_value_comes_with_what_there_is_to_know_of_it() {
    let (mut sim, peers, held) = holders(["a", "b"]);
    write(&mut sim, peers[0], held[0].set("x", &vec![1, 2]).tag("red").ttl(60 * SECOND)).unwrap();
    sim.run_for(SECOND);
    let [here, there] = held.each_ref().map(|held| held.meta("x").unwrap().unwrap());
    assert_eq!((here.written_at, &here.records), (there.written_at, &there.records));
    assert_eq!((there.bytes, there.tags), (2, vec![b"red".to_vec()]));
    assert!(there.ends_in.is_some_and(|left| left < 60 * SECOND && left > 58 * SECOND));
    assert!(held[0].meta("y").unwrap().is_none());
}

#[test]
fn long_values_that_are_written_at_the_same_time_all_arrive() {
    const WRITES: usize = 12;
    let (mut sim, peers, held) = holders(["a", "b", "c"]);
    let value = vec![7; (1 << 20) - 8];
    let of = |at: usize| {
        let (held, value) = (&held[at], &value);
        let writes = (0..WRITES).map(move |number| held.set(format!("{at}/{number}"), value));
        futures_util::future::try_join_all(writes.map(ReplicatedWrite::into_future))
    };
    let both = futures_util::future::join(of(0), of(1));
    let both = finish_all(&mut sim, [peers[0], peers[1]], both);
    both.0.and(both.1).unwrap();
    sim.run_until("all replicas have all values", 30 * SECOND, |_| {
        held.iter().all(|one| one.len() == 2 * WRITES)
    });
}

#[test]
fn an_update_changes_the_value_and_not_how_long_it_lives() {
    let (mut sim, peers, held) = holders(["a", "b"]);
    write(&mut sim, peers[0], held[0].set("x", &vec![1]).ttl(10 * SECOND).tag("red")).unwrap();
    sim.run_for(4 * SECOND);
    let more = |old: Option<Vec<u8>>| old.map(|old| [old, vec![2]].concat());
    finish(&mut sim, peers[1], held[1].update("x", more)).unwrap();
    sim.run_for(SECOND);
    let meta = held[0].meta("x").unwrap().unwrap();
    assert_eq!((meta.bytes, meta.tags), (2, vec![b"red".to_vec()]));
    assert!(meta.ends_in.is_some_and(|left| left < 6 * SECOND), "{:?}", meta.ends_in);
    let long = write(&mut sim, peers[0], held[0].set(vec![0; 33_000], &vec![1]));
    assert!(
        matches!(long, Err(ReplicatedError::KeyLength { len: 33_000, max: 32_000 })),
        "{long:?}"
    );
}

#[test]
fn a_counter_ends_when_it_was_to_end_however_often_it_counts() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let held = lists(&mut sim, peers);
    // The remaining time to live travels back and forth, with latency on every hop.
    sim.links_mut().delay = SECOND / 25;
    write(&mut sim, peers[0], held[0].set("all", &vec![1]).ttl(3 * SECOND)).unwrap();
    sim.run_for(SECOND / 20);
    for number in 0..40 {
        let at = number % 2;
        write(&mut sim, peers[at], held[at].set("all", &vec![2])).unwrap();
        sim.run_for(SECOND / 20);
    }
    assert!(held.iter().all(|held| sorted(held, "all").len() == 41));
    sim.run_for(SECOND * 5 / 4);
    assert!(held.iter().all(|held| held.get("all").unwrap().is_none()));
}

#[test]
fn what_is_restored_in_parts_counts_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut sim = Sim::new(1);
    let peers = ["a", "b", "c"].map(|name| sim.start(name));
    let held = lists(&mut sim, [peers[0], peers[1]]);
    for (at, number) in [1, 2].into_iter().enumerate() {
        write(&mut sim, peers[0], held[0].set("all", &vec![number])).unwrap();
        sim.run_for(SECOND);
        let snapshot = finish(&mut sim, peers[at], held[at].snapshot()).unwrap();
        snapshot.write_to(dir.path().join(["a", "b"][at])).unwrap();
    }
    // No survivor knows the heads of the old streams.
    peers.into_iter().for_each(|at| sim.crash(at));
    start_anew(&mut sim, "c", 2);
    sim.run_for(SECOND);
    let mut restore = |at: usize| {
        let (name, append) = (["a", "b"][at], |old: Vec<u8>, new: Vec<u8>| [old, new].concat());
        let peer = start_anew(&mut sim, name, at);
        let path = dir.path().join(name);
        let open = |builder: ReplicatedBuilder<_>| {
            builder.fold("append", append).restore(path).begin().unwrap()
        };
        let held = sim.hold(peer, "lists", Raw, open);
        sim.run_until("replica synchronises", 30 * SECOND, |_| held.state().is_whole);
        sim.run_for(30 * SECOND);
        write(&mut sim, peer, held.set("all", &vec![3 + at as u8])).unwrap();
        held
    };
    // The first peer's snapshot lacks its own later write.
    let held = [0, 1].map(&mut restore);
    sim.run_for(30 * SECOND);
    assert_eq!(held.each_ref().map(|held| sorted(held, "all")), [[1, 2, 3, 4]; 2]);
}

#[test]
fn who_loses_its_name_leaves_its_share_to_who_has_it() {
    let mut sim = Sim::new(1);
    let [first, other] = ["a", "b"].map(|name| sim.start(name));
    let [first_held, other_held] = lists(&mut sim, [first, other]);
    write(&mut sim, first, first_held.set("all", &vec![1])).unwrap();
    let second = sim.start("a");
    sim.run_for(60 * SECOND);
    let [second_held] = lists(&mut sim, [second]);
    sim.run_for(60 * SECOND);
    sim.links_mut().delay = SECOND / 10;
    write(&mut sim, first, first_held.set("all", &vec![2])).unwrap();
    write(&mut sim, second, second_held.set("all", &vec![3])).unwrap();
    sim.run_for(30 * SECOND);
    let all = [&first_held, &other_held, &second_held].map(|held| sorted(held, "all"));
    assert_eq!(all, [[1, 2, 3]; 3]);
}

#[test]
fn an_update_takes_the_place_of_more_shares_than_one_record_can_name() {
    const SHARES: usize = 1_100;
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let [_kept] = lists(&mut sim, [peers[1]]);
    let users = sim.cache::<u32>(peers[0], "users");
    for _ in 0..SHARES {
        // Each reopening acts as a separate writer.
        let [held] = lists(&mut sim, [peers[0]]);
        write(&mut sim, peers[0], held.set("all", &vec![1])).unwrap();
        drop(held);
        // Keep the writes' sequence numbers from being consecutive.
        users.invalidate("ann").try_now().unwrap();
        sim.run_for(Duration::from_millis(2));
    }
    let [held] = lists(&mut sim, [peers[0]]);
    assert_eq!((held.len(), sorted(&held, "all").len()), (SHARES, SHARES));
    let more = |old: Option<Vec<u8>>| old.map(|old| [old, vec![2]].concat());
    finish(&mut sim, peers[0], held.update("all", more)).unwrap();
    assert_eq!((held.len(), sorted(&held, "all").len()), (1, SHARES + 1));
}
