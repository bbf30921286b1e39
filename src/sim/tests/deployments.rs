//! What deployments and restarts cost the peers that keep running.

use std::time::Duration;

use weft_test_support::seeds::{long_sweep, sweep};

use super::fleet::{Fleet, SECOND};
use crate::sim::PeerAt;

/// Returns the number of peers that report a member as down.
fn reporters(fleet: &mut Fleet) -> usize {
    let meshes = Vec::from_iter(fleet.caches.keys().map(|&peer| fleet.sim.mesh(peer)));
    fleet.run_for(2 * SECOND);
    let findings = meshes.iter().map(|mesh| mesh.status().findings);
    findings.filter(|all| all.iter().any(|it| it.code == "member_down")).count()
}

#[test]
fn rolling_deployment_reloads_nothing() {
    let mut failures = Vec::new();
    for seed in long_sweep(0..1, 0..6) {
        for case in 0..8 {
            let [strict, keeps_name, keeps_host] = [1, 2, 4].map(|bit| case & bit != 0);
            let mut fleet = Fleet::new(seed, 6, |options| options.strict = strict);
            fleet.sim.links_mut().loss = if seed % 4 < 2 { 0.0 } else { 0.05 };
            // Every peer is replaced twice, so the aggregators are too.
            for old in (0..12).map(PeerAt) {
                let is_surge = !keeps_name && !keeps_host;
                if is_surge {
                    fleet.start(None, None);
                }
                fleet.publish(old, old.0 % 2);
                fleet.leave(old);
                if !is_surge {
                    fleet.start(keeps_name.then_some(old), keeps_host.then_some(old));
                }
                fleet.run_for([SECOND, SECOND / 20, 3 * SECOND][(seed % 3) as usize]);
            }
            fleet.run_for(15 * SECOND);
            failures.extend(fleet.reloads.first().map(|&first| (seed, case, first)));
        }
    }
    assert_eq!(failures, []);
}

#[test]
fn leave_stalls_no_horizon_although_its_first_packets_are_lost() {
    for strict in [false, true] {
        let mut fleet = Fleet::new(0, 1, |options| options.strict = strict);
        for _ in 0..12 {
            fleet.sim.links_mut().loss = 0.0;
            let peer = fleet.start(None, None);
            fleet.sim.links_mut().loss = 0.2;
            fleet.leave(peer);
        }
        fleet.run_for(10 * SECOND);
        assert_eq!(fleet.reloads, [], "strict: {strict}");
    }
}

#[test]
fn restart_at_the_same_address_reloads_nothing() {
    let mut failures = Vec::new();
    for seed in long_sweep(0..1, 0..10) {
        for keeps_name in [true, false] {
            let mut fleet = Fleet::new(seed, 5, |_| {});
            for old in (0..5).map(PeerAt) {
                fleet.crash(old);
                fleet.start(keeps_name.then_some(old), Some(old));
                fleet.run_for(10 * SECOND);
            }
            let costs = (fleet.reloads.len(), reporters(&mut fleet));
            failures.extend((costs != (0, 0)).then_some((seed, keeps_name, costs)));
        }
    }
    assert_eq!(failures, []);
}

/// Returns whether a peer's wait for all acknowledgements succeeds within `limit`.
fn is_confirmed(fleet: &mut Fleet, peer: PeerAt, limit: Duration) -> bool {
    let wait = fleet.caches[&peer].invalidate("other").acked_by_all().timeout(limit);
    fleet.sim.block_on(wait).is_ok()
}

#[test]
fn restart_at_the_same_address_delays_acknowledgements_only_under_strict() {
    for seed in long_sweep(0..2, 0..12) {
        for (strict, keeps_name) in [(false, true), (false, false), (true, false)] {
            let mut fleet = Fleet::new(seed, 5, |options| options.strict = strict);
            let (old, crashed_at) = (PeerAt(1), fleet.sim.now());
            fleet.crash(old);
            let new = fleet.start(keeps_name.then_some(old), Some(old));
            let is_quick = fleet.sim.now() - crashed_at < SECOND / 5;
            let waits = [PeerAt(0), new].map(|peer| is_confirmed(&mut fleet, peer, SECOND / 5));
            assert_eq!((is_quick, waits), (!strict, [!strict; 2]), "seed {seed}, {keeps_name}");
            fleet.sim.pause(new, true);
            assert!(!is_confirmed(&mut fleet, PeerAt(0), SECOND), "the successor must acknowledge");
        }
    }
}

#[test]
fn late_restart_clears_the_exclusion_on_old_and_new_peers() {
    for seed in sweep(0..2) {
        let mut fleet = Fleet::new(seed, 3, |_| {});
        fleet.crash(PeerAt(1));
        fleet.run_for(15 * SECOND);
        assert_eq!(reporters(&mut fleet), 2);
        for host_of in [None, Some(PeerAt(1)), None] {
            fleet.start(None, host_of);
            fleet.run_for(5 * SECOND);
        }
        assert_eq!(reporters(&mut fleet), 0, "seed {seed}");
        for peer in fleet.sim.live() {
            let node = fleet.sim.node(peer);
            let absent = node.absent_strangers(fleet.sim.time_at(peer)).count();
            assert_eq!((node.horizon_view().excluded, absent), (0, 0), "seed {seed}, {peer:?}");
        }
    }
}

#[cfg(feature = "planted")]
#[test]
fn strict_peers_wait_although_others_have_seen_the_address_reused() {
    for bug in [None, Some(weft_proto::node::RetirementBug::ClosesReplaced)] {
        let mut fleet = Fleet::new(0, 2, |_| {});
        fleet.inject(bug);
        fleet.options.strict = true;
        let mut strict = vec![fleet.start(None, None)];
        let crashed_at = fleet.sim.now();
        fleet.crash(PeerAt(1));
        for host_of in [Some(PeerAt(1)), None] {
            strict.push(fleet.start(None, host_of));
            fleet.run_for(15 * SECOND);
        }
        let sim = &fleet.sim;
        let has_passed = |peer| sim.horizon_lag(peer).is_some_and(|it| crashed_at + it < sim.now());
        assert!(has_passed(PeerAt(0)));
        assert_eq!(Vec::from_iter(strict.into_iter().map(has_passed)), [bug.is_some(); 3]);
    }
}

#[cfg(feature = "planted")]
#[test]
fn restarted_peer_confirms_nothing_that_a_silent_member_still_serves() {
    for bug in [None, Some(weft_proto::node::RetirementBug::DisplacesAny)] {
        let (mut fleet, silent) = (Fleet::new(0, 4, |_| {}), PeerAt(2));
        fleet.inject(bug);
        assert!(fleet.caches[&silent].reserve("other").fill(1));
        fleet.sim.pause(silent, true);
        fleet.crash(PeerAt(1));
        let new = fleet.start(None, Some(PeerAt(1)));
        let is_false_success =
            is_confirmed(&mut fleet, new, SECOND) && fleet.caches[&silent].get("other").is_some();
        assert_eq!(is_false_success, bug.is_some());
    }
}
