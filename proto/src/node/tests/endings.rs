//! Mesh tests of streams whose origins are gone.

use std::time::Duration;

use super::net::{Net, addr, config};
use super::{SECOND, flushes, joined_mesh, origin, publish};
use crate::event::FlushReason;
use crate::id::Origin;
use crate::limits::{AWAY_MAX, ENDED_AFTER};
use crate::stream::{OriginState, StreamView};

fn view(net: &Net, at: usize, origin: Origin) -> Option<StreamView> {
    net.peer(at).node.streams().find(|stream| stream.origin == origin)
}

fn is_untracked_everywhere(net: &Net, origin: Origin) -> bool {
    net.live().all(|at| view(net, at, origin).is_none())
}

/// Returns a mesh in which peer 0 issued 100 records and was then removed by `depart`, and its
/// origin.
fn mesh_with_departed_writer(seed: u64, depart: impl Fn(&mut Net)) -> (Net, Origin) {
    let mut net = joined_mesh(seed, 4);
    publish(&mut net, 0, 100);
    net.wait_until("converged", SECOND, Net::converged);
    let gone = origin(&net, 0);
    depart(&mut net);
    (net, gone)
}

/// The expected state of a stream, and how its origin departs.
type Departure<'a> = (OriginState, &'a dyn Fn(&mut Net));

#[test]
fn sole_survivor_flushes_a_lost_record_and_sooner_once_its_origin_is_forgotten() {
    for (is_forgotten, seconds) in [(false, 125), (true, 35)] {
        let mut net = joined_mesh(46, 2);
        let (gone, name) = (origin(&net, 1), net.peer(1).node.config().name.clone());
        // The beacon fits the link, but the record does not.
        net.links.mtu = 300;
        let key = Vec::from_iter((0..500_u64).map(|n| crate::rng::mix(n).to_le_bytes()[0]));
        net.publish(1, 1, Some(&key));
        net.wait_until("the gap is known", SECOND, |net| {
            view(net, 0, gone).is_some_and(|stream| stream.missing > 0)
        });
        net.kill(1);
        net.run_for(20 * SECOND);
        let now = net.now();
        assert!(!is_forgotten || net.node(0).forget_peer(now, &name) == 1);
        assert_eq!(flushes(&net), 0, "the origin may only be partitioned");
        net.run_for((seconds - 20) * SECOND);
        assert!(net.peer(0).flushed.is_everything(), "{is_forgotten}");
        assert_eq!(net.peer(0).node.applied_of(gone).0, 1);
    }
}

#[test]
fn stream_of_departed_peer_ends_and_is_forgotten() {
    let leave = |net: &mut Net| {
        let now = net.now();
        net.node(0).leave(now);
        net.drive(0);
        net.run_for(3 * SECOND);
        net.kill(0);
    };
    let departures: [Departure<'_>; 3] = [
        (OriginState::Closed, &leave),
        (OriginState::Down, &|net| net.kill(0)),
        (OriginState::Superseded, &|net| {
            net.kill(0);
            net.start(0, config(0, 2), &[addr(1)]);
        }),
    ];
    for (state, depart) in departures {
        let (mut net, gone) = mesh_with_departed_writer(40, depart);
        net.wait_until("origin state updated", 20 * SECOND, |net| {
            (1..4).all(|at| view(net, at, gone).is_some_and(|stream| stream.state == state))
        });
        let ended = net.now;
        net.wait_until("ended", 10 * SECOND, |net| {
            (1..4).any(|at| view(net, at, gone).is_some_and(|stream| stream.ended))
        });
        assert!(net.now >= ended + ENDED_AFTER / 2, "a stream ends only after a quiet period");
        net.wait_until("forgotten", 30 * SECOND, |net| is_untracked_everywhere(net, gone));
        net.run_for(20 * SECOND);
        assert!(is_untracked_everywhere(&net, gone), "the stream stays forgotten");
        for at in 1..4 {
            assert_eq!(net.peer(at).node.stats().streams_forgotten, 1, "at {at}");
        }
        publish(&mut net, 1, 100);
        net.wait_until("converged", SECOND, Net::converged);
        assert_eq!(
            net.live().filter(|&at| at > 0).map(|at| net.peer(at).flushes.len()).sum::<usize>(),
            0
        );
        // A peer that joins now has nothing from that stream. It flushes at most once and pulls
        // nothing.
        net.start(4, config(4, 1), &[addr(1)]);
        net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
        net.run_for(20 * SECOND);
        let joiner = net.peer(4);
        assert!(joiner.flushes.len() <= 1, "{:?}", joiner.flushes);
        assert!(joiner.flushes.iter().all(|reason| *reason == FlushReason::Joined));
        assert_eq!(joiner.node.open_repairs(), 0);
        assert!(is_untracked_everywhere(&net, gone));
    }
}

