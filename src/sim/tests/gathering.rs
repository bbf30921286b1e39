//! Runs of keys, the pause after a burst and the send interval, in virtual time.

use std::time::Duration;

use futures_util::FutureExt as _;
use weft_proto::wire::note::Priority;

use super::replicated::set;
use crate::bugs::Bug;
use crate::cache::Cache;
use crate::mesh::Mesh;
use crate::sim::random_run::{self, Plan};
use crate::sim::world::CLUSTER;
use crate::sim::{PeerAt, Plant, Sim, StartOptions};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_millis(100);
const QUEUE_RECORDS: usize = 1_024;

/// A writer with a send interval, and a reader.
struct Pair {
    sim: Sim,
    peers: [PeerAt; 2],
    writer: Cache<u32>,
    reader: Cache<u32>,
}

impl Pair {
    fn new(interval: Duration, plant: Option<Plant>) -> Self {
        let mut sim = Sim::new(1);
        let options =
            StartOptions { plant, queue_records: QUEUE_RECORDS, ..StartOptions::new("writer") };
        let builder = Mesh::builder(CLUSTER).send_interval(interval);
        let peers = [sim.start_from(builder, options), sim.start("reader")];
        sim.run_until("membership converges", 10 * SECOND, Sim::agree);
        sim.run_for(3 * SECOND);
        let [writer, reader] = peers.map(|peer| sim.cache(peer, "users"));
        Self { sim, peers, writer, reader }
    }

    /// Returns a pair whose writer has just sent one record, and holds back a second.
    fn holding() -> Self {
        let mut pair = Self::new(INTERVAL, None);
        pair.hold();
        pair
    }

    fn hold(&mut self) {
        assert_eq!(self.invalidate(0..1), 0, "a lone record should leave at once");
        assert_eq!(self.invalidate(1..2), 1, "the next record should be held back");
    }

    /// Invalidates `keys` in one call, and returns the number of records that stay queued.
    fn invalidate(&mut self, keys: std::ops::Range<usize>) -> usize {
        assert_eq!(self.writer.invalidate_keys(keys.map(|key| key.to_string())).try_now(), Ok(()));
        self.queued_after(Duration::ZERO)
    }

    fn queued_after(&mut self, time: Duration) -> usize {
        self.sim.run_for(time);
        self.sim.queue(self.peers[0]).len()
    }

    fn batches(&self) -> u64 {
        self.sim.node(self.peers[0]).stats().batches_issued
    }
}

#[test]
fn burst_is_followed_by_a_short_pause_and_single_records_are_not() {
    let mut pair = Pair::new(Duration::ZERO, None);
    assert!((0..100).all(|key| pair.invalidate(key..key + 1) == 0));
    assert_eq!(pair.invalidate(0..64), 0);
    assert_eq!(pair.invalidate(0..1), 1);
    assert_eq!(pair.queued_after(MS), 0);
}

#[test]
fn send_interval_spaces_batches_and_loses_no_key() {
    let mut pair = Pair::new(4 * MS, None);
    assert!((0..1_000).all(|key| pair.reader.reserve(key.to_string()).fill(0)));
    let before = pair.batches();
    for key in 0..1_000 {
        pair.invalidate(key..key + 1);
        pair.sim.run_for(MS);
    }
    assert_eq!(pair.queued_after(10 * MS), 0);
    assert_eq!((pair.batches() - before, pair.reader.len()), (251, 0));
    assert_eq!(pair.invalidate(0..1), 0, "a lone record should leave at once");
}

#[test]
fn send_interval_holds_a_record_until_it_ends() {
    let mut pair = Pair::holding();
    assert_eq!([INTERVAL - MS, MS].map(|time| pair.queued_after(time)), [1, 0]);
}

#[test]
fn send_interval_lets_a_high_priority_record_overtake() {
    let mut pair = Pair::holding();
    pair.writer.invalidate("ann").priority(Priority::High).try_now().unwrap();
    pair.sim.run_for(Duration::ZERO);
    assert_eq!(pair.sim.queue(pair.peers[0]).queued(), [1, 0]);
}

#[test]
fn send_interval_delays_nothing_that_is_awaited() {
    let calls: [fn(&mut Pair); 5] = [
        |pair| drop(pair.writer.invalidate("ann").acked(1).into_future().now_or_never()),
        |pair| drop(pair.writer.invalidate("ann").token().now_or_never()),
        |pair| drop(pair.sim.acked(pair.peers[0], 1).into_future().now_or_never()),
        |pair| drop(pair.sim.token(pair.peers[0]).now_or_never()),
        |pair| pair.sim.leave(pair.peers[0]),
    ];
    for (index, call) in calls.into_iter().enumerate() {
        let mut pair = Pair::holding();
        call(&mut pair);
        assert_eq!(pair.queued_after(Duration::ZERO), 0, "call {index}");
    }
}

#[test]
fn send_interval_does_not_delay_replicated_writes() {
    let mut pair = Pair::new(INTERVAL, None);
    let carts = pair.sim.replicated(pair.peers[0], "carts", 1 << 20);
    pair.sim.run_for(10 * SECOND);
    pair.hold();
    let start = pair.sim.now();
    (0..3).for_each(|_| set(&mut pair.sim, pair.peers[0], &carts, "ann", "1"));
    assert!(pair.sim.now() - start < INTERVAL / 2);
}

#[test]
fn send_interval_ends_when_the_queue_is_half_full() {
    let mut pair = Pair::holding();
    assert_eq!(pair.invalidate(2..QUEUE_RECORDS / 2), QUEUE_RECORDS / 2 - 1);
    assert_eq!(pair.invalidate(0..1), 0);
}

#[test]
fn horizon_does_not_pass_a_record_that_the_send_interval_holds_back() {
    for plant in [None, Some(Plant::QueueIgnored)] {
        let mut pair = Pair::new(INTERVAL, plant);
        let (mut published_at, mut is_true) = (Vec::new(), true);
        for key in 0..500 {
            assert!(pair.reader.reserve(key.to_string()).fill(0));
            published_at.push(Some(pair.sim.clock_at(pair.peers[1])));
            pair.invalidate(key..key + 1);
            pair.sim.run_for(10 * MS);
            let horizon = pair.sim.node(pair.peers[1]).horizon();
            let covered = published_at.partition_point(|&at| at < horizon);
            is_true &= (0..covered).all(|key| pair.reader.get(key.to_string()).is_none());
        }
        assert!(pair.sim.horizon_lag(pair.peers[1]) < Some(SECOND), "the horizon should advance");
        assert_eq!(is_true, plant.is_none(), "with {plant:?}");
    }
}

#[test]
fn random_run_with_a_send_interval_passes_and_detects_injected_bugs() {
    let plan = (0..).map(Plan::new).find(|plan| plan.send_interval() == INTERVAL).unwrap();
    assert_eq!(random_run::run(plan.clone()).findings, [""; 0]);
    for (bug, finding) in [
        (Bug::LeavesRunOpen, "issued a record other than"),
        (Bug::HoldsAwaited, "holds back an awaited"),
    ] {
        let findings = random_run::run_with_bug(plan.clone(), bug).findings;
        assert!(findings.iter().any(|it| it.contains(finding)), "{bug:?}: {findings:#?}");
    }
}
