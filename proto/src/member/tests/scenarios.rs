//! Membership scenarios in a simulated mesh: joins, failures, restarts, partitions and leaves.

use std::time::Duration;

use super::mesh::{Life, Mesh, secs};
use crate::id::Boot;
use crate::member::{MemberEvent, MemberState, Membership};

#[test]
fn the_machine_can_move_to_the_thread_that_runs_it() {
    fn is_send<T: Send>() {}
    is_send::<Membership>();
}

#[test]
fn five_peers_join_by_one_seed_within_two_seconds() {
    let mut mesh = Mesh::new(1);
    for i in 0..5 {
        let peer = mesh.start(&format!("web-{i}"), 1_000 + i, 100);
        mesh.seed(peer, 1_000);
    }
    let took = mesh.run_until(secs(2), Mesh::agreed).expect("peers should join");
    println!("5 peers agreed after {took:?}");
    mesh.run(secs(60));
    for peer in 0..5 {
        let events: Vec<_> = mesh.peers[peer].events.iter().map(|(_, event)| event).collect();
        assert_eq!(events.len(), 4, "{events:?}");
        assert!(events.iter().all(|event| matches!(event, MemberEvent::Up(_))), "{events:?}");
    }
    let members: Vec<_> = mesh.peers[3].machine.members().collect();
    assert_eq!(members.len(), 5);
    assert!(members.iter().all(|(_, state)| *state == MemberState::Alive));
    assert!(members.is_sorted_by_key(|(identity, _)| &identity.name));
}

#[test]
fn a_mesh_forms_when_the_seed_starts_last() {
    let mut mesh = Mesh::new(2);
    for i in 1..4 {
        let peer = mesh.start(&format!("web-{i}"), 1_000 + i, 100);
        mesh.seed(peer, 1_000);
    }
    mesh.run(secs(120));
    mesh.start("web-0", 1_000, 100);
    mesh.run_until(secs(20), Mesh::agreed).expect("seeds should be retried indefinitely");
}

#[test]
fn a_crash_is_seen_by_all_in_under_five_seconds() {
    let mut slowest = Duration::ZERO;
    for seed in 0..60 {
        let mut mesh = Mesh::joined(5, seed);
        mesh.run(Duration::from_millis(137 * seed));
        mesh.peers[2].life = Life::Dead;
        slowest =
            slowest.max(mesh.run_until(secs(10), Mesh::agreed).expect("crash should be detected"));
        for peer in [0, 1, 3, 4] {
            let downs = mesh.peers[peer].events.iter();
            let downs = downs.filter(|(_, event)| matches!(event, MemberEvent::Down(_)));
            assert_eq!(downs.count(), 1, "crash must be reported exactly once");
        }
    }
    println!("slowest of 60 detections: {slowest:?}");
    assert!(slowest < secs(5), "{slowest:?}");
}

#[test]
fn a_quick_restart_is_a_rename_and_leaves_no_stale_member() {
    let mut mesh = Mesh::joined(5, 3);
    mesh.peers[2].life = Life::Dead;
    mesh.run(Duration::from_millis(300));
    let restarted = mesh.now;
    let again = mesh.start("web-2", 2_002, 101);
    mesh.seed(again, 1_000);
    mesh.run_until(secs(3), Mesh::agreed).expect("peer should rejoin at its new address");
    mesh.run(secs(30));
    mesh.assert_agreed();
    for peer in [0, 1, 3, 4] {
        let events = mesh.events_since(peer, restarted);
        let [MemberEvent::Renamed { old, new }] = events[..] else { panic!("{events:?}") };
        assert_eq!((old.boot, new.boot), (Boot(100), Boot(101)));
        assert_eq!(mesh.peers[peer].machine.members().count(), 5);
    }
}

#[test]
fn a_restart_after_the_death_was_noticed_is_renamed_and_up() {
    let mut mesh = Mesh::joined(5, 4);
    mesh.peers[2].life = Life::Dead;
    mesh.run(secs(10));
    let restarted = mesh.now;
    let again = mesh.start("web-2", 1_002, 101);
    mesh.run_until(secs(20), Mesh::agreed).expect("down member should be retried without a seed");
    for peer in [0, 1, 3, 4] {
        let events = mesh.events_since(peer, restarted);
        let [MemberEvent::Renamed { .. }, MemberEvent::Up(up)] = events[..] else {
            panic!("{events:?}")
        };
        assert_eq!(up, mesh.peers[again].machine.identity());
    }
}

