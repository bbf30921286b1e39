//! Tests of requests for full keys.

use std::time::Duration;

use weft_test_support::seeds::sweep;

use super::net::{Net, addr, config};
use super::{SECOND, joined_mesh};
use crate::id::Namespace;
use crate::limits::{KEY_REQUEST_LIFETIME, KEY_REQUESTS_MAX};

fn request(net: &mut Net, index: usize, name: &str, lifetime: Duration) {
    let now = net.now_at(index);
    net.node(index).request_keys(now, &Namespace::new(name).unwrap(), lifetime);
    net.drive(index);
}

fn remaining(net: &Net, index: usize) -> Option<Duration> {
    let deadline = net.peer(index).node.key_requests().0.get("pages")?;
    Some(deadline.saturating_since(net.now_at(index).at))
}

/// Returns whether a request reaches a peer that has no link to its consumer.
fn spreads_over_a_bad_network(seed: u64, omits_fingerprint: bool) -> bool {
    let mut net = joined_mesh(seed, 5);
    (0..5).for_each(|index| net.node(index).key_requests.omits_fingerprint = omits_fingerprint);
    net.links.loss_percent = 20;
    net.set_partition(&[0], &[4], true);
    request(&mut net, 0, "pages", KEY_REQUEST_LIFETIME);
    net.run_for(10 * SECOND);
    (0..5).all(|index| remaining(&net, index).is_some())
}

#[test]
fn w33_digests_repair_a_lost_request() {
    for seed in sweep(0..8) {
        assert!(spreads_over_a_bad_network(seed, false), "seed {seed}");
    }
    assert!(!spreads_over_a_bad_network(0, true), "the check catches the injected bug");
}

#[test]
fn w33_request_outlives_its_consumer_and_then_expires() {
    let mut net = joined_mesh(1, 3);
    request(&mut net, 0, "pages", 30 * SECOND);
    net.run_for(SECOND);
    net.kill(0);
    net.start(3, config(3, 1), &[addr(1)]);
    net.wait_until("the writer joins", 5 * SECOND, |net| net.peer(3).node.joined());
    assert!(remaining(&net, 3).is_some());
    net.run_for(31 * SECOND);
    assert!((1..4).all(|index| remaining(&net, index).is_none()));
}

#[test]
fn w33_renewal_spreads_when_half_of_the_lifetime_is_left() {
    let (mut net, half) = (joined_mesh(2, 3), KEY_REQUEST_LIFETIME / 2);
    request(&mut net, 0, "pages", half + 20 * SECOND);
    request(&mut net, 0, "pages", KEY_REQUEST_LIFETIME);
    net.run_for(10 * SECOND);
    assert!(remaining(&net, 1).unwrap() < half + 20 * SECOND, "agreeing peers send nothing");
    net.run_for(20 * SECOND);
    assert!((1..3).all(|index| remaining(&net, index) > Some(KEY_REQUEST_LIFETIME - 60 * SECOND)));
}

#[test]
fn w33_full_table_drops_the_request_that_ends_first() {
    let mut net = joined_mesh(3, 2);
    (0..KEY_REQUESTS_MAX).for_each(|n| request(&mut net, 0, &format!("{n:064}"), 60 * SECOND));
    request(&mut net, 0, "pages", KEY_REQUEST_LIFETIME);
    net.run_for(3 * SECOND);
    assert_eq!(net.peer(1).node.key_requests().0.len(), KEY_REQUESTS_MAX);
    assert!(remaining(&net, 1).is_some());
}
