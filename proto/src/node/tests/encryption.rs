//! Tests of encrypted meshes: confidentiality, replay protection and key rotation.

use std::net::SocketAddr;

use super::*;
use crate::key::{Key, KeyError, KeyId, Keyring};
use crate::node::{KeyRefusal, Node};
use crate::wire::seal::Suite;

fn key(byte: u8) -> Key {
    Key::from_bytes([byte; 32])
}

fn id(byte: u8) -> KeyId {
    key(byte).id()
}

/// Returns a mesh that uses both cipher suites, with packet capture enabled from the start.
fn encrypted_mesh(seed: u64, n: usize) -> Net {
    let mut net = Net::new(seed);
    net.keys = Keyring::new([key(1)]).unwrap();
    net.capture = Some(Vec::new());
    for index in 0..n {
        let mut config = config(index, 1);
        config.suite = [Suite::Aes256Gcm, Suite::ChaCha20Poly1305][index % 2];
        net.start(index, config, &[addr(0)]);
    }
    wait_until_joined(&mut net);
    net
}

/// Returns a snapshot of a peer's applied records, flushes and member list.
fn state(net: &Net, index: usize) -> impl PartialEq + std::fmt::Debug + use<> {
    let peer = net.peer(index);
    let members: Vec<_> = peer.node.members().map(|(i, state)| (i.clone(), state)).collect();
    let heads: Vec<_> = peer.node.streams().map(|s| (s.origin, s.applied, s.head)).collect();
    (peer.node.stats().records_applied, peer.flushes.len(), members, heads)
}

#[test]
fn encrypted_mesh_converges_under_loss_and_restart() {
    let mut net = encrypted_mesh(21, 5);
    net.links = Links { loss_percent: 20, duplicate_percent: 10, ..Links::default() };
    for _ in 0..20 {
        for index in 0..5 {
            publish(&mut net, index, 20);
        }
        net.run_for(Duration::from_millis(3));
    }
    net.wait_until("converged", 30 * SECOND, Net::converged);
    net.links = Links::default();
    net.kill(3);
    net.run_for(SECOND);
    net.start(3, config(3, 2), &[addr(0)]);
    net.wait_until("members agree", 20 * SECOND, Net::all_agree_on_members);
    publish(&mut net, 3, 100);
    net.wait_until("converged again", 10 * SECOND, Net::converged);
    assert!((0..5).filter(|&at| at != 3).all(|at| net.peer(at).has_all(origin(&net, 3), 100)));
    assert!(
        (0..5).any(|index| drops(&net, index, DropReason::Replayed) > 0),
        "duplicates are counted"
    );
}

#[test]
fn copies_that_skip_counters_share_no_nonce_and_stay_members() {
    let counters = |random| {
        let mut net = encrypted_mesh(23, 3);
        net.node(0).skip_counters(random);
        net.capture = Some(Vec::new());
        publish(&mut net, 0, 10);
        net.run_for(5 * SECOND);
        assert!(net.converged() && net.all_agree_on_members());
        let config = net.peer(0).node.config();
        let headers = net.capture.iter().flatten().map(|sent| {
            crate::wire::packet::Header::decode(&sent.2, config.wire_version, config.cluster.tag())
                .unwrap()
                .0
        });
        std::collections::BTreeSet::from_iter(
            headers.filter(|it| it.sender == config.sender).map(|it| it.counter),
        )
    };
    assert!(!counters(0).is_disjoint(&counters(0)));
    assert!(counters(u64::MAX / 3).is_disjoint(&counters(u64::MAX / 5)));
}

