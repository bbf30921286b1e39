//! An encrypted mesh that shares its network with an attacker without the key.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;
use weft_proto::error::DropReason;
use weft_proto::id::ClusterName;
use weft_proto::wire::packet::{Header, VERSION};
use weft_test_support::wait_until;

use super::{GROUP, PORT};
use crate::agents::{Agent, AgentSpec};
use crate::netns::tap::{Tap, send_batch, socket_on};
use crate::netns::{Host, Net};
use crate::support::{
    NAMESPACE, TIMEOUT, WEFT, complete_vector, flushes, metric_sum, publish, publish_on_all,
    wait_for_agreement, wait_for_convergence,
};

/// The cluster key.
pub(super) const KEY: [u8; 32] = *b"a key of 32 bytes, for one test.";
/// Number of datagrams in the flood at one peer.
const FLOOD_PACKETS: usize = 300_000;

fn key_file() -> NamedTempFile {
    let mut file = NamedTempFile::new().expect("a temporary file");
    file.as_file().set_permissions(Permissions::from_mode(0o600)).expect("set permissions");
    let hex: String = KEY.iter().map(|byte| format!("{byte:02x}")).collect();
    writeln!(file, "{hex}").expect("write the key file");
    file
}

/// Returns the spec of an agent that has the cluster key.
fn keyed_agent_on(net: &Net, host: usize, keys: &NamedTempFile) -> AgentSpec {
    let host = &net.hosts()[host];
    let (name, bind) = (format!("host-{}", host.ip), host.addr(PORT));
    let spec = AgentSpec::new(WEFT, ["--name", &name]).on(host);
    spec.with("--bind", bind).with("--key-file", keys.path().display())
}

/// Starts agents with the key on all hosts but the last, which is the attacker's.
fn encrypted_mesh(net: &Net, keys: &NamedTempFile) -> Vec<Agent> {
    let seed = net.hosts()[0].addr(PORT);
    let start = |host| {
        let spec = keyed_agent_on(net, host, keys);
        Agent::start(spec.with("--seed", seed).with("--multicast", GROUP))
    };
    let agents: Vec<Agent> = (0..net.hosts().len() - 1).map(start).collect();
    wait_for_agreement(&agents);
    agents
}

fn dropped(agent: &Agent, reason: DropReason) -> f64 {
    let metric = format!("weft_packets_dropped_total{{reason=\"{reason}\"}}");
    agent.metric(&metric).expect("fetch metrics")
}

/// Splits coalesced payloads into packets, which all start with the same 16 bytes.
pub(super) fn split_packets(payloads: &[Vec<u8>]) -> BTreeSet<Vec<u8>> {
    let first = payloads.iter().find(|payload| payload.first() == Some(&0x57)).expect("a packet");
    let prefix = first[..16].to_vec();
    let mut packets = BTreeSet::new();
    for payload in payloads {
        let starts: Vec<usize> =
            (0..payload.len()).filter(|&offset| payload[offset..].starts_with(&prefix)).collect();
        for (n, &start) in starts.iter().enumerate() {
            let end = starts.get(n + 1).copied().unwrap_or(payload.len());
            packets.insert(payload[start..end].to_vec());
        }
    }
    packets
}

fn attacker(net: &Net) -> &Host {
    net.hosts().last().expect("at least one host")
}

