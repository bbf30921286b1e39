//! A replicated value has one deadline, the same on every replica.

use std::time::Duration;

use super::replicated::{finish, get, lists, replicated_mesh, set, sorted, write};
use crate::bugs::Bug;
use crate::replicated::Replicated;
use crate::sim::faults::FaultKind;
use crate::sim::random_run::{self, Plan};
use crate::sim::{Sim, StartOptions};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);

/// Asserts that the key expires at `deadline` on every replica, within a tenth of a second.
#[track_caller]
fn assert_deadline(sim: &Sim, replicas: &[Replicated<Vec<u8>>], key: &str, deadline: Duration) {
    for replica in replicas {
        let remaining = replica.meta(key).ok().flatten().and_then(|meta| meta.ends_in);
        let found = sim.now() + remaining.expect("the value has a deadline");
        assert!(
            found.abs_diff(deadline) < SECOND / 10,
            "{key} expires at {found:?}, not {deadline:?}"
        );
    }
}

#[test]
fn deadline_is_kept_by_replicas_that_join_later() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b"]);
    let deadline = sim.now() + 60 * SECOND;
    write(&mut sim, peers[0], replicas[0].set("ann", &vec![1]).ttl(60 * SECOND)).unwrap();
    sim.run_for(14 * SECOND);
    // A joiner gets the value both from the log and by anti-entropy. Loss varies which is first.
    sim.links_mut().loss = 0.2;
    let joiners: Vec<_> = (0..12).map(|number| sim.start(&format!("late-{number}"))).collect();
    let late: Vec<_> =
        joiners.iter().map(|&peer| sim.replicated(peer, "carts", 64 << 20)).collect();
    sim.run_until("all are synchronised", 30 * SECOND, |_| {
        late.iter().all(|replica| replica.state().is_whole)
    });
    assert_deadline(&sim, &late, "ann", deadline);
}

#[test]
fn deadline_is_kept_across_a_partition_or_pause_with_any_wall_clock() {
    let skews = [Duration::ZERO, 3 * SECOND, 2 * DAY];
    let cases = skews.into_iter().flat_map(|skew| [(skew, false), (skew, true)]);
    for ((skew, is_behind), is_paused) in cases.flat_map(|case| [(case, false), (case, true)]) {
        let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "c"]);
        sim.set_calendar_wrong(peers[0], skew, is_behind);
        sim.pause(peers[2], is_paused);
        sim.split(&[0, 1], &[2], !is_paused);
        let start = sim.now();
        for key in 0..8 {
            sim.run_to(start + key * SECOND);
            let value = replicas[0].set(key.to_string(), &vec![1]).ttl(60 * SECOND);
            write(&mut sim, peers[0], value).unwrap();
        }
        sim.run_for(SECOND);
        sim.pause(peers[2], false);
        sim.mend();
        sim.run_for(25 * SECOND);
        for key in 0..8 {
            assert_deadline(&sim, &replicas, &key.to_string(), start + (60 + key) * SECOND);
        }
    }
}

#[test]
fn value_that_expired_during_a_partition_or_pause_never_appears() {
    for (seconds, is_paused) in
        [2, 3, 10].into_iter().flat_map(|time| [(time, false), (time, true)])
    {
        let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "c"]);
        set(&mut sim, peers[0], &replicas[0], "ann", "old");
        sim.run_for(SECOND);
        sim.pause(peers[2], is_paused);
        sim.split(&[0, 1], &[2], !is_paused);
        write(&mut sim, peers[0], replicas[0].set("ann", &b"new".to_vec()).ttl(SECOND)).unwrap();
        sim.run_for(seconds * SECOND);
        sim.pause(peers[2], false);
        sim.mend();
        let end = sim.now() + 20 * SECOND;
        while sim.now() < end {
            sim.step();
            assert_ne!(get(&replicas[2], "ann").as_deref(), Some("new"));
        }
        assert_eq!(get(&replicas[2], "ann"), None);
    }
}

