//! Elections: their speed, their stability, and the replay of runs that contain them.

use weft::sim::Sim;
use weft::sim::strong::play;
use weft_test_support::seeds::sweep;

use crate::cluster::{BUG, Cluster, NAMES, ms, secs};

#[test]
fn writes_resume_within_three_seconds_of_killing_the_leader() {
    for seed in sweep(1..11) {
        let mut cluster = Cluster::unformed(seed, 3, 1).formed();
        cluster.put(3, 1).unwrap();
        cluster.crash(cluster.leader());
        let killed_at = cluster.sim.now();
        cluster.put(3, 2).unwrap();
        let outage = cluster.sim.now() - killed_at;
        assert!(outage < secs(3), "seed {seed}: writes resumed after {outage:?}");
    }
}

#[test]
fn leaving_leader_hands_over_without_an_election_timeout() {
    let mut cluster = Cluster::new(3, 1);
    let (leader, began) = (cluster.leader(), cluster.sim.now());
    cluster.sim.leave(cluster.peer(leader));
    cluster.put(3, 1).unwrap();
    assert!(cluster.sim.now() - began < ms(200));
    cluster.run(secs(2));
    assert_ne!(cluster.leader(), leader);
    assert_eq!(cluster.sim.live().count(), 3);
}

#[test]
pub(crate) fn returning_voter_does_not_depose_healthy_leader() {
    let mut cluster = Cluster::new(3, 1);
    let [leader, follower, _] = cluster.roles();
    let term = cluster.voter(leader).term;
    cluster.isolate(follower, true);
    cluster.run(secs(6));
    cluster.isolate(follower, false);
    cluster.wait_until_healthy();
    cluster.run(secs(2));
    assert_eq!(cluster.voter(leader).term, term, "the term has changed");
}

#[test]
pub(crate) fn random_run_replays_exactly() {
    // A run with few elections can draw the same unseeded timeouts twice, so one is not enough.
    for seed in sweep(1..6) {
        assert_eq!(play(seed, BUG.get()), play(seed, BUG.get()), "a run did not replay");
    }
}

/// Returns three voters and a client that relay for each other, unlike those of `Cluster::new`.
fn relaying_cluster() -> Cluster {
    let mut cluster = Cluster { sim: Sim::new(1), lists: vec![Vec::new(); 4] };
    for (host, name) in NAMES[..4].iter().enumerate() {
        let peer = cluster.sim.start(name);
        if host < 3 {
            cluster.sim.start_voter(peer, &NAMES[..3]);
        }
    }
    cluster.formed()
}

#[test]
fn group_is_not_healthy_while_any_link_between_voters_is_broken() {
    let mut cluster = relaying_cluster();
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        cluster.sim.cut(from, to, true);
        cluster.run(secs(6));
        let status = cluster.status(3);
        assert!(!status.is_healthy && status.problems[0].contains("only through"), "{status:?}");
        cluster.sim.mend();
        cluster.wait_until_healthy();
    }
}

#[test]
fn peer_without_a_link_to_the_leader_keeps_its_lock_and_writes() {
    let mut cluster = relaying_cluster();
    let guard = cluster.acquire(3, secs(3));
    cluster.sim.split(&[cluster.leader()], &[3], true);
    for value in 0..30 {
        cluster.put(3, value).unwrap();
        cluster.run(secs(1));
    }
    assert!(guard.is_held());
}
