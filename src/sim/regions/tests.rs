//! Scripted gateway scenarios that random runs reach too rarely.

use futures_util::FutureExt as _;

use super::*;
use crate::region::{Importer, Neighbour, wire_bytes};
use crate::registry::Registry;
use crate::sim::tests::replicated::finish;

fn neighbour(name: &str) -> Neighbour {
    Neighbour { region: Label::new(name).unwrap(), relayed: [].into() }
}

impl Region {
    fn importer(&self, gateway: PeerAt) -> Importer {
        self.gateway(gateway).unwrap().importer()
    }

    fn registry(&self, peer: PeerAt) -> Arc<Registry> {
        Arc::clone(&self.sim.processes[peer.0].registry)
    }
}

/// Returns whether a peer accepts the freshness report of a gateway that published a record and
/// then crashed.
fn is_watermark_accepted(is_record_lost: bool) -> bool {
    let config = RegionConfig::default();
    let mut region = Region::new("eu", (1, 3), config, &mut Draw::new(1));
    let (gateway, peer) = (region.named_peers[0], region.named_peers[1]);
    region.sim.mend();
    region.sim.run_for(Duration::from_secs(3));
    region.sim.split(&[0], &[1, 2], is_record_lost);
    region.caches[gateway.0].invalidate("item-1").try_now().expect("queue has capacity");
    let importer = region.importer(gateway);
    finish(&mut region.sim, gateway, importer.import_freshness(&neighbour("us")));
    let freshness = importer.freshness("us").expect("gateway has a watermark");
    region.sim.crash(gateway);
    let registry = region.registry(peer);
    finish(&mut region.sim, peer, freshness.wait_for_records(&registry)).is_some()
}

#[test]
fn watermark_is_rejected_if_its_records_are_lost_with_the_gateway() {
    assert!(is_watermark_accepted(false));
    assert!(!is_watermark_accepted(true));
}

#[test]
fn watermark_waits_until_imported_records_are_sequenced() {
    let config = RegionConfig::default();
    let mut region = Region::new("eu", (1, 3), config, &mut Draw::new(1));
    let gateway = region.named_peers[0];
    // The record waits in the publish queue, as imported records do.
    region.caches[gateway.0].invalidate("item-1").try_now().expect("queue has capacity");
    let (importer, us) = (region.importer(gateway), neighbour("us"));
    let mut import = Box::pin(importer.import_freshness(&us));
    assert!(import.as_mut().now_or_never().is_none(), "import should wait for the queued record");
    region.sim.wake(gateway);
    region.sim.run_for(Duration::from_millis(100));
    assert!(import.now_or_never().is_some());
}

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const FROM: usize = 0;
pub(super) const TO: usize = 1;

impl World {
    /// Returns two fault-free regions of four peers, linked through the first peer of each. Every
    /// peer of the importing region caches the key `ann`.
    fn scripted(planted: Planted) -> Self {
        let (config, mut rng) = (RegionConfig { planted, ..RegionConfig::default() }, Draw::new(1));
        let regions = [("eu", 1), ("us", 2)]
            .map(|(name, gateways)| Region::new(name, (gateways, 4), config, &mut rng));
        let mut world = Self::from_regions(regions.into(), config, rng);
        world.heal();
        world.run_for(3 * SECOND);
        world.link_to(0);
        world.run_for(5 * SECOND);
        assert!(world.regions[TO].caches.iter().all(|cache| cache.reserve("ann").fill(1)));
        world
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.tick(HEALED_TICK);
            self.drive_links();
        }
    }

    fn invalidate(&mut self, (region, at): (usize, usize), key: &str) {
        self.regions[region].caches[at].invalidate(key).try_now().expect("queue has capacity");
        self.regions[region].sim.wake(PeerAt(at));
    }

    /// Crashes the importing gateway and fails over to the second peer.
    fn fail_over(&mut self) {
        self.regions[TO].sim.crash(PeerAt(0));
        self.link_to(1);
        self.run_for(8 * SECOND);
    }

    fn link_to(&mut self, importer: usize) {
        self.connect([(FROM, self.regions[FROM].named_peers[0]), (TO, PeerAt(importer))]);
    }

    fn is_stale(&self, at: usize) -> bool {
        self.regions[TO].caches[at].get("ann").is_some()
    }
}

