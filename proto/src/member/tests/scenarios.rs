//! Membership scenarios in a simulated mesh: joins, failures, restarts, partitions and leaves.

use std::time::Duration;

use weft_test_support::seeds::{long_sweep, sweep};

use super::mesh::{Mesh, ProcessState, secs};
use crate::id::Boot;
use crate::member::{MemberEvent, MemberState, Membership};

#[test]
fn membership_is_send() {
    fn is_send<T: Send>() {}
    is_send::<Membership>();
}

#[test]
fn join_through_one_seed_converges_within_two_seconds() {
    let mut mesh = Mesh::new(1);
    for i in 0..5 {
        let peer = mesh.start(&format!("web-{i}"), 1_000 + i, 100);
        mesh.seed(peer, 1_000);
    }
    let elapsed = mesh.run_until(secs(2), Mesh::converged).expect("peers should join");
    println!("5 peers agreed after {elapsed:?}");
    mesh.run(secs(60));
    for peer in &mesh.peers {
        let events: Vec<_> = peer.events.iter().map(|(_, event)| event).collect();
        assert_eq!(events.len(), 4, "{events:?}");
        assert!(events.iter().all(|event| matches!(event, MemberEvent::Up(_))), "{events:?}");
    }
    let members: Vec<_> = mesh.peers[3].machine.members().collect();
    assert_eq!(members.len(), 5);
    assert!(members.iter().all(|(_, state)| *state == MemberState::Alive));
    assert!(members.is_sorted_by_key(|(identity, _)| &identity.name));
}

#[test]
fn join_succeeds_when_seed_starts_last() {
    let mut mesh = Mesh::new(2);
    for i in 1..4 {
        let peer = mesh.start(&format!("web-{i}"), 1_000 + i, 100);
        mesh.seed(peer, 1_000);
    }
    mesh.run(secs(120));
    mesh.start("web-0", 1_000, 100);
    mesh.run_until(secs(20), Mesh::converged).expect("seeds should be retried indefinitely");
}

#[test]
fn crash_is_detected_by_all_within_five_seconds() {
    let mut slowest = Duration::ZERO;
    for seed in sweep(0..60) {
        let mut mesh = Mesh::joined(5, seed);
        mesh.run(Duration::from_millis(137 * (seed % 60)));
        mesh.peers[2].state = ProcessState::Dead;
        slowest = slowest
            .max(mesh.run_until(secs(10), Mesh::converged).expect("crash should be detected"));
        for peer in [0, 1, 3, 4] {
            let downs = mesh.peers[peer].events.iter();
            let downs = downs.filter(|(_, event)| matches!(event, MemberEvent::Down(_)));
            assert_eq!(downs.count(), 1, "crash must be reported exactly once");
        }
    }
    println!("slowest detection: {slowest:?}");
    assert!(slowest < secs(5), "{slowest:?}");
}

#[test]
fn quick_restart_is_reported_as_rename_without_stale_member() {
    let mut mesh = Mesh::joined(5, 3);
    mesh.peers[2].state = ProcessState::Dead;
    mesh.run(Duration::from_millis(300));
    let restarted = mesh.now;
    let new_process = mesh.start("web-2", 2_002, 101);
    mesh.seed(new_process, 1_000);
    mesh.run_until(secs(3), Mesh::converged).expect("peer should rejoin at its new address");
    mesh.run(secs(30));
    mesh.assert_converged();
    for peer in [0, 1, 3, 4] {
        let events = mesh.events_since(peer, restarted);
        let [MemberEvent::Renamed { old, new }] = events[..] else { panic!("{events:?}") };
        assert_eq!((old.boot, new.boot), (Boot(100), Boot(101)));
        assert_eq!(mesh.peers[peer].machine.members().count(), 5);
    }
}

#[test]
fn restart_after_detected_crash_is_reported_as_rename_and_up() {
    let mut mesh = Mesh::joined(5, 4);
    mesh.peers[2].state = ProcessState::Dead;
    mesh.run(secs(10));
    let restarted = mesh.now;
    let new_process = mesh.start("web-2", 1_002, 101);
    mesh.run_until(secs(20), Mesh::converged)
        .expect("down member should be retried without a seed");
    for peer in [0, 1, 3, 4] {
        let events = mesh.events_since(peer, restarted);
        let [MemberEvent::Renamed { .. }, MemberEvent::Up(up)] = events[..] else {
            panic!("{events:?}")
        };
        assert_eq!(up, mesh.peers[new_process].machine.identity());
    }
}

