//! The traffic that departed members cause.

use std::time::Duration;

use super::mesh::{Mesh, ProcessState, secs};
use crate::member::{MemberEvent, Membership};

/// Runs `count` peers, one after the other, that join through the first peer and end after 20 ms.
fn churn(mesh: &mut Mesh, count: usize, is_graceful: bool) {
    for number in 0..count {
        let pod = mesh.start(&format!("pod-{number}"), 2_000 + number, 100);
        mesh.seed(pod, 1_000);
        mesh.run(Duration::from_millis(20));
        if is_graceful {
            mesh.with(pod, Membership::leave);
        }
        mesh.peers[pod].state = ProcessState::Dead;
        mesh.run(Duration::from_millis(2));
        mesh.peers.pop();
    }
}

/// Adds a peer, and returns the bytes that each peer sends on average in the next 30 seconds.
fn join_bytes(mesh: &mut Mesh) -> u64 {
    let joiner = mesh.start("joiner", 1_999, 100);
    mesh.seed(joiner, 1_000);
    let bytes = 30 * mesh.bytes_per_second(secs(30));
    mesh.assert_converged();
    bytes
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn departed_members_cause_little_join_traffic_and_no_idle_traffic() {
    for (peers, departures) in [(1, 5_000), (3, 1_000)] {
        let [mut fresh, mut aged] = [(); 2].map(|()| Mesh::joined(peers, 1));
        churn(&mut aged, departures, true);
        let join = [&mut fresh, &mut aged].map(join_bytes);
        aged.undeliverable = 0;
        let idle = [&mut fresh, &mut aged].map(|mesh| mesh.bytes_per_second(secs(300)));
        println!("{peers} peers, fresh and aged: join {join:?} bytes, idle {idle:?} bytes/s");
        assert!(join[1] < join[0] + 25_000 && idle[1] <= idle[0] * 11 / 10);
        assert_eq!(aged.undeliverable, 0);
        let mut events = aged.peers.iter().flat_map(|peer| &peer.events);
        assert!(!events.any(|(_, event)| matches!(event, MemberEvent::Down(_))));
    }
}

#[test]
fn members_that_crashed_long_ago_are_retried_once_a_second_in_total() {
    let mut mesh = Mesh::joined(2, 1);
    churn(&mut mesh, 200, false);
    mesh.run(secs(900));
    mesh.undeliverable = 0;
    mesh.run(secs(600));
    assert!((300..700).contains(&(mesh.undeliverable / 2)), "{}", mesh.undeliverable);
}

#[test]
fn peer_that_missed_a_departure_does_not_take_it_for_a_crash() {
    let mut mesh = Mesh::joined(3, 1);
    let leaver = mesh.peers[2].machine.identity().clone();
    mesh.with(2, Membership::leave);
    mesh.run(secs(10));
    let joiner = mesh.start("joiner", 1_999, 100);
    mesh.seed(joiner, 1_000);
    mesh.with(joiner, |machine, now| machine.learn(now, [leaver.clone()]));
    mesh.run(secs(10));
    let last = mesh.peers[joiner].events.pop().map(|(_, event)| event);
    assert_eq!(last, Some(MemberEvent::Left(leaver)));
}