/// Searches the capture at every offset for the workload's keys and hashes, the cluster key and
/// protocol strings.
fn assert_no_plaintext(payloads: &[Vec<u8>], records_each: usize) {
    let cluster = ClusterName::new("weft").expect("a valid name");
    let windows: HashSet<[u8; 8]> = payloads
        .iter()
        .flat_map(|payload| payload.windows(8))
        .map(|window| window.try_into().expect("eight bytes"))
        .collect();
    assert!(windows.contains(&cluster.tag().0.to_le_bytes()), "the search finds the plaintext tag");
    for n in 0..records_each {
        let key = format!("customer-{n}");
        let hash = cluster.key_hasher().hash(key.as_bytes()).0;
        for bytes in [hash.to_le_bytes(), hash.to_be_bytes()] {
            assert!(!windows.contains(&bytes), "the hash of {key} is in plaintext");
        }
    }
    for part in KEY.windows(8) {
        assert!(!windows.contains(part), "part of the cluster key is in plaintext");
    }
    // Every key of the workload starts with the first word.
    for word in ["customer", "host-10", NAMESPACE, "region", "version"] {
        let found = payloads
            .iter()
            .any(|payload| payload.windows(word.len()).any(|w| w == word.as_bytes()));
        assert!(!found, "{word} is in plaintext");
    }
}

/// Asserts that no sender encrypted two packets with the same counter, which would reuse a nonce.
fn assert_unique_nonces(packets: &BTreeSet<Vec<u8>>) {
    let (mut counts, mut senders) = (BTreeSet::new(), BTreeSet::new());
    let tag = ClusterName::new("weft").expect("a valid name").tag();
    for packet in packets {
        let (header, _) = Header::decode(packet, VERSION, tag).expect("a valid header");
        assert!(counts.insert((header.sender, header.counter)), "counter reused: {header:?}");
        senders.insert(header.sender);
    }
    assert_eq!(senders.len(), 4, "three agents, one of which was restarted");
}

#[test]
#[ignore = "needs root"]
fn captured_traffic_reveals_nothing_and_replay_has_no_effect() {
    const RECORDS_EACH: usize = 300;
    let net = Net::new(4);
    let keys = key_file();
    let tap = Tap::start(&net);
    let mut agents = encrypted_mesh(&net, &keys);
    publish_on_all(&agents, "customer", RECORDS_EACH);
    wait_for_convergence(&agents, 3 * RECORDS_EACH as u64, TIMEOUT);
    // A restart triggers repair and resets the agent's packet counter.
    let spec = agents.pop().expect("three agents").kill();
    agents.push(Agent::start(spec));
    wait_for_agreement(&agents);
    publish(&agents[2], "customer", RECORDS_EACH);
    let total = 4 * RECORDS_EACH as u64;
    wait_for_convergence(&agents, total, TIMEOUT);
    let payloads = tap.stop();
    assert_no_plaintext(&payloads, RECORDS_EACH);

    let packets = split_packets(&payloads);
    assert_unique_nonces(&packets);
    assert!(packets.len() > 100, "{} packets", packets.len());
    let state = || {
        let applied = metric_sum(&agents, "weft_records_applied_total");
        let vectors: Vec<_> = agents.iter().map(complete_vector).collect();
        let alive: Vec<_> = agents.iter().map(Agent::alive).collect();
        (applied, vectors, alive, flushes(&agents))
    };
    let before = state();
    let replayed = || metric_sum(&agents, "weft_packets_dropped_total{reason=\"replayed\"}");
    let baseline = replayed();
    let socket = socket_on(attacker(&net));
    for agent in &agents {
        for packet in &packets {
            socket.send_to(packet, agent.mesh()).expect("send the packet");
        }
    }
    // Each peer recognizes its own packets by sender ID. It has already received all others, or
    // they are too old.
    let expected = baseline + packets.len() as f64;
    wait_until("the replayed packets are dropped", TIMEOUT, || replayed() >= expected);
    assert_eq!(state(), before, "the replay has no effect");

    // A new peer has seen none of these packets, and must still reject them.
    let last_host = agents.len();
    let newcomer = Agent::start(keyed_agent_on(&net, last_host, &keys));
    for packet in &packets {
        socket.send_to(packet, newcomer.mesh()).expect("send the packet");
    }
    wait_until("the new peer drops the packets", TIMEOUT, || {
        dropped(&newcomer, DropReason::Unproven) > 50.0
    });
    assert_eq!(newcomer.alive(), 1);
    assert!(complete_vector(&newcomer).is_some_and(|vector| vector.is_empty()));
    publish(&agents[0], "after", 100);
    wait_for_convergence(&agents, total + 100, TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn replayed_packets_do_not_keep_a_restarted_agent_out() {
    // A weft-proto test bounds the time to rejoin under a replay flood, in virtual time.
    let net = Net::new(4);
    let keys = key_file();
    let tap = Tap::start(&net);
    let mut agents = encrypted_mesh(&net, &keys);
    publish_on_all(&agents, "before", 100);
    wait_for_convergence(&agents, 300, TIMEOUT);
    // Pick one packet per member that is large enough to trigger a cookie challenge.
    let tag = ClusterName::new("weft").expect("a valid name").tag();
    let sender =
        |packet: &[u8]| Header::decode(packet, VERSION, tag).map(|(header, _)| header.sender).ok();
    let large = split_packets(&tap.stop()).into_iter().filter(|packet| packet.len() > 200);
    let by_sender: BTreeMap<_, _> = large.map(|packet| (sender(&packet), packet)).collect();
    let replays: Vec<Vec<u8>> = by_sender.into_values().collect();

    let (stop, socket) = (AtomicBool::new(false), socket_on(attacker(&net)));
    socket.connect(agents[2].mesh()).expect("connect the socket");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Replay far more often than challenges are retried. The deadline ends the thread if
            // the test fails.
            let deadline = Instant::now() + 2 * TIMEOUT;
            while !stop.load(Ordering::Acquire) && Instant::now() < deadline {
                send_batch(&socket, &replays);
                std::thread::sleep(Duration::from_micros(200));
            }
        });
        let spec = agents.pop().expect("three agents").kill();
        agents.push(Agent::start(spec));
        wait_for_agreement(&agents);
        stop.store(true, Ordering::Release);
    });
    assert!(dropped(&agents[2], DropReason::Unproven) > 0.0, "the replayed packets arrived");
}

