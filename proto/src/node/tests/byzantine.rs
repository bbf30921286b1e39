//! Tests with a faulty peer that has the mesh key but violates the protocol.

use std::net::SocketAddr;
use std::time::Duration;

use super::*;
use crate::admit::{Gate, Standing};
use crate::clock::hlc::Hlc;
use crate::id::{Boot, KeyHash, Namespace, PeerId};
use crate::key::{Key, Keyring};
use crate::member::{Hello, HelloKind};
use crate::time::Instant;
use crate::wire::batch::{Batch, BatchBuilder};
use crate::wire::bytes::Reader;
use crate::wire::packet::{self, HEADER_BYTES, Header, SenderId, VERSION};
use crate::wire::record::Record;
use crate::wire::seal::{BodyBuffer, Suite};
use crate::wire::section::{
    self, BatchHead, Challenge, Cookie, Head, Heads, Kind, Response, WholeBatch,
};

/// A sender that has the key and crafts its own packets.
struct Byzantine {
    gate: Gate,
    sender: SenderId,
    counter: u64,
    addr: SocketAddr,
    origin: Origin,
}

impl Byzantine {
    /// Completes the cookie challenge with `peer`.
    fn connect(net: &mut Net, peer: usize, origin: Origin) -> Self {
        let (sender, cluster) = ([0xee; 16], ClusterName::new("test").unwrap());
        let gate = Gate::new(sender, &cluster, Suite::Aes256Gcm, net.keys.clone());
        let addr = SocketAddr::from(([192, 0, 2, 7], 7946));
        let mut byzantine = Self { gate, sender, counter: 0, addr, origin };
        net.capture = Some(Vec::new());
        byzantine.send(net, peer, |body| {
            section::put(body, Kind::Directory, 0, 0, |out| out.resize(out.len() + 100, 0))
        });
        let challenge = net.capture.take().unwrap().into_iter().find(|(_, to, _)| *to == addr);
        let cookie =
            byzantine.cookie(&challenge.expect("an unverified sender should be challenged").2);
        byzantine.send(net, peer, |body| Response { cookie }.put(body));
        byzantine
    }

    fn cookie(&mut self, packet: &[u8]) -> Cookie {
        let cluster = ClusterName::new("test").unwrap().tag();
        let (header, ciphertext) = Header::decode(packet, VERSION, cluster).unwrap();
        let mut body = BodyBuffer::new();
        let header_bytes = &packet[..HEADER_BYTES];
        let now = Instant::from_nanos(1);
        let verification =
            self.gate.open(now, self.addr, &header, header_bytes, ciphertext, &mut body);
        assert_eq!(verification, Ok(Standing::Stranger));
        let mut reader = Reader::new(&body);
        packet::decode_prelude(&mut reader).unwrap();
        let section = section::next(&mut reader).unwrap().unwrap();
        let challenge = Challenge::take(&section).unwrap();
        assert_eq!(challenge.sender, self.sender);
        challenge.cookie
    }

    /// Sends a packet and returns its size in bytes.
    fn send(&mut self, net: &mut Net, to: usize, fill: impl FnOnce(&mut Vec<u8>)) -> usize {
        let (suite, key_id) = self.gate.method(None);
        let header = Header {
            version: VERSION,
            readable_by: VERSION,
            suite,
            key_id,
            cluster: ClusterName::new("test").unwrap().tag(),
            sender: self.sender,
            counter: self.counter,
        };
        self.counter += 1;
        let mut packet = Vec::new();
        header.encode(&mut packet);
        packet::encode_prelude(self.origin, &mut packet);
        fill(&mut packet);
        self.gate.seal(&header, &mut packet, HEADER_BYTES);
        net.inject(to, self.addr, &packet);
        packet.len()
    }
}

/// Returns an encrypted mesh whose generations are wall-clock microseconds, as in real drivers.
fn wall_clock_mesh(seed: u64, n: usize) -> Net {
    wall_clock_mesh_with(seed, n, None)
}

/// Like [`wall_clock_mesh`], with an optional log age limit.
fn wall_clock_mesh_with(seed: u64, n: usize, log_age: Option<Duration>) -> Net {
    let mut net = Net::new(seed);
    net.keys = Keyring::new([Key::from_bytes([1; 32])]).unwrap();
    for index in 0..n {
        let boot = net.now().wall.as_micros();
        let mut config = config(index, boot);
        config.log_age = log_age.unwrap_or(config.log_age);
        net.start(index, config, &[addr(0)]);
    }
    wait_until_joined(&mut net);
    net
}

fn quarantined(net: &Net, index: usize) -> Vec<PeerId> {
    net.peer(index).node.quarantined(net.now()).collect()
}

