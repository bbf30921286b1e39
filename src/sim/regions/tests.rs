//! Scripted gateway scenarios that random runs reach too rarely.

use futures_util::FutureExt as _;

use super::*;
use crate::region::wire_bytes;
use crate::sim::tests::replicated::finish;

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
    let importer = &region.importers[gateway.0];
    let us = Neighbour { region: Label::new("us").expect("valid region name"), relayed: [].into() };
    let frame =
        split_frames(freshness_frame(&importer.carried, (0, 0), None)).next().expect("one frame");
    finish(&mut region.sim, gateway, importer.import_bytes(&us, &Gaps::default(), &frame))
        .expect("frame is imported");
    let freshness = importer.freshness("us").expect("gateway has a watermark");
    region.sim.crash(gateway);
    finish(&mut region.sim, peer, freshness.wait_for_records(&region.importers[peer.0].registry))
        .is_some()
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
    let us = Neighbour { region: Label::new("us").expect("valid region name"), relayed: [].into() };
    let frame = split_frames(freshness_frame(&region.importers[gateway.0].carried, (0, 0), None))
        .next()
        .expect("one frame");
    let importer = region.importers[gateway.0].clone();
    let gaps = Gaps::default();
    let mut import = Box::pin(importer.import_bytes(&us, &gaps, &frame));
    assert!(import.as_mut().now_or_never().is_none(), "import should wait for the queued record");
    region.sim.wake(gateway);
    region.sim.run_for(Duration::from_millis(100));
    assert!(matches!(import.now_or_never(), Some(Ok(0))));
}

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const FROM: usize = 0;
pub(super) const TO: usize = 1;

impl World {
    /// Returns two fault-free regions of four peers, linked through the first peer of each. Every
    /// peer of the importing region caches the key `ann`.
    fn scripted(planted: Planted) -> Self {
        let (config, mut rng) = (RegionConfig { planted, ..RegionConfig::default() }, Draw::new(1));
        let regions = ["eu", "us"].map(|name| Region::new(name, (1, 4), config, &mut rng));
        let mut world = Self::from_regions(regions.into(), config, rng);
        world.heal();
        world.run_for(3 * SECOND);
        world.open_link(FROM, TO, Vec::new());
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
        self.regions[TO].named_peers.swap(0, 1);
        self.open_link(FROM, TO, Vec::new());
        self.run_for(2 * SECOND);
    }

    fn is_stale(&self, at: usize) -> bool {
        self.regions[TO].caches[at].get("ann").is_some()
    }
}

#[test]
fn watermark_after_failover_depends_on_previous_gateways_records() {
    let is_misled = |planted| {
        let mut world = World::scripted(planted);
        world.invalidate((TO, 1), "so that it has a stream");
        world.run_for(SECOND);
        world.regions[TO].sim.split(&[3], &[0, 1, 2], true);
        world.invalidate((FROM, 3), "ann");
        world.run_for(5 * SECOND);
        assert!(world.is_stale(3));

        let from = world.neighbour(FROM, &[]);
        let Region { sim, importers, .. } = &mut world.regions[TO];
        sim.crash(PeerAt(0));
        finish(sim, PeerAt(1), importers[1].resume_cursor(&from)).expect("gateway resumes");
        let frame = split_frames(freshness_frame(&importers[1].carried, (0, 0), None))
            .next()
            .expect("one frame");
        finish(sim, PeerAt(1), importers[1].import_bytes(&from, &Gaps::default(), &frame))
            .expect("frame is imported");
        let freshness = importers[1].freshness("eu").expect("gateway has a watermark");
        finish(sim, PeerAt(3), freshness.wait_for_records(&importers[3].registry)).is_some()
    };
    assert!(!is_misled(Planted::NONE));
    assert!(is_misled(Planted { own_head: true, ..Planted::NONE }));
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
        world.open_link(FROM, TO, Vec::new());
        world.run_for(5 * SECOND);
        world.is_stale(3)
    };
    assert!(!is_stale(&[3], Planted::NONE) && !is_stale(&[1, 2, 3], Planted::NONE));
    assert!(is_stale(&[1, 2, 3], Planted { youth_untold: true, ..Planted::NONE }));
}

#[test]
fn high_priority_price_sent_last_overtakes_the_stock_backlog() {
    let mut world = World::scripted(Planted::NONE);
    let stock: Vec<_> = (0..50).map(|product| format!("stock/{product}")).collect();
    let cache = world.regions[TO].caches[3].clone();
    assert!(stock.iter().all(|key| cache.reserve(key).fill(1)) && cache.reserve("price").fill(1));
    let cached_stock = || stock.iter().filter(|key| cache.get(key).is_some()).count();
    world.links[0].log_delayed_until = world.now + 3 * SECOND;
    stock.iter().for_each(|key| world.invalidate((FROM, 3), key));
    world.run_for(SECOND);
    let price = world.regions[FROM].caches[3].invalidate("price").priority(Priority::High);
    price.try_now().expect("queue has capacity");
    world.regions[FROM].sim.wake(PeerAt(3));
    world.run_for(SECOND);
    assert_eq!((cache.get("price"), cached_stock()), (None, stock.len()));
    world.run_for(5 * SECOND);
    assert_eq!(cached_stock(), 0);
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
        world.links[0].stalled_until = Duration::MAX;
        world.drive_links();
        // Assume the worst case, in which each frame is encrypted separately.
        bytes += world.links[0].pipe.drain(..).map(|(_, frame)| wire_bytes(&frame)).sum::<usize>();
    }
    let records = RECORDS * ROUNDS;
    assert!((8 * records..12 * records).contains(&bytes), "{bytes} bytes for {records} records");
}
