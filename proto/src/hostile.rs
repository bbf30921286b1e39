//! Fuzz targets: one function per decoder, which panics if an input violates an invariant.
//!
//! Property tests, corpus replay and fuzzers share these targets. No input may cause a panic or use
//! unbounded memory or time (the caller measures those), and only valid, authenticated input may
//! change state. Not part of the public interface.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::admit::Gate;
use crate::clock::hlc::Hlc;
use crate::event::{NodeConfig, Via};
use crate::id::{Boot, ClusterName, Origin, PeerId, PeerName, Seq};
use crate::key::{Key, KeyId, Keyring};
use crate::limits::{LOG_BYTES_MIN, PACKET_BYTES_MAX};
use crate::member::{Hello, Identity, MemberBody, MemberConfig, Membership};
use crate::node::Node;
use crate::time::{Instant, Now, Wall};
use crate::wire::batch::{Batch, Form};
use crate::wire::bytes::Reader;
use crate::wire::packet::{self, HEADER_BYTES, Header, SenderId, VERSION};
use crate::wire::seal::{BodyBuffer, Suite};
use crate::wire::section::{
    self, Ack, BatchHead, Challenge, Departures, Digest, Endings, Farewell, Fragment,
    FreshnessQuery, FreshnessReply, Heads, KeyRequestList, Keys, Kind, Listing, Pull, Pulled,
    Response, Section, Summary, WholeBatch,
};

/// A decoder under test, with any state that it keeps between inputs.
pub type Decoder = Box<dyn FnMut(&[u8])>;

/// A named fuzz target.
#[derive(Clone, Copy)]
pub struct Target {
    /// The target's name, which is also its directory in the corpus.
    pub name: &'static str,
    /// Creates a decoder with fresh state.
    pub make: fn() -> Decoder,
}

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[
    Target { name: "header", make: || Box::new(header) },
    Target { name: "sections", make: || Box::new(sections) },
    Target { name: "batch", make: || Box::new(batch) },
    Target { name: "hello", make: || Box::new(hello) },
    Target { name: "swim", make: swim },
    Target { name: "keys", make: || Box::new(keys) },
    Target { name: "stranger", make: unverified_sender },
    Target { name: "byzantine", make: byzantine },
];

/// Returns the wire number of every section kind.
pub fn section_kinds() -> impl Iterator<Item = u8> {
    (0..=u8::MAX).filter(|&byte| Kind::from_wire(byte).is_some())
}

/// The key of the fuzzed meshes. Captured packets in the corpus are encrypted with it.
pub(crate) const KEY: [u8; 32] = [1; 32];
/// The cluster name of the fuzzed meshes.
pub(crate) const CLUSTER: &str = "test";
/// Number of inputs after which the node under test is replaced, so that a run covers both new and
/// long-running nodes.
const INPUTS_PER_NODE: u32 = 5_000;

fn cluster() -> ClusterName {
    ClusterName::new(CLUSTER).expect("invariant: the name is valid")
}

fn header(bytes: &[u8]) {
    let Ok((header, rest)) = Header::decode(bytes, VERSION, cluster().tag()) else { return };
    let mut encoded = Vec::new();
    header.encode(&mut encoded);
    assert_eq!(encoded, bytes[..HEADER_BYTES], "header encoding must be canonical");
    assert_eq!(rest.len(), bytes.len() - HEADER_BYTES);
}

fn sections(bytes: &[u8]) {
    let mut reader = Reader::new(bytes);
    let Ok(origin) = packet::decode_prelude(&mut reader) else { return };
    while let Ok(Some(section)) = section::next(&mut reader) {
        decode_section(origin, &section);
    }
}