#[test]
fn watermark_after_failover_depends_on_previous_gateways_records() {
    let is_misled = |planted| {
        let mut world = World::scripted(planted);
        // The second gateway renews its links every ten seconds, and must not do so in the partition.
        world.run_for(3 * SECOND);
        world.regions[TO].sim.split(&[3], &[0, 1, 2], true);
        world.invalidate((FROM, 3), "ann");
        world.run_for(5 * SECOND);
        assert!(world.is_stale(3));

        let (from, region) = (neighbour("eu"), &mut world.regions[TO]);
        let (importer, registry) = (region.importer(PeerAt(1)), region.registry(PeerAt(3)));
        region.sim.crash(PeerAt(0));
        finish(&mut region.sim, PeerAt(1), importer.resume_cursor(&from)).expect("gateway resumes");
        finish(&mut region.sim, PeerAt(1), importer.import_freshness(&from));
        let freshness = importer.freshness("eu").expect("gateway has a watermark");
        finish(&mut region.sim, PeerAt(3), freshness.wait_for_records(&registry)).is_some()
    };
    assert!(!is_misled(Planted::NONE));
    assert!(is_misled(Planted { own_head: true, ..Planted::NONE }));
}

#[test]
fn reachable_peer_confirms_only_imported_records_that_it_has_applied() {
    let is_misled = |planted| {
        let mut world = World::scripted(planted);
        world.regions[TO].sim.split(&[3], &[0, 1, 2], true);
        world.invalidate((FROM, 3), "ann");
        world.run_for(SECOND / 2);
        assert!(world.is_stale(3) && !world.is_stale(0));

        // A request now takes one delay, and a repair two.
        let region = &mut world.regions[TO];
        region.sim.split(&[3], &[0, 1, 2], false);
        (0..3).for_each(|from| region.sim.delay(from, 3, SECOND / 20));
        let (importer, peer) = (region.importer(PeerAt(0)), region.sim.node(PeerAt(3)).origin());
        let laggards = importer.laggards(vec![peer.peer], Some(NAMESPACE));
        let laggards = finish(&mut region.sim, PeerAt(0), laggards).expect("the gateway runs");
        laggards.is_empty() && world.is_stale(3)
    };
    assert!(!is_misled(Planted::NONE));
    assert!(is_misled(Planted { unasked: true, ..Planted::NONE }));
}

#[test]
fn failover_ignores_cursor_whose_records_are_lost() {
    let is_stale = |planted| {
        let mut world = World::scripted(planted);
        // Make the gateway publish its cursor soon.
        world.invalidate((FROM, 3), "bob");
        let head = |world: &World| world.regions[TO].sim.node(PeerAt(0)).records_issued();
        let before = head(&world);
        while head(&world) < before + 2 {
            world.run_for(HEALED_TICK);
        }
        world.run_for(SECOND);
        world.regions[TO].sim.split(&[0], &[1, 2, 3], true);
        world.invalidate((FROM, 3), "ann");
        while world.is_stale(0) {
            world.run_for(HEALED_TICK);
        }
        world.run_for(HEALED_TICK);
        // The cursor arrives, but the records before it cannot be pulled from the gateway.
        world.regions[TO].sim.cut(0, 1, false);
        world.run_for(SECOND * 3 / 2);
        world.fail_over();
        world.is_stale(3)
    };
    assert!(!is_stale(Planted::NONE));
    assert!(is_stale(Planted { note_trusted: true, ..Planted::NONE }));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn new_gateway_does_not_skip_writers_that_left_before_it_started() {
    let is_stale = |leavers: &[usize], planted| {
        let mut world = World::scripted(planted);
        world.regions[FROM].sim.leave(PeerAt(0));
        world.run_for(3 * SECOND);
        world.invalidate((FROM, 3), "ann");
        leavers.iter().for_each(|&at| world.regions[FROM].sim.leave(PeerAt(at)));
        world.run_for(60 * SECOND);
        world.heal();
        world.run_for(5 * SECOND);
        world.link_to(0);
        world.run_for(5 * SECOND);
        world.is_stale(3)
    };
    assert!(!is_stale(&[3], Planted::NONE) && !is_stale(&[1, 2, 3], Planted::NONE));
    assert!(is_stale(&[1, 2, 3], Planted { youth_untold: true, ..Planted::NONE }));
}

#[test]
fn link_needs_under_12_bytes_per_record_at_60_records_per_frame() {
    const RECORDS: usize = 60;
    const ROUNDS: usize = 50;
    let (mut world, mut bytes) = (World::scripted(Planted::NONE), 0);
    for round in 0..ROUNDS {
        // This peer publishes key hashes, which is the default.
        (0..RECORDS).for_each(|key| world.invalidate((FROM, 3), &format!("{round}/{key}")));
        world.tick(HEALED_TICK);
        world.drive_links();
        // Assume the worst case, in which each frame is encrypted separately.
        bytes += world.links[0].directions[0]
            .pipe
            .drain(..)
            .map(|(_, frame)| wire_bytes(&frame))
            .sum::<usize>();
    }
    let records = RECORDS * ROUNDS;
    assert!((8 * records..12 * records).contains(&bytes), "{bytes} bytes for {records} records");
}
