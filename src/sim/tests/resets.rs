//! Resetting a folded value removes what it has seen, whatever another peer adds concurrently.

use std::time::Duration;

use weft_test_support::seeds::sweep;

use super::replicated::{lists, sorted, write};
use crate::bugs::Bug;
use crate::replicated::{Replicated, ReplicatedWrite};
use crate::sim::{Draw, Sim, StartOptions};

const SECOND: Duration = Duration::from_secs(1);

type Remove = fn(&Replicated<Vec<u8>>) -> ReplicatedWrite<'_>;

#[test]
fn only_the_concurrent_additions_survive() {
    let removals: [(Remove, &[u8]); 3] = [
        (|list| list.reset("all", &vec![0]), &[0, 3, 4, 5]),
        (|list| list.delete("all"), &[3, 4, 5]),
        (Replicated::clear, &[3, 4, 5]),
    ];
    // With the short log, only anti-entropy reveals the removal.
    for log_age in [None, Some(SECOND)] {
        for (remove, expected) in removals {
            let mut sim = Sim::new(1);
            let peers = ["a", "b"]
                .map(|name| sim.start_with(StartOptions { log_age, ..StartOptions::new(name) }));
            let [adder, remover] = &lists(&mut sim, peers);
            let add = |sim: &mut Sim, item| {
                write(sim, peers[0], adder.set("all", &vec![item])).unwrap();
                sim.run_for(SECOND);
            };
            [1, 2].into_iter().for_each(|item| add(&mut sim, item));
            sim.split(&[0], &[1], true);
            write(&mut sim, peers[1], remove(remover)).unwrap();
            sim.run_for(SECOND);
            [3, 4].into_iter().for_each(|item| add(&mut sim, item));
            sim.run_for(70 * SECOND);
            sim.mend();
            sim.run_for(30 * SECOND);
            add(&mut sim, 5);
            assert_eq!([adder, remover].map(|it| sorted(it, "all")), [expected; 2], "{log_age:?}");
        }
    }
}

/// Adds and deletes at random peers of a lossy mesh. Returns the items that were lost or revived.
fn wrong_items(seed: u64, ignores_resets: bool) -> Vec<u8> {
    let (mut sim, mut rng) = (Sim::new(seed), Draw::new(seed));
    let peers = ["a", "b", "c"].map(|name| sim.start(name));
    for peer in peers {
        sim.processes[peer.0]
            .station
            .peer
            .services
            .replicas
            .bugs
            .add(Bug::IgnoresResets, ignores_resets);
    }
    let replicas = lists(&mut sim, peers);
    sim.links_mut().loss = 0.1;
    let (mut added, mut deleted) = (Vec::new(), Vec::new());
    for item in 0..200 {
        let index = rng.below(peers.len());
        let (peer, replica) = (peers[index], &replicas[index]);
        if rng.chance(0.1) {
            deleted.extend(sorted(replica, "all"));
            write(&mut sim, peer, replica.delete("all")).expect("the peer runs");
        } else {
            added.push(item);
            write(&mut sim, peer, replica.set("all", &vec![item])).expect("the peer runs");
        }
        if rng.chance(0.1) {
            sim.split(&[index], &[(index + 1) % 3, (index + 2) % 3], rng.chance(0.5));
        }
        sim.run_for(rng.time(Duration::ZERO..SECOND / 10));
    }
    sim.mend();
    sim.run_for(60 * SECOND);
    let left = sorted(&replicas[0], "all");
    assert!(replicas.iter().all(|replica| sorted(replica, "all") == left), "seed {seed}");
    let count = |item: &u8| left.iter().filter(|&other| other == item).count();
    added.into_iter().filter(|item| count(item) != usize::from(!deleted.contains(item))).collect()
}

#[test]
fn random_deletions_remove_exactly_what_they_have_seen() {
    sweep(0..8).for_each(|seed| assert_eq!(wrong_items(seed, false), [0; 0], "seed {seed}"));
}

#[test]
fn checker_catches_ignored_resets() {
    assert!((0..8).any(|seed| !wrong_items(seed, true).is_empty()));
}
