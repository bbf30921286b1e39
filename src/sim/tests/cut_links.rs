//! One cut link stops no horizon, and both health and failed waits name it.

use std::time::Duration;

use weft_test_support::seeds::long_sweep;

use crate::mesh::HorizonPolicy::{self, Available, Strict};
use crate::sim::{PeerAt, Sim};
use crate::status::Finding;
use crate::{Cache, Mesh};

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(100);

struct Fleet {
    sim: Sim,
    meshes: Vec<Mesh>,
    caches: Vec<Cache<u8>>,
}

impl Fleet {
    fn new(seed: u64, size: usize, policy: HorizonPolicy) -> Self {
        let mut sim = Sim::new(seed);
        let meshes = Vec::from_iter((0..size).map(|index| {
            let builder = Mesh::builder("shop").name(format!("p{index}")).seed("p0:7946");
            let peer = sim.start_mesh(builder.horizon_policy(policy));
            sim.mesh(peer)
        }));
        sim.run_for(5 * SECOND);
        let caches = Vec::from_iter(meshes.iter().map(|mesh| {
            let cache = mesh.cache_builder("users").max_staleness(5 * SECOND).build();
            cache.expect("the settings are valid")
        }));
        assert!(caches.iter().all(|cache| cache.reserve("unchanged").fill(1)));
        Self { sim, meshes, caches }
    }

    fn findings(&self, peer: usize, code: &str) -> Vec<Finding> {
        self.meshes[peer].health().findings.into_iter().filter(|it| it.code == code).collect()
    }

    /// Runs for `seconds`, and calls `check` for each running peer after every step.
    fn watch(&mut self, seconds: u32, mut check: impl FnMut(&Self, usize)) {
        for _ in 0..10 * seconds {
            self.sim.run_for(STEP);
            self.sim.live().for_each(|peer| check(self, peer.0));
        }
    }
}

fn links(size: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..size).flat_map(|b| (0..b).map(move |a| (a, b)))
}

#[test]
fn cut_link_causes_no_reload_and_is_reported_until_it_heals() {
    // The seed also selects the directions, the policy and whether the two ends publish.
    for (seed, size) in long_sweep(0..1, 0..12).flat_map(|seed| [(seed, 3), (seed, 5)]) {
        let mut fleet = Fleet::new(seed, size, if seed % 2 == 0 { Available } else { Strict });
        for (a, b) in links(size) {
            let case = format!("seed {seed}, p{a} and p{b} of {size}");
            fleet.sim.cut(a, b, seed % 3 != 1);
            fleet.sim.cut(b, a, seed % 3 != 2);
            fleet.watch(15, |fleet, peer| {
                if seed % 4 < 2 && [a, b].contains(&peer) {
                    fleet.caches[peer].invalidate("changed").try_now().unwrap();
                }
                let lag = fleet.sim.horizon_lag(PeerAt(peer)).unwrap();
                assert!(lag < SECOND * 3 / 2, "{case}: p{peer} lags by {lag:?}");
                assert_eq!(fleet.caches[peer].get("unchanged"), Some(1), "{case}");
            });
            let found = Vec::from_iter((0..size).flat_map(|peer| fleet.findings(peer, "link_cut")));
            let names = |it: &Finding| [a, b].iter().all(|n| it.message.contains(&format!("p{n}")));
            assert!(!found.is_empty() && found.iter().all(names), "{case}: {found:?}");
            fleet.sim.mend();
            fleet.sim.run_for(2 * SECOND);
            assert!((0..size).all(|peer| fleet.findings(peer, "link_cut").is_empty()), "{case}");
        }
    }
}

#[test]
#[cfg(feature = "planted")]
fn forwarded_proof_does_not_pass_an_undelivered_record() {
    for has_bug in [false, true] {
        let Fleet { mut sim, caches, .. } = Fleet::new(1, 5, Strict);
        if has_bug {
            sim.processes.iter_mut().for_each(|it| it.station.peer.node.vouch_early());
        }
        sim.split(&[0, 1, 2, 3], &[4], true);
        caches[4].invalidate("unchanged").try_now().unwrap();
        sim.run_for(5 * SECOND);
        let is_stale = caches.iter().any(|cache| cache.get("unchanged").is_some());
        assert_eq!(is_stale, has_bug, "the bound should hold only without the bug");
    }
}

