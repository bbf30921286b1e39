//! Scripted scenarios in which `applied` and the reported lag must be true or withheld.

use super::tests::{FROM, SECOND, TO};
use super::*;
use crate::replicated::{ReplicatedBuilder, ReplicatedWrite};
use crate::sim::tests::replicated::finish;
use crate::types::Raw;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The application peer that writes, in a region of two gateways and one application.
const APP: PeerAt = PeerAt(2);

impl RegionConfig {
    pub(super) fn with_bug(bug: Bug) -> Self {
        Self { bugs: Bugs::of(&[(bug, true)]), ..Self::default() }
    }
}

impl World {
    /// Returns two converged regions with no faults and no links.
    pub(super) fn unlinked(size: (usize, usize), config: RegionConfig) -> Self {
        let mut rng = Draw::new(1);
        let regions = ["eu", "us"].map(|name| Region::new(name, size, config, &mut rng));
        let mut world = Self::from_regions(regions.into(), config, rng);
        (world.size, world.is_star) = (Size::Small, false);
        world.heal();
        world.run_for(3 * SECOND);
        world
    }

    /// Runs while peers query the lag and writers wait for `applied`. Returns the number of waits
    /// that ended as applied.
    pub(super) fn run_with_queries(&mut self, time: Duration) -> usize {
        let (end, before) = (self.now + time, self.applied);
        while self.now < end {
            self.link_all();
            self.drive_inquiries();
            self.run_for(HEALED_TICK);
            self.poll_writes();
            self.check_watermarks();
        }
        self.applied - before
    }

    /// Caches an item at the other region's application peer, and then changes it in `region`.
    fn write_item(&mut self, region: usize, key: usize) {
        assert!(self.regions[1 - region].caches[APP.0].reserve(&ITEMS[key]).fill(0));
        self.regions[region].caches[APP.0].invalidate(&ITEMS[key]).try_now().unwrap();
        self.source[key] = 1;
        self.writes.push(Write { time: self.now, region, writer: APP, key, version: 1 });
    }

    fn has_finding(&self, text: &str) -> bool {
        self.findings.iter().any(|finding| finding.contains(text))
    }

    /// Runs a replicated write of the exporting region to completion.
    pub(super) fn write_cart(
        &mut self,
        index: usize,
        write: impl FnOnce(&Replicated<Vec<u8>>) -> ReplicatedWrite<'_>,
    ) {
        let Region { sim, replicas, .. } = &mut self.regions[FROM];
        finish(sim, PeerAt(index), write(&replicas[index]).into_future()).unwrap();
        self.run_for(SECOND);
    }

    fn imported_cart(&self, key: &str) -> Option<Vec<u8>> {
        self.regions[TO].replicas[APP.0].get(key).unwrap()
    }

    /// Closes every replica of a region, and opens new ones.
    pub(super) fn reopen_carts(
        &mut self,
        region: usize,
        configure: impl Fn(ReplicatedBuilder<Vec<u8>>) -> ReplicatedBuilder<Vec<u8>>,
    ) {
        self.links.clear();
        let peers = take(&mut self.regions[region].replicas).len();
        self.run_for(SECOND);
        let Region { sim, replicas, .. } = &mut self.regions[region];
        let open = |builder| configure(builder).open_unsynced().unwrap();
        replicas.extend((0..peers).map(|index| {
            sim.open_replicated_with(PeerAt(index), replicated::NAMESPACE, Raw, open)
        }));
        self.run_for(4 * SECOND);
    }

    /// Makes a replica whose wall clock is `ahead` write one value and leave.
    fn write_from_future(&mut self, ahead: Duration) {
        self.regions[FROM].sim.set_calendar_wrong(PeerAt(3), ahead, false);
        self.write_cart(3, |replicas| replicas.set("skewed", &vec![0]));
        self.regions[FROM].sim.leave(PeerAt(3));
        self.regions[FROM].named_peers.pop();
        self.run_for(SECOND);
    }
}

