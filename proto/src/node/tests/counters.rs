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
fn send_as(net: &mut Net, name: &str) {
    let now = net.now;
    let mut sender = Membership::new(identity(name, 9), MemberConfig::default(), 1, now);
    sender.learn(now, [identity("anybody", 8)]);
    let swim = loop {
        match sender.poll_transmit() {
            Some(message) if matches!(message.body, MemberBody::Swim(_)) => break message.body,
            Some(_) => {}
            None => {
                sender.handle_timeout(sender.poll_timeout().expect("a probe should be scheduled"))
            }
        }
    };
    let transmit = MemberTransmit { to: Target::Addr(addr(0)), peer: None, body: swim };
    net.node(1).control.member(transmit);
    net.drive(1);
    net.run_for(Duration::from_millis(1));
}

#[test]
fn duplicate_name_and_member_limit_have_distinct_drop_reasons() {
    let rejected = |net: &Net| {
        [DropReason::Namesake, DropReason::MemberLimit].map(|reason| drops(net, 0, reason))
    };
    let mut net = joined_mesh(81, 2);
    send_as(&mut net, "peer-0");
    assert_eq!(rejected(&net), [1, 0]);

    let now = net.now;
    let members = (2..=MEMBERS_MAX).map(|number| identity(&format!("member-{number}"), number));
    net.node(0).membership.learn(now, members);
    send_as(&mut net, "stranger");
    assert_eq!(rejected(&net), [1, 1]);
}

#[test]
fn queue_overflows_are_counted_per_queue() {
    let mut net = joined_mesh(82, 3);
    let now = net.now;
    let overflows = |net: &Net| net.peer(0).node.stats().unsaid;
    assert_eq!(overflows(&net), [0; 3]);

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
    let overflows = overflows(&net);
    let dropped = |queue: Queue| overflows[queue as usize];
    assert_eq!(dropped(Queue::Control), 1);
    assert!(dropped(Queue::Members) > 0 && dropped(Queue::Members) < 5_000);
    assert_eq!(dropped(Queue::Relays), 2 + RELAY_QUEUE_MAX as u64, "each goes to two peers");
}