#[test]
fn sole_survivor_of_restart_reconnects_within_four_seconds() {
    for seed in sweep(0..20) {
        let mut mesh = Mesh::joined(4, 400 + seed);
        // Peer 3 is not a seed and has none. All its probes fail, so its local health soon
        // degrades.
        mesh.with(3, |machine, now| machine.set_seeds(now, Vec::new()));
        let mut others = vec![0, 1, 2];
        for boot in [101, 102, 103] {
            others.iter().for_each(|&peer| mesh.peers[peer].state = ProcessState::Dead);
            others = (0..3).map(|i| mesh.start(&format!("web-{i}"), 1_000 + i, boot)).collect();
            others[1..].iter().for_each(|&peer| mesh.seed(peer, 1_000));
            mesh.run_until(secs(4), Mesh::converged).expect("survivor should reconnect");
        }
    }
}

#[test]
fn paused_process_rejoins_with_higher_rejoin_count() {
    let mut mesh = Mesh::joined(5, 5);
    mesh.peers[1].state = ProcessState::Paused;
    mesh.run(secs(20));
    let resumed = mesh.now;
    mesh.resume(1);
    let elapsed = mesh.run_until(secs(10), Mesh::converged).expect("peer should rejoin");
    println!("back {elapsed:?} after it continued");
    mesh.run(secs(60));
    mesh.assert_converged();
    let identity = mesh.peers[1].machine.identity();
    assert_eq!((identity.boot, identity.bump), (Boot(100), 1));
    assert_eq!(mesh.events_since(1, resumed), [&MemberEvent::Rejoined { bump: 1 }]);
    for peer in [0, 2, 3, 4] {
        assert_eq!(mesh.events_since(peer, resumed), [&MemberEvent::Up(identity.clone())]);
    }
}

#[test]
fn partition_of_one_minute_heals_without_seeds() {
    for seed in sweep(0..10) {
        let mut mesh = Mesh::joined(5, 60 + seed);
        for peer in 0..5 {
            mesh.with(peer, |machine, now| machine.set_seeds(now, Vec::new()));
            mesh.peers[peer].group = u32::from(peer < 2);
        }
        mesh.run(secs(60));
        assert!(
            mesh.peers
                .iter()
                .enumerate()
                .all(|(i, peer)| { peer.machine.live_len() == if i < 2 { 1 } else { 2 } })
        );
        for peer in &mut mesh.peers {
            peer.group = 0;
        }
        let elapsed = mesh.run_until(secs(45), Mesh::converged).expect("partition should heal");
        println!("healed after {elapsed:?}");
        mesh.run(secs(60));
        mesh.assert_converged();
    }
}

