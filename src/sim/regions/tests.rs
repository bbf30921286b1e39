//! Scripted gateway scenarios that random runs reach too rarely.

use futures_util::FutureExt as _;

use super::*;
use crate::sim::tests::replicated::finish;

/// Returns whether a peer accepts the freshness report of a gateway that published a record and
/// then crashed.
fn is_believed(is_record_lost: bool) -> bool {
    let life = Life::default();
    let mut region = Region::new("eu", (1, 3), life, &mut Draw::new(1));
    let (gateway, peer) = (region.names[0], region.names[1]);
    region.sim.mend();
    region.sim.run_for(Duration::from_secs(3));
    region.sim.split(&[0], &[1, 2], is_record_lost);
    region.caches[gateway.0].invalidate("item-1").try_now().expect("queue has capacity");
    let importer = &region.importers[gateway.0];
    let us = Neighbour { region: Label::new("us").expect("valid region name"), others: [].into() };
    let frame = in_frames(fresh(&importer.carried, (0, 0), None)).next().expect("one frame");
    finish(&mut region.sim, gateway, importer.take_bytes(&us, &Gaps::default(), &frame))
        .expect("frame is imported");
    let told = importer.freshness("us").expect("gateway has a watermark");
    region.sim.crash(gateway);
    finish(&mut region.sim, peer, told.reach(&region.importers[peer.0].registry)).is_some()
}

#[test]
fn no_region_counts_as_fresh_by_records_that_died_with_a_gateway() {
    assert!(is_believed(false));
    assert!(!is_believed(true));
}

#[test]
fn no_region_counts_as_fresh_before_what_came_from_it_is_numbered() {
    let life = Life::default();
    let mut region = Region::new("eu", (1, 3), life, &mut Draw::new(1));
    let at = region.names[0];
    // The record waits in the publish queue, as imported records do.
    region.caches[at.0].invalidate("item-1").try_now().expect("queue has capacity");
    let us = Neighbour { region: Label::new("us").expect("valid region name"), others: [].into() };
    let frame =
        in_frames(fresh(&region.importers[at.0].carried, (0, 0), None)).next().expect("one frame");
    let importer = region.importers[at.0].clone();
    let gaps = Gaps::default();
    let mut taken = Box::pin(importer.take_bytes(&us, &gaps, &frame));
    assert!(taken.as_mut().now_or_never().is_none(), "import should wait for the queued record");
    region.sim.wake(at);
    region.sim.run_for(Duration::from_millis(100));
    assert!(matches!(taken.now_or_never(), Some(Ok(0))));
}

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const FROM: usize = 0;
pub(super) const TO: usize = 1;

impl World {
    /// Returns two fault-free regions of four peers, linked through the first peer of each. Every
    /// peer of the importing region caches the key `ann`.
    fn scripted(planted: Planted) -> Self {
        let (life, mut draw) = (Life { planted, ..Life::default() }, Draw::new(1));
        let regions = ["eu", "us"].map(|name| Region::new(name, (1, 4), life, &mut draw));
        let mut world = Self::of(regions.into(), life, draw);
        world.mend();
        world.run_for(3 * SECOND);
        world.begin(FROM, TO, Vec::new());
        world.run_for(5 * SECOND);
        assert!(world.regions[TO].caches.iter().all(|cache| cache.reserve("ann").fill(1)));
        world
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.tick(CALM_TICK);
            self.carry();
        }
    }

    fn invalidate(&mut self, (region, at): (usize, usize), key: &str) {
        self.regions[region].caches[at].invalidate(key).try_now().expect("queue has capacity");
        self.regions[region].sim.wake(PeerAt(at));
    }

    /// Crashes the importing gateway and fails over to the second peer.
    fn take_over(&mut self) {
        self.regions[TO].sim.crash(PeerAt(0));
        self.regions[TO].names.swap(0, 1);
        self.begin(FROM, TO, Vec::new());
        self.run_for(2 * SECOND);
    }

    fn is_stale(&self, at: usize) -> bool {
        self.regions[TO].caches[at].get("ann").is_some()
    }
}

#[test]
fn what_a_gateway_says_rests_on_the_records_of_the_one_before_it() {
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
        finish(sim, PeerAt(1), importers[1].position(&from)).expect("gateway resumes");
        let frame =
            in_frames(fresh(&importers[1].carried, (0, 0), None)).next().expect("one frame");
        finish(sim, PeerAt(1), importers[1].take_bytes(&from, &Gaps::default(), &frame))
            .expect("frame is imported");
        let told = importers[1].freshness("eu").expect("gateway has a watermark");
        finish(sim, PeerAt(3), told.reach(&importers[3].registry)).is_some()
    };
    assert!(!is_misled(Planted::NONE));
    assert!(is_misled(Planted { own_head: true, ..Planted::NONE }));
}

#[test]
fn a_gateway_does_not_go_on_from_a_note_whose_records_died_with_its_writer() {
    let is_stale = |planted| {
        let mut world = World::scripted(planted);
        // Make the gateway publish its cursor soon.
        world.invalidate((FROM, 3), "bob");
        let head = |world: &World| world.regions[TO].sim.node(PeerAt(0)).records_issued();
        let before = head(&world);
        while head(&world) < before + 2 {
            world.run_for(CALM_TICK);
        }
        world.run_for(SECOND);
        world.regions[TO].sim.split(&[0], &[1, 2, 3], true);
        world.invalidate((FROM, 3), "ann");
        while world.is_stale(0) {
            world.run_for(CALM_TICK);
        }
        world.run_for(CALM_TICK);
        // The cursor arrives, but the records before it cannot be pulled from the gateway.
        world.regions[TO].sim.cut(0, 1, false);
        world.run_for(SECOND * 3 / 2);
        world.take_over();
        world.is_stale(3)
    };
    assert!(!is_stale(Planted::NONE));
    assert!(is_stale(Planted { note_trusted: true, ..Planted::NONE }));
}

#[test]
fn a_new_gateway_passes_over_nobody_who_came_and_went_before_it() {
    let is_stale = |leavers: &[usize], planted| {
        let mut world = World::scripted(planted);
        world.regions[FROM].sim.leave(PeerAt(0));
        world.run_for(3 * SECOND);
        world.invalidate((FROM, 3), "ann");
        leavers.iter().for_each(|&at| world.regions[FROM].sim.leave(PeerAt(at)));
        world.run_for(60 * SECOND);
        world.mend();
        world.run_for(5 * SECOND);
        world.begin(FROM, TO, Vec::new());
        world.run_for(5 * SECOND);
        world.is_stale(3)
    };
    assert!(!is_stale(&[3], Planted::NONE) && !is_stale(&[1, 2, 3], Planted::NONE));
    assert!(is_stale(&[1, 2, 3], Planted { youth_untold: true, ..Planted::NONE }));
}
