//! Tests of complete meshes in virtual time.

mod addresses;
mod byzantine;
mod costs;
mod counters;
mod cut_links;
mod duplicate_names;
mod encryption;
mod endings;
mod horizon;
mod key_requests;
mod leave;
mod mtu;
mod net;
mod rejections;
mod repair;
mod retirement;

use std::time::Duration;

use self::net::{Links, Net, addr, config};
use crate::error::DropReason;
use crate::event::{FlushReason, Via};
use crate::id::{ClusterName, KeyHash, Namespace, Origin, PeerName, Seq};
use crate::limits::{KEY_BYTES_MAX, PACKET_BYTES_SAFE, TREE_WAYS};
use crate::member::Identity;
use crate::wire::record::Record;
use crate::wire::section::{Pull, StreamRange};

const SECOND: Duration = Duration::from_secs(1);

fn joined_mesh(seed: u64, n: usize) -> Net {
    let mut net = Net::with_peers(seed, n);
    wait_until_joined(&mut net);
    net.wait_until("all may publish", 5 * SECOND, |net| {
        net.live().all(|index| net.peer(index).node.has_room())
    });
    net
}

fn wait_until_joined(net: &mut Net) {
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    net.wait_until("all have joined", 5 * SECOND, |net| {
        net.live().all(|index| net.peer(index).node.joined())
    });
}

fn drops(net: &Net, index: usize, reason: DropReason) -> u64 {
    net.peer(index).node.stats().drops[reason as usize]
}

/// Publishes `n` records as fast as the send window allows.
fn publish(net: &mut Net, index: usize, n: u64) {
    // Like a driver, publish while the window has capacity and then send.
    let mut record = 0;
    while record < n {
        record += net.publish_range(index, record, n.min(record + 500));
        net.drive(index);
        net.run_for(Duration::from_micros(100));
    }
}

fn origin(net: &Net, index: usize) -> Origin {
    net.peer(index).node.origin()
}

fn flushes(net: &Net) -> usize {
    net.live().map(|index| net.peer(index).flushes.len()).sum()
}

#[test]
fn all_peers_apply_all_records() {
    let mut net = joined_mesh(1, 5);
    for index in 0..5 {
        publish(&mut net, index, 1_000);
    }
    net.wait_until("converged", SECOND, Net::converged);
    for at in 0..5 {
        for from in (0..5).filter(|&from| from != at) {
            assert!(net.peer(at).has_all(origin(&net, from), 1_000), "{from} at {at}");
        }
    }
    assert_eq!(flushes(&net), 0);
}

#[test]
fn idle_peer_sends_first_record_immediately() {
    let mut net = joined_mesh(2, 5);
    net.run_for(SECOND);
    let before = net.now;
    net.publish(0, 1, None);
    net.run_for(Duration::from_micros(151));
    for at in 1..5 {
        assert!(
            net.peer(at).arrived_at[&origin(&net, 0)] > before,
            "arrives within one link delay at {at}"
        );
    }
}

#[test]
fn tail_loss_is_repaired_by_beacon() {
    let mut net = joined_mesh(3, 5);
    net.links.loss_percent = 100;
    net.publish(0, 1, None);
    net.run_for(Duration::from_micros(10));
    net.links.loss_percent = 0;
    net.wait_until("repaired by a beacon", Duration::from_millis(30), |net| {
        (1..5).all(|at| net.peer(at).has_all(origin(net, 0), 1))
    });
}

#[test]
fn records_survive_loss_duplication_and_reordering() {
    for (seed, loss_percent) in [(4, 5), (5, 20), (6, 40)] {
        let mut net = joined_mesh(seed, 5);
        let jitter = Duration::from_millis(2);
        net.links = Links { loss_percent, duplicate_percent: 10, jitter, ..Links::default() };
        for round in 0..50 {
            for index in 0..5 {
                publish(&mut net, index, 20);
            }
            net.run_for(Duration::from_millis(round % 7));
        }
        net.wait_until("converged under loss", 30 * SECOND, |net| {
            (0..5).all(|at| {
                (0..5).filter(|&f| f != at).all(|f| net.peer(at).has_all(origin(net, f), 1_000))
            })
        });
        assert_eq!(flushes(&net), 0, "at {loss_percent} %");
    }
}