#[test]
fn who_alone_survives_a_restart_of_all_others_is_met_again_within_four_seconds() {
    for seed in 0..20 {
        let mut mesh = Mesh::joined(4, 400 + seed);
        // Peer 3 is not a seed and has none. All its probes fail, so its local health soon
        // degrades.
        mesh.with(3, |machine, now| machine.set_seeds(now, Vec::new()));
        let mut others = vec![0, 1, 2];
        for boot in [101, 102, 103] {
            others.iter().for_each(|&peer| mesh.peers[peer].life = Life::Dead);
            others = (0..3).map(|i| mesh.start(&format!("web-{i}"), 1_000 + i, boot)).collect();
            others[1..].iter().for_each(|&peer| mesh.seed(peer, 1_000));
            mesh.run_until(secs(4), Mesh::agreed).expect("survivor should reconnect");
        }
    }
}

#[test]
fn a_stopped_process_that_continues_comes_back_with_a_higher_bump() {
    let mut mesh = Mesh::joined(5, 5);
    mesh.peers[1].life = Life::Stopped;
    mesh.run(secs(20));
    let resumed = mesh.now;
    mesh.resume(1);
    let took = mesh.run_until(secs(10), Mesh::agreed).expect("peer should rejoin");
    println!("back {took:?} after it continued");
    mesh.run(secs(60));
    mesh.assert_agreed();
    let own = mesh.peers[1].machine.identity();
    assert_eq!((own.boot, own.bump), (Boot(100), 1));
    assert_eq!(mesh.events_since(1, resumed), [&MemberEvent::Rejoined { bump: 1 }]);
    for peer in [0, 2, 3, 4] {
        assert_eq!(mesh.events_since(peer, resumed), [&MemberEvent::Up(own.clone())]);
    }
}

#[test]
fn a_split_of_a_minute_heals_without_seeds() {
    for seed in 0..10 {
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
        let took = mesh.run_until(secs(45), Mesh::agreed).expect("partition should heal");
        println!("healed after {took:?}");
        mesh.run(secs(60));
        mesh.assert_agreed();
    }
}

#[test]
fn a_split_into_single_peers_heals_without_seeds() {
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
    let took = mesh.run_until(secs(60), Mesh::agreed).expect("partition should heal");
    println!("healed after {took:?}");
}

#[test]
fn nobody_dies_of_an_hour_of_five_percent_loss() {
    for peers in [5, 20] {
        let mut mesh = Mesh::joined(peers, 8);
        let start = mesh.now;
        mesh.loss_permille = 50;
        mesh.run(secs(3_600));
        for peer in 0..peers {
            let events = mesh.events_since(peer, start);
            assert!(events.is_empty(), "{events:?}");
        }
        mesh.assert_agreed();
    }
}

#[test]
fn a_crash_among_fifty_is_seen_by_all_in_under_five_seconds() {
    let mut slowest = Duration::ZERO;
    for seed in 0..12 {
        let mut mesh = Mesh::joined(50, seed);
        mesh.run(Duration::from_millis(137 * seed));
        mesh.peers[2].life = Life::Dead;
        slowest =
            slowest.max(mesh.run_until(secs(10), Mesh::agreed).expect("crash should be detected"));
    }
    println!("slowest of 12 detections: {slowest:?}");
    assert!(slowest < secs(5), "{slowest:?}");
}

#[test]
fn who_was_cut_off_for_a_second_is_hardly_ever_thrown_out() {
    let mut thrown_out = 0;
    for seed in 0..200 {
        let mut mesh = Mesh::joined(6, seed);
        mesh.run(Duration::from_millis(37 * seed));
        let start = mesh.now;
        mesh.peers[0].group = 1;
        mesh.run(Duration::from_millis(1_200));
        mesh.peers[0].group = 0;
        mesh.run(secs(10));
        thrown_out += usize::from((0..6).any(|peer| !mesh.events_since(peer, start).is_empty()));
    }
    // Out of 200 runs. If suspects are notified only once, while they are unreachable, 175 evict.
    assert!(thrown_out <= 4, "{thrown_out} evictions");
}

