//! Malformed and foreign datagrams are dropped, counted by reason and have no effect.

use std::net::{SocketAddr, UdpSocket};

use weft_proto::error::DropReason;
use weft_proto::id::{ClusterName, ClusterTag};
use weft_proto::limits::PACKET_BYTES_MAX;
use weft_proto::wire::packet::{HEADER_BYTES, Header, MAGIC, VERSION};
use weft_proto::wire::seal::seal_plain;
use weft_test_support::wait_until;

use crate::agents::Agent;
use crate::support::{
    TIMEOUT, complete_vector, loopback_mesh, names_in_state, publish, wait_for_convergence, weft,
};

/// Number of datagrams sent for each case.
const COPIES: usize = 50;

/// Returns a valid header for the agents' default cluster.
fn header() -> Header {
    Header {
        version: VERSION,
        readable_by: VERSION,
        suite: 0,
        key_id: 0,
        cluster: ClusterName::new("weft").expect("a valid name").tag(),
        sender: *b"a stranger's own",
        counter: 0,
    }
}

/// Builds an unencrypted packet with a valid checksum.
fn checksummed(header: &Header, body: &[u8]) -> Vec<u8> {
    let mut packet = Vec::new();
    header.encode(&mut packet);
    packet.extend_from_slice(body);
    seal_plain(&mut packet, HEADER_BYTES);
    packet
}

/// Returns datagrams that cover each drop reason an outsider can trigger.
fn bad_datagrams() -> Vec<(DropReason, Vec<u8>)> {
    let valid = checksummed(&header(), &[0; 16]);
    let mut damaged = valid.clone();
    damaged[HEADER_BYTES + 3] ^= 0x10;
    let newer = Header { version: VERSION + 9, readable_by: VERSION + 9, ..header() };
    let older = Header { version: 1, readable_by: 1, ..header() };
    let keyed = Header { key_id: 7, ..header() };
    let foreign = Header { cluster: ClusterTag(header().cluster.0 ^ 1), ..header() };
    // A section whose declared length exceeds the packet.
    let broken = [&[0; 16][..], &[0xff; 8]].concat();
    let oversized = [&valid[..], &vec![0; PACKET_BYTES_MAX]].concat();
    vec![
        (DropReason::NotWeft, b"GET / HTTP/1.1\r\n\r\n".to_vec()),
        (DropReason::NotWeft, vec![!MAGIC; 600]),
        (DropReason::Truncated, valid[..HEADER_BYTES - 1].to_vec()),
        (DropReason::Truncated, valid[..HEADER_BYTES + 3].to_vec()),
        (DropReason::FutureVersion, checksummed(&newer, &[0; 16])),
        (DropReason::PastVersion, checksummed(&older, &[0; 16])),
        (DropReason::ForeignCluster, checksummed(&foreign, &[0; 16])),
        (DropReason::UnknownKey, checksummed(&keyed, &[0; 16])),
        (DropReason::BadTag, damaged),
        (DropReason::Oversized, oversized),
        (DropReason::Truncated, checksummed(&header(), &broken)),
    ]
}

fn dropped(agent: &Agent, reason: DropReason) -> f64 {
    let metric = format!("weft_packets_dropped_total{{reason=\"{reason}\"}}");
    agent.metric(&metric).expect("fetch metrics")
}

fn send(to: SocketAddr, datagram: &[u8]) {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.send_to(datagram, to).expect("send the datagram");
}

#[test]
fn malformed_datagrams_are_counted_by_reason_and_ignored() {
    let agents = loopback_mesh(&["a", "b"]);
    publish(&agents[0], "before", 100);
    wait_for_convergence(&agents, 100, TIMEOUT);
    let target = &agents[1];
    let members = names_in_state(target, "alive");

    for (reason, datagram) in bad_datagrams() {
        let before = dropped(target, reason);
        for _ in 0..COPIES {
            send(target.mesh(), &datagram);
        }
        let expected = before + COPIES as f64;
        let description = format!("{COPIES} datagrams are counted as {reason}");
        wait_until(&description, TIMEOUT, || dropped(target, reason) >= expected);
        assert_eq!(dropped(target, reason), expected, "{reason}");
    }

    assert_eq!(names_in_state(target, "alive"), members);
    assert_eq!(complete_vector(target), complete_vector(&agents[0]));
    publish(&agents[0], "after", 100);
    wait_for_convergence(&agents, 200, TIMEOUT);
}

#[test]
fn corrupted_or_truncated_packets_are_ignored() {
    // Pose as a seed to obtain a real packet, the agent's hello request.
    let seed = UdpSocket::bind("127.0.0.1:0").unwrap();
    seed.set_read_timeout(Some(TIMEOUT)).unwrap();
    let spec = crate::support::loopback_agent("a").with("--seed", seed.local_addr().unwrap());
    let agent = Agent::start(spec);
    let mut buffer = [0; PACKET_BYTES_MAX];
    let (length, _) = seed.recv_from(&mut buffer).expect("the agent contacts its seed");
    let packet = &buffer[..length];

    let total_dropped =
        || DropReason::ALL.into_iter().map(|reason| dropped(&agent, reason)).sum::<f64>();
    let before = total_dropped();
    let mut sent = 0.0;
    for offset in 0..length {
        let mut damaged = packet.to_vec();
        damaged[offset] ^= 0x81;
        send(agent.mesh(), &damaged);
        send(agent.mesh(), &packet[..offset]);
        sent += 2.0;
    }
    wait_until("all packets are dropped", TIMEOUT, || total_dropped() >= before + sent);
    assert_eq!(agent.alive(), 1);
    assert!(complete_vector(&agent).is_some_and(|vector| vector.is_empty()));
}

#[test]
fn empty_prefix_is_rejected() {
    let output = weft(&["invalidate", "--prefix=", "--agent", "127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}