#[test]
fn updates_do_not_move_the_deadline() {
    let (mut sim, peers, plain) = replicated_mesh(["a", "b"]);
    let merged = lists(&mut sim, peers);
    sim.links_mut().delay = Duration::from_micros(4_700);
    let deadline = sim.now() + 60 * SECOND;
    for replicas in [&plain, &merged] {
        write(&mut sim, peers[0], replicas[0].set("ann", &vec![]).ttl(60 * SECOND)).unwrap();
    }
    for number in 0..800 {
        // One writer exposes rounding errors, then two alternating writers expose transit times.
        let writer = if number < 400 { 0 } else { number % 2 };
        sim.run_for(Duration::from_micros(10_300));
        finish(&mut sim, peers[writer], plain[writer].update("ann", |value| value)).unwrap();
        write(&mut sim, peers[writer], merged[writer].set("ann", &vec![])).unwrap();
    }
    assert_deadline(&sim, &plain, "ann", deadline);
    assert_deadline(&sim, &merged, "ann", deadline);
}

#[test]
fn latest_ttl_applies_to_all_contributions_of_a_merged_value() {
    let mut sim = Sim::new(1);
    let peers = ["a", "b"].map(|name| sim.start(name));
    let replicas = lists(&mut sim, peers);
    for (key, first_ttl) in [("extended", 3 * SECOND), ("shortened", 60 * SECOND)] {
        write(&mut sim, peers[0], replicas[0].set(key, &vec![1]).ttl(first_ttl)).unwrap();
        sim.run_for(2 * SECOND);
        write(&mut sim, peers[1], replicas[1].set(key, &vec![2]).ttl(3 * SECOND)).unwrap();
        sim.run_for(SECOND * 5 / 2);
        assert_eq!(replicas.each_ref().map(|replica| sorted(replica, key)), [[1, 2]; 2]);
        sim.run_for(SECOND);
        assert!(replicas.iter().all(|replica| sorted(replica, key).is_empty()), "{key}");
    }
}

#[test]
fn extended_contributions_survive_their_expiry_on_a_partitioned_replica() {
    for (outage, log_age) in [(10, None), (200, None), (200, Some(SECOND))] {
        assert_eq!(miss_extension(outage * SECOND, log_age, false), [[1, 2]; 3], "{outage} s");
    }
}

#[test]
fn forgetting_expired_contributions_loses_them_everywhere() {
    assert_eq!(miss_extension(200 * SECOND, Some(SECOND), true), [[2]; 3]);
}

/// Extends a merged value while one replica is cut off. Returns what each has in the end.
#[expect(clippy::unwrap_used, reason = "a test")]
fn miss_extension(outage: Duration, log_age: Option<Duration>, has_bug: bool) -> [Vec<u8>; 3] {
    let mut sim = Sim::new(1);
    let peers = ["a", "b", "c"]
        .map(|name| sim.start_with(StartOptions { log_age, ..StartOptions::new(name) }));
    sim.processes[peers[2].0]
        .station
        .peer
        .services
        .replicas
        .bugs
        .add(Bug::ForgetsExpiredShares, has_bug);
    let replicas = lists(&mut sim, peers);
    write(&mut sim, peers[0], replicas[0].set("all", &vec![1]).ttl(3 * SECOND)).unwrap();
    sim.run_for(SECOND);
    sim.split(&[0, 1], &[2], true);
    write(&mut sim, peers[1], replicas[1].set("all", &vec![2]).ttl(DAY)).unwrap();
    sim.run_for(outage);
    sim.mend();
    sim.run_for(60 * SECOND);
    replicas.each_ref().map(|replica| sorted(replica, "all"))
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn checker_catches_unverified_deadlines() {
    let plans = (1..100).map(Plan::new).filter(|plan| plan.holds && plan.has(FaultKind::Split));
    let is_caught = |plan| {
        let findings = random_run::run_with_unverified_deadlines(plan).findings;
        findings.iter().any(|finding| finding.contains("expires at"))
    };
    assert!(plans.into_iter().any(is_caught));
}
