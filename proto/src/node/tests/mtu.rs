//! Mesh tests of small and shrinking path MTUs.

use std::time::Duration;

use super::net::{Net, addr, config};
use super::{SECOND, flushes, joined_mesh, origin, publish};
use crate::id::Seq;
use crate::limits::{PACKET_BYTES_LEAST, PACKET_BYTES_SAFE};
use crate::spread::PathFault;
use crate::wire::section::{Pull, StreamRange};

/// Returns a mesh, seeded by peer 0, whose links have the given MTU.
fn mesh_with_mtu(seed: u64, peers: usize, mtu: usize, rejects_oversized: bool) -> Net {
    let mut net = Net::new(seed);
    (net.links.mtu, net.links.rejects_oversized) = (mtu, rejects_oversized);
    for index in 0..peers {
        net.start(index, config(index, 1), &[addr(0)]);
    }
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    net
}

#[test]
fn records_cross_any_ipv4_path_within_two_seconds() {
    for (seed, mtu) in (60..).zip([PACKET_BYTES_LEAST, 700, 972, 1_072, 1_199]) {
        for rejects_oversized in [false, true] {
            let mut net = mesh_with_mtu(seed, 3, mtu, rejects_oversized);
            publish(&mut net, 0, 10_000);
            net.wait_until("converged", 2 * SECOND, Net::converged);
            net.run_for(SECOND);
            assert_eq!(net.peer(0).node.packet_bytes(), PACKET_BYTES_LEAST, "at {mtu}");
            let faults: Vec<_> = net.peer(0).node.path_faults().map(|(_, fault)| fault).collect();
            assert_eq!(faults, [PathFault::Narrow; 2], "at {mtu}");
            assert_eq!(flushes(&net), 0);
        }
    }
}

#[test]
fn mtu_decrease_is_detected_on_first_records() {
    for (seed, mtu) in (70..).zip([PACKET_BYTES_LEAST, 1_072, 1_372]) {
        let mut net = joined_mesh(seed, 3);
        net.run_for(SECOND);
        assert_eq!(net.peer(0).node.packet_bytes(), 1_472);
        net.links.mtu = mtu;
        publish(&mut net, 0, 10_000);
        net.wait_until("converged", 2 * SECOND, Net::converged);
        net.links.mtu = 1_472;
        let wide = |net: &Net| net.peer(0).node.path_faults().next().is_none();
        net.wait_until("path has recovered", 10 * SECOND, wide);
    }
}

#[test]
fn silent_decrease_to_576_is_reported_on_both_sides_until_it_ends() {
    /// The MTU less the IPv4 and UDP headers.
    const PAYLOAD_BYTES: usize = 576 - 28;
    // The second path recovers only partly, so its full-size probes are still lost.
    for (seed, recovered) in [(85, 1_472), (86, 1_372)] {
        let mut net = joined_mesh(seed, 2);
        net.run_for(SECOND);
        let (sender, receiver) = (origin(&net, 0).peer, origin(&net, 1).peer);
        let reports = |net: &Net| -> (Vec<_>, Vec<_>) {
            (net.peer(0).node.path_faults().collect(), net.peer(1).node.narrow_senders().collect())
        };
        net.links.mtu = PAYLOAD_BYTES;
        publish(&mut net, 0, 10_000);
        let expected = (vec![(receiver, PathFault::Narrow)], vec![sender]);
        let is_reported = |net: &Net| net.converged() && reports(net) == expected;
        net.wait_until("both peers report the path", 2 * SECOND, is_reported);
        net.links.mtu = recovered;
        net.run_for(10 * SECOND);
        assert_eq!(reports(&net), (vec![], vec![]), "at {recovered}");
    }
}

#[test]
fn retried_pull_gets_small_packets_before_probing_completes() {
    let mut net = joined_mesh(98, 8);
    net.run_for(SECOND);
    net.links.mtu = PACKET_BYTES_LEAST;
    publish(&mut net, 0, 400);
    // Pulls go to random peers, so this takes from 40 to 200 ms.
    net.wait_until("converged", Duration::from_millis(300), Net::converged);
    assert_eq!(net.peer(0).node.packet_bytes(), 1_472, "probing has not finished");
}

