//! A peer that returns from a pause or a partition flushes once, and keeps no stale value.

use weft_test_support::seeds::long_sweep;

use super::fleet::{Fleet, SECOND};
use crate::sim::{PeerAt, Sim};

const ABSENT: PeerAt = PeerAt(0);
/// More than a joining peer replays.
const RECORDS: usize = 4_200;

/// Runs `meanwhile` without one peer. Returns its flushes, how many values it has kept that the
/// first `writers` other peers have invalidated, and the other peers' reloads since its return.
fn outcome(
    mut fleet: Fleet,
    is_pause: bool,
    writers: usize,
    meanwhile: fn(&mut Fleet),
) -> [u64; 3] {
    let flushes = |sim: &Sim| sim.node(ABSENT).stats().flushes.iter().sum::<u64>();
    let cache = fleet.caches.remove(&ABSENT).expect("a running peer");
    let keys = Vec::from_iter((1..=writers).map(|peer| format!("{peer} 1")));
    assert!(keys.iter().all(|key| cache.reserve(key).fill(1)));
    let before = flushes(&fleet.sim);
    fleet.sim.pause(ABSENT, is_pause);
    fleet.sim.split(&[0], &Vec::from_iter(1..20), !is_pause);
    fleet.run_for(10 * SECOND);
    meanwhile(&mut fleet);
    fleet.sim.pause(ABSENT, false);
    fleet.sim.split(&[0], &Vec::from_iter(1..20), false);
    fleet.reloads.clear();
    fleet.wait(Sim::agree);
    fleet.run_for(15 * SECOND);
    fleet.wait(|sim| sim.node(ABSENT).open_repairs() == 0);
    fleet.wait(|sim| sim.horizon_lag(ABSENT).is_some_and(|lag| lag < SECOND));
    let stale = keys.iter().filter(|key| cache.get(key).is_some()).count();
    [flushes(&fleet.sim) - before, stale as u64, fleet.reloads.len() as u64]
}

fn replace_all_twice(fleet: &mut Fleet) {
    for old in (1..=10).map(PeerAt) {
        fleet.publish(old, RECORDS);
        fleet.leave(old);
        fleet.start(None, None);
        fleet.run_for(SECOND);
    }
}

fn outlast_the_logs(fleet: &mut Fleet) {
    (1..=5).for_each(|peer| fleet.publish(PeerAt(peer), 2));
    fleet.run_for(15 * SECOND);
}

fn short_logs(seed: u64) -> Fleet {
    Fleet::new(seed, 6, |options| options.log_age = Some(10 * SECOND))
}

fn assert_one_flush(fleet: fn(u64) -> Fleet, writers: usize, meanwhile: fn(&mut Fleet)) {
    let cases = long_sweep(0..1, 0..8).flat_map(|seed| [(seed, true), (seed, false)]);
    let outcomes = cases.map(|(seed, is_pause)| {
        let mut fleet = fleet(seed);
        fleet.sim.links_mut().loss = if seed % 4 < 2 { 0.0 } else { 0.05 };
        (seed, is_pause, outcome(fleet, is_pause, writers, meanwhile))
    });
    assert_eq!(Vec::from_iter(outcomes.filter(|(.., outcome)| *outcome != [1, 0, 0])), []);
}

#[test]
fn one_flush_covers_replaced_peers() {
    assert_one_flush(|seed| Fleet::new(seed, 6, |_| {}), 10, replace_all_twice);
}

#[test]
fn one_flush_covers_live_streams() {
    assert_one_flush(short_logs, 5, outlast_the_logs);
}

#[cfg(feature = "planted")]
#[test]
fn flush_that_omits_a_loss_is_detected() {
    let mut fleet = short_logs(0);
    fleet.inject(Some(weft_proto::node::RetirementBug::FlushesFirstLoss));
    assert_eq!(outcome(fleet, false, 5, outlast_the_logs), [1, 4, 0]);
}