#[test]
fn partition_into_single_peers_heals_without_seeds() {
    let mut mesh = Mesh::joined(5, 7);
    for peer in 0..5 {
        mesh.with(peer, |machine, now| machine.set_seeds(now, Vec::new()));
        mesh.peers[peer].group = u32::try_from(peer).expect("peer index fits in u32");
    }
    mesh.run(secs(600));
    assert!(mesh.peers.iter().all(|peer| peer.machine.live_len() == 0));
    for peer in &mut mesh.peers {
        peer.group = 0;
    }
    let elapsed = mesh.run_until(secs(60), Mesh::converged).expect("partition should heal");
    println!("healed after {elapsed:?}");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn five_percent_loss_causes_no_false_failures_in_an_hour() {
    for peers in [5, 20] {
        let mut mesh = Mesh::joined(peers, 8);
        let start = mesh.now;
        mesh.loss_permille = 50;
        mesh.run(secs(3_600));
        for peer in 0..peers {
            let events = mesh.events_since(peer, start);
            assert!(events.is_empty(), "{events:?}");
        }
        mesh.assert_converged();
    }
}

#[test]
fn crash_among_fifty_peers_is_detected_within_five_seconds() {
    let mut slowest = Duration::ZERO;
    for seed in long_sweep(0..2, 0..12) {
        let mut mesh = Mesh::joined(50, seed);
        mesh.run(Duration::from_millis(137 * (seed % 60)));
        mesh.peers[2].state = ProcessState::Dead;
        slowest = slowest
            .max(mesh.run_until(secs(10), Mesh::converged).expect("crash should be detected"));
    }
    println!("slowest detection: {slowest:?}");
    assert!(slowest < secs(5), "{slowest:?}");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn brief_isolation_rarely_causes_eviction() {
    let mut evictions = 0;
    for seed in 0..200 {
        let mut mesh = Mesh::joined(6, seed);
        mesh.run(Duration::from_millis(37 * seed));
        let start = mesh.now;
        mesh.peers[0].group = 1;
        mesh.run(Duration::from_millis(1_200));
        mesh.peers[0].group = 0;
        mesh.run(secs(10));
        evictions += usize::from((0..6).any(|peer| !mesh.events_since(peer, start).is_empty()));
    }
    // Out of 200 runs. If suspects are notified only once, while they are unreachable, 175 evict.
    assert!(evictions <= 4, "{evictions} evictions");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn rejoined_member_does_not_inherit_old_suspicion() {
    let mut evictions = 0;
    for seed in 0..100 {
        let mut mesh = Mesh::joined(6, seed);
        for outage in [secs(8), Duration::from_millis(1_200)] {
            mesh.peers[0].group = 1;
            mesh.run(outage);
            mesh.peers[0].group = 0;
            if outage > secs(2) {
                mesh.run_until(secs(10), Mesh::converged).expect("peer should rejoin");
                mesh.run(Duration::from_millis(37 * seed));
            }
        }
        let start = mesh.now;
        mesh.run(secs(10));
        evictions += usize::from((0..6).any(|peer| !mesh.events_since(peer, start).is_empty()));
    }
    // Out of 100 runs. If old suspicions are reused for the rejoined member, 21 evict.
    assert!(evictions <= 2, "{evictions} evictions");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn peer_with_lossy_link_causes_few_false_failures() {
    let mut false_failures = 0;
    for seed in 0..4 {
        let mut mesh = Mesh::joined(6, seed);
        let start = mesh.now;
        mesh.bad_link = Some((0, 600));
        mesh.run(secs(300));
        let is_false_failure = |event: &&MemberEvent| matches!(event, MemberEvent::Down(down) if down.name.as_str() != "web-0");
        let count_for = |observer| {
            mesh.events_since(observer, start).into_iter().filter(is_false_failure).count()
        };
        false_failures += (0..6).map(count_for).sum::<usize>();
    }
    println!("{false_failures} false failures in 20 minutes");
    // Without local health and confirmations, there are 264.
    assert!(false_failures < 80, "{false_failures} false failures in 20 minutes");
}

#[test]
fn name_conflict_is_reported_by_both_processes_without_disruption() {
    let mut mesh = Mesh::joined(4, 9);
    let duplicate = mesh.start("web-3", 2_003, 200);
    mesh.seed(duplicate, 1_000);
    let start = mesh.now;
    mesh.run(secs(5));
    for (peer, boot) in [(3, 200), (duplicate, 100)] {
        let events = mesh.events_since(peer, start);
        let conflicts: Vec<_> = events
            .iter()
            .filter_map(|event| match event {
                MemberEvent::NameConflict { other } => Some(other.boot),
                _ => None,
            })
            .collect();
        assert_eq!(conflicts, [Boot(boot)], "peer {peer}: {events:?}");
        assert!(!events.iter().any(|event| matches!(event, MemberEvent::BootBehind { .. })));
    }
    let before: u64 = mesh.peers.iter().map(|peer| peer.sent_packets).sum();
    mesh.run(secs(60));
    let packets = mesh.peers.iter().map(|peer| peer.sent_packets).sum::<u64>() - before;
    assert!(packets / 60 / 5 < 20, "packet storm: {packets} packets in a minute");
    // The other peers associate the name with the newer process, and declare no member down.
    for peer in 0..3 {
        let machine = &mesh.peers[peer].machine;
        assert_eq!(
            machine.member(mesh.peers[duplicate].machine.identity().peer()).expect("known").boot.0,
            200
        );
        let downs = mesh.events_since(peer, start);
        assert!(!downs.iter().any(|event| matches!(event, MemberEvent::Down(_))), "{downs:?}");
    }
    // Once the older process stops, no trace of it remains.
    mesh.peers[3].state = ProcessState::Dead;
    mesh.run_until(secs(45), Mesh::converged).expect("newer process should remain a member");
}

#[test]
fn outdated_generation_is_reported_and_can_be_raised() {
    for (port, downtime) in
        [(1_002, secs(0)), (1_002, secs(10)), (2_002, secs(0)), (2_002, secs(10))]
    {
        let mut mesh = Mesh::joined(4, 10);
        mesh.peers[2].state = ProcessState::Dead;
        mesh.run(downtime);
        let start = mesh.now;
        let new_process = mesh.start("web-2", port, 50);
        mesh.seed(new_process, 1_000);
        let reported = |mesh: &Mesh| {
            mesh.events_since(new_process, start)
                .contains(&&MemberEvent::BootBehind { seen: Boot(100) })
        };
        mesh.run_until(secs(20), reported).expect("higher generation should be reported");
        let events = mesh.events_since(new_process, start);
        assert!(
            !events.iter().any(|e| matches!(e, MemberEvent::NameConflict { .. })),
            "{events:?}"
        );
        mesh.with(new_process, |machine, now| machine.set_boot(now, Boot(101)));
        mesh.run_until(secs(10), Mesh::converged).expect("new generation should be accepted");
        assert_eq!(mesh.peers[new_process].machine.identity().boot, Boot(101));
    }
}

#[test]
fn graceful_leave_is_seen_by_all_within_two_seconds() {
    for (n, loss_permille) in [(5, 0), (5, 50), (50, 0)] {
        let mut mesh = Mesh::joined(n, 11);
        mesh.loss_permille = loss_permille;
        let start = mesh.now;
        mesh.with(1, |machine, now| machine.leave(now));
        mesh.run(Duration::from_millis(500));
        mesh.peers[1].state = ProcessState::Dead;
        assert_eq!(
            mesh.peers[1].machine.poll_timeout(),
            None,
            "no timers may remain after leaving"
        );
        let elapsed = mesh.run_until(secs(2), Mesh::converged);
        println!("{n} peers: leave converged after another {elapsed:?}");
        elapsed.expect("leave should reach all peers");
        mesh.run(secs(30));
        for peer in (0..n).filter(|peer| *peer != 1) {
            let events = mesh.events_since(peer, start);
            let [MemberEvent::Left(left)] = events[..] else { panic!("{events:?}") };
            assert_eq!(left.name.as_str(), "web-1");
            let machine = &mesh.peers[peer].machine;
            let state = machine
                .members()
                .find(|(identity, _)| *identity == left)
                .expect("member should still be listed")
                .1;
            assert_eq!(state, MemberState::Left);
            assert!(!machine.alive(left.peer()));
        }
    }
}

#[test]
fn peer_can_rejoin_with_new_generation_after_leaving() {
    let mut mesh = Mesh::joined(3, 12);
    mesh.with(1, |machine, now| machine.leave(now));
    mesh.run(secs(3));
    mesh.peers[1].state = ProcessState::Dead;
    let new_process = mesh.start("web-1", 1_001, 101);
    mesh.seed(new_process, 1_000);
    mesh.run_until(secs(3), Mesh::converged).expect("peer should rejoin");
}

#[test]
fn multicast_discovers_all_peers_without_seeds() {
    for n in [2_usize, 5, 30] {
        let mut mesh = Mesh::new(13);
        for i in 0..n {
            let peer = mesh.start(&format!("web-{i}"), 1_000 + i, 100);
            mesh.with(peer, |machine, now| machine.set_multicast(now, true));
        }
        let elapsed =
            mesh.run_until(secs(10), Mesh::converged).expect("peers should discover each other");
        println!("{n} peers found each other after {elapsed:?}");
        mesh.run(secs(30));
        mesh.assert_converged();
        let bytes = mesh.bytes_per_second(secs(60));
        println!("{n} peers with multicast: {bytes} bytes/s each");
        assert!(bytes < 1_500);
    }
}

#[test]
fn learned_members_are_joined_by_probing() {
    let mut mesh = Mesh::joined(3, 14);
    let peer = mesh.start("web-9", 1_009, 100);
    let known: Vec<_> = (0..3).map(|i| mesh.peers[i].machine.identity().clone()).collect();
    mesh.with(peer, |machine, now| machine.learn(now, known));
    mesh.run_until(secs(5), Mesh::converged).expect("peer should join by probing");
}

#[test]
fn removed_down_member_is_still_retried() {
    let mut mesh = Mesh::joined(3, 15);
    mesh.peers[2].state = ProcessState::Dead;
    mesh.run(secs(10));
    assert_eq!(mesh.peers[0].machine.members().count(), 3);
    mesh.run(mesh.config.remove_down_after + secs(60));
    assert_eq!(mesh.peers[0].machine.members().count(), 2);
    mesh.start("web-2", 1_002, 101);
    mesh.run_until(secs(45), Mesh::converged).expect("down member should be retried indefinitely");
}

#[test]
fn same_seed_gives_same_transcript() {
    let run = |seed| {
        let mut mesh = Mesh::joined(5, seed);
        mesh.loss_permille = 100;
        mesh.peers[1].state = ProcessState::Paused;
        mesh.run(secs(20));
        mesh.resume(1);
        mesh.peers[2].group = 1;
        mesh.run(secs(30));
        mesh.peers[2].group = 0;
        mesh.run(secs(60));
        mesh.transcript()
    };
    assert_eq!(run(16), run(16));
    assert_ne!(run(16), run(17));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn idle_mesh_stays_within_bandwidth_limit() {
    for (n, ceiling) in [(5, 900), (50, 1_000)] {
        let mut mesh = Mesh::joined(n, 18);
        mesh.run(secs(30));
        let bytes = mesh.bytes_per_second(secs(300));
        println!("idle, {n} peers: {bytes} bytes/s each");
        assert!(bytes < ceiling, "{bytes} bytes/s at {n} peers");
    }
}

#[test]
fn membership_converges_after_churn() {
    for seed in sweep(0..8) {
        let mut mesh = Mesh::joined(8, 100 + seed);
        mesh.loss_permille = 30;
        for round in 0..40_u64 {
            let peer =
                usize::try_from((seed * 7 + round * 3) % 8).expect("peer index fits in usize");
            match (round + seed) % 4 {
                0 if mesh.peers[peer].state == ProcessState::Running => {
                    mesh.peers[peer].state = ProcessState::Paused;
                }
                1 => mesh.peers[peer].group = u32::from(mesh.peers[peer].group == 0),
                2 => (0..8).for_each(|i| {
                    if mesh.peers[i].state == ProcessState::Paused {
                        mesh.resume(i);
                    }
                }),
                _ => {}
            }
            mesh.run(Duration::from_millis(900 + 371 * (round % 5)));
        }
        mesh.loss_permille = 0;
        for peer in 0..8 {
            mesh.peers[peer].group = 0;
            if mesh.peers[peer].state == ProcessState::Paused {
                mesh.resume(peer);
            }
        }
        let elapsed = mesh.run_until(secs(60), Mesh::converged);
        println!("seed {seed}: agreed after {elapsed:?}");
        if elapsed.is_none() {
            mesh.assert_converged();
        }
    }
}

#[test]
fn mutual_down_notifications_do_not_loop() {
    let mut mesh = Mesh::joined(2, 23);
    for round in 0..2 {
        // The second round follows the first so closely that both peers back off before rejoining.
        let ids = [0, 1].map(|peer| mesh.peers[peer].machine.id.clone());
        for peer in 0..2 {
            let other = foca::Member::down(ids[1 - peer].clone());
            mesh.with(peer, |machine, now| {
                // Cannot fail with this codec.
                let _ = machine.foca.apply_many([other].into_iter(), false, &mut machine.outbox);
                machine.drain_outbox(now);
            });
        }
        let header = foca::Header {
            src: ids[1].clone(),
            src_incarnation: 0,
            dst: ids[0].clone(),
            message: foca::Message::TurnUndead,
        };
        let bytes = crate::member::codec::Packet { header, members: Vec::new() }.encode();
        mesh.with(0, |machine, now| machine.handle_packet(now, &bytes))
            .expect("packet is accepted");
        if round == 0 {
            mesh.run(secs(5));
            assert!(mesh.converged(), "both peers must rejoin immediately");
        }
    }
    let before = mesh.peers[0].sent_packets;
    mesh.run(Duration::from_millis(500));
    let sent = mesh.peers[0].sent_packets - before;
    assert!(sent < 10, "{sent} packets in half a second");
    mesh.run_until(secs(60), Mesh::converged).expect("both peers should rejoin");
}