/// Decodes a section and discards the result. Decoding may fail, but must not panic.
fn decode_section(from: Origin, section: &Section<'_>) {
    match section.kind {
        Kind::Batch => {
            if let Ok(WholeBatch { head, archive }) = WholeBatch::take(section, from) {
                decode_batch(&head, archive);
            }
        }
        Kind::Fragment => drop(Fragment::take(section, from)),
        Kind::Heads => drop(Heads::take(section)),
        Kind::Ack => drop(Ack::take(section)),
        Kind::Pull => drop(Pull::take(section)),
        Kind::Pulled => drop(Pulled::take(section)),
        Kind::Summary => drop(Summary::take(section)),
        Kind::Digest => drop(Digest::take(section)),
        Kind::Hello => hello(section.body),
        Kind::Challenge => drop(Challenge::take(section)),
        Kind::Response => drop(Response::take(section)),
        Kind::Keys => drop(Keys::take(section)),
        Kind::Endings => drop(Endings::take(section)),
        Kind::Departures => drop(Departures::take(section)),
        Kind::KeyRequests => drop(KeyRequestList::take(section)),
        Kind::FreshnessQuery => drop(FreshnessQuery::take(section)),
        Kind::FreshnessReply => drop(FreshnessReply::take(section)),
        Kind::Listing => drop(Listing::take(section)),
        Kind::Farewell => drop(Farewell::take(section)),
        // These have separate targets: `swim` in this module, the others in the library.
        Kind::Swim | Kind::Directory | Kind::Service => {}
        // These have no body, or one that is ignored.
        Kind::Heard | Kind::Probe | Kind::Probed => {}
    }
}

fn decode_batch(head: &BatchHead, wire: &[u8]) {
    let BatchHead { first, count, base, raw_len, form, .. } = *head;
    let mut bytes = BodyBuffer::with_capacity(wire.len());
    bytes.extend_from_slice(wire);
    let Ok(body) = (Batch { first, count, base, raw_len, form, wire: Arc::new(bytes) }).open()
    else {
        return;
    };
    let mut records = 0;
    let mut hashes = Vec::new();
    body.for_each_run(|run| {
        records += run.records.len();
        run.records.hashes_into(&cluster().key_hasher(), &mut hashes);
    });
    assert_eq!(records, count as usize, "record count must match the batch header");
}

/// Fuzzes batch decoding. The input is the record count, the uncompressed length and the format
/// flags, followed by the archive.
fn batch(bytes: &[u8]) {
    let mut reader = Reader::new(bytes);
    let (Ok(count), Ok(raw_len), Ok(flags)) = (reader.u32(), reader.u32(), reader.u64()) else {
        return;
    };
    // Skip inputs that the section decoder would have rejected.
    let is_valid =
        (1..=4_096).contains(&count) && raw_len as usize <= crate::limits::BATCH_BYTES_MAX;
    if is_valid {
        let origin = Origin { peer: PeerId(1), boot: Boot(1) };
        let (first, base) = (Seq(1), Hlc(0));
        let form = Form { lz4: flags & 1 != 0, noted: flags & 2 != 0 };
        let head = BatchHead { origin, first, count, base, raw_len, form, interval: None };
        decode_batch(&head, reader.rest());
    }
}

fn hello(bytes: &[u8]) {
    if let Ok(hello) = Hello::decode(bytes) {
        let mut encoded = Vec::new();
        hello.encode(&mut encoded);
        assert_eq!(Hello::decode(&encoded).as_ref(), Ok(&hello), "hello must round-trip");
    }
}

fn keys(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(key) = text.parse::<Key>() {
        assert_eq!(key.to_text().parse(), Ok(key), "key must round-trip");
    }
    if let Ok(id) = text.parse::<KeyId>() {
        assert_eq!(id.to_string().parse(), Ok(id), "key ID must round-trip");
    }
}

fn addr(last: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, last], 7_946))
}

fn time_at(millis: u64) -> Now {
    Now {
        at: Instant::from_nanos(1_000_000_000) + Duration::from_millis(millis),
        wall: Wall::from_micros(1_800_000_000_000_000 + millis * 1_000),
    }
}

fn member(name: &str, addr: SocketAddr, boot: u64) -> Membership {
    let identity = Identity {
        name: PeerName::new(name).expect("invariant: the name is valid"),
        addr,
        boot: Boot(boot),
        bump: 0,
        region: crate::id::Label::default(),
        zone: crate::id::Label::default(),
    };
    Membership::new(identity, MemberConfig::lan(), 7, time_at(0).at)
}

