//! The watermark across cut links, in meshes with one part and with several.

use std::cmp::Reverse;
use std::time::Duration;

use super::horizon::assert_sound;
use super::net::Net;
use super::{SECOND, big_mesh, publish};
use crate::rng::mix;
use crate::stream::bucket_of;

/// Returns the greatest lag of any peer during `seconds`, in which `writers` publish.
fn worst_lag(net: &mut Net, seconds: u32, writers: &[usize]) -> Duration {
    let mut worst = Duration::ZERO;
    for _ in 0..10 * seconds {
        for &writer in writers {
            publish(net, writer, 1);
        }
        net.run_for(SECOND / 10);
        assert_sound(net);
        let oldest = net.live().map(|at| net.horizon(at)).min().flatten();
        worst = worst.max(oldest.map_or(Duration::MAX, |at| net.now.saturating_since(at)));
    }
    worst
}

/// Cuts one link of each kind in turn.
fn assert_fresh_across_cuts(size: usize, parts: usize, lag_max: Duration) {
    let mut net = big_mesh(size, 0);
    net.run_for(6 * SECOND);
    let origins = Vec::from_iter((0..size).map(|at| net.peer(at).node.origin()));
    let is_in = |at: usize, part: usize| bucket_of(origins[at]) % parts == part;
    // The ranking of W-64.
    let ranked = |part: usize| {
        let mut peers = Vec::from_iter(0..size);
        peers.sort_by_key(|&at| Reverse(mix(origins[at].peer.0 ^ mix(part as u64 + 1))));
        peers
    };
    let part = (0..parts).find(|&part| ranked(part)[..2].iter().any(|&at| is_in(at, part)));
    let part = part.expect("an aggregator belongs to its own part");
    let peers = ranked(part);
    let member = *peers.iter().rfind(|&&at| is_in(at, part)).expect("the part has a member");
    let foreign = ranked((part + 1) % parts)[0];
    for other in [peers[1], peers[2], member, foreign].into_iter().filter(|&at| at != peers[0]) {
        net.set_partition(&[peers[0]], &[other], true);
        let lag = worst_lag(&mut net, 6, &[peers[0], other]);
        assert!(lag < lag_max, "{lag:?} without the link between {} and {other}", peers[0]);
        net.set_partition(&[peers[0]], &[other], false);
    }
}

#[test]
fn cut_link_keeps_lag_under_1200_ms_with_5_peers() {
    assert_fresh_across_cuts(5, 1, SECOND * 6 / 5);
}

#[test]
fn cut_link_keeps_lag_under_3_s_with_40_peers() {
    assert_fresh_across_cuts(40, 4, 3 * SECOND);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn cut_link_keeps_a_bound_of_5_s_with_260_peers() {
    // A cache reserves a ninth of its bound for clock slew.
    assert_fresh_across_cuts(260, 16, 5 * SECOND * 8 / 9);
}
