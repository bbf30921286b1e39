//! Tests of which rejected packets count as evidence of another key, cluster or version.

use super::*;
use crate::event::NodeConfig;
use crate::key::{Key, Keyring};
use crate::node::Node;
use crate::time::Now;
use crate::wire::packet::HEADER_BYTES;
use crate::wire::seal::Suite;

fn keyed(index: usize, keys: &[u8]) -> NodeConfig {
    let mut config = config(index, 1);
    if !keys.is_empty() {
        config.keys = Keyring::new(keys.iter().map(|&key| Key::from_bytes([key; 32]))).unwrap();
    }
    config
}

fn start() -> Now {
    Net::new(0).now()
}

fn hello(config: NodeConfig) -> Vec<u8> {
    let (mut node, mut packet) = (Node::new(config, start()), Vec::new());
    node.set_seeds(start(), vec![addr(0)]);
    node.handle_timeout(start());
    node.poll_transmit(start(), &mut packet).expect("the node should contact its seed");
    packet
}

/// Returns whether a new node reports another key, cluster and version after receiving `packets`.
fn evidence(keys: &[u8], packets: &[Vec<u8>]) -> [bool; 3] {
    let now = start();
    let mut node = Node::new(keyed(0, keys), now);
    packets.iter().for_each(|packet| node.handle_datagram(now, addr(1), Via::Unicast, packet));
    assert_eq!(node.stats().drops.iter().sum::<u64>(), packets.len() as u64);
    let key = node.refused_key(now).map(|(from, _)| from);
    [key, node.foreign_cluster(now), node.other_version(now)].map(|from| from.is_some())
}

#[test]
fn corrupted_header_is_no_evidence_of_misconfiguration() {
    for (ours, theirs, suite) in [
        (&[][..], &[][..], Suite::Aes256Gcm),
        (&[1], &[1], Suite::Aes256Gcm),
        (&[1, 2], &[2, 1], Suite::ChaCha20Poly1305),
    ] {
        let intact = hello(NodeConfig { suite, ..keyed(1, theirs) });
        for bit in 0..HEADER_BYTES * 8 {
            let mut packet = intact.clone();
            packet[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(evidence(ours, &[packet]), [false; 3], "bit {bit}, keys {ours:?}");
        }
        let mut packet = intact;
        packet[1..16].fill(0xff);
        assert_eq!(evidence(ours, &[packet]), [false; 3], "keys {ours:?}");
    }
}

#[test]
fn first_packet_of_misconfigured_peer_is_evidence() {
    for (ours, theirs) in [(&[1][..], &[2][..]), (&[1], &[]), (&[], &[1])] {
        assert_eq!(evidence(ours, &[hello(keyed(1, theirs))]), [true, false, false]);
        let cluster = ClusterName::new("another").unwrap();
        let foreign = hello(NodeConfig { cluster, ..keyed(1, ours) });
        assert_eq!(evidence(ours, &[foreign]), [false, true, false]);
        let old = hello(NodeConfig { wire_version: 1, ..keyed(1, ours) });
        assert_eq!(evidence(ours, &[old]), [false, false, true]);
    }
}

#[test]
fn flood_of_corrupted_headers_is_not_checked_without_limit() {
    let mut packet = hello(keyed(1, &[1]));
    packet[4] ^= 1;
    assert_eq!(evidence(&[1], &vec![packet; 100]), [true, false, false]);
}

/// Returns the responses of a node with key 1 to `count` copies of `packet` at one instant.
fn responses(packet: &[u8], via: Via, count: usize) -> Vec<Vec<u8>> {
    let (mut node, mut buf) = (Node::new(keyed(0, &[1]), start()), Vec::new());
    let respond = |_| {
        node.handle_datagram(start(), addr(1), via, packet);
        node.poll_transmit(start(), &mut buf).map(|_| buf.clone())
    };
    (0..count).filter_map(respond).collect()
}

#[test]
fn refusal_tells_the_sender_whether_its_key_or_cluster_is_wrong() {
    let foreign =
        |keys| NodeConfig { cluster: ClusterName::new("another").unwrap(), ..keyed(1, keys) };
    for (config, start_bytes, reason) in [
        (keyed(1, &[2]), [0x52, 1], DropReason::UnknownKey),
        (keyed(1, &[]), [0x52, 1], DropReason::UnknownKey),
        (foreign(&[1]), [0x52, 2], DropReason::ForeignCluster),
    ] {
        let (packet, refusal) =
            (hello(config.clone()), [&start_bytes[..], &config.sender].concat());
        assert_eq!(responses(&packet, Via::Unicast, 100), vec![refusal.clone(); 16]);
        assert_eq!(responses(&packet, Via::Multicast, 1).len(), 0);
        let refused_by = |config, datagram: &[u8]| {
            let mut node = Node::new(config, start());
            node.handle_datagram(start(), addr(0), Via::Unicast, datagram);
            assert_eq!(node.refused_key(start()), None, "a refusal must not shut a peer out");
            node.refused_by(start())
        };
        assert_eq!(refused_by(config.clone(), &refusal), Some((addr(0), reason)));
        assert_eq!(refused_by(keyed(2, &[2]), &refusal), None, "it is for another process");
        for length in 0..refusal.len() {
            assert_eq!(refused_by(config.clone(), &refusal[..length]), None);
        }
    }
    for keys in [&[2][..], &[]] {
        assert_eq!(responses(&hello(foreign(keys)), Via::Unicast, 1).len(), 0, "a stranger");
    }
}