#[test]
fn survivors_serve_records_of_dead_origin() {
    let mut net = joined_mesh(7, 5);
    net.set_partition(&[0], &[2, 3, 4], true);
    publish(&mut net, 0, 500);
    net.run_for(Duration::from_millis(2));
    let dead = origin(&net, 0);
    net.kill(0);
    net.wait_until("all survivors have the records", 5 * SECOND, |net| {
        (1..5).all(|at| net.peer(at).has_all(dead, 500))
    });
    assert_eq!(flushes(&net), 0);
}

#[test]
fn restart_with_same_name_and_address_starts_new_stream() {
    let mut net = joined_mesh(8, 5);
    publish(&mut net, 2, 100);
    net.run_for(SECOND);
    let old = origin(&net, 2);
    net.kill(2);
    net.run_for(Duration::from_millis(500));
    net.start(2, config(2, 2), &[addr(0)]);
    net.wait_until("members agree", 20 * SECOND, Net::all_agree_on_members);
    publish(&mut net, 2, 100);
    publish(&mut net, 0, 100);
    net.wait_until("converged", 5 * SECOND, Net::converged);
    let new = origin(&net, 2);
    assert_ne!(old, new);
    for at in [0, 1, 3, 4] {
        assert!(net.peer(at).has_all(old, 100) && net.peer(at).has_all(new, 100));
    }
}