#[test]
fn who_came_back_after_a_verdict_is_suspected_afresh() {
    let mut thrown_out = 0;
    for seed in 0..100 {
        let mut mesh = Mesh::joined(6, seed);
        for cut in [secs(8), Duration::from_millis(1_200)] {
            mesh.peers[0].group = 1;
            mesh.run(cut);
            mesh.peers[0].group = 0;
            if cut > secs(2) {
                mesh.run_until(secs(10), Mesh::agreed).expect("peer should rejoin");
                mesh.run(Duration::from_millis(37 * seed));
            }
        }
        let start = mesh.now;
        mesh.run(secs(10));
        thrown_out += usize::from((0..6).any(|peer| !mesh.events_since(peer, start).is_empty()));
    }
    // Out of 100 runs. If old suspicions are reused for the rejoined member, 21 evict.
    assert!(thrown_out <= 2, "{thrown_out} evictions");
}

#[test]
fn a_peer_with_a_bad_link_of_its_own_throws_out_few_of_the_others() {
    let mut verdicts = 0;
    for seed in 0..4 {
        let mut mesh = Mesh::joined(6, seed);
        let start = mesh.now;
        mesh.bad_link = Some((0, 600));
        mesh.run(secs(300));
        let on_others = |event: &&MemberEvent| matches!(event, MemberEvent::Down(down) if down.name.as_str() != "web-0");
        let by = |judge| mesh.events_since(judge, start).into_iter().filter(on_others).count();
        verdicts += (0..6).map(by).sum::<usize>();
    }
    println!("{verdicts} false failures in 20 minutes");
    // Without local health and confirmations, there are 264.
    assert!(verdicts < 80, "{verdicts} false failures in 20 minutes");
}

#[test]
fn two_live_processes_with_one_name_both_report_and_keep_running() {
    let mut mesh = Mesh::joined(4, 9);
    let twin = mesh.start("web-3", 2_003, 200);
    mesh.seed(twin, 1_000);
    let start = mesh.now;
    mesh.run(secs(5));
    for (peer, boot) in [(3, 200), (twin, 100)] {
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
            machine.member(mesh.peers[twin].machine.identity().peer()).expect("known").boot.0,
            200
        );
        let downs = mesh.events_since(peer, start);
        assert!(!downs.iter().any(|event| matches!(event, MemberEvent::Down(_))), "{downs:?}");
    }
    // Once the older process stops, no trace of it remains.
    mesh.peers[3].life = Life::Dead;
    mesh.run_until(secs(45), Mesh::agreed).expect("newer process should remain a member");
}

#[test]
fn a_boot_below_the_remembered_one_is_reported_and_cured() {
    for (port, dies_first) in
        [(1_002, secs(0)), (1_002, secs(10)), (2_002, secs(0)), (2_002, secs(10))]
    {
        let mut mesh = Mesh::joined(4, 10);
        mesh.peers[2].life = Life::Dead;
        mesh.run(dies_first);
        let start = mesh.now;
        let again = mesh.start("web-2", port, 50);
        mesh.seed(again, 1_000);
        let reported = |mesh: &Mesh| {
            mesh.events_since(again, start).contains(&&MemberEvent::BootBehind { seen: Boot(100) })
        };
        mesh.run_until(secs(20), reported).expect("higher generation should be reported");
        let events = mesh.events_since(again, start);
        assert!(
            !events.iter().any(|e| matches!(e, MemberEvent::NameConflict { .. })),
            "{events:?}"
        );
        mesh.with(again, |machine, now| machine.set_boot(now, Boot(101)));
        mesh.run_until(secs(10), Mesh::agreed).expect("new generation should be accepted");
        assert_eq!(mesh.peers[again].machine.identity().boot, Boot(101));
    }
}

