//! A replica that restarts alone, with an old snapshot, a wrong clock or wrong settings.

#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt as _;

use super::replicated::{finish, get, set, write};
use crate::replicated::{Replicated, ReplicatedBuilder, ReplicatedError};
use crate::sim::{PeerAt, Sim, StartOptions};
use crate::types::Raw;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const LIMIT: usize = 1 << 20;

type Replica = Replicated<Vec<u8>>;

/// Returns the options of the peer on `host`. Host 0 has no seed, and is the seed of the others.
pub(super) fn options(host: usize) -> StartOptions {
    let seeds = Some(if host == 0 { vec![] } else { vec![0] });
    StartOptions { host: Some(host), seeds, ..StartOptions::new(format!("peer-{host}")) }
}

pub(super) fn start(
    sim: &mut Sim,
    options: StartOptions,
    snapshot: Option<&Path>,
) -> (PeerAt, Replica) {
    let peer = sim.start_with(options);
    let replica = match snapshot {
        Some(path) => sim.replicated_from(peer, "carts", LIMIT, path).unwrap(),
        None => sim.replicated(peer, "carts", LIMIT),
    };
    (peer, replica)
}

pub(super) fn open(
    sim: &mut Sim,
    options: StartOptions,
    snapshot: Option<&Path>,
) -> (PeerAt, Replica) {
    let (peer, replica) = start(sim, options, snapshot);
    sim.run_until("the replica opens", MINUTE, |_| replica.state().is_whole);
    (peer, replica)
}

/// Returns two replicas that have run long enough for every retry to have backed off.
pub(super) fn pair() -> (Sim, [(PeerAt, Replica); 2]) {
    let mut sim = Sim::new(1);
    let pair = [0, 1].map(|host| open(&mut sim, options(host), None));
    sim.run_for(MINUTE);
    (sim, pair)
}

pub(super) fn stop(sim: &mut Sim, peer: PeerAt) {
    sim.leave(peer);
    sim.run_until("the peer exits", MINUTE, |sim| !sim.is_alive(peer));
}

pub(super) fn save(sim: &mut Sim, peer: PeerAt, replica: &Replica, path: &Path) {
    finish(sim, peer, replica.snapshot()).unwrap().write_to(path).unwrap();
}

pub(super) fn values<const N: usize>(replica: &Replica, keys: [&str; N]) -> [String; N] {
    keys.map(|key| get(replica, key).unwrap_or_default())
}

#[test]
fn restarted_seed_is_found_before_it_opens() {
    for downtime in [0, 1, 7, 40, 600] {
        let (mut sim, [(a, first), (_, _second)]) = pair();
        set(&mut sim, a, &first, "orders", "1000");
        stop(&mut sim, a);
        sim.run_for(downtime * SECOND);
        let (_, first) = open(&mut sim, options(0), None);
        assert_eq!(values(&first, ["orders"]), ["1000"], "after {downtime} s");
    }
}

#[test]
fn crashed_seed_is_found_before_it_opens() {
    for (key, tenths) in
        [None, Some([1; 32])].into_iter().flat_map(|key| (0..10).map(move |n| (key, n)))
    {
        let (mut sim, keyed) =
            (Sim::new(tenths.into()), |host| StartOptions { key, ..options(host) });
        let [(a, _), (b, healthy)] = [0, 1].map(|host| open(&mut sim, keyed(host), None));
        set(&mut sim, b, &healthy, "orders", "1000");
        sim.run_for(5 * SECOND);
        sim.crash(a);
        sim.run_for(SECOND * tenths * tenths / 20);
        let (_, first) = open(&mut sim, keyed(0), None);
        assert_eq!(values(&first, ["orders"]), ["1000"], "{key:?}, {tenths}");
    }
}

#[test]
fn peer_without_seeds_opens_within_two_seconds() {
    let mut sim = Sim::new(1);
    let (_, replica) = start(&mut sim, options(0), None);
    sim.run_for(SECOND * 5 / 4);
    assert!(replica.state().is_whole);
}

