//! Property tests for the membership codec: round trips, and robustness against arbitrary input.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use foca::{Codec as _, Header, Member, Message, State};
use proptest::prelude::*;

use super::mesh::identity;
use crate::id::{Boot, Label, PeerName};
use crate::member::codec::{Codec, DecodeError, HEADER_BYTES_MAX, IDENTITY_BYTES_MAX, Packet};
use crate::member::hello::{HELLO_BYTES_MAX, Seen};
use crate::member::identity::FocaIdentity;
use crate::member::{Hello, HelloKind, Identity, MemberConfig, MemberError, Membership};
use crate::time::Instant;

fn addrs() -> impl Strategy<Value = SocketAddr> {
    let v4 = any::<[u8; 4]>().prop_map(|ip| IpAddr::V4(Ipv4Addr::from(ip)));
    let v6 = any::<[u8; 16]>().prop_map(|ip| IpAddr::V6(Ipv6Addr::from(ip)));
    (prop_oneof![v4, v6], 1_u16..)
        .prop_map(|(ip, port)| SocketAddr::new(ip, port))
        .prop_filter("must be a unicast address", |a| {
            !a.ip().is_unspecified() && !a.ip().is_multicast()
        })
}

fn identities() -> impl Strategy<Value = Identity> {
    ("[!-~]{1,64}", addrs(), any::<u64>(), any::<u32>(), "[!-~]{0,27}", "[!-~]{0,27}").prop_map(
        |(name, addr, boot, bump, region, zone)| Identity {
            name: PeerName::new(name).expect("valid"),
            addr,
            boot: Boot(boot),
            bump,
            region: Label::new(region).expect("valid"),
            zone: Label::new(zone).expect("valid"),
        },
    )
}

fn foca_identities() -> impl Strategy<Value = FocaIdentity> {
    (identities(), any::<bool>())
        .prop_map(|(identity, leaving)| FocaIdentity::new(identity, leaving))
}

fn members() -> impl Strategy<Value = Member<FocaIdentity>> {
    let states = prop_oneof![Just(State::Alive), Just(State::Suspect), Just(State::Down)];
    (foca_identities(), any::<u16>(), states)
        .prop_map(|(id, inc, state)| Member::new(id, inc, state))
}

fn messages() -> impl Strategy<Value = Message<FocaIdentity>> {
    (0..10, any::<u8>(), foca_identities()).prop_map(|(kind, probe_number, id)| match kind {
        0 => Message::Ping(probe_number),
        1 => Message::Ack(probe_number),
        2 => Message::PingReq { target: id, probe_number },
        3 => Message::IndirectPing { origin: id, probe_number },
        4 => Message::IndirectAck { target: id, probe_number },
        5 => Message::ForwardedAck { origin: id, probe_number },
        6 => Message::Announce,
        7 => Message::Feed,
        8 => Message::Gossip,
        _ => Message::TurnUndead,
    })
}

fn packets() -> impl Strategy<Value = Packet> {
    let members = proptest::collection::vec(members(), 0..6);
    (foca_identities(), any::<u16>(), foca_identities(), messages(), members).prop_map(
        |(src, src_incarnation, dst, message, mut members)| {
            if matches!(message, Message::Announce | Message::TurnUndead) {
                members.clear();
            }
            Packet { header: Header { src, src_incarnation, dst, message }, members }
        },
    )
}

fn hellos() -> impl Strategy<Value = Hello> {
    let seen = (any::<u64>(), any::<u32>(), addrs(), any::<bool>())
        .prop_map(|(boot, bump, addr, live)| Seen { boot: Boot(boot), bump, addr, live });
    let to = proptest::option::of(addrs());
    (any::<bool>(), any::<u64>(), identities(), proptest::option::of(seen), to).prop_map(
        |(is_request, nonce, from, seen, to)| Hello {
            kind: if is_request { HelloKind::Request } else { HelloKind::Reply },
            nonce,
            from,
            seen,
            to,
        },
    )
}

/// Checks that arbitrary bytes cause no panic, and that anything that decodes encodes to the same
/// bytes.
fn check_bytes(bytes: &[u8]) {
    if let Ok(packet) = Packet::decode(bytes) {
        let encoded = packet.encode();
        // The record count is optional when decoding, but always written when encoding.
        assert!(encoded == bytes || encoded.strip_suffix(&[0, 0]) == Some(bytes));
    }
    if let Ok(hello) = Hello::decode(bytes) {
        let mut encoded = Vec::new();
        hello.encode(&mut encoded);
        assert_eq!(encoded, bytes);
    }
    let mut machine = machine();
    let _ = machine.handle_packet(Instant::ZERO, bytes);
    machine.check_invariants();
}