fn head(origin: Origin, head: u64) -> Head {
    Head { origin, head: Seq(head), floor: Seq(1) }
}

#[test]
fn implausible_heads_are_ignored_and_cause_quarantine() {
    let mut net = wall_clock_mesh(41, 3);
    publish(&mut net, 0, 100);
    net.wait_until("converged", SECOND, Net::converged);
    let (own, other) = (origin(&net, 1), origin(&net, 0));
    let mut byzantine = Byzantine::connect(&mut net, 2, own);
    for _ in 0..100 {
        let implausible = [head(other, 1 << 62), head(own, u64::MAX - 1)];
        byzantine.send(&mut net, 2, |body| Heads::new(0, &implausible).put(body));
    }
    assert_eq!(quarantined(&net, 2), [own.peer]);
    assert!(drops(&net, 2, DropReason::Implausible) > 100);
    // Even plausible claims about other peers are now ignored, but its own stream is still
    // accepted.
    let before = net.peer(2).node.open_repairs();
    byzantine.send(&mut net, 2, |body| Heads::new(0, &[head(other, 5_000)]).put(body));
    assert_eq!(net.peer(2).node.open_repairs(), before);
    assert!(drops(&net, 2, DropReason::Quarantined) > 0);
    publish(&mut net, 0, 100);
    publish(&mut net, 1, 100);
    net.wait_until("converged", SECOND, Net::converged);
    assert_eq!(flushes(&net), 0);
    net.run_for(61 * SECOND);
    assert!(quarantined(&net, 2).is_empty(), "quarantine should expire");
}

#[test]
fn malformed_sections_cause_quarantine_but_own_records_still_apply() {
    let mut net = wall_clock_mesh(42, 3);
    let own = origin(&net, 1);
    let mut byzantine = Byzantine::connect(&mut net, 2, own);
    for _ in 0..100 {
        byzantine.send(&mut net, 2, |body| {
            section::put(body, Kind::Pull, 0, 9, |out| out.extend_from_slice(&[0xff; 40]))
        });
    }
    assert_eq!(quarantined(&net, 2), [own.peer]);
    publish(&mut net, 1, 500);
    net.wait_until("converged", SECOND, Net::converged);
    assert!(net.peer(2).has_all(own, 500));
}

#[test]
fn lost_range_is_flushed_when_witnesses_are_quarantined() {
    let mut net = wall_clock_mesh_with(46, 4, Some(Duration::from_millis(300)));
    net.set_partition(&[3], &[0, 1, 2], true);
    publish(&mut net, 0, 10);
    net.run_for(2 * SECOND);
    let (one, other) = (origin(&net, 1), origin(&net, 2));
    let mut byzantine = Byzantine::connect(&mut net, 3, one);
    for own in [one, other] {
        byzantine.origin = own;
        for _ in 0..100 {
            byzantine.send(&mut net, 3, |body| Heads::new(0, &[head(own, 1 << 62)]).put(body));
        }
    }
    assert_eq!(quarantined(&net, 3).len(), 2);
    net.set_partition(&[3], &[0, 1, 2], false);
    publish(&mut net, 0, 1);
    net.wait_until("range abandoned", 10 * SECOND, |net| {
        net.peer(3).node.positions() == net.peer(0).node.positions()
    });
    assert_eq!(net.peer(3).node.stats().flushes.iter().sum::<u64>(), 1);
}

#[test]
fn unknown_streams_are_rate_limited() {
    let mut net = wall_clock_mesh(43, 2);
    let own = origin(&net, 1);
    let boot = Boot(net.now().wall.as_micros());
    let mut byzantine = Byzantine::connect(&mut net, 0, own);
    let before = net.peer(0).node.streams().count();
    for n in 0..1_000_u64 {
        let unknown: Vec<Head> =
            (0..12).map(|m| head(Origin { peer: PeerId(n * 12 + m + 9), boot }, 3)).collect();
        byzantine.send(&mut net, 0, |body| Heads::new(0, &unknown).put(body));
    }
    let tracked = net.peer(0).node.streams().count() - before;
    assert!((1_000..1_200).contains(&tracked), "{tracked} of 12,000");
    assert!(drops(&net, 0, DropReason::Throttled) > 10_000);
}