#[test]
fn partitioned_peer_delays_forgetting_and_catches_up() {
    let mut net = joined_mesh(41, 4);
    net.set_partition(&[3], &[0, 1, 2], true);
    publish(&mut net, 0, 100);
    net.run_for(20 * SECOND);
    let gone = origin(&net, 0);
    net.kill(0);
    net.run_for(60 * SECOND);
    assert!(view(&net, 1, gone).is_some_and(|stream| stream.ended), "kept for peer 3");
    net.set_partition(&[3], &[0, 1, 2], false);
    net.wait_until("peer 3 has caught up", 60 * SECOND, |net| net.peer(3).has_all(gone, 100));
    net.wait_until("forgotten", 60 * SECOND, |net| is_untracked_everywhere(net, gone));
    assert_eq!(flushes(&net), 0);
}

#[test]
fn forgotten_stream_reopens_when_origin_returns() {
    let mut net = joined_mesh(42, 4);
    publish(&mut net, 0, 100);
    net.wait_until("converged", SECOND, Net::converged);
    let away = origin(&net, 0);
    net.set_partition(&[0], &[1, 2, 3], true);
    net.wait_until("forgotten", 60 * SECOND, |net| (1..4).all(|at| view(net, at, away).is_none()));
    publish(&mut net, 0, 50);
    net.set_partition(&[0], &[1, 2, 3], false);
    net.wait_until("members agree", 60 * SECOND, Net::all_agree_on_members);
    net.wait_until("converged", 5 * SECOND, Net::converged);
    for at in 1..4 {
        assert!(net.peer(at).has_all(away, 150));
        assert!(view(&net, at, away).is_some_and(|stream| stream.state == OriginState::Open));
    }
    assert_eq!(flushes(&net), 0);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn partition_of_half_a_day_causes_flush() {
    for (away, flushed) in [(AWAY_MAX / 2, 0), (AWAY_MAX + 60 * SECOND, 1)] {
        let mut net = joined_mesh(43, 2);
        net.set_partition(&[0], &[1], true);
        publish(&mut net, 0, 100 * flushed as u64);
        net.run_for(away);
        net.set_partition(&[0], &[1], false);
        net.wait_until("members agree", 60 * SECOND, Net::all_agree_on_members);
        net.run_for(3 * SECOND);
        for at in 0..2 {
            assert_eq!(net.peer(at).flushes, vec![FlushReason::Away; flushed]);
        }
    }
}

#[test]
fn process_suspended_for_half_a_day_flushes_on_resume() {
    let mut net = joined_mesh(44, 2);
    net.kill(1);
    net.run_for(Duration::from_secs(30));
    net.now += AWAY_MAX;
    net.run_for(SECOND);
    assert_eq!(net.peer(0).flushes, [FlushReason::Away]);
}

#[test]
fn merging_meshes_recover_forgotten_streams() {
    let (mut net, gone) = mesh_with_departed_writer(41, |net| net.kill(0));
    // Form a separate mesh of two peers. Peer 5 joins peer 4 and flushes long before the merge.
    net.start(4, config(4, 1), &[addr(4)]);
    net.run_for(2 * SECOND);
    publish(&mut net, 4, 5_000);
    net.start(5, config(5, 1), &[addr(4)]);
    net.run_for(120 * SECOND);
    assert_eq!(net.peer(5).flushes, [FlushReason::Joined]);
    assert!(is_untracked_everywhere(&net, gone), "the stream is forgotten");
    let now = net.now();
    let seed_addr = net.node(1).config().addr;
    net.node(4).set_seeds(now, vec![seed_addr]);
    net.drive(4);
    net.wait_until("members agree", 60 * SECOND, Net::all_agree_on_members);
    net.run_for(20 * SECOND);
    for at in [4, 5] {
        assert!(net.peer(at).has_all(gone, 100), "at {at}");
        assert_eq!(net.peer(at).node.open_repairs(), 0);
    }
}

#[test]
fn isolated_peer_flushes_once_for_forgotten_stream_on_joining() {
    let leave = |net: &mut Net| {
        let now = net.now();
        net.node(0).leave(now);
        net.drive(0);
        net.run_for(3 * SECOND);
        net.kill(0);
    };
    let restart = |net: &mut Net| {
        net.kill(0);
        net.start(0, config(0, 2), &[addr(1)]);
    };
    let departures: [&dyn Fn(&mut Net); 3] = [&leave, &|net| net.kill(0), &restart];
    for depart in departures {
        let mut net = joined_mesh(45, 4);
        // Peer 4 has no seeds, so it fills its caches in isolation.
        net.start(4, config(4, 1), &[]);
        net.run_for(SECOND);
        publish(&mut net, 0, 100);
        let gone = origin(&net, 0);
        let all_have = |net: &Net| (1..4).all(|at| net.peer(at).has_all(gone, 100));
        net.wait_until("converged", SECOND, all_have);
        depart(&mut net);
        net.wait_until("forgotten", 60 * SECOND, |net| is_untracked_everywhere(net, gone));
        let (now, seed_addr) = (net.now(), net.node(1).config().addr);
        net.node(4).set_seeds(now, vec![seed_addr]);
        net.drive(4);
        net.wait_until("members agree", 60 * SECOND, Net::all_agree_on_members);
        net.wait_until("peer 4 has flushed", 2 * SECOND, |net| net.peer(4).flushed.is_everything());
        net.run_for(20 * SECOND);
        assert_eq!((flushes(&net), net.peer(4).node.applied_of(gone).0), (1, 100));
    }
}
