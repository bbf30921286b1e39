//! Mesh tests of the packets and wake-ups that ordinary loads cost.

use std::time::Duration;

use super::net::Net;
use super::{SECOND, joined_mesh};
use crate::id::Seq;
use crate::limits::BEACON_DELAYS;
use crate::rng::Rng;

const MILLISECOND: Duration = Duration::from_millis(1);

fn settled_mesh(peers: usize) -> Net {
    let mut net = joined_mesh(7, peers);
    net.run_for(30 * SECOND);
    net
}

/// Publishes at random times from random writers, `rate` times a second in all. Returns all packets
/// of the mesh per record and receiver.
fn packets_per_record(peers: usize, writers: usize, rate: u32) -> f64 {
    const RECORDS: u64 = 3_000;
    let (mut net, mut rng) = (settled_mesh(peers), Rng::new(1));
    let before = net.packets;
    for record in 0..RECORDS {
        let uniform = (rng.below(1 << 30) + 1) as f64 / f64::from(1 << 30);
        net.run_for(SECOND.mul_f64(-uniform.ln()) / rate);
        assert!(net.publish(rng.below(writers), record, None));
    }
    net.run_for(200 * MILLISECOND);
    assert!(net.converged());
    (net.packets - before) as f64 / (RECORDS * (peers as u64 - 1)) as f64
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn costs_of_slow_writers_are_few_packets() {
    for (peers, writers, rate, max) in [(5, 1, 100, 2.0), (5, 5, 500, 1.6), (20, 20, 1_000, 2.1)] {
        let packets = packets_per_record(peers, writers, rate);
        let load = format!("{writers} of {peers} peers writing {rate} records/s in all");
        println!("Packets per record and receiver, {load}: {packets:.2} (at most {max})");
        assert!(packets <= max);
    }
}

#[test]
fn costs_of_an_idle_peer_are_few_wake_ups() {
    let (mut net, max) = (settled_mesh(5), 30.0);
    let before = net.packets + net.timeouts;
    net.run_for(60 * SECOND);
    let wake_ups = (net.packets + net.timeouts - before) as f64 / 5.0 / 60.0;
    println!("Wake-ups per second, an idle peer of 5: {wake_ups:.1} (at most {max})");
    assert!(wake_ups <= max);
}

#[test]
fn lone_record_is_acknowledged_without_a_beacon() {
    let mut net = settled_mesh(5);
    let start = net.now;
    assert!(net.publish(0, 1, None));
    net.wait_until("all acknowledge", SECOND, |net| is_confirmed(net, Seq(1)));
    assert!(net.now < start + BEACON_DELAYS[0]);
}

#[test]
fn waiting_caller_is_answered_promptly_while_records_follow() {
    let mut net = settled_mesh(5);
    for record in 1..=200 {
        assert!(net.publish(0, record, None));
        let now = net.now();
        net.node(0).ask_for_confirmations(now, true);
        net.run_for(MILLISECOND);
        assert!(is_confirmed(&net, Seq(record.saturating_sub(6))), "at record {record}");
    }
}

#[test]
fn full_window_requests_acknowledgements_promptly() {
    let mut net = settled_mesh(5);
    net.node(0).surcharge(8 << 20);
    assert!(net.publish(0, 1, None) && !net.peer(0).node.has_room());
    net.wait_until("the window opens", 7 * MILLISECOND, |net| net.peer(0).node.has_room());
}

fn is_confirmed(net: &Net, seq: Seq) -> bool {
    net.peer(0).node.confirmations().all(|(_, upto)| upto >= seq)
}
