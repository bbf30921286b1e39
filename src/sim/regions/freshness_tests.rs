//! Scripted scenarios in which `applied` and the reported lag must be true or withheld.

use super::tests::{FROM, SECOND, TO};
use super::*;
use crate::replicated::{ReplicatedBuilder, ReplicatedWrite};
use crate::sim::tests::replicated::finish;
use crate::types::Raw;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The application peer that writes, in a region of two gateways and one application.
const APP: PeerAt = PeerAt(2);

impl World {
    /// Returns two converged regions with no faults and no links.
    fn unlinked(size: (usize, usize), life: Life) -> Self {
        let mut draw = Draw::new(1);
        let regions = ["eu", "us"].map(|name| Region::new(name, size, life, &mut draw));
        let mut world = Self::of(regions.into(), life, draw);
        (world.size, world.is_star) = (Size::Small, false);
        world.mend();
        world.run_for(3 * SECOND);
        world
    }

    /// Runs while peers query the lag and writers wait for `applied`. Returns the number of waits
    /// that ended as applied.
    fn run_with_claims(&mut self, time: Duration) -> usize {
        let (end, before) = (self.now + time, self.applied);
        while self.now < end {
            self.link_all();
            for at in 0..self.links.len() {
                if self.links[at].inquired.is_none() {
                    self.links[at].inquired = self.begin_inquiry(self.links[at].from);
                }
            }
            self.run_for(CALM_TICK);
            self.end_writes();
            self.ask();
        }
        self.applied - before
    }

    /// Caches an item at the other region's application peer, and then changes it in `region`.
    fn write_item(&mut self, region: usize, key: usize) {
        assert!(self.regions[1 - region].caches[APP.0].reserve(&ITEMS[key]).fill(0));
        self.regions[region].caches[APP.0].invalidate(&ITEMS[key]).try_now().unwrap();
        self.truth[key] = 1;
        self.writes.push(Write { at: self.now, region, by: APP, key, version: 1 });
    }

    fn has_finding(&self, text: &str) -> bool {
        self.findings.iter().any(|finding| finding.contains(text))
    }

    /// Runs a replicated write of the exporting region to completion.
    fn write_cart(
        &mut self,
        at: usize,
        write: impl FnOnce(&Replicated<Vec<u8>>) -> ReplicatedWrite<'_>,
    ) {
        let Region { sim, carts, .. } = &mut self.regions[FROM];
        finish(sim, PeerAt(at), write(&carts[at]).into_future()).unwrap();
        self.run_for(SECOND);
    }

    fn imported_cart(&self, key: &str) -> Option<Vec<u8>> {
        self.regions[TO].carts[APP.0].get(key).unwrap()
    }

    /// Closes every replica of a region, and opens new ones.
    fn reopen_carts(
        &mut self,
        region: usize,
        set_up: impl Fn(ReplicatedBuilder<Vec<u8>>) -> ReplicatedBuilder<Vec<u8>>,
    ) {
        self.links.clear();
        let peers = take(&mut self.regions[region].carts).len();
        self.run_for(SECOND);
        let Region { sim, carts, .. } = &mut self.regions[region];
        let open = |builder| set_up(builder).begin().unwrap();
        carts.extend((0..peers).map(|at| sim.hold(PeerAt(at), replicated::NAMESPACE, Raw, open)));
        self.run_for(4 * SECOND);
    }

    /// Makes a replica whose wall clock is `ahead` write one value and leave.
    fn write_from_future(&mut self, ahead: Duration) {
        self.regions[FROM].sim.set_calendar_wrong(PeerAt(3), ahead, false);
        self.write_cart(3, |carts| carts.set("skewed", &vec![0]));
        self.regions[FROM].sim.leave(PeerAt(3));
        self.regions[FROM].names.pop();
        self.run_for(SECOND);
    }
}

fn restart_gateways_behind_partition(life: Life) -> World {
    let mut world = World::unlinked((2, 3), Life { is_strict: true, ..life });
    world.run_with_claims(2 * SECOND);
    let region = &mut world.regions[FROM];
    region.sim.split(&[0, 1], &[APP.0], true);
    for place in 0..2 {
        region.sim.crash(region.names[place]);
        region.start(place, &mut world.draw);
    }
    world.run_with_claims(6 * SECOND);
    world.write_item(FROM, 0);
    world.write_item(TO, 1);
    world.run_with_claims(5 * SECOND);
    world
}

#[test]
fn gateways_restarted_behind_partition_withhold_claims_until_it_heals() {
    let mut world = restart_gateways_behind_partition(Life::default());
    assert_eq!(world.findings, [""; 0]);
    let healed = world.now;
    world.regions[FROM].sim.mend();
    assert!(world.run_with_claims(10 * SECOND) > 0);
    assert_eq!(world.judge(healed), [""; 0]);
}