#[test]
#[ignore = "needs root"]
fn flood_without_the_key_loses_no_record_or_member() {
    const RECORDS: usize = 2_000;
    let net = Net::new(4);
    let keys = key_file();
    let tap = Tap::start(&net);
    let agents = encrypted_mesh(&net, &keys);
    publish(&agents[0], "before", 200);
    wait_for_convergence(&agents, 200, TIMEOUT);
    let captured: Vec<Vec<u8>> = split_packets(&tap.stop()).into_iter().collect();
    let flushed = flushes(&agents);

    let (stop, victim) = (AtomicBool::new(false), agents[1].mesh());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let socket = socket_on(attacker(&net));
            let mut noise = 1_u64;
            let mut next = || {
                noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                usize::try_from(noise >> 33).expect("31 bits")
            };
            for _ in 0..FLOOD_PACKETS {
                let mut packet = captured[next() % captured.len()].clone();
                let offset = next() % packet.len();
                match next() % 3 {
                    0 => {}
                    1 => packet[offset] ^= 1 << (next() % 8),
                    _ => packet.iter_mut().for_each(|byte| *byte = next().to_le_bytes()[0]),
                }
                // A full send buffer drops some packets, but enough get through.
                let _ = socket.send_to(&packet, victim);
            }
            stop.store(true, Ordering::Release);
        });
        let mut rounds = 0;
        while !stop.load(Ordering::Acquire) || rounds == 0 {
            publish_on_all(&agents, "during", RECORDS / 100);
            rounds += 1;
            assert!(agents.iter().all(|agent| agent.alive() == agents.len()), "in round {rounds}");
        }
        let total = 200 + 3 * rounds * (RECORDS / 100) as u64;
        wait_for_convergence(&agents, total, TIMEOUT);
    });
    assert!(agents.iter().all(|agent| agent.alive() == agents.len()));
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
    for reason in [DropReason::Replayed, DropReason::BadTag, DropReason::NotWeft] {
        assert!(dropped(&agents[1], reason) > 0.0, "{reason}");
    }
}