#[test]
fn small_pull_response_is_not_coalesced_into_large_packet() {
    let mut net = joined_mesh(84, 2);
    net.run_for(SECOND);
    // Each batch fits in a minimum-size packet.
    for _ in 0..6 {
        publish(&mut net, 0, 20);
        net.run_for(Duration::from_millis(1));
    }
    net.wait_until("converged", SECOND, Net::converged);
    net.run_for(SECOND);
    let origin = origin(&net, 0);
    for (nonce, small, lo, hi) in [(1, false, 1, 20), (2, true, 21, 120)] {
        let ranges = vec![StreamRange { origin, lo: Seq(lo), hi: Seq(hi) }];
        let pull = Pull { nonce, budget: 100_000, small, ranges };
        net.node(1).control.pull(addr(0), &pull);
    }
    net.capture = Some(Vec::new());
    net.drive(1);
    net.run_for(Duration::from_millis(10));
    let sent = net.capture.take().unwrap();
    // Exclude the full-size MTU probes.
    let responses = sent.iter().filter(|(from, .., bytes)| *from == 0 && bytes.len() < 1_472);
    let responses = responses.map(|(.., bytes)| bytes.len());
    let (count, largest) = (responses.clone().count(), responses.max());
    assert!(count > 2 && largest <= Some(PACKET_BYTES_LEAST), "{count}, {largest:?}");
}

#[test]
fn narrow_path_does_not_shrink_packets_to_other_peers() {
    let mut net = joined_mesh(80, 4);
    net.run_for(SECOND);
    let (peer, now) = (origin(&net, 3).peer, net.now);
    for size in [1_472, PACKET_BYTES_SAFE] {
        net.node(0).spread.refused(addr(3), size, now);
    }
    assert_eq!(net.peer(0).node.spread.packet_bytes_to(peer), PACKET_BYTES_LEAST);
    assert_eq!(net.peer(0).node.packet_bytes(), PACKET_BYTES_LEAST);
    net.capture = Some(Vec::new());
    publish(&mut net, 0, 1_000);
    net.wait_until("converged", SECOND, Net::converged);
    let sent = net.capture.take().unwrap();
    let largest = |to: usize| {
        let to_peer = sent.iter().filter(|(from, at, _)| (*from, *at) == (0, addr(to)));
        to_peer.map(|(.., bytes)| bytes.len()).filter(|&bytes| bytes < 1_472).max()
    };
    assert!(largest(1) > Some(PACKET_BYTES_SAFE), "{:?}", largest(1));
}

#[test]
fn blocked_path_is_reported_on_both_sides() {
    let mut net = mesh_with_mtu(81, 2, 400, false);
    publish(&mut net, 0, 1_000);
    let is_reported = |net: &Net| {
        (0..2).all(|at| {
            let faults: Vec<_> = net.peer(at).node.path_faults().map(|(_, fault)| fault).collect();
            faults == [PathFault::Blocked, PathFault::BlockedFrom]
        })
    };
    net.wait_until("both peers report the fault", 5 * SECOND, is_reported);
    net.links.mtu = 1_472;
    net.wait_until("converged", 10 * SECOND, Net::converged);
    let is_cleared = |net: &Net| (0..2).all(|at| net.peer(at).node.path_faults().next().is_none());
    net.wait_until("faults are cleared", 20 * SECOND, is_cleared);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn control_sections_fit_minimum_mtu() {
    let mut net = mesh_with_mtu(82, 24, PACKET_BYTES_LEAST, false);
    for index in 0..24 {
        publish(&mut net, index, 50);
    }
    net.wait_until("converged", 5 * SECOND, Net::converged);
    // Restart peers repeatedly, so that stream lists become long.
    for boot in 2..5 {
        for index in 14..24 {
            net.kill(index);
            net.start(index, config(index, boot), &[addr(0)]);
        }
        net.wait_until("members agree", 40 * SECOND, Net::all_agree_on_members);
        (14..24).for_each(|index| publish(&mut net, index, 1));
    }
    net.wait_until("converged again", 10 * SECOND, Net::converged);
    net.run_for(10 * SECOND);
    let now = net.now;
    let lag = |index| now.saturating_since(net.horizon(index).unwrap());
    let oldest = net.live().map(lag).max();
    assert!(oldest < Some(Duration::from_secs(2)), "{oldest:?}");
}
