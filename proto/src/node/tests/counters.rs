//! Tests of the counters for rejected packets and queue overflows.

use super::*;
use crate::clock::hlc::Hlc;
use crate::event::Queue;
use crate::id::{Boot, PeerId};
use crate::limits::{CONTROL_QUEUE_MAX, RELAY_QUEUE_MAX};
use crate::member::{MEMBERS_MAX, MemberBody, MemberConfig, MemberTransmit, Membership, Target};
use crate::wire::batch::BatchBuilder;
use crate::wire::section::Interval;

fn identity(name: &str, host: usize) -> Identity {
    Identity {
        name: PeerName::new(name).unwrap(),
        addr: addr(host),
        boot: Boot(1),
        bump: 0,
        region: Default::default(),
        zone: Default::default(),
    }
}

/// Delivers a SWIM message from a process named `name` to peer 0, through the verified peer 1.
fn say_as(net: &mut Net, name: &str) {
    let now = net.now;
    let mut stranger = Membership::new(identity(name, 9), MemberConfig::default(), 1, now);
    stranger.learn(now, [identity("anybody", 8)]);
    let swim = loop {
        match stranger.poll_transmit() {
            Some(said) if matches!(said.body, MemberBody::Swim(_)) => break said.body,
            Some(_) => {}
            None => stranger
                .handle_timeout(stranger.poll_timeout().expect("a probe should be scheduled")),
        }
    };
    let transmit = MemberTransmit { to: Target::Addr(addr(0)), peer: None, body: swim };
    net.node(1).control.member(transmit);
    net.settle(1);
    net.run_for(Duration::from_millis(1));
}

#[test]
fn a_namesake_and_one_member_too_many_are_refused_for_reasons_of_their_own() {
    let refused = |net: &Net| {
        [DropReason::Namesake, DropReason::MemberLimit].map(|reason| drops(net, 0, reason))
    };
    let mut net = joined(81, 2);
    say_as(&mut net, "peer-0");
    assert_eq!(refused(&net), [1, 0]);

    let now = net.now;
    let members = (2..=MEMBERS_MAX).map(|number| identity(&format!("member-{number}"), number));
    net.node(0).membership.learn(now, members);
    say_as(&mut net, "stranger");
    assert_eq!(refused(&net), [1, 1]);
}

#[test]
fn what_finds_a_full_queue_is_counted_by_queue() {
    let mut net = joined(82, 3);
    let now = net.now;
    let unsaid = |net: &Net| net.peer(0).node.stats().unsaid;
    assert_eq!(unsaid(&net), [0; 3]);

    // Fill the queues without polling.
    let node = net.node(0);
    (0..=CONTROL_QUEUE_MAX).for_each(|_| node.control.farewell(addr(1), Seq(1)));
    (0..5_000).for_each(|_| node.membership.send_hello(now, addr(1)));
    let mut records = BatchBuilder::default();
    assert!(records.push(&Record::key(&Namespace::new("users").unwrap(), KeyHash(1)), 1_000));
    let batch = records.finish(Seq(1), Hlc(1));
    let origin = Origin { peer: PeerId(7), boot: Boot(1) };
    let all = Interval { lo: 0, hi: u64::MAX, level: 1 };
    for _ in 0..=RELAY_QUEUE_MAX {
        node.spread.relay(origin, &batch, all, PeerId(8), &mut crate::rng::Rng::new(1));
    }
    let unsaid = unsaid(&net);
    let of = |queue: Queue| unsaid[queue as usize];
    assert_eq!(of(Queue::Control), 1);
    assert!(of(Queue::Members) > 0 && of(Queue::Members) < 5_000);
    assert_eq!(of(Queue::Relays), 2 + RELAY_QUEUE_MAX as u64, "each goes to two peers");
}