fn swim() -> Decoder {
    let fresh = || member("victim", addr(1), 5);
    let (mut membership, mut inputs) = (fresh(), 0_u32);
    Box::new(move |bytes| {
        inputs += 1;
        if inputs.is_multiple_of(INPUTS_PER_NODE) {
            membership = fresh();
        }
        let now = time_at(u64::from(inputs % INPUTS_PER_NODE) * 10).at;
        // Rejecting the input is a valid outcome.
        let _ = membership.handle_packet(now, bytes);
        membership.handle_timeout(now);
        while membership.poll_transmit().is_some() {}
        while membership.poll_event().is_some() {}
        if inputs.is_multiple_of(64) {
            membership.check_invariants();
        }
    })
}

fn victim(sender: SenderId) -> Node {
    let name = PeerName::new("victim").expect("invariant: the name is valid");
    let boot = Boot(time_at(0).wall.as_micros());
    let mut config = NodeConfig::new(cluster(), name, addr(1), boot);
    config.keys = Keyring::new([Key::from_bytes(KEY)])
        .expect("invariant: a keyring has capacity for one key");
    config.sender = sender;
    config.seed = 3;
    config.log_bytes = LOG_BYTES_MIN;
    config.multicast = true;
    Node::new(config, time_at(0))
}

fn drain(node: &mut Node, now: Now, packet: &mut Vec<u8>, mut on_packet: impl FnMut(&[u8])) {
    while node.poll_output().is_some() {}
    while node.poll_transmit(now, packet).is_some() {
        assert!(packet.len() <= PACKET_BYTES_MAX, "oversized packet of {} bytes", packet.len());
        on_packet(packet);
    }
    while node.poll_output().is_some() {}
}

/// Fuzzes a node with datagrams from an unverified sender: garbage, forgeries and replayed packets.
fn unverified_sender() -> Decoder {
    let mut node = victim([9; 16]);
    let mut packet = Vec::new();
    let mut inputs = 0_u64;
    Box::new(move |bytes| {
        inputs += 1;
        let now = time_at(inputs);
        drain(&mut node, now, &mut packet, |_| {});
        node.handle_datagram(now, addr(66), Via::Unicast, bytes);
        assert!(node.poll_output().is_none(), "unverified input must produce no output");
        let mut response_bytes = 0;
        // The earlier drain removed the node's own multicast hellos. Inputs are a millisecond apart
        // and no other hello is due, so every packet here is a response.
        drain(&mut node, now, &mut packet, |packet| response_bytes += packet.len());
        assert!(
            response_bytes <= bytes.len(),
            "amplification: sent {response_bytes} bytes in response to {}",
            bytes.len()
        );
        assert_eq!((node.live_members(), node.senders()), (0, 0), "no sender may be admitted");
        assert_eq!(node.streams().count(), 1, "only the local stream may be tracked");
        if inputs.is_multiple_of(256) {
            node.handle_timeout(now);
            node.check_invariants();
        }
    })
}

/// A malicious peer that has the cluster key and crafts its own packets, together with the node
/// under test.
struct Byzantine {
    origin: Origin,
    gate: Gate,
    counter: u64,
    node: Node,
    packet: Vec<u8>,
    out: Vec<u8>,
}

impl Byzantine {
    const SENDER: SenderId = [0xee; 16];

    /// Creates the peer and joins it to the node, because many sections are only processed if they
    /// come from a live member.
    fn new() -> Self {
        let keyring = Keyring::new([Key::from_bytes(KEY)])
            .expect("invariant: a keyring has capacity for one key");
        let peer = PeerName::new("byzantine").expect("invariant: the name is valid").id();
        let mut byzantine = Self {
            origin: Origin { peer, boot: Boot(7) },
            gate: Gate::new(Self::SENDER, &cluster(), Suite::Aes256Gcm, keyring),
            counter: 0,
            node: victim([9; 16]),
            packet: Vec::new(),
            out: Vec::new(),
        };
        byzantine.complete_challenge();
        byzantine.join();
        byzantine
    }