#[test]
fn failed_wait_names_a_cut_link_but_not_a_paused_peer() {
    let Fleet { mut sim, meshes, .. } = Fleet::new(1, 5, Available);
    let fail = |sim: &mut Sim, peer: usize| {
        let wait = meshes[peer].invalidate("users", "ann").acked_by_all().timeout(2 * SECOND);
        sim.block_on(wait).unwrap_err().to_string()
    };
    for (a, b) in links(5) {
        sim.split(&[a], &[b], true);
        let error = fail(&mut sim, a);
        assert!(error.ends_with(&format!("p{b} (its link with this peer is cut)")), "{error}");
        sim.mend();
        sim.run_for(SECOND);
    }
    sim.pause(PeerAt(1), true);
    assert!(!fail(&mut sim, 0).contains("link"));
}

#[test]
fn loss_pauses_crashes_and_departures_are_not_cut_links() {
    let faults: [fn(&mut Sim); 5] = [
        |sim| sim.links_mut().loss = 0.15,
        |sim| sim.pause(PeerAt(1), true),
        |sim| sim.pause(PeerAt(1), false),
        |sim| sim.leave(PeerAt(2)),
        |sim| sim.crash(PeerAt(3)),
    ];
    for seed in long_sweep(0..1, 0..8) {
        let mut fleet = Fleet::new(seed, 7, if seed % 2 == 0 { Available } else { Strict });
        for fault in faults {
            fault(&mut fleet.sim);
            fleet.watch(15, |fleet, peer| assert_eq!(fleet.findings(peer, "link_cut"), []));
        }
    }
}

#[test]
fn stopped_horizon_is_reported_under_either_policy() {
    for policy in [Available, Strict] {
        // Every member of a ring stays live, but none can vouch for all the others.
        let mut fleet = Fleet::new(1, 5, policy);
        (0..5).for_each(|peer| fleet.sim.split(&[peer], &[(peer + 2) % 5], true));
        fleet.sim.run_for(40 * SECOND);
        let is_stopped = |&peer: &usize| fleet.sim.horizon_lag(PeerAt(peer)) > Some(31 * SECOND);
        let peer = (0..5).find(is_stopped).expect("a horizon has stopped");
        let found = fleet.findings(peer, "horizon_stalled");
        assert!(matches!(&found[..], [it] if !it.remedy.contains("forget")), "{found:?}");
        fleet.sim.mend();
        fleet.sim.run_for(3 * SECOND);
        assert_eq!(fleet.findings(peer, "horizon_stalled"), []);
    }
}

#[test]
fn horizon_that_never_starts_is_reported() {
    let mut fleet = Fleet::new(1, 2, Strict);
    fleet.sim.crash(PeerAt(1));
    let builder = Mesh::builder("shop").name("p2").seed("p0:7946").horizon_policy(Strict);
    fleet.sim.run_for(15 * SECOND);
    let lonely = Mesh::builder("shop").name("p3").seed("unknown:7946");
    for builder in [builder, lonely] {
        let peer = fleet.sim.start_mesh(builder);
        fleet.meshes.push(fleet.sim.mesh(peer));
    }
    fleet.watch(35, |fleet, peer| drop(fleet.meshes[peer].health()));
    assert_eq!([2, 3].map(|peer| fleet.findings(peer, "horizon_stalled").len()), [1, 1]);
}

#[test]
fn peer_that_loses_its_seed_is_not_said_to_be_refused() {
    let faults: [fn(&mut Sim); 3] =
        [|sim| sim.crash(PeerAt(0)), |sim| sim.split(&[0], &[1], true), |sim| sim.cut(1, 0, true)];
    let is_truthful = |fleet: &Fleet, peer: usize| {
        assert_eq!(fleet.meshes[peer].status().shut_out, None);
    };
    for fault in faults {
        let mut fleet = Fleet::new(1, 2, Available);
        fault(&mut fleet.sim);
        fleet.watch(20, is_truthful);
        assert_eq!(fleet.findings(1, "isolated")[0].message, "no seed answers");
        // The seed responds a few round trips before it is a member again.
        fleet.sim.mend();
        fleet.sim.delay(0, 1, STEP);
        fleet.watch(5, is_truthful);
    }
}