#[test]
fn lone_starter_neither_replaces_nor_deletes_unseen_values() {
    for (host, is_restored) in [(0, false), (0, true), (1, false), (1, true)] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("carts");
        let (mut sim, pair) = pair();
        let ((old, replica), (other, healthy)) = (&pair[host], &pair[1 - host]);
        set(&mut sim, *old, replica, "orders", "500");
        save(&mut sim, *old, replica, &path);
        sim.run_for(SECOND);
        for key in ["orders", "lock", "cart"] {
            set(&mut sim, *other, healthy, key, "fleet");
        }
        stop(&mut sim, *old);
        sim.split(&[0], &[1], true);
        let (peer, lone) = open(&mut sim, options(host), is_restored.then_some(&path));
        write(&mut sim, peer, lone.clear()).unwrap();
        write(&mut sim, peer, lone.delete("lock")).unwrap();
        set(&mut sim, peer, &lone, "orders", "lone");
        write(&mut sim, peer, lone.set_many([("cart", b"lone".to_vec())])).unwrap();
        set(&mut sim, peer, &lone, "new", "lone");
        sim.mend();
        sim.run_for(MINUTE);
        for replica in [healthy, &lone] {
            let found = values(replica, ["orders", "lock", "cart", "new"]);
            assert_eq!(found, ["fleet", "fleet", "fleet", "lone"], "{host}, {is_restored}");
        }
        set(&mut sim, peer, &lone, "orders", "seen");
        sim.run_for(SECOND);
        assert_eq!(values(healthy, ["orders"]), ["seen"]);
    }
}

#[test]
fn lone_starter_does_not_replace_a_value_that_has_expired_only_on_its_side() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let (mut sim, [(a, healthy), (b, old)]) = pair();
    let keys = ["set", "deleted", "batched", "ended"];
    for (key, minutes) in keys.into_iter().zip([30, 30, 30, 1]) {
        write(&mut sim, a, healthy.set(key, &b"fleet".to_vec()).ttl(minutes * MINUTE)).unwrap();
    }
    sim.run_for(SECOND);
    save(&mut sim, b, &old, &path);
    stop(&mut sim, b);
    sim.split(&[0], &[1], true);
    let fast = StartOptions { calendar_wrong: (60 * MINUTE, false), ..options(1) };
    let (b, lone) = open(&mut sim, fast, Some(&path));
    assert_eq!(values(&lone, keys), [""; 4]);
    for value in ["first", "lone"] {
        keys.iter().for_each(|key| set(&mut sim, b, &lone, key, value));
    }
    write(&mut sim, b, lone.delete("deleted")).unwrap();
    write(&mut sim, b, lone.set_many([("batched", b"batch".to_vec())])).unwrap();
    sim.run_for(3 * MINUTE);
    assert_eq!(values(&lone, keys), ["lone", "", "batch", "lone"]);
    sim.mend();
    sim.run_for(MINUTE);
    for replica in [&healthy, &lone] {
        assert_eq!(values(replica, keys)[..3], ["fleet"; 3]);
    }
    assert_eq!(values(&healthy, ["ended"]), values(&lone, ["ended"]));
}

#[test]
fn lone_starter_loses_to_the_values_of_an_earlier_one() {
    let mut sim = Sim::new(1);
    let (a, first) = open(&mut sim, options(0), None);
    set(&mut sim, a, &first, "orders", "1000");
    let (_, second) = open(&mut sim, options(1), None);
    stop(&mut sim, a);
    sim.split(&[0], &[1], true);
    let (a, first) = open(&mut sim, options(0), None);
    (0..10).for_each(|_| set(&mut sim, a, &first, "orders", "1"));
    sim.mend();
    sim.run_for(MINUTE);
    assert_eq!([&first, &second].map(|replica| values(replica, ["orders"])), [["1000"]; 2]);
}

#[test]
fn lone_starter_does_not_update_a_stale_value_while_it_catches_up() {
    let (mut sim, [(a, _), (b, healthy)]) = pair();
    write(&mut sim, b, healthy.set("orders", &1_000_u64.to_le_bytes().to_vec())).unwrap();
    stop(&mut sim, a);
    sim.split(&[0], &[1], true);
    let (a, lone) = open(&mut sim, options(0), None);
    sim.links_mut().delay = SECOND / 20;
    sim.mend();
    let number = |bytes: Vec<u8>| u64::from_le_bytes(bytes.try_into().unwrap());
    let increment = |old: Option<Vec<u8>>| Some((old.map_or(0, number) + 1).to_le_bytes().to_vec());
    let mut counts = Vec::new();
    for _ in 0..300 {
        counts
            .push(number(finish(&mut sim, a, lone.update("orders", increment)).unwrap().unwrap()));
        sim.run_for(SECOND / 100);
    }
    sim.run_for(SECOND);
    let after_meeting = counts.iter().filter(|&&count| count > 1_000).count() as u64;
    assert!(after_meeting > 0);
    assert_eq!(healthy.get("orders").unwrap().map(number), Some(1_000 + after_meeting));
}

