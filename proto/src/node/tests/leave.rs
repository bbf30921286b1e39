//! Tests of graceful leaving, and of which acknowledgements count as confirmation.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use weft_test_support::seeds::sweep;

use super::net::{Net, addr, config};
use super::{SECOND, joined_mesh, origin, publish};
use crate::event::FlushReason;
use crate::id::{Boot, Origin, PeerId, Seq};
use crate::member::Identity;
use crate::rng::Rng;
use crate::stream::OriginState;
use crate::wire::section::{Head, StreamRange};

/// Leaves the mesh, and returns `true` if a peer confirmed the node's records.
fn leave(net: &mut Net, index: usize) -> bool {
    let now = net.now();
    net.node(index).leave(now);
    net.drive(index);
    net.wait_until("the node has left", 2 * SECOND, |net| net.peer(index).left.is_some());
    net.peer(index).left.unwrap()
}

#[test]
fn new_member_does_not_confirm_earlier_records() {
    let mut net = joined_mesh(90, 2);
    net.set_partition(&[0], &[1], true);
    net.publish(0, 1, None);
    net.start(2, config(2, 1), &[addr(0)]);
    net.wait_until("peer 2 is live", 5 * SECOND, |net| net.peer(0).node.live_members() == 2);
    net.set_partition(&[0], &[2], true);
    assert!(!leave(&mut net, 0), "no peer has the record");
}

#[test]
fn confirmation_survives_departure_of_confirming_peer() {
    for is_alone in [false, true] {
        let mut net = joined_mesh(97, 3);
        net.set_partition(&[0], &[2], true);
        net.publish(0, 1, None);
        let confirmed = |net: &Net| net.peer(0).node.spread.window.head_confirmed();
        net.wait_until("one peer has confirmed", SECOND, confirmed);
        net.set_partition(&[0], &[2], !is_alone);
        for other in (1..3).take(1 + usize::from(is_alone)) {
            leave(&mut net, other);
        }
        let left = usize::from(!is_alone);
        net.wait_until("departures are seen", SECOND, |net| {
            net.peer(0).node.live_members() == left
        });
        assert!(leave(&mut net, 0), "alone: {is_alone}");
    }
}

#[test]
fn peer_that_leaves_before_joining_delivers_its_records() {
    let mut net = joined_mesh(99, 2);
    net.start(2, config(2, 1), &[addr(0)]);
    assert!(net.publish(2, 1, None));
    let writer = origin(&net, 2);
    assert!(leave(&mut net, 2));
    net.wait_until("delivered", SECOND, |net| (0..2).all(|at| net.peer(at).has_all(writer, 1)));
}

#[test]
fn peer_without_an_answer_from_its_seeds_is_unconfirmed() {
    let mut net = Net::new(100);
    net.start(1, config(1, 1), &[addr(0)]);
    assert!(net.publish(1, 1, None));
    assert!(!leave(&mut net, 1));
}

#[test]
fn confirming_peer_hands_over_before_it_leaves() {
    let mut net = joined_mesh(101, 3);
    net.run_for(SECOND);
    net.set_partition(&[0], &[1, 2], true);
    assert!(net.publish(1, 1, None));
    let writer = origin(&net, 1);
    assert!(leave(&mut net, 1));
    let now = net.now();
    net.node(2).leave(now);
    net.drive(2);
    net.run_for(SECOND / 2);
    net.set_partition(&[0], &[1, 2], false);
    leave(&mut net, 2);
    assert!(net.peer(0).has_all(writer, 1));
}

#[test]
fn peers_that_leave_together_do_not_confirm_each_other() {
    let mut net = joined_mesh(102, 3);
    net.run_for(SECOND);
    net.set_partition(&[0], &[1, 2], true);
    for index in [1, 2] {
        assert!(net.publish(index, 1, None));
        let now = net.now();
        net.node(index).leave(now);
    }
    assert_eq!([1, 2].map(|index| leave(&mut net, index)), [false; 2]);
}

#[test]
fn whole_mesh_leaves_without_waiting() {
    let mut net = joined_mesh(103, 4);
    net.run_for(SECOND);
    (0..4).for_each(|index| assert!(net.publish(index, 1, None)));
    net.run_for(SECOND);
    let now = net.now();
    (0..4).for_each(|index| net.node(index).leave(now));
    (0..4).for_each(|index| net.drive(index));
    net.run_for(SECOND / 10);
    assert!((0..4).all(|index| net.peer(index).left == Some(true)));
}

#[test]
fn short_lived_peers_lose_no_record_in_any_order_of_departure() {
    for seed in sweep(0..100) {
        let (mut net, mut rng) = (Net::new(seed), Rng::new(seed));
        net.start(0, config(0, 1), &[]);
        net.run_for(SECOND);
        // The server is slow to answer, so the workers find each other first.
        net.set_partition(&[0], &[1, 2, 3], true);
        let mut steps = vec![0, 1, 1, 2, 2, 3, 3];
        let mut writers = BTreeMap::new();
        while !steps.is_empty() {
            let index = steps.swap_remove(rng.below(steps.len()));
            if index == 0 {
                net.set_partition(&[0], &[1, 2, 3], false);
            } else if let Entry::Vacant(entry) = writers.entry(index) {
                net.start(index, config(index, 1), &[0, 1, 2, 3].map(addr));
                assert!(net.publish(index, 1, None));
                entry.insert(origin(&net, index));
            } else {
                let now = net.now();
                net.node(index).leave(now);
                net.drive(index);
            }
            net.run_for(Duration::from_micros([100, 1_000, 30_000][rng.below(3)]));
        }
        net.run_for(3 * SECOND);
        for (index, writer) in writers {
            assert!(net.peer(0).has_all(writer, 1), "seed {seed} lost the record of {index}");
            assert_eq!(net.peer(index).left, Some(true), "seed {seed}, peer {index}");
        }
    }
}