#[test]
fn restart_after_clock_regression_advances_generation() {
    let mut net = Net::new(9);
    for index in 0..3 {
        net.start(index, config(index, 1_000), &[addr(0)]);
    }
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    net.kill(2);
    net.run_for(SECOND);
    net.start(2, config(2, 5), &[addr(0)]);
    net.wait_until("members agree", 30 * SECOND, Net::all_agree_on_members);
    publish(&mut net, 2, 10);
    net.wait_until("converged", 10 * SECOND, Net::converged);
    assert!(origin(&net, 2).boot.0 > 1_000);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn paused_peer_catches_up_without_blocking_others() {
    let mut net = joined_mesh(10, 5);
    net.pause(3, true);
    let from = net.now;
    publish(&mut net, 0, 200_000);
    net.wait_until("running peers have the records", 5 * SECOND, |net| {
        [1, 2, 4].iter().all(|&at| net.peer(at).has_all(origin(net, 0), 200_000))
    });
    net.run_until(from + 20 * SECOND);
    net.pause(3, false);
    net.wait_until("caught up", 5 * SECOND, |net| net.peer(3).has_all(origin(net, 0), 200_000));
    net.wait_until("members agree", 30 * SECOND, Net::all_agree_on_members);
    assert_eq!(flushes(&net), 0);
}

#[test]
fn partition_heals_without_seeds_or_restart() {
    let mut net = joined_mesh(11, 5);
    net.set_partition(&[0, 1], &[2, 3, 4], true);
    for _ in 0..30 {
        for index in 0..5 {
            publish(&mut net, index, 50);
        }
        net.run_for(SECOND);
    }
    net.set_partition(&[0, 1], &[2, 3, 4], false);
    net.wait_until("members agree", 40 * SECOND, Net::all_agree_on_members);
    net.wait_until("caught up", SECOND, Net::converged);
    assert_eq!(flushes(&net), 0);
}

#[test]
fn longest_keys_arrive_intact_under_loss() {
    let mut net = joined_mesh(12, 3);
    net.links.loss_percent = 20;
    let keys: Vec<Vec<u8>> = [KEY_BYTES_MAX, 1_000, 5_000, 10]
        .iter()
        .enumerate()
        .map(|(n, &len)| {
            (0..len).map(|i| u8::try_from((i * 31 + i / 251 * 17 + n) % 251).unwrap()).collect()
        })
        .collect();
    for key in &keys {
        assert!(net.publish(0, 0, Some(key)));
    }
    net.wait_until("keys arrived", 20 * SECOND, |net| {
        (1..3).all(|at| keys.iter().all(|key| net.peer(at).keys.contains(key)))
    });
}

#[test]
fn joiner_skips_history_and_receives_later_records() {
    let mut net = joined_mesh(13, 4);
    publish(&mut net, 0, 50_000);
    net.run_for(SECOND);
    net.start(4, config(4, 1), &[addr(1)]);
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    net.wait_until("joined", 5 * SECOND, |net| net.peer(4).node.joined());
    publish(&mut net, 0, 1_000);
    net.wait_until("converged", SECOND, Net::converged);
    assert_eq!(net.peer(4).flushes, [FlushReason::Joined], "joining flushes the caches");
    let applied = net.peer(4).applied[&origin(&net, 0)].count();
    assert!(
        (1_000..3_000).contains(&applied),
        "history should be skipped, but {applied} records were applied"
    );
}

#[test]
fn packet_size_follows_path_mtu() {
    let mut net = Net::new(15);
    net.links.mtu = 1_200;
    for index in 0..3 {
        net.start(index, config(index, 1), &[addr(0)]);
    }
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    publish(&mut net, 0, 10_000);
    net.wait_until("converged", 5 * SECOND, Net::converged);
    assert_eq!(net.peer(0).node.packet_bytes(), 1_200);
    net.links.mtu = 1_472;
    let mut wide = joined_mesh(16, 3);
    wide.run_for(SECOND);
    assert_eq!(wide.peer(0).node.packet_bytes(), 1_472);
}

#[test]
fn multicast_is_used_when_confirmed_and_falls_back_to_unicast() {
    let mut net = Net::new(17);
    net.multicast_works = true;
    for index in 0..5 {
        let mut config = config(index, 1);
        config.multicast = true;
        net.start(index, config, &[]);
    }
    net.wait_until("discovery without seeds", 10 * SECOND, Net::all_agree_on_members);
    net.run_for(10 * SECOND);
    assert_eq!(net.peer(0).node.multicast_receivers(net.now()), 4);
    let before = net.sent_by[0];
    publish(&mut net, 0, 10_000);
    net.wait_until("converged", SECOND, Net::converged);
    let sent = net.sent_by[0] - before;
    assert!(sent < 150, "{sent} packets for 10,000 records to four receivers");
    // Unicast would take four packets per batch; some packets here are control traffic.
    let batches = net.peer(0).node.stats().batches_issued;
    assert!(sent < 2 * batches, "{sent} packets for {batches} batches");
    net.multicast_works = false;
    publish(&mut net, 0, 100);
    net.wait_until("repaired before the failure is detected", 5 * SECOND, Net::converged);
    net.run_for(40 * SECOND);
    assert_eq!(
        net.peer(0).node.multicast_receivers(net.now()),
        0,
        "multicast confirmations expire"
    );
    publish(&mut net, 0, 100);
    net.wait_until("converged by unicast", SECOND, Net::converged);
}

#[test]
fn foreign_and_malformed_packets_are_counted_and_ignored() {
    let mut net = joined_mesh(18, 3);
    let positions = net.peer(0).node.positions();
    let drops = |net: &Net, reason: DropReason| net.peer(0).node.stats().drops[reason as usize];
    let mut foreign = config(7, 1);
    foreign.cluster = ClusterName::new("another").unwrap();
    net.start(7, foreign, &[addr(0)]);
    net.run_for(5 * SECOND);
    assert!(drops(&net, DropReason::ForeignCluster) > 0);
    assert_eq!(net.peer(0).node.foreign_cluster(net.now()), Some(addr(7)));
    net.kill(7);
    net.inject(0, addr(9), b"hello?");
    net.inject(0, addr(9), b"W");
    net.inject(0, addr(9), &[0x57; 2_000]);
    net.inject(0, addr(9), &[0x57, 9, 9, 0, 0, 0, 0, 0]);
    assert_eq!(net.peer(0).node.other_version(net.now()), Some(addr(9)));
    net.inject(0, addr(8), &[0x57, 1, 1, 0, 0, 0, 0, 0]);
    for reason in [
        DropReason::NotWeft,
        DropReason::Truncated,
        DropReason::Oversized,
        DropReason::FutureVersion,
        DropReason::PastVersion,
    ] {
        assert_eq!(drops(&net, reason), 1, "{reason}");
    }
    assert_eq!(net.peer(0).node.positions(), positions);
    assert!(net.node(0).live_members() == 2);
}

#[test]
fn pull_response_is_bounded() {
    let mut net = joined_mesh(26, 2);
    publish(&mut net, 0, 100_000);
    net.wait_until("converged", 5 * SECOND, Net::converged);
    let (lo, hi) = (Seq(1), Seq(100_000));
    let ranges = vec![StreamRange { origin: origin(&net, 0), lo, hi }];
    let before = net.peer(0).node.stats().batches_repaired;
    let pull = Pull { nonce: 1, budget: u32::MAX, small: false, ranges };
    net.node(1).control.pull(addr(0), &pull);
    net.drive(1);
    net.run_for(SECOND);
    let answered = net.peer(0).node.stats().batches_repaired - before;
    assert!((1..200).contains(&answered), "{answered} batches");
}

#[test]
fn corrupted_packets_are_rejected_without_panic() {
    let mut net = joined_mesh(19, 2);
    let mut rng = crate::rng::Rng::new(1);
    let users = Namespace::new("users").unwrap();
    for round in 0..2_000 {
        let now = net.now();
        let text = (round % 3 == 0).then_some(b"some key".as_slice());
        net.node(0).publish(now, &Record { text, ..Record::key(&users, KeyHash(round)) });
        let mut packet = Vec::new();
        while net.node(0).poll_transmit(now, &mut packet).is_some() {
            let bit = rng.below(packet.len() * 8);
            packet[bit / 8] ^= 1 << (bit % 8);
            net.node(1).handle_datagram(now, addr(0), Via::Unicast, &packet);
        }
    }
    assert_eq!(net.node(1).stats().records_applied, 0);
    assert!(net.node(1).stats().drops[DropReason::BadTag as usize] > 1_000);
}

#[test]
fn adjacent_wire_versions_interoperate() {
    let mut net = Net::new(20);
    for index in 0..4 {
        let mut config = config(index, 1);
        config.wire_version += u8::from(index % 2 == 1);
        net.start(index, config, &[addr(0)]);
    }
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    for index in 0..4 {
        publish(&mut net, index, 1_000);
    }
    net.wait_until("converged", SECOND, Net::converged);
}

#[test]
fn leave_delivers_records_and_notifies_members() {
    let mut net = joined_mesh(21, 3);
    net.publish(0, 1, None);
    let now = net.now();
    net.node(0).leave(now);
    net.drive(0);
    net.wait_until("the departure is seen", 2 * SECOND, |net| {
        (1..3).all(|at| net.peer(at).node.live_members() == 1)
    });
    assert!((1..3).all(|at| net.peer(at).has_all(origin(&net, 0), 1)));
}

#[test]
fn same_seed_produces_same_packets() {
    let run = |seed| {
        let mut net = joined_mesh(seed, 5);
        net.links.loss_percent = 10;
        for index in 0..5 {
            publish(&mut net, index, 500);
        }
        net.run_for(20 * SECOND);
        (net.transcript, net.packets)
    };
    assert_eq!(run(22), run(22));
    assert_ne!(run(22), run(23));
}

/// Returns a mesh whose members start out knowing all but `unknown_percent` of each other.
fn big_mesh(n: usize, unknown_percent: usize) -> Net {
    let mut net = Net::new(25);
    let mut rng = crate::rng::Rng::new(5);
    let identities: Vec<Identity> = (0..n)
        .map(|index| {
            let config = config(index, 1);
            Identity {
                name: config.name,
                addr: config.addr,
                boot: config.boot,
                bump: 0,
                region: config.region,
                zone: config.zone,
            }
        })
        .collect();
    for index in 0..n {
        let mut config = config(index, 1);
        // Disable MTU probing: a million paths would dominate the test's run time.
        config.packet_bytes_max = PACKET_BYTES_SAFE;
        net.start(index, config, &[]);
        let known: Vec<Identity> = identities
            .iter()
            .enumerate()
            .filter(|&(other, _)| other != index && rng.below(100) >= unknown_percent)
            .map(|(_, identity)| identity.clone())
            .collect();
        let now = net.now();
        net.node(index).learn_members(now, known);
        net.drive(index);
    }
    net
}

fn assert_tree_delivers(n: usize) {
    let mut net = big_mesh(n, 2);
    net.run_for(Duration::from_millis(600));
    net.links.loss_percent = 1;
    net.force_publish(0, 1);
    net.run_for(Duration::from_millis(2));
    let reached = (1..n).filter(|&at| net.peer(at).has_all(origin(&net, 0), 1)).count();
    assert!(reached * 1_000 >= (n - 1) * 990, "{reached} of {n} reached without repair");
    let sent: Vec<u64> = (0..n).map(|at| net.peer(at).node.stats().batch_packets).collect();
    let sent_max = *sent.iter().max().unwrap();
    assert!(sent_max <= 2 * TREE_WAYS as u64, "one peer sent {sent_max} packets");
    let total: u64 = sent.iter().sum();
    assert!(total < 5 * n as u64 / 2, "{total} packets");
    net.wait_until("all peers have the record", 10 * SECOND, |net| {
        (1..n).all(|at| net.peer(at).has_all(origin(net, 0), 1))
    });
}

#[test]
fn relay_tree_reaches_200_peers_with_inconsistent_views() {
    assert_tree_delivers(200);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn relay_tree_reaches_1000_peers_with_inconsistent_views() {
    assert_tree_delivers(1_000);
}
