//! Mesh tests of small and shrinking path MTUs.

use std::time::Duration;

use super::net::{Net, addr, config};
use super::{SECOND, flushes, joined, origin, publish};
use crate::id::Seq;
use crate::limits::{PACKET_BYTES_LEAST, PACKET_BYTES_SAFE};
use crate::spread::PathFault;
use crate::wire::section::{Pull, StreamRange};

/// Returns a mesh, seeded by peer 0, whose links have the given MTU.
fn narrow(seed: u64, peers: usize, mtu: usize, refuses: bool) -> Net {
    let mut net = Net::new(seed);
    (net.links.mtu, net.links.refuses) = (mtu, refuses);
    for index in 0..peers {
        net.start(index, config(index, 1), &[addr(0)]);
    }
    net.run_while("members agree", 10 * SECOND, Net::all_agree_on_members);
    net
}

#[test]
fn records_get_through_any_path_of_ipv4_within_two_seconds() {
    for (seed, mtu) in (60..).zip([PACKET_BYTES_LEAST, 700, 972, 1_072, 1_199]) {
        for refuses in [false, true] {
            let mut net = narrow(seed, 3, mtu, refuses);
            publish(&mut net, 0, 10_000);
            net.run_while("converged", 2 * SECOND, Net::converged);
            net.run_for(SECOND);
            assert_eq!(net.peer(0).node.packet_bytes(), PACKET_BYTES_LEAST, "at {mtu}");
            let faults: Vec<_> = net.peer(0).node.path_faults().map(|(_, fault)| fault).collect();
            assert_eq!(faults, [PathFault::Narrow; 2], "at {mtu}");
            assert_eq!(flushes(&net), 0);
        }
    }
}

#[test]
fn a_path_that_comes_to_carry_less_is_noticed_by_the_first_records() {
    for (seed, mtu) in (70..).zip([PACKET_BYTES_LEAST, 1_072, 1_372]) {
        let mut net = joined(seed, 3);
        net.run_for(SECOND);
        assert_eq!(net.peer(0).node.packet_bytes(), 1_472);
        net.links.mtu = mtu;
        publish(&mut net, 0, 10_000);
        net.run_while("converged", 2 * SECOND, Net::converged);
        net.links.mtu = 1_472;
        let wide = |net: &Net| net.peer(0).node.path_faults().next().is_none();
        net.run_while("path has recovered", 10 * SECOND, wide);
    }
}

#[test]
fn who_asks_again_gets_small_packets_before_anybody_has_learnt_of_the_path() {
    let mut net = joined(79, 8);
    net.run_for(SECOND);
    net.links.mtu = PACKET_BYTES_LEAST;
    publish(&mut net, 0, 400);
    net.run_while("converged", Duration::from_millis(100), Net::converged);
    assert_eq!(net.peer(0).node.packet_bytes(), 1_472, "probing has not finished");
}

#[test]
fn what_was_asked_for_in_small_packets_does_not_share_a_large_one() {
    let mut net = joined(84, 2);
    net.run_for(SECOND);
    // Each batch fits in a minimum-size packet.
    for _ in 0..6 {
        publish(&mut net, 0, 20);
        net.run_for(Duration::from_millis(1));
    }
    net.run_while("converged", SECOND, Net::converged);
    net.run_for(SECOND);
    let origin = origin(&net, 0);
    for (nonce, small, lo, hi) in [(1, false, 1, 20), (2, true, 21, 120)] {
        let ranges = vec![StreamRange { origin, lo: Seq(lo), hi: Seq(hi) }];
        let pull = Pull { nonce, budget: 100_000, small, ranges };
        net.node(1).control.pull(addr(0), &pull);
    }
    net.recording = Some(Vec::new());
    net.settle(1);
    net.run_for(Duration::from_millis(10));
    let sent = net.recording.take().unwrap();
    // Exclude the full-size MTU probes.
    let answers = sent.iter().filter(|(from, .., bytes)| *from == 0 && bytes.len() < 1_472);
    let answers = answers.map(|(.., bytes)| bytes.len());
    let (count, largest) = (answers.clone().count(), answers.max());
    assert!(count > 2 && largest <= Some(PACKET_BYTES_LEAST), "{count}, {largest:?}");
}

#[test]
fn one_narrow_path_makes_no_other_packet_smaller() {
    let mut net = joined(80, 4);
    net.run_for(SECOND);
    let (peer, now) = (origin(&net, 3).peer, net.now);
    for size in [1_472, PACKET_BYTES_SAFE] {
        net.node(0).spread.refused(addr(3), size, now);
    }
    assert_eq!(net.peer(0).node.spread.packet_bytes_to(peer), PACKET_BYTES_LEAST);
    assert_eq!(net.peer(0).node.packet_bytes(), PACKET_BYTES_LEAST);
    net.recording = Some(Vec::new());
    publish(&mut net, 0, 1_000);
    net.run_while("converged", SECOND, Net::converged);
    let sent = net.recording.take().unwrap();
    let largest = |to: usize| {
        let there = sent.iter().filter(|(from, at, _)| (*from, *at) == (0, addr(to)));
        there.map(|(.., bytes)| bytes.len()).filter(|&bytes| bytes < 1_472).max()
    };
    assert!(largest(1) > Some(PACKET_BYTES_SAFE), "{:?}", largest(1));
}

#[test]
fn members_who_can_not_send_each_other_records_are_told() {
    let mut net = narrow(81, 2, 400, false);
    publish(&mut net, 0, 1_000);
    let told = |net: &Net| {
        (0..2).all(|at| {
            let faults: Vec<_> = net.peer(at).node.path_faults().map(|(_, fault)| fault).collect();
            faults == [PathFault::Blocked, PathFault::BlockedFrom]
        })
    };
    net.run_while("both peers report the fault", 5 * SECOND, told);
    net.links.mtu = 1_472;
    net.run_while("converged", 10 * SECOND, Net::converged);
    let well = |net: &Net| (0..2).all(|at| net.peer(at).node.path_faults().next().is_none());
    net.run_while("faults are cleared", 20 * SECOND, well);
}

#[test]
fn everything_but_batches_fits_the_least_path() {
    let mut net = narrow(82, 24, PACKET_BYTES_LEAST, false);
    for index in 0..24 {
        publish(&mut net, index, 50);
    }
    net.run_while("converged", 5 * SECOND, Net::converged);
    // Restart peers repeatedly, so that stream lists become long.
    for boot in 2..5 {
        for index in 14..24 {
            net.kill(index);
            net.start(index, config(index, boot), &[addr(0)]);
        }
        net.run_while("members agree", 40 * SECOND, Net::all_agree_on_members);
        (14..24).for_each(|index| publish(&mut net, index, 1));
    }
    net.run_while("converged again", 10 * SECOND, Net::converged);
    net.run_for(10 * SECOND);
    let now = net.now;
    let fresh = |index| now.saturating_since(net.horizon(index).unwrap());
    let oldest = net.live().map(fresh).max();
    assert!(oldest < Some(Duration::from_secs(2)), "{oldest:?}");
}