fn restart_gateways_behind_partition(config: RegionConfig) -> World {
    let mut world = World::unlinked((2, 3), RegionConfig { is_strict: true, ..config });
    world.run_with_queries(2 * SECOND);
    let region = &mut world.regions[FROM];
    region.sim.split(&[0, 1], &[APP.0], true);
    for slot in 0..2 {
        region.sim.crash(region.named_peers[slot]);
        region.start(slot, &mut world.rng);
    }
    world.run_with_queries(6 * SECOND);
    world.write_item(FROM, 0);
    world.write_item(TO, 1);
    world.run_with_queries(5 * SECOND);
    world
}

#[test]
fn gateways_restarted_behind_partition_withhold_claims_until_it_heals() {
    let mut world = restart_gateways_behind_partition(RegionConfig::default());
    assert_eq!(world.findings, [""; 0]);
    let healed = world.now;
    world.regions[FROM].sim.mend();
    assert!(world.run_with_queries(10 * SECOND) > 0);
    assert_eq!(world.check(healed), [""; 0]);
}

#[test]
fn checker_detects_gateways_that_overlook_a_partitioned_peer() {
    let world = restart_gateways_behind_partition(RegionConfig {
        few_seeds: true,
        ..RegionConfig::default()
    });
    assert!(world.has_finding("with watermark"), "{:?}", world.findings);
    assert!(world.has_finding("as applied but caches"), "{:?}", world.findings);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn min_members_withholds_claims_of_gateways_that_know_no_other_peer() {
    let config = RegionConfig { few_seeds: true, min_members: 3, ..RegionConfig::default() };
    let mut world = restart_gateways_behind_partition(config);
    assert_eq!(world.findings, [""; 0]);
    let healed = world.now;
    world.regions[FROM].sim.mend();
    assert!(world.run_with_queries(25 * SECOND) > 0);
    assert_eq!(world.check(healed), [""; 0]);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn watermark_waits_for_the_backlog_of_a_resumed_link() {
    let findings = |planted| {
        let config = RegionConfig { planted, has_narrow_links: true, ..RegionConfig::default() };
        let mut world = World::unlinked((1, 3), config);
        world.run_with_queries(8 * SECOND);
        world.links.clear();
        for round in 0..20 {
            let Region { sim, caches, .. } = &mut world.regions[FROM];
            (0..50).for_each(|key| caches[APP.0].invalidate([round, key]).try_now().unwrap());
            sim.wake(APP);
            world.run_for(HEALED_TICK);
        }
        world.write_item(FROM, 0);
        world.run_for(2 * SECOND);
        world.run_with_queries(20 * SECOND);
        assert_eq!(world.regions[TO].caches[APP.0].get(&ITEMS[0]), None);
        world.findings
    };
    assert_eq!(findings(Planted::NONE), [""; 0]);
    let found = findings(Planted { fresh_early: true, ..Planted::NONE });
    assert!(found.iter().any(|finding| finding.contains("with watermark")), "{found:?}");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn clock_far_ahead_does_not_stop_sets_deletes_or_clears() {
    for (ahead, by_link) in [(2 * DAY, true), (2 * DAY, false), (3_650 * DAY, false)] {
        let log_age = (!by_link).then_some(SECOND / 2);
        let mut world =
            World::unlinked((1, 4), RegionConfig { log_age, ..RegionConfig::default() });
        world.regions[TO].sim.set_calendar_wrong(PeerAt(0), 3 * DAY, true);
        world.run_with_queries(2 * SECOND);
        world.write_from_future(ahead);
        let mut step = |write: fn(&Replicated<Vec<u8>>) -> ReplicatedWrite<'_>| {
            if !by_link {
                world.links.clear();
            }
            world.write_cart(APP.0, write);
            if !by_link {
                world.run_for(2 * SECOND);
                world.run_with_queries(4 * SECOND);
            }
            ["skewed", "ann"].map(|key| world.imported_cart(key).is_some())
        };
        assert_eq!(step(|replicas| replicas.set("ann", &vec![1])), [true, true]);
        assert_eq!(step(|replicas| replicas.delete("skewed")), [false, true]);
        assert_eq!(step(Replicated::clear), [false, false]);
        assert_eq!(step(|replicas| replicas.set("ann", &vec![2])), [false, true]);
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
    let mut world = World::unlinked((1, 4), RegionConfig::default());
    for region in [FROM, TO] {
        world.reopen_carts(region, |builder| builder.fold("append", append));
    }
    world.write_from_future(2 * DAY);
    world.write_cart(APP.0, |replicas| replicas.set("ann", &vec![1]));
    let Region { sim, replicas, .. } = &mut world.regions[FROM];
    finish(sim, APP, replicas[APP.0].snapshot()).unwrap().write_to(&path).unwrap();
    replicas.pop();
    world.reopen_carts(FROM, |builder| builder.fold("append", append).restore(&path));
    world.run_with_queries(4 * SECOND);
    assert_eq!(world.imported_cart("ann"), Some(vec![1]), "by anti-entropy");
    world.write_cart(APP.0, |replicas| replicas.set("ann", &vec![1]));
    assert_eq!(world.imported_cart("ann"), Some(vec![1, 1]), "by link");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn extended_contributions_survive_their_expiry_in_another_region() {
    for (log_age, is_gateway_behind) in [(None, false), (None, true), (Some(SECOND), false)] {
        let mut world =
            World::unlinked((1, 4), RegionConfig { log_age, ..RegionConfig::default() });
        if is_gateway_behind {
            world.regions[TO].sim.set_calendar_wrong(PeerAt(0), DAY, true);
        }
        for region in [FROM, TO] {
            world.reopen_carts(region, |it| it.fold("append", |all, more| [all, more].concat()));
        }
        world.run_with_queries(4 * SECOND);
        world.write_cart(APP.0, |replica| replica.set("ann", &vec![1]).ttl(5 * SECOND));
        world.links.clear();
        world.write_cart(3, |replica| replica.set("ann", &vec![1]).ttl(DAY));
        world.run_for(70 * SECOND);
        world.run_with_queries(50 * SECOND);
        let own = world.regions[FROM].replicas[APP.0].get("ann").unwrap();
        assert_eq!([own, world.imported_cart("ann")], [Some(vec![1, 1]), Some(vec![1, 1])]);
    }
}

/// Writes after a replica whose clock is days ahead. Also returns the number of `applied` results.
fn write_after_skewed_replica(config: RegionConfig) -> (World, usize) {
    let mut world = World::unlinked((1, 4), config);
    // Versions follow the clock only after a round of anti-entropy.
    world.run_with_queries(4 * SECOND);
    world.write_from_future(2 * DAY);
    world.write_item(FROM, 0);
    world.change_value((FROM, APP), 1, false);
    world.run_for(SECOND);
    world.poll_writes();
    world.inquire_replicated = Some(true);
    let applied = world.run_with_queries(4 * SECOND);
    (world, applied)
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn checker_detects_versions_refused_by_the_clock() {
    let (world, applied) = write_after_skewed_replica(RegionConfig::default());
    assert!(applied > 0 && world.findings.is_empty() && world.check_replicated().is_empty());

    let mut refusing = RegionConfig::with_bug(Bug::RefusesVersions);
    let (world, applied) = write_after_skewed_replica(refusing);
    assert!(applied == 0 && world.findings.is_empty(), "`applied` should be withheld");
    assert!(!world.check_replicated().is_empty());

    refusing.bugs.add(Bug::IgnoresGaps, true);
    let (world, _) = write_after_skewed_replica(refusing);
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
    let open = |&peer: &PeerAt| sim.replicated(peer, "weft.regions", 1 << 20);
    let replicas: Vec<_> = peers.iter().map(open).collect();
    let per_pair = packets(&mut sim).saturating_sub(idle) / (PEERS * (PEERS - 1));
    assert!(replicas.iter().all(|replica| replica.state().is_whole));
    assert!(per_pair <= 12, "{per_pair} packets for each pair of peers");
}