#[test]
fn leave_requires_confirmation_of_previous_streams() {
    for (seed, renamed, is_reachable) in [(94, false, false), (95, false, true), (96, true, true)] {
        let mut net = joined_mesh(seed, 3);
        net.set_partition(&[0], &[1, 2], true);
        net.publish(0, 1, None);
        let (before, now) = (origin(&net, 0), net.now());
        if renamed {
            let duplicate = Identity { boot: Boot(9), ..net.node(0).membership.identity().clone() };
            net.node(0).resolve_name_conflict(&duplicate, now);
        } else {
            net.node(0).advance_generation(Boot(9), now);
        }
        net.drive(0);
        assert_ne!(origin(&net, 0), before);
        net.set_partition(&[0], &[1, 2], !is_reachable);
        assert_eq!(leave(&mut net, 0), is_reachable);
        assert_eq!((1..3).any(|at| net.peer(at).has_all(before, 1)), is_reachable);
    }
}

#[test]
fn joiner_confirms_skipped_records_after_flush() {
    let mut net = Net::new(91);
    net.start(0, config(0, 1), &[]);
    publish(&mut net, 0, 50_000);
    net.start(1, config(1, 1), &[addr(0)]);
    // Neither peer has joined yet, because each waits for an established member.
    net.wait_until("peer 1 is live", SECOND, |net| net.peer(0).node.live_members() == 1);
    net.run_for(Duration::from_millis(100));
    assert!(net.peer(1).flushes.is_empty());
    assert!(leave(&mut net, 0));
    assert_eq!(net.peer(1).flushes, [FlushReason::Joined]);
}

#[test]
fn records_are_not_confirmed_until_driver_applies_them() {
    let mut net = joined_mesh(92, 2);
    net.set_slow(1, true);
    net.publish(0, 1, None);
    net.run_for(Duration::from_millis(500));
    assert!(net.peer(1).node.waiting_outputs() > 0 && !net.peer(1).has_all(origin(&net, 0), 1));
    assert!(!net.peer(0).node.spread.window.head_confirmed());
    net.set_slow(1, false);
    net.wait_until("confirmed", SECOND, |net| net.peer(0).node.spread.window.head_confirmed());
}

#[test]
fn evicted_stream_is_not_confirmed_until_flush_is_applied() {
    let mut net = joined_mesh(98, 2);
    let writer = origin(&net, 1);
    net.set_partition(&[0], &[1], true);
    net.publish(1, 1, None);
    net.set_partition(&[0], &[1], false);
    net.set_slow(0, true);

    // Peer 0 learns of the record and considers its origin down. Then its stream table fills up.
    let (now, gone) = (net.now, Origin { peer: PeerId(0), boot: Boot(0) });
    let node = net.node(0);
    node.spread.remove(writer.peer);
    for (origin, at) in [(writer, now), (gone, now + Duration::from_nanos(1))] {
        let head = Head { origin, head: Seq(1), floor: Seq(1) };
        assert_eq!(node.streams.hear(head, writer.peer, at), Ok(true));
    }
    node.streams.review(now, |_| OriginState::Down);
    let mut others = (1..).map(|peer| Origin { peer: PeerId(peer), boot: Boot(0) });
    while node.streams.forgotten(writer).is_none() {
        node.streams.ensure_tracked(others.next().unwrap(), now).unwrap();
    }

    let confirmed = |net: &Net| net.peer(1).node.spread.window.head_confirmed();
    net.run_for(Duration::from_millis(500));
    assert!(
        net.peer(0).node.streams.marks(writer) == (Seq(1), Seq(1)),
        "an acknowledgement was requested"
    );
    assert!(!confirmed(&net), "the caches may still hold the invalidated key");
    net.set_slow(0, false);
    let lost = StreamRange { origin: writer, lo: Seq(1), hi: Seq(1) };
    assert!(net.peer(0).flushes.contains(&FlushReason::Gone(lost)));
    net.wait_until("confirmed", SECOND, confirmed);
}

#[test]
fn stalled_sole_receiver_blocks_writer_only_once() {
    let mut net = joined_mesh(93, 2);
    net.set_slow(1, true);
    let mut waited = Duration::ZERO;
    for round in 0..4_000 {
        if net.publish_range(0, round * 500, (round + 1) * 500) < 500 {
            waited += Duration::from_millis(1);
        }
        net.drive(0);
        net.run_for(Duration::from_millis(1));
    }
    assert!(
        waited > Duration::from_millis(500) && waited < Duration::from_millis(1_100),
        "{waited:?}"
    );
    assert_eq!(net.peer(0).node.live_members(), 1, "the receiver stays live");
}