#[test]
fn pulls_and_head_requests_are_rate_limited() {
    let mut net = wall_clock_mesh(44, 2);
    publish(&mut net, 0, 50);
    let own = origin(&net, 1);
    let stream = origin(&net, 0);
    let mut byzantine = Byzantine::connect(&mut net, 0, own);
    let range = StreamRange { origin: stream, lo: Seq(1), hi: Seq(50) };
    let answered = net.peer(0).node.stats().pulls_answered;
    for nonce in 0..6_000 {
        let pull = Pull { nonce, budget: 100, small: false, ranges: vec![range] };
        byzantine.send(&mut net, 0, |body| pull.put(body));
        byzantine.send(&mut net, 0, |body| Heads::new(Heads::WANTED, &[]).put(body));
    }
    let answered = net.peer(0).node.stats().pulls_answered - answered;
    assert!((4_096..4_300).contains(&answered), "{answered} of 6,000 pulls answered");
    assert!(drops(&net, 0, DropReason::Throttled) > 7_000);
}

#[test]
fn clock_far_ahead_is_reported_without_quarantine() {
    let mut net = wall_clock_mesh(45, 2);
    let own = Origin { peer: PeerId(77), boot: Boot(net.now().wall.as_micros()) };
    let mut byzantine = Byzantine::connect(&mut net, 0, own);
    let users = Namespace::new("users").unwrap();
    let ahead = Hlc((net.now().wall.as_micros() / 1_000 + 600_000) << 16);
    for n in 1..=100 {
        let mut records = BatchBuilder::default();
        assert!(records.push(&Record::key(&users, KeyHash(n)), 1_000));
        let Batch { first, count, base, raw_len, form, wire } = records.finish(Seq(n), ahead);
        let interval = None;
        let head = BatchHead { origin: own, first, count, base, raw_len, form, interval };
        byzantine.send(&mut net, 0, |body| WholeBatch { head, archive: &wire }.put(own, body));
    }
    assert_eq!(net.peer(0).node.stats().stamps_ahead, 100);
    assert_eq!(net.peer(0).node.clocks_ahead(net.now()).collect::<Vec<_>>(), [own.peer]);
    assert_eq!(quarantined(&net, 0), [], "the local clock may be behind");
    assert!(net.peer(0).has_all(own, 100), "invalidations apply regardless of the clock");
}

#[test]
fn responses_to_unverified_address_are_not_amplified() {
    let mut net = wall_clock_mesh(47, 3);
    // The sender is not a member, so acknowledgements go to its source address.
    let own = Origin { peer: PeerId(77), boot: Boot(net.now().wall.as_micros()) };
    let mut byzantine = Byzantine::connect(&mut net, 2, own);
    publish(&mut net, 1, 5);
    net.wait_until("converged", SECOND, Net::converged);
    let gone = head(origin(&net, 1), 5);
    net.kill(1);
    net.wait_until("the dead stream is forgotten", 60 * SECOND, |net| {
        net.peer(2).node.streams().all(|stream| stream.origin != gone.origin)
    });
    type Fill<'a> = &'a dyn Fn(&mut Vec<u8>);
    let small: Fill<'_> = &|out| section::put(out, Kind::Probe, 0, 0, |_| {});
    let (name, ip) = (PeerName::new("asker").unwrap(), SocketAddr::from(([192, 0, 2, 7], 7946)));
    let from = Identity { name, addr: ip, ..net.peer(0).node.members().next().unwrap().0.clone() };
    let hello = Hello { kind: HelloKind::Request, nonce: 1, from, seen: None, to: Some(addr(2)) };
    let cases: [(&str, Fill<'_>); 5] = [
        ("a hello", &|out| section::put(out, Kind::Hello, 0, 0, |out| hello.encode(out))),
        ("a probe", small),
        ("a beacon", &|out| Heads::new(Heads::ACK_WANTED, &[head(own, 0)]).put(out)),
        ("a forgotten stream", &|out| Heads::new(0, &[gone]).put(out)),
        ("several sections", &|out| {
            Heads::new(Heads::ACK_WANTED, &[gone]).put(out);
            small(out);
        }),
    ];
    for verified in [true, false] {
        let mut answered = 0;
        for (n, (case, fill)) in (1..).zip(cases) {
            // Advance heads, so that a response would piggyback them.
            (0..3).for_each(|index| {
                if index != 1 {
                    publish(&mut net, index, 1)
                }
            });
            net.run_for(Duration::from_millis(50));
            if !verified {
                byzantine.addr = SocketAddr::from(([203, 0, 113, n], 53));
            }
            net.capture = Some(Vec::new());
            let bytes = byzantine.send(&mut net, 2, fill);
            let sent = net.capture.take().unwrap();
            let responses = sent.iter().filter(|(_, to, _)| *to == byzantine.addr);
            let response_bytes: usize = responses.map(|(_, _, packet)| packet.len()).sum();
            assert!(
                verified || response_bytes <= bytes,
                "{case}: {response_bytes} bytes for {bytes}"
            );
            answered += response_bytes;
        }
        assert!(!verified || answered > 300, "a verified address should get responses");
    }
}
