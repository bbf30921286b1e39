//! Mesh tests of loss recovery and unrecoverable ranges.

use std::time::Duration;

use weft_test_support::seeds::sweep;

use super::net::{Net, addr, config};
use super::{SECOND, origin, publish};
use crate::error::DropReason;
use crate::event::FlushReason;
use crate::id::Seq;
use crate::limits::{FLUSH_SPREAD, INTRODUCTION_PATIENCE, OUTPUTS_MAX};
use crate::shards::ShardSet;
use crate::wire::section::{Pull, StreamRange};

/// Returns three peers with small logs, where peer 0 has published more than they hold while peer 2
/// was partitioned.
fn partitioned_past_log_capacity(seed: u64) -> Net {
    let mut net = Net::new(seed);
    for index in 0..3 {
        let mut config = config(index, 1);
        config.log_bytes = 1 << 20;
        net.start(index, config, &[addr(0)]);
    }
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    net.run_for(3 * SECOND);
    net.set_partition(&[0, 1], &[2], true);
    net.run_for(10 * SECOND);
    publish(&mut net, 0, 300_000);
    net.run_for(SECOND);
    net
}

fn heal(net: &mut Net) {
    net.set_partition(&[0, 1], &[2], false);
    net.wait_until("members agree", 40 * SECOND, Net::all_agree_on_members);
    net.wait_until("converged", 5 * SECOND, Net::converged);
}

#[test]
fn evicted_records_flush_only_affected_shards() {
    let mut net = partitioned_past_log_capacity(14);
    heal(&mut net);
    let peer = net.peer(2);
    assert!(matches!(peer.flushes[..], [FlushReason::GoneShards(_), ..]), "{:?}", peer.flushes);
    assert_eq!(peer.node.stats().flushes[1], peer.flushes.len() as u64, "every flush is counted");
    // The records' hashes are small numbers, which all lie in shard 0.
    let flushed: Vec<_> = peer.flushed.within().map(|(name, s)| (name.as_str(), *s)).collect();
    assert_eq!(flushed, [("users", ShardSet::from_words([1, 0, 0, 0]))]);
    assert!(net.peer(1).flushes.is_empty());
    let FlushReason::GoneShards(range) = peer.flushes[0] else { panic!("checked above") };
    assert!(range.lo.0 == 1 && range.hi.0 < 300_000, "the rest is pulled from the logs: {range:?}");
    assert_eq!(range.origin, origin(&net, 0));
}

#[test]
fn full_flush_is_staggered_and_range_stays_missing_until_done() {
    let mut net = partitioned_past_log_capacity(15);
    for index in 0..2 {
        let now = net.now;
        net.node(index).age_log(now);
    }
    net.set_partition(&[0, 1], &[2], false);
    net.wait_until("the first flush part", 40 * SECOND, |net| !net.peer(2).flushed.is_nothing());
    let start = net.now;
    let is_fully_flushed = |net: &Net| net.peer(2).flushed.is_everything();
    while !is_fully_flushed(&net) {
        let missing = net.peer(2).node.streams().any(|stream| stream.missing > 200_000);
        assert!(missing && net.peer(2).flushes.is_empty(), "range completed before the last part");
        net.run_for(Duration::from_millis(1));
    }
    let elapsed = net.now.saturating_since(start);
    assert!(elapsed > FLUSH_SPREAD / 4 && elapsed <= 2 * FLUSH_SPREAD, "{elapsed:?}");
    net.wait_until("converged", 40 * SECOND, Net::converged);
    assert!(matches!(net.peer(2).flushes[0], FlushReason::Gone(_)));
}

/// Publishes one record after an idle second, and drops the `nth` packet sent after that. Returns
/// the time until every peer has the record.
fn lose_one(net: &mut Net, round: u64, nth: u64) -> Duration {
    net.run_for(SECOND);
    let start = net.now;
    net.lose_after = Some(nth);
    assert!(net.publish(0, round, None));
    let writer = origin(net, 0);
    let is_delivered = |net: &Net| {
        let others = || net.live().filter(|&at| at != 0);
        others().all(|at| net.peer(at).has_all(writer, round))
    };
    while !is_delivered(net) {
        assert!(net.now < start + 5 * SECOND, "not repaired after losing packet {nth}");
        net.run_for(Duration::from_micros(200));
    }
    net.lose_after = None;
    net.now.saturating_since(start)
}