fn machine() -> Membership {
    Membership::new(identity("own", 9, 5), MemberConfig::lan(), 1, Instant::ZERO)
}

proptest! {
    #[test]
    fn packet_round_trips(packet in packets()) {
        let bytes = packet.encode();
        prop_assert_eq!(Packet::decode(&bytes), Ok(packet));
        check_bytes(&bytes);
    }

    #[test]
    fn foca_codec_round_trips_headers_and_members(packet in packets()) {
        let mut codec = Codec::default();
        let mut written = Vec::new();
        codec.encode_header(&packet.header, &mut written).expect("header encodes");
        prop_assert!(written.len() <= HEADER_BYTES_MAX);
        let mut rest = &written[..];
        prop_assert_eq!(codec.decode_header(&mut rest).expect("header decodes"), packet.header);
        prop_assert!(rest.is_empty());
        for member in &packet.members {
            written.clear();
            codec.encode_member(member, &mut written).expect("member encodes");
            prop_assert!(written.len() <= IDENTITY_BYTES_MAX + 3);
            let mut rest = &written[..];
            prop_assert_eq!(&codec.decode_member(&mut rest).expect("member decodes"), member);
            prop_assert!(rest.is_empty());
        }
    }

    #[test]
    fn hello_round_trips_and_reply_is_no_longer_than_request(hello in hellos()) {
        let mut bytes = Vec::new();
        hello.encode(&mut bytes);
        prop_assert!(bytes.len() <= HELLO_BYTES_MAX);
        prop_assert!(hello.kind == HelloKind::Reply || bytes.len() == HELLO_BYTES_MAX);
        prop_assert_eq!(Hello::decode(&bytes), Ok(hello));
        check_bytes(&bytes);
    }

    #[test]
    fn random_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..1_200)) {
        check_bytes(&bytes);
    }

    #[test]
    fn corrupted_packets_do_not_panic(
        packet in packets(),
        at in any::<prop::sample::Index>(),
        with in any::<u8>(),
        keep in any::<prop::sample::Index>(),
    ) {
        let mut bytes = packet.encode();
        let at = at.index(bytes.len());
        bytes[at] = with;
        check_bytes(&bytes);
        bytes.truncate(keep.index(bytes.len()));
        check_bytes(&bytes);
    }

    /// Sends many well-formed messages of all kinds to one state machine while time advances.
    #[test]
    fn arbitrary_messages_preserve_invariants(
        packets in proptest::collection::vec((packets(), any::<bool>(), 0_u64..3_000), 1..40),
        hellos in proptest::collection::vec((hellos(), addrs(), any::<bool>()), 0..20),
    ) {
        let mut machine = machine();
        let mut now = Instant::ZERO;
        let mut hellos = hellos.into_iter();
        for (mut packet, to_us, millis) in packets {
            if to_us {
                packet.header.dst = FocaIdentity::new(machine.identity().clone(), false);
            }
            let _ = machine.handle_packet(now, &packet.encode());
            if let Some((hello, from, multicast)) = hellos.next() {
                machine.handle_hello(now, hello, from, multicast);
            }
            now += std::time::Duration::from_millis(millis);
            machine.handle_timeout(now);
            machine.check_invariants();
            while machine.poll_transmit().is_some() || machine.poll_event().is_some() {}
        }
    }
}

#[test]
fn rejected_packets_report_their_reason() {
    let mut machine = machine();
    let too_long = MemberError::TooLong { len: 465, max: 464 };
    assert_eq!(machine.handle_packet(Instant::ZERO, &[0; 465]), Err(too_long));
    let truncated = MemberError::Malformed(DecodeError::Truncated);
    assert_eq!(machine.handle_packet(Instant::ZERO, &[]), Err(truncated));
    let local = FocaIdentity::new(machine.identity().clone(), false);
    let header =
        Header { src: local.clone(), src_incarnation: 0, dst: local, message: Message::Ping(1) };
    let packet = Packet { header, members: Vec::new() };
    assert_eq!(machine.handle_packet(Instant::ZERO, &packet.encode()), Err(MemberError::Namesake));
    // A record count that cannot fit in the input must not cause an allocation.
    let mut bytes = packet.encode();
    bytes.truncate(bytes.len() - 2);
    bytes.extend_from_slice(&[0xff, 0xff]);
    assert_eq!(Packet::decode(&bytes), Err(DecodeError::Count));
}