#[test]
fn checker_detects_gateways_that_overlook_a_partitioned_peer() {
    let world = restart_gateways_behind_partition(Life { few_seeds: true, ..Life::default() });
    assert!(world.has_finding("with watermark"), "{:?}", world.findings);
    assert!(world.has_finding("as applied but caches"), "{:?}", world.findings);
}

#[test]
fn clock_far_ahead_does_not_stop_sets_deletes_or_clears() {
    for (ahead, by_link) in [(2 * DAY, true), (2 * DAY, false), (3_650 * DAY, false)] {
        let log_age = (!by_link).then_some(SECOND / 2);
        let mut world = World::unlinked((1, 4), Life { log_age, ..Life::default() });
        world.regions[TO].sim.set_calendar_wrong(PeerAt(0), 3 * DAY, true);
        world.run_with_claims(2 * SECOND);
        world.write_from_future(ahead);
        let mut step = |write: fn(&Replicated<Vec<u8>>) -> ReplicatedWrite<'_>| {
            if !by_link {
                world.links.clear();
            }
            world.write_cart(APP.0, write);
            if !by_link {
                world.run_for(2 * SECOND);
                world.run_with_claims(4 * SECOND);
            }
            ["skewed", "ann"].map(|key| world.imported_cart(key).is_some())
        };
        assert_eq!(step(|carts| carts.set("ann", &vec![1])), [true, true]);
        assert_eq!(step(|carts| carts.delete("skewed")), [false, true]);
        assert_eq!(step(Replicated::clear), [false, false]);
        assert_eq!(step(|carts| carts.set("ann", &vec![2])), [false, true]);
    }
}

#[test]
fn clock_far_ahead_does_not_stop_merged_writes_after_restore() {
    let append = |mut all: Vec<u8>, more: Vec<u8>| {
        all.extend(more);
        all
    };
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let mut world = World::unlinked((1, 4), Life::default());
    for region in [FROM, TO] {
        world.reopen_carts(region, |builder| builder.fold("append", append));
    }
    world.write_from_future(2 * DAY);
    world.write_cart(APP.0, |carts| carts.set("ann", &vec![1]));
    let Region { sim, carts, .. } = &mut world.regions[FROM];
    finish(sim, APP, carts[APP.0].snapshot()).unwrap().write_to(&path).unwrap();
    carts.pop();
    world.reopen_carts(FROM, |builder| builder.fold("append", append).restore(&path));
    world.run_with_claims(4 * SECOND);
    assert_eq!(world.imported_cart("ann"), Some(vec![1]), "by anti-entropy");
    world.write_cart(APP.0, |carts| carts.set("ann", &vec![1]));
    assert_eq!(world.imported_cart("ann"), Some(vec![1, 1]), "by link");
}

/// Writes after a replica whose clock is days ahead. Also returns the number of `applied` results.
fn write_after_skewed_replica(life: Life) -> (World, usize) {
    let mut world = World::unlinked((1, 4), life);
    world.run_with_claims(2 * SECOND);
    world.write_from_future(2 * DAY);
    world.write_item(FROM, 0);
    world.change_value((FROM, APP), 1, false);
    world.run_for(SECOND);
    world.end_writes();
    world.inquires_about_values = Some(true);
    let applied = world.run_with_claims(4 * SECOND);
    (world, applied)
}

#[test]
fn checker_detects_versions_refused_by_the_clock() {
    let (world, applied) = write_after_skewed_replica(Life::default());
    assert!(applied > 0 && world.findings.is_empty() && world.judge_values().is_empty());

    let refusing = Life { versions_refused: true, ..Life::default() };
    let (world, applied) = write_after_skewed_replica(refusing);
    assert!(applied == 0 && world.findings.is_empty(), "`applied` should be withheld");
    assert!(!world.judge_values().is_empty());

    let planted = Planted { lacks_ignored: true, ..Planted::NONE };
    let (world, _) = write_after_skewed_replica(Life { planted, ..refusing });
    assert!(world.has_finding("as applied but has"), "{:?}", world.findings);
}

#[test]
fn shared_state_opened_by_many_peers_at_once_needs_few_packets() {
    const PEERS: u64 = 24;
    let mut sim = Sim::new(1);
    let peers: Vec<_> = (0..PEERS).map(|number| sim.start(&format!("web-{number}"))).collect();
    sim.run_until("membership converges", 20 * SECOND, Sim::agree);
    let packets = |sim: &mut Sim| {
        let before = sim.totals().packets;
        sim.run_for(4 * SECOND);
        sim.totals().packets - before
    };
    let idle = packets(&mut sim);
    let open = |&at: &PeerAt| sim.replicated(at, "weft.regions", HELD_BYTES);
    let replicas: Vec<_> = peers.iter().map(open).collect();
    let per_pair = packets(&mut sim).saturating_sub(idle) / (PEERS * (PEERS - 1));
    assert!(replicas.iter().all(|replica| replica.state().is_whole));
    assert!(per_pair <= 12, "{per_pair} packets for each pair of peers");
}