#[test]
fn a_leaver_is_seen_to_leave_by_all_within_two_seconds() {
    for (n, loss_permille) in [(5, 0), (5, 50), (50, 0)] {
        let mut mesh = Mesh::joined(n, 11);
        mesh.loss_permille = loss_permille;
        let start = mesh.now;
        mesh.with(1, |machine, now| machine.leave(now));
        mesh.run(Duration::from_millis(500));
        mesh.peers[1].life = Life::Dead;
        assert_eq!(
            mesh.peers[1].machine.poll_timeout(),
            None,
            "no timers may remain after leaving"
        );
        let took = mesh.run_until(secs(2), Mesh::agreed);
        println!("{n} peers: leave converged after another {took:?}");
        took.expect("leave should reach all peers");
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
fn a_leaver_can_come_back_in_a_new_life() {
    let mut mesh = Mesh::joined(3, 12);
    mesh.with(1, |machine, now| machine.leave(now));
    mesh.run(secs(3));
    mesh.peers[1].life = Life::Dead;
    let again = mesh.start("web-1", 1_001, 101);
    mesh.seed(again, 1_000);
    mesh.run_until(secs(3), Mesh::agreed).expect("peer should rejoin");
}

#[test]
fn multicast_finds_everybody_without_seeds() {
    for n in [2_usize, 5, 30] {
        let mut mesh = Mesh::new(13);
        for i in 0..n {
            let peer = mesh.start(&format!("web-{i}"), 1_000 + i, 100);
            mesh.with(peer, |machine, now| machine.set_multicast(now, true));
        }
        let took =
            mesh.run_until(secs(10), Mesh::agreed).expect("peers should discover each other");
        println!("{n} peers found each other after {took:?}");
        mesh.run(secs(30));
        mesh.assert_agreed();
        let bytes = mesh.bytes_per_second(secs(60));
        println!("{n} peers with multicast: {bytes} bytes/s each");
        assert!(bytes < 1_500);
    }
}

#[test]
fn learning_members_elsewhere_joins_them() {
    let mut mesh = Mesh::joined(3, 14);
    let peer = mesh.start("web-9", 1_009, 100);
    let known: Vec<_> = (0..3).map(|i| mesh.peers[i].machine.identity().clone()).collect();
    mesh.with(peer, |machine, now| machine.learn(now, known));
    mesh.run_until(secs(5), Mesh::agreed).expect("peer should join by probing");
}

#[test]
fn the_long_gone_are_forgotten_but_still_asked() {
    let mut mesh = Mesh::joined(3, 15);
    mesh.peers[2].life = Life::Dead;
    mesh.run(secs(10));
    assert_eq!(mesh.peers[0].machine.members().count(), 3);
    mesh.run(mesh.config.remove_down_after + secs(60));
    assert_eq!(mesh.peers[0].machine.members().count(), 2);
    mesh.start("web-2", 1_002, 101);
    mesh.run_until(secs(45), Mesh::agreed).expect("down member should be retried indefinitely");
}

#[test]
fn one_seed_gives_one_transcript() {
    let run = |seed| {
        let mut mesh = Mesh::joined(5, seed);
        mesh.loss_permille = 100;
        mesh.peers[1].life = Life::Stopped;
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
fn an_idle_mesh_is_quiet() {
    for (n, ceiling) in [(5, 900), (50, 1_000)] {
        let mut mesh = Mesh::joined(n, 18);
        mesh.run(secs(30));
        let bytes = mesh.bytes_per_second(secs(300));
        println!("idle, {n} peers: {bytes} bytes/s each");
        assert!(bytes < ceiling, "{bytes} bytes/s at {n} peers");
    }
}

#[test]
fn churn_ends_in_agreement() {
    for seed in 0..8 {
        let mut mesh = Mesh::joined(8, 100 + seed);
        mesh.loss_permille = 30;
        for round in 0..40_u64 {
            let peer =
                usize::try_from((seed * 7 + round * 3) % 8).expect("peer index fits in usize");
            match (round + seed) % 4 {
                0 if mesh.peers[peer].life == Life::Running => {
                    mesh.peers[peer].life = Life::Stopped;
                }
                1 => mesh.peers[peer].group = u32::from(mesh.peers[peer].group == 0),
                2 => (0..8).for_each(|i| {
                    if mesh.peers[i].life == Life::Stopped {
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
            if mesh.peers[peer].life == Life::Stopped {
                mesh.resume(peer);
            }
        }
        let took = mesh.run_until(secs(60), Mesh::agreed);
        println!("seed {seed}: agreed after {took:?}");
        if took.is_none() {
            mesh.assert_agreed();
        }
    }
}

#[test]
fn two_that_take_each_other_for_down_do_not_say_so_without_end() {
    let mut mesh = Mesh::joined(2, 23);
    for round in 0..2 {
        // The second round follows the first so closely that both peers back off before rejoining.
        let ids = [0, 1].map(|peer| mesh.peers[peer].machine.id.clone());
        for peer in 0..2 {
            let other = foca::Member::down(ids[1 - peer].clone());
            mesh.with(peer, |machine, now| {
                // Cannot fail with this codec.
                let _ = machine.foca.apply_many([other].into_iter(), false, &mut machine.outbox);
                machine.settle(now);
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
            assert!(mesh.agreed(), "both peers must rejoin immediately");
        }
    }
    let before = mesh.peers[0].sent_packets;
    mesh.run(Duration::from_millis(500));
    let sent = mesh.peers[0].sent_packets - before;
    assert!(sent < 10, "{sent} packets in half a second");
    mesh.run_until(secs(60), Mesh::agreed).expect("both peers should rejoin");
}