#[test]
fn single_tail_loss_is_repaired_within_two_rtts_and_25_ms() {
    let delays = [Duration::from_micros(100), Duration::from_millis(5), Duration::from_millis(40)];
    for multicast in [false, true] {
        for delay in delays {
            let mut net = Net::new(50);
            net.links.delay = delay;
            net.multicast_works = multicast;
            for index in 0..5 {
                let mut config = config(index, 1);
                config.multicast = multicast;
                net.start(index, config, &[addr(0)]);
            }
            net.wait_until("members agree", 20 * SECOND, Net::all_agree_on_members);
            net.run_for(20 * SECOND);
            let round_trip = 2 * (net.links.delay + net.links.jitter);
            for nth in 0..16 {
                let elapsed = lose_one(&mut net, nth + 1, nth);
                let bound = 2 * round_trip + Duration::from_millis(25);
                assert!(elapsed <= bound, "{elapsed:?} without packet {nth}, at {delay:?} one way");
            }
            assert!(net.peer(0).node.stats().pulls_answered > 0, "at least one loss was repaired");
        }
    }
}

#[test]
fn peers_catch_up_within_a_second_after_long_partition() {
    for seed in sweep(60..64) {
        let mut net = super::joined_mesh(seed, 5);
        // Open a gap: the first record is lost across the partition, and the second arrives.
        net.set_partition(&[0, 1], &[2, 3, 4], true);
        publish(&mut net, 0, 1);
        net.run_for(Duration::from_millis(1));
        net.set_partition(&[0, 1], &[2, 3, 4], false);
        publish(&mut net, 0, 1);
        let has_gap = |net: &Net| net.peer(2).node.streams().any(|stream| stream.missing > 0);
        while !has_gap(&net) {
            net.run_for(Duration::from_micros(20));
        }
        net.set_partition(&[0, 1], &[2, 3, 4], true);
        for index in [0, 3] {
            publish(&mut net, index, 50_000);
        }
        net.run_for(60 * SECOND);
        net.set_partition(&[0, 1], &[2, 3, 4], false);
        net.wait_until("caught up", SECOND, Net::converged);
        net.wait_until("members agree", SECOND, Net::all_agree_on_members);
        assert_eq!(super::flushes(&net), 0);
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn single_loss_in_relay_tree_is_repaired_within_same_bound() {
    let mut net = super::joined_mesh(55, 80);
    net.run_for(10 * SECOND);
    let round_trip = 2 * (net.links.delay + net.links.jitter);
    for (round, nth) in [0, 20, 63, 64, 70, 100, 130].into_iter().enumerate() {
        let elapsed = lose_one(&mut net, round as u64 + 1, nth);
        assert!(elapsed <= 2 * round_trip + Duration::from_millis(25), "{elapsed:?}, packet {nth}");
    }
}

#[test]
fn small_retransmissions_share_packets() {
    const RECORDS: u64 = 100;
    let mut net = super::joined_mesh(57, 2);
    net.run_for(10 * SECOND);
    let sent = |net: &Net| net.peer(0).node.sending.packets;
    let (repaired, before) = (net.peer(0).node.stats().batches_repaired, sent(&net));
    for hash in 0..RECORDS {
        net.links.loss_percent = if hash % 2 == 0 { 100 } else { 0 };
        net.publish(0, hash, None);
        net.run_for(Duration::from_micros(10));
    }
    net.links.loss_percent = 0;
    let is_delivered = |net: &Net| net.peer(1).has_all(origin(net, 0), RECORDS);
    net.wait_until("peer 1 has all records", SECOND, is_delivered);
    assert!(net.peer(0).node.stats().batches_repaired - repaired >= RECORDS / 4);
    let extra_packets = sent(&net) - before - RECORDS;
    assert!(extra_packets < RECORDS / 5, "{extra_packets} packets for {} gaps", RECORDS / 2);
}

#[test]
fn lost_multicast_is_not_retransmitted_to_each_peer() {
    let mut net = Net::new(51);
    net.multicast_works = true;
    for index in 0..20 {
        let mut config = config(index, 1);
        config.multicast = true;
        net.start(index, config, &[addr(0)]);
    }
    net.wait_until("members agree", 20 * SECOND, Net::all_agree_on_members);
    net.run_for(20 * SECOND);
    let before = net.peer(0).node.stats().batches_repaired;
    net.links.loss_percent = 100;
    net.publish(0, 1, None);
    net.run_for(Duration::from_micros(10));
    net.links.loss_percent = 0;
    let is_delivered = |net: &Net| (1..20).all(|at| net.peer(at).has_all(origin(net, 0), 1));
    net.wait_until("all peers have the record", SECOND, is_delivered);
    let repaired = net.peer(0).node.stats().batches_repaired - before;
    assert!(repaired < 10, "{repaired} packets for 19 peers");

    // The same holds for retried pulls, which request small packets.
    net.run_for(SECOND);
    let before = net.peer(0).node.stats().batches_repaired;
    let ranges = vec![StreamRange { origin: origin(&net, 0), lo: Seq(1), hi: Seq(1) }];
    let pull = Pull { nonce: 1, budget: 100_000, small: true, ranges };
    for at in 1..20 {
        net.node(at).control.pull(addr(0), &pull);
        net.drive(at);
    }
    net.run_for(Duration::from_millis(1));
    let repaired = net.peer(0).node.stats().batches_repaired - before;
    assert!((1..10).contains(&repaired), "{repaired} packets for 19 peers");
}

#[test]
fn joiner_publishes_once_discovered_members_know_its_stream() {
    let mut net = super::joined_mesh(52, 5);
    net.start(5, config(5, 1), &[addr(0)]);
    let joiner = origin(&net, 5);
    let knows =
        |net: &Net, at: usize| net.peer(at).node.streams().any(|stream| stream.origin == joiner);
    let start = net.now;
    while net.peer(5).node.live_members() == 0 || !net.peer(5).node.has_room() {
        assert!(net.now < start + 10 * SECOND, "publishing was never unblocked");
        net.run_for(Duration::from_micros(50));
    }
    let found: Vec<_> = net.peer(5).node.members().map(|(identity, _)| identity.addr).collect();
    assert!(found.len() > 2);
    for at in (0..5).filter(|&at| found.contains(&addr(at))) {
        assert!(knows(&net, at), "{at} was found and does not know the joiner");
    }
    assert!(net.now < start + 5 * SECOND);
}

#[test]
fn joiner_stops_waiting_for_silent_member_after_timeout() {
    let mut net = super::joined_mesh(53, 4);
    net.set_partition(&[3], &[0, 1, 2, 4], true);
    net.start(4, config(4, 1), &[addr(0)]);
    net.wait_until("a member is discovered", 5 * SECOND, |net| net.peer(4).node.live_members() > 0);
    let found = net.now;
    assert!(!net.peer(4).node.has_room(), "peer 3 cannot acknowledge");
    net.wait_until("publishing is unblocked", 3 * SECOND, |net| net.peer(4).node.has_room());
    assert!(net.now.saturating_since(found) <= INTRODUCTION_PATIENCE + Duration::from_millis(10));
}

#[test]
fn batches_rejected_by_slow_driver_are_pulled_later() {
    let mut net = super::joined_mesh(54, 3);
    net.set_slow(2, true);
    publish(&mut net, 0, 40_000);
    // Peer 2 acknowledges nothing while it applies nothing, so the window stops waiting for it.
    net.run_for(2 * SECOND);
    let flood = |net: &mut Net| {
        for round in 0..2 * OUTPUTS_MAX as u64 {
            net.publish(0, round, None);
            net.run_for(Duration::from_micros(20));
        }
    };
    flood(&mut net);
    let issued = net.peer(0).node.stats().records_issued;
    assert!(net.peer(2).node.waiting_outputs() <= OUTPUTS_MAX + 16);
    let backlog = net.peer(2).node.stats().drops[DropReason::Backlog as usize];
    assert!(backlog > 0, "the output queue overflowed");
    net.wait_until("peer 1 has all records", 5 * SECOND, |net| {
        net.peer(1).has_all(origin(net, 0), issued)
    });
    net.set_slow(2, false);
    net.wait_until("caught up", 10 * SECOND, |net| net.peer(2).has_all(origin(net, 0), issued));
    assert_eq!(super::flushes(&net), 0);
}

#[test]
fn gap_found_before_the_first_member_is_pulled_without_delay() {
    for seed in 0..20 {
        let mut net = super::joined_mesh(seed, 3);
        publish(&mut net, 0, 1);
        // Heads can then overtake the response to the announcement.
        net.links.jitter = Duration::from_millis(20);
        net.start(3, config(3, 1), &[addr(0), addr(1), addr(2)]);
        for _ in 0..40 {
            publish(&mut net, 0, 1);
            net.run_for(Duration::from_millis(5));
        }
        net.run_for(SECOND / 2);
        assert!(net.peer(3).node.joined() && net.peer(3).node.open_repairs() == 0, "seed {seed}");
    }
}