#[test]
fn lone_starter_does_not_hide_or_clear_unseen_fields() {
    let mut sim = Sim::new(1);
    let open = |sim: &mut Sim, host| {
        let peer = sim.start_with(options(host));
        let open = ReplicatedBuilder::<String>::open_maps_unsynced;
        let maps = sim.open_replicated_with(peer, "maps", Raw, open).unwrap();
        sim.run_for(20 * SECOND);
        (peer, maps)
    };
    let [(a, _first), (b, healthy)] = [0, 1].map(|host| open(&mut sim, host));
    write(&mut sim, b, healthy.set("ann", "city", &"Oslo".to_owned())).unwrap();
    stop(&mut sim, a);
    sim.split(&[0], &[1], true);
    let (a, lone) = open(&mut sim, 0);
    write(&mut sim, a, lone.clear()).unwrap();
    write(&mut sim, a, lone.set("ann", "city", &"Rome".to_owned())).unwrap();
    sim.mend();
    sim.run_for(MINUTE);
    for maps in [&healthy, &lone] {
        assert_eq!(maps.get("ann", "city").unwrap().as_deref(), Some("Oslo"));
    }
}

#[test]
fn lone_starter_reports_true_write_times() {
    let mut sim = Sim::new(1);
    let peer = sim.start_with(options(0));
    let open_with_history =
        |builder: ReplicatedBuilder<Vec<u8>>| builder.history(8, LIMIT).open_unsynced();
    let lone = sim.open_replicated_with(peer, "carts", Raw, open_with_history).unwrap();
    let mut times = Vec::new();
    for step in 0..4 {
        sim.run_for(MINUTE);
        let millis = sim.time_at(peer).wall.as_millis();
        times.push(std::time::UNIX_EPOCH + Duration::from_millis(millis));
        let change = match step {
            0 => lone.set("ann", &b"tea".to_vec()).tag("red"),
            1 => lone.delete("ann"),
            2 => lone.set_many([("ann", b"cake".to_vec())]).tag("red"),
            _ => lone.set("bob", &b"tea".to_vec()),
        };
        write(&mut sim, peer, change).unwrap();
    }
    let history = lone.history("ann").unwrap();
    let written: Vec<_> = history.iter().rev().map(|past| past.written_at).collect();
    assert_eq!(written, times[..3]);
    let at = |step: usize| lone.at("ann", times[step] + SECOND).unwrap();
    assert_eq!([0, 1, 2].map(at), [Some(b"tea".to_vec()), None, Some(b"cake".to_vec())]);
    assert_eq!(lone.at("bob", times[2]).unwrap(), None);

    let joiner = sim.start_with(options(1));
    let copy = sim.replicated(joiner, "carts", 1 << 30);
    sim.run_for(MINUTE);
    let meta = copy.meta("ann").unwrap().unwrap();
    assert_eq!((meta.written_at, meta.tags), (times[2], vec![b"red".to_vec()]));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn restore_under_a_fast_clock_expires_nothing_early() {
    for (minutes_ahead, is_alone) in [(60, false), (20, false), (60, true), (20, true), (29, true)]
    {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("carts");
        let (mut sim, [(a, healthy), (b, old)]) = pair();
        for key in 0..20_u8 {
            write(&mut sim, a, healthy.set([key], &vec![key]).ttl(30 * MINUTE)).unwrap();
        }
        let deadline = sim.now() + 30 * MINUTE;
        sim.run_for(SECOND);
        save(&mut sim, b, &old, &path);
        stop(&mut sim, b);
        // Makes every leaf differ, so that anti-entropy compares the deadlines.
        let others = (0..12_000_u16).map(|key| (key.to_le_bytes(), vec![]));
        let others: Vec<_> = others.take(LIMIT / 200).collect();
        write(&mut sim, a, healthy.set_many(others)).unwrap();
        sim.split(&[0], &[1], is_alone);
        let calendar_wrong = (minutes_ahead * MINUTE, false);
        let (_, restored) =
            open(&mut sim, StartOptions { calendar_wrong, ..options(1) }, Some(&path));
        sim.run_for(MINUTE * 3 / 2);
        sim.mend();
        let count =
            |replica: &Replica| (0..20).filter_map(|key| replica.get([key]).unwrap()).count();
        sim.run_to(deadline - 2 * SECOND);
        assert_eq!([&healthy, &restored].map(count), [20; 2], "{minutes_ahead}, {is_alone}");
        sim.run_to(deadline + SECOND);
        assert_eq!([&healthy, &restored].map(count), [0; 2], "{minutes_ahead}, {is_alone}");
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn full_restart_keeps_the_deadlines_of_the_correct_clock() {
    for (fast, first, minutes_ahead) in [(0, 0, 20), (1, 1, 20), (0, 1, 20), (0, 0, 60)] {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["a", "b"].map(|name| dir.path().join(name));
        let (mut sim, pair) = pair();
        for key in 0..20_u8 {
            let (peer, replica) = &pair[0];
            write(&mut sim, *peer, replica.set([key], &vec![key]).ttl(30 * MINUTE)).unwrap();
        }
        let deadline = sim.now() + 30 * MINUTE;
        sim.run_for(SECOND);
        for ((peer, replica), path) in pair.iter().zip(&paths) {
            save(&mut sim, *peer, replica, path);
            stop(&mut sim, *peer);
        }
        let replicas = [first, 1 - first].map(|host| {
            let calendar_wrong = (u32::from(host == fast) * minutes_ahead * MINUTE, false);
            let options = StartOptions { calendar_wrong, ..options(host) };
            open(&mut sim, options, Some(&paths[host])).1
        });
        let count =
            |replica: &Replica| (0..20).filter_map(|key| replica.get([key]).unwrap()).count();
        sim.run_to(deadline - 2 * SECOND);
        assert_eq!(replicas.each_ref().map(count), [20; 2], "{fast}, {first}, {minutes_ahead}");
        sim.run_to(deadline + SECOND);
        assert_eq!(replicas.each_ref().map(count), [0; 2], "{fast}, {first}, {minutes_ahead}");
    }
}

#[test]
fn write_that_is_dropped_in_the_queue_does_not_run() {
    let (mut sim, [(a, first), (b, second)]) = pair();
    sim.pause(a, true);
    assert!(first.set("orders", &b"stale".to_vec()).into_future().now_or_never().is_none());
    set(&mut sim, b, &second, "orders", "new");
    sim.pause(a, false);
    sim.run_for(SECOND);
    assert_eq!([&first, &second].map(|it| values(it, ["orders"])), [["new"]; 2]);
}

#[test]
fn peer_below_min_members_does_not_open() {
    let mut sim = Sim::new(1);
    let (a, first) = open(&mut sim, options(0), None);
    set(&mut sim, a, &first, "orders", "1000");
    for is_cut_off in [true, false] {
        sim.split(&[0], &[1], is_cut_off);
        let (b, second) = start(&mut sim, options(1), None);
        sim.set_min_members(b, 3);
        sim.run_for(2 * MINUTE);
        let refused = second.get("orders").unwrap_err().to_string();
        assert!(!second.state().is_whole && refused.contains("of 3 required members"), "{refused}");
        if is_cut_off {
            sim.crash(b);
            continue;
        }
        let c = sim.start_with(options(2));
        sim.run_until("the replica opens", MINUTE, |_| second.state().is_whole);
        sim.crash(c);
        sim.run_for(MINUTE);
        assert_eq!(values(&second, ["orders"]), ["1000"]);
    }
}

#[test]
fn peer_with_another_key_refuses_service() {
    let keyed = |host, key| StartOptions { key: Some([key; 32]), ..options(host) };
    let mut sim = Sim::new(1);
    let [(a, _), (b, healthy)] = [0, 1].map(|host| open(&mut sim, keyed(host, 1), None));
    set(&mut sim, b, &healthy, "orders", "1000");
    stop(&mut sim, a);
    let (a, first) = start(&mut sim, keyed(0, 2), None);
    sim.run_for(5 * MINUTE);
    let refused = first.get("orders").unwrap_err().to_string();
    assert!(!first.state().is_whole && refused.contains("uses another key"), "{refused}");
    assert_eq!(values(&healthy, ["orders"]), ["1000"]);

    // The evidence can also arrive after the replica has opened.
    sim.crash(a);
    sim.split(&[0], &[1], true);
    let (a, first) = open(&mut sim, StartOptions { seeds: Some(vec![1]), ..keyed(0, 2) }, None);
    set(&mut sim, a, &first, "orders", "1");
    assert_eq!(values(&first, ["orders"]), ["1"]);
    sim.mend();
    sim.run_for(2 * SECOND);
    let refusals = [first.get("orders").map(drop), write(&mut sim, a, first.delete("orders"))];
    assert!(refusals.iter().all(|result| matches!(result, Err(ReplicatedError::Unavailable(_)))));
}

#[test]
fn newcomer_with_another_key_does_not_stop_a_single_peer() {
    let keyed = |host, key| StartOptions { key: Some([key; 32]), ..options(host) };
    let mut sim = Sim::new(1);
    let (a, first) = open(&mut sim, keyed(0, 1), None);
    sim.run_for(SECOND);
    sim.start_with(keyed(1, 2));
    sim.run_for(5 * SECOND);
    set(&mut sim, a, &first, "orders", "1");
}
