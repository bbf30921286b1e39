//! Tests of graceful leaving, and of which acknowledgements count as confirmation.

use std::time::Duration;

use super::net::{Net, addr, config};
use super::{SECOND, joined, origin, publish};
use crate::event::FlushReason;
use crate::id::{Boot, Origin, PeerId, Seq};
use crate::member::Identity;
use crate::stream::OriginState;
use crate::wire::section::{Head, StreamRange};

/// Leaves the mesh, and returns `true` if a peer confirmed the node's records.
fn leave(net: &mut Net, index: usize) -> bool {
    let now = net.now();
    net.node(index).leave(now);
    net.settle(index);
    net.run_while("the node has left", 2 * SECOND, |net| net.peer(index).left.is_some());
    net.peer(index).left.unwrap()
}

#[test]
fn who_came_up_this_second_has_confirmed_nothing() {
    let mut net = joined(90, 2);
    net.cut(&[0], &[1], true);
    net.publish(0, 1, None);
    net.start(2, config(2, 1), &[addr(0)]);
    net.run_while("peer 2 is live", 5 * SECOND, |net| net.peer(0).node.live_members() == 2);
    net.cut(&[0], &[2], true);
    assert!(!leave(&mut net, 0), "no peer has the record");
}

#[test]
fn what_was_confirmed_stays_so_when_who_confirmed_it_is_gone() {
    for is_alone in [false, true] {
        let mut net = joined(97, 3);
        net.cut(&[0], &[2], true);
        net.publish(0, 1, None);
        let confirmed = |net: &Net| net.peer(0).node.spread.window.head_confirmed();
        net.run_while("one peer has confirmed", SECOND, confirmed);
        net.cut(&[0], &[2], !is_alone);
        for other in (1..3).take(1 + usize::from(is_alone)) {
            leave(&mut net, other);
        }
        let left = usize::from(!is_alone);
        net.run_while("departures are seen", SECOND, |net| net.peer(0).node.live_members() == left);
        assert!(leave(&mut net, 0), "alone: {is_alone}");
    }
}

#[test]
fn what_was_published_before_the_boot_or_name_changed_has_to_be_confirmed_too() {
    for (seed, renamed, is_heard) in [(94, false, false), (95, false, true), (96, true, true)] {
        let mut net = joined(seed, 3);
        net.cut(&[0], &[1, 2], true);
        net.publish(0, 1, None);
        let (before, now) = (origin(&net, 0), net.now());
        if renamed {
            let namesake = Identity { boot: Boot(9), ..net.node(0).membership.identity().clone() };
            net.node(0).give_way_to(&namesake, now);
        } else {
            net.node(0).take_boot_above(Boot(9), now);
        }
        net.settle(0);
        assert_ne!(origin(&net, 0), before);
        net.cut(&[0], &[1, 2], !is_heard);
        assert_eq!(leave(&mut net, 0), is_heard);
        assert_eq!((1..3).any(|at| net.peer(at).has_all(before, 1)), is_heard);
    }
}

#[test]
fn a_joiner_confirms_what_it_skipped_once_it_has_flushed_for_it() {
    let mut net = Net::new(91);
    net.start(0, config(0, 1), &[]);
    publish(&mut net, 0, 50_000);
    net.start(1, config(1, 1), &[addr(0)]);
    // Neither peer has joined yet, because each waits for an established member.
    net.run_while("peer 1 is live", SECOND, |net| net.peer(0).node.live_members() == 1);
    net.run_for(Duration::from_millis(100));
    assert!(net.peer(1).flushes.is_empty());
    assert!(leave(&mut net, 0));
    assert_eq!(net.peer(1).flushes, [FlushReason::Joined]);
}

#[test]
fn what_the_driver_has_not_carried_out_is_not_confirmed() {
    let mut net = joined(92, 2);
    net.slow(1, true);
    net.publish(0, 1, None);
    net.run_for(Duration::from_millis(500));
    assert!(net.peer(1).node.waiting_outputs() > 0 && !net.peer(1).has_all(origin(&net, 0), 1));
    assert!(!net.peer(0).node.spread.window.head_confirmed());
    net.slow(1, false);
    net.run_while("confirmed", SECOND, |net| net.peer(0).node.spread.window.head_confirmed());
}

#[test]
fn a_flush_that_a_full_table_forces_is_carried_out_before_its_stream_is_confirmed() {
    let mut net = joined(98, 2);
    let writer = origin(&net, 1);
    net.cut(&[0], &[1], true);
    net.publish(1, 1, None);
    net.cut(&[0], &[1], false);
    net.slow(0, true);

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
    net.slow(0, false);
    let lost = StreamRange { origin: writer, lo: Seq(1), hi: Seq(1) };
    assert!(net.peer(0).flushes.contains(&FlushReason::Gone(lost)));
    net.run_while("confirmed", SECOND, confirmed);
}

#[test]
fn an_only_receiver_that_applies_nothing_holds_up_its_writer_once() {
    let mut net = joined(93, 2);
    net.slow(1, true);
    let mut waited = Duration::ZERO;
    for round in 0..4_000 {
        if net.gather(0, round * 500, (round + 1) * 500) < 500 {
            waited += Duration::from_millis(1);
        }
        net.settle(0);
        net.run_for(Duration::from_millis(1));
    }
    assert!(
        waited > Duration::from_millis(500) && waited < Duration::from_millis(1_100),
        "{waited:?}"
    );
    assert_eq!(net.peer(0).node.live_members(), 1, "the receiver stays live");
}