#[test]
fn packets_contain_no_plaintext() {
    let mut net = encrypted_mesh(22, 3);
    let hashes: Vec<u64> = (1..200_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
    for &hash in &hashes {
        net.publish(0, hash, None);
        net.publish(1, hash, Some(format!("customer/{hash:016x}/profile").as_bytes()));
    }
    net.wait_until("converged", SECOND, Net::converged);
    let sent = net.capture.take().unwrap();
    let contains =
        |bytes: &[u8]| sent.iter().any(|(_, _, p)| p.windows(bytes.len()).any(|w| w == bytes));
    assert!(sent.len() > 100, "packets were captured");
    for hash in hashes {
        assert!(
            !contains(&hash.to_le_bytes()) && !contains(&hash.to_be_bytes()),
            "the hash {hash:x}"
        );
    }
    for word in ["customer", "profile", "users", "peer-0", "peer-1"] {
        assert!(!contains(word.as_bytes()), "{word}");
    }
    assert!(!contains(&[1; 32]), "the key");
}

#[test]
fn replayed_packets_have_no_effect() {
    let mut net = encrypted_mesh(23, 4);
    publish(&mut net, 0, 500);
    publish(&mut net, 1, 500);
    net.wait_until("converged", SECOND, Net::converged);
    net.kill(3);
    net.wait_until("peer 3 is declared down", 30 * SECOND, Net::all_agree_on_members);
    let captured = net.capture.take().unwrap();
    let before: Vec<_> = (0..3).map(|index| state(&net, index)).collect();
    for (from, _, packet) in &captured {
        for to in (0..3).filter(|to| to != from) {
            net.inject(to, addr(*from), packet);
            net.inject(to, addr(99), packet);
        }
    }
    for (index, before) in before.iter().enumerate() {
        assert_eq!(&state(&net, index), before, "at {index}");
        assert!(drops(&net, index, DropReason::Replayed) > 100);
    }
    net.run_for(SECOND);
    assert!((0..3).all(|index| state(&net, index) == before[index]));

    // A new process, which has verified no senders, ignores the packets too.
    net.start(5, config(5, 1), &[]);
    let fresh = state(&net, 5);
    for (from, _, packet) in &captured {
        net.inject(5, addr(*from + 100), packet);
    }
    assert_eq!(state(&net, 5), fresh);
    assert!(drops(&net, 5, DropReason::Unproven) + drops(&net, 5, DropReason::Throttled) > 100);
    assert_eq!(net.peer(5).node.senders(), 0);
}

#[test]
fn replay_flood_does_not_block_restarted_peer() {
    let mut net = encrypted_mesh(27, 4);
    net.kill(3);
    net.run_for(SECOND);
    let captured = net.capture.take().unwrap();
    // Take one packet per member that is large enough to trigger a challenge.
    let packet_from =
        |index| captured.iter().find(|(from, _, packet)| *from == index && packet.len() > 200);
    let recorded: Vec<_> = (0..3).map(|index| packet_from(index).unwrap().2.clone()).collect();
    net.capture = Some(Vec::new());
    net.start(3, config(3, 2), &[addr(0)]);
    let until = net.now + SECOND;
    let mut recorded = recorded.iter().cycle();
    let mut previous = Vec::new();
    while !(net.peer(3).node.joined() && net.all_agree_on_members()) {
        assert!(net.now < until, "did not join within a second at 10,000 replays per second");
        recorded.by_ref().take(2).for_each(|packet| net.inject(3, addr(99), packet));
        net.run_for(Duration::from_micros(200));
        // Also replay the new process's packets to the members, after the originals have arrived.
        let replayed = std::mem::replace(&mut previous, net.capture.replace(Vec::new()).unwrap());
        for (from, to, packet) in replayed {
            if let Some(member) = (0..3).find(|&member| from == 3 && to == addr(member)) {
                net.inject(member, addr(99), &packet);
            }
        }
    }
}

#[test]
fn responses_to_unverified_sender_are_not_amplified() {
    let mut net = encrypted_mesh(24, 3);
    publish(&mut net, 0, 200);
    net.wait_until("converged", SECOND, Net::converged);
    let captured = net.capture.take().unwrap();
    // Peer 5 has met no other peer, so every captured packet is from an unverified sender.
    net.start(5, config(5, 1), &[]);
    let victim = SocketAddr::from(([192, 0, 2, 1], 53));
    let mut answered = 0;
    for (_, _, packet) in &captured {
        net.run_for(Duration::from_millis(50));
        net.capture = Some(Vec::new());
        net.inject(5, victim, packet);
        let responses = net.capture.take().unwrap();
        let bytes: usize =
            responses.iter().filter(|(_, to, _)| *to == victim).map(|(_, _, b)| b.len()).sum();
        assert!(bytes <= packet.len(), "{bytes} bytes for {}", packet.len());
        answered += usize::from(bytes > 0);
    }
    assert!(answered > 10, "unverified senders are challenged");

    // Deliver a member's packets from another address, before the originals have arrived.
    net.capture = Some(Vec::new());
    net.set_partition(&[0], &[1, 2], true);
    net.run_for(2 * SECOND);
    let undelivered = net.capture.take().unwrap();
    for (_, _, packet) in undelivered.iter().filter(|(from, to, _)| *from == 0 && *to == addr(1)) {
        // Advance a head. It is piggybacked on small packets, but must not be on these.
        publish(&mut net, 1, 1);
        net.run_for(Duration::from_millis(50));
        net.capture = Some(Vec::new());
        net.inject(1, victim, packet);
        let responses = net.capture.take().unwrap();
        let bytes: usize =
            responses.iter().filter(|(_, to, _)| *to == victim).map(|(_, _, b)| b.len()).sum();
        assert!(bytes <= packet.len(), "{bytes} bytes for {}", packet.len());
    }
}

#[test]
fn peers_with_wrong_or_no_key_cannot_join() {
    let mut net = encrypted_mesh(25, 3);
    let mut other = config(3, 1);
    other.keys = Keyring::new([key(9)]).unwrap();
    net.start(3, other, &[addr(0)]);
    net.keys = Keyring::default();
    net.start(4, config(4, 1), &[addr(0)]);
    net.run_for(20 * SECOND);
    assert_eq!(net.peer(0).node.live_members(), 2);
    assert_eq!(net.peer(3).node.live_members() + net.peer(4).node.live_members(), 0);
    assert!(drops(&net, 0, DropReason::UnknownKey) > 5);
    let rejected_key = |index: usize| net.peer(index).node.refused_key(net.now());
    assert!([Some((addr(3), Some(id(9)))), Some((addr(4), None))].contains(&rejected_key(0)));
    assert_eq!(
        (rejected_key(1), rejected_key(3)),
        (None, None),
        "these peers received no foreign packets"
    );
}

#[test]
fn key_rotation_waits_for_all_peers_and_loses_no_records() {
    let mut net = encrypted_mesh(26, 4);
    let refused = net.node(0).use_key(id(2));
    assert_eq!(refused, Err(KeyError::Unknown(id(2)).into()));
    for index in 0..3 {
        net.node(index).add_key(key(2)).unwrap();
        net.drive(index);
    }
    publish(&mut net, 0, 200);
    net.node(0).ask_keys();
    net.drive(0);
    net.run_for(Duration::from_millis(50));
    let Err(KeyRefusal::Lacking { peers, .. }) = net.node(0).use_key(id(2)) else {
        panic!("use_key should fail while peer 3 lacks the key");
    };
    assert_eq!(peers.iter().map(ToString::to_string).collect::<Vec<_>>(), ["peer-3"]);

    net.node(3).add_key(key(2)).unwrap();
    net.drive(3);
    for index in 0..4 {
        publish(&mut net, index, 300);
        net.node(index).ask_keys();
        net.drive(index);
        net.run_for(Duration::from_millis(20));
        assert_eq!(net.node(index).use_key(id(2)), Ok(()), "at {index}");
        net.drive(index);
        publish(&mut net, index, 300);
    }
    for index in 0..4 {
        net.node(index).ask_keys();
        net.drive(index);
        net.run_for(Duration::from_millis(20));
        assert_eq!(net.node(index).drop_key(id(1)), Ok(()), "at {index}");
        publish(&mut net, index, 300);
    }
    net.wait_until("converged", 2 * SECOND, Net::converged);
    for at in 0..4 {
        for from in (0..4).filter(|&from| from != at) {
            let issued = if from == 0 { 1_100 } else { 900 };
            assert!(net.peer(at).has_all(origin(&net, from), issued), "{from} at {at}");
        }
        assert_eq!(drops(&net, at, DropReason::UnknownKey), 0);
    }
    assert_eq!(flushes(&net), 0);
}

#[test]
fn peer_with_only_new_key_does_not_block_rotation() {
    let mut net = encrypted_mesh(29, 3);
    for index in 0..3 {
        net.node(index).add_key(key(2)).unwrap();
        net.drive(index);
    }
    net.run_for(Duration::from_millis(10));
    net.node(0).use_key(id(2)).unwrap();
    // The new peer can decrypt only peer 0's packets, and learns of the others from it.
    let mut joiner = config(3, 1);
    joiner.keys = Keyring::new([key(2)]).unwrap();
    net.start(3, joiner, &[addr(0)]);
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    type Change = fn(&mut Node) -> Result<(), KeyRefusal>;
    let changes: [Change; 2] = [|node| node.use_key(id(2)), |node| node.drop_key(id(1))];
    for change in changes {
        for index in 0..3 {
            // Retry for two seconds, as the event loop does.
            net.node(index).ask_keys();
            let until = net.now + 2 * SECOND;
            while let Err(refusal) = change(net.node(index)) {
                assert!(net.now < until, "at {index}: {refusal}");
                net.drive(index);
                net.run_for(Duration::from_millis(20));
            }
            net.drive(index);
        }
    }
    (0..4).for_each(|index| publish(&mut net, index, 100));
    net.wait_until("converged", SECOND, Net::converged);
}

#[test]
fn key_in_use_cannot_be_dropped() {
    let mut net = encrypted_mesh(27, 3);
    for index in 0..3 {
        net.node(index).add_key(key(2)).unwrap();
        net.drive(index);
    }
    net.run_for(Duration::from_millis(10));
    net.node(0).use_key(id(2)).unwrap();
    net.drive(0);
    let Err(KeyRefusal::StillUsed { peers, .. }) = net.node(0).drop_key(id(1)) else {
        panic!("drop_key should fail while two peers encrypt with the key");
    };
    assert_eq!(peers.len(), 2);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn large_encrypted_mesh_delivers_by_relay_tree() {
    let mut net = Net::new(28);
    net.keys = Keyring::new([key(1)]).unwrap();
    for index in 0..100 {
        net.start(index, config(index, 1), &[addr(0)]);
    }
    net.wait_until("members agree", 30 * SECOND, Net::all_agree_on_members);
    net.wait_until("all have joined", 10 * SECOND, |net| {
        net.live().all(|index| net.peer(index).node.joined())
    });
    for hash in 0..50 {
        net.publish(7, hash, None);
        net.run_for(Duration::from_millis(1));
    }
    net.wait_until("all peers have the records", 5 * SECOND, |net| {
        net.live().filter(|&at| at != 7).all(|at| net.peer(at).has_all(origin(net, 7), 50))
    });
}