    fn send(&mut self, now: Now, sections: &[u8]) {
        let (suite, key_id) = self.gate.method(None);
        let header = Header {
            version: VERSION,
            readable_by: VERSION,
            suite,
            key_id,
            cluster: cluster().tag(),
            sender: Self::SENDER,
            counter: self.counter,
        };
        self.counter += 1;
        self.packet.clear();
        header.encode(&mut self.packet);
        packet::encode_prelude(self.origin, &mut self.packet);
        self.packet.extend_from_slice(sections);
        self.gate.seal(&header, &mut self.packet, HEADER_BYTES);
        self.node.handle_datagram(now, addr(66), Via::Unicast, &self.packet);
    }

    /// Completes the cookie challenge, as a real peer would.
    fn complete_challenge(&mut self) {
        let mut padding = Vec::new();
        section::put(&mut padding, Kind::Directory, 0, 0, |out| out.resize(out.len() + 100, 0));
        drain(&mut self.node, time_at(0), &mut self.out, |_| {});
        self.send(time_at(0), &padding);
        let mut sent = Vec::new();
        drain(&mut self.node, time_at(0), &mut self.out, |packet| sent.push(packet.to_vec()));
        let packet = sent.first().expect("invariant: an unverified sender is challenged");
        let decoded = Header::decode(packet, VERSION, cluster().tag());
        let (header, ciphertext) = decoded.expect("invariant: the node sends valid headers");
        let mut body = BodyBuffer::new();
        let header_bytes = &packet[..HEADER_BYTES];
        let decrypted =
            self.gate.open(time_at(0).at, addr(1), &header, header_bytes, ciphertext, &mut body);
        decrypted.expect("invariant: both sides have the key");
        let mut reader = Reader::new(&body);
        let first_section =
            packet::decode_prelude(&mut reader).and_then(|_| section::next(&mut reader));
        let section =
            first_section.ok().flatten().expect("invariant: the packet contains a section");
        let challenge = Challenge::take(&section).expect("invariant: the section is a challenge");
        let mut response = Vec::new();
        Response { cookie: challenge.cookie }.put(&mut response);
        self.send(time_at(0), &response);
        assert_eq!(self.node.senders(), 1, "sender must be verified");
    }

    fn join(&mut self) {
        let mut membership = member("byzantine", addr(66), self.origin.boot.0);
        let victim = member("victim", addr(1), time_at(0).wall.as_micros());
        membership.announce(time_at(0).at, victim.identity());
        while let Some(transmit) = membership.poll_transmit() {
            if let MemberBody::Swim(bytes) = transmit.body {
                let mut swim = Vec::new();
                section::put(&mut swim, Kind::Swim, 0, 0, |out| out.extend_from_slice(&bytes));
                self.send(time_at(0), &swim);
            }
        }
        drain(&mut self.node, time_at(0), &mut self.out, |_| {});
        assert_eq!(self.node.live_members(), 1, "peer must be a live member");
    }
}

/// Fuzzes a node with arbitrary sections from a live member. The input is the packet body after the
/// prelude.
fn byzantine() -> Decoder {
    let (mut byzantine, mut inputs) = (Byzantine::new(), 0_u32);
    Box::new(move |bytes| {
        inputs += 1;
        if inputs.is_multiple_of(INPUTS_PER_NODE) {
            (byzantine, inputs) = (Byzantine::new(), 1);
        }
        let now = time_at(u64::from(inputs) * 2);
        byzantine.send(now, &bytes[..bytes.len().min(PACKET_BYTES_MAX - HEADER_BYTES - 32)]);
        let Byzantine { node, out, .. } = &mut byzantine;
        drain(node, now, out, |_| {});
        if inputs.is_multiple_of(16) {
            node.handle_timeout(now);
            drain(node, now, out, |_| {});
            node.check_invariants();
        }
    })
}
