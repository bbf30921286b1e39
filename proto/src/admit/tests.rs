//! Tests of sender verification, replay protection, rate limits and key rotation.

use std::net::SocketAddr;
use std::time::Duration;

use super::*;
use crate::id::ClusterTag;
use crate::wire::packet::HEADER_BYTES;

/// The minimum interval between challenges that hash to the same slot.
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(20);

/// A gate with the sender ID and packet counter that it needs to send packets.
struct TestPeer {
    gate: Gate,
    id: SenderId,
    counter: u64,
}

fn key(byte: u8) -> Key {
    Key::from_bytes([byte; 32])
}

fn keyring(keys: &[u8]) -> Keyring {
    Keyring::new(keys.iter().map(|&byte| key(byte))).unwrap()
}

fn at(millis: u64) -> Instant {
    Instant::from_nanos(1_000_000_000) + Duration::from_millis(millis)
}

fn addr(last: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, last], 7946))
}

fn sender_id(n: u32) -> SenderId {
    let mut id = [7; 16];
    id[..4].copy_from_slice(&n.to_le_bytes());
    id
}

impl TestPeer {
    fn new(n: u32, suite: Suite, keys: &[u8]) -> Self {
        let id = sender_id(n);
        let mesh = ClusterName::new("mesh").unwrap();
        Self { gate: Gate::new(id, &mesh, suite, keyring(keys)), id, counter: 0 }
    }

    fn send(&mut self, body: &[u8]) -> (Header, Vec<u8>) {
        let (suite, key_id) = self.gate.method(None);
        let header = Header {
            version: 1,
            readable_by: 1,
            suite,
            key_id,
            cluster: ClusterTag(5),
            sender: self.id,
            counter: self.counter,
        };
        self.counter += 1;
        let mut packet = Vec::new();
        header.encode(&mut packet);
        packet.extend_from_slice(body);
        self.gate.seal(&header, &mut packet, HEADER_BYTES);
        (header, packet)
    }

    fn receive(
        &mut self,
        now: Instant,
        from: SocketAddr,
        (header, packet): &(Header, Vec<u8>),
    ) -> Result<Standing, DropReason> {
        let mut body = BodyBuffer::new();
        let (header_bytes, payload) = packet.split_at(HEADER_BYTES);
        let status = self.gate.open(now, from, header, header_bytes, payload, &mut body);
        self.gate.check_invariants();
        if status.is_ok() {
            assert_eq!(body[..], b"hello mesh"[..]);
        }
        status
    }

    /// Completes a cookie challenge for `other`, whose packets come from `from`.
    fn verify(&mut self, now: Instant, from: SocketAddr, other: &mut Self) -> (Header, Cookie) {
        let packet = other.send(b"hello mesh");
        self.receive(now, from, &packet).unwrap();
        // With thousands of senders, some share a slot and must wait for their challenge.
        let try_challenge =
            |attempt| self.gate.challenge(now + attempt * CHALLENGE_INTERVAL, from, &other.id);
        let cookie = (0..10).find_map(try_challenge).expect("a challenge must be issued");
        let (header, _) = packet;
        assert!(self.gate.admit(now, from, &header, &cookie));
        (header, cookie)
    }
}

#[test]
fn sender_is_verified_after_echoing_cookie() {
    for suite in [Suite::Aes256Gcm, Suite::ChaCha20Poly1305] {
        let mut a = TestPeer::new(1, Suite::Aes256Gcm, &[1]);
        let mut b = TestPeer::new(2, suite, &[1]);
        let early = b.send(b"hello mesh");
        let first = b.send(b"hello mesh");
        assert_eq!(a.receive(at(0), addr(2), &first), Ok(Standing::Stranger));
        let cookie = a.gate.challenge(at(0), addr(2), &b.id).unwrap();
        assert_eq!(
            a.gate.challenge(at(10), addr(2), &b.id),
            None,
            "repeated challenge must be rate limited"
        );
        assert!(a.gate.challenge(at(10), addr(3), &b.id).is_some(), "the limit is per address");
        assert!(
            !a.gate.admit(at(1), addr(3), &first.0, &cookie),
            "cookie must be bound to the address"
        );
        assert!(!a.gate.admit(
            at(1),
            addr(2),
            &Header { sender: sender_id(3), ..first.0 },
            &cookie
        ));
        assert!(!a.gate.admit(at(1), addr(2), &first.0, &[0; 16]));
        assert!(a.gate.admit(at(1), addr(2), &first.0, &cookie));
        assert_eq!(a.receive(at(2), addr(2), &first), Err(DropReason::Replayed));
        assert_eq!(
            a.receive(at(2), addr(2), &early),
            Err(DropReason::Replayed),
            "packets sent before verification may be replays"
        );
        let next = b.send(b"hello mesh");
        assert_eq!(a.receive(at(2), addr(2), &next), Ok(Standing::Proven));
        assert_eq!(a.receive(at(2), addr(2), &next), Err(DropReason::Replayed));
        let moved = b.send(b"hello mesh");
        assert_eq!(a.receive(at(2), addr(9), &moved), Ok(Standing::Elsewhere));
    }
}

#[test]
fn cookie_expires() {
    let mut a = TestPeer::new(1, Suite::Aes256Gcm, &[1]);
    let mut b = TestPeer::new(2, Suite::Aes256Gcm, &[1]);
    let packet = b.send(b"hello mesh");
    a.receive(at(0), addr(2), &packet).unwrap();
    let cookie = a.gate.challenge(at(0), addr(2), &b.id).unwrap();
    assert!(!a.gate.admit(at(20_001), addr(2), &packet.0, &cookie));
    assert!(a.gate.admit(at(9_000), addr(2), &packet.0, &cookie));
}

#[test]
fn open_distinguishes_unknown_key_from_corruption() {
    let mut a = TestPeer::new(1, Suite::Aes256Gcm, &[1]);
    let foreign = TestPeer::new(2, Suite::Aes256Gcm, &[2]).send(b"hello mesh");
    assert_eq!(a.receive(at(0), addr(2), &foreign), Err(DropReason::UnknownKey));
    let plaintext = TestPeer::new(2, Suite::Aes256Gcm, &[]).send(b"hello mesh");
    assert_eq!(a.receive(at(0), addr(2), &plaintext), Err(DropReason::UnknownKey));
    let encrypted = TestPeer::new(2, Suite::Aes256Gcm, &[1]).send(b"hello mesh");
    let mut keyless = TestPeer::new(3, Suite::Aes256Gcm, &[]);
    assert_eq!(keyless.receive(at(0), addr(2), &encrypted), Err(DropReason::UnknownKey));
    let mut wrong_suite = encrypted.clone();
    wrong_suite.0.suite = 3;
    assert_eq!(a.receive(at(0), addr(2), &wrong_suite), Err(DropReason::UnknownKey));
    wrong_suite.0.suite = Suite::ChaCha20Poly1305 as u8;
    assert_eq!(a.receive(at(0), addr(2), &wrong_suite), Err(DropReason::BadTag));
    let mut truncated = encrypted;
    truncated.1.truncate(HEADER_BYTES + 15);
    assert_eq!(a.receive(at(0), addr(2), &truncated), Err(DropReason::Truncated));
    let mut other_cluster = TestPeer::new(2, Suite::Aes256Gcm, &[1]);
    other_cluster.gate = Gate::new(
        other_cluster.id,
        &ClusterName::new("other").unwrap(),
        Suite::Aes256Gcm,
        keyring(&[1]),
    );
    let other_mesh = other_cluster.send(b"hello mesh");
    assert_eq!(
        a.receive(at(0), addr(2), &other_mesh),
        Err(DropReason::BadTag),
        "same key, different cluster"
    );
}

#[test]
fn key_derivation_is_rate_limited_for_unverified_senders() {
    let mut a = TestPeer::new(0, Suite::ChaCha20Poly1305, &[1]);
    let mut outcomes = [0; 2];
    for n in 0..5_000 {
        // Replay packets of many different processes from one address.
        let packet = TestPeer::new(n + 1, Suite::ChaCha20Poly1305, &[1]).send(b"hello mesh");
        match a.receive(at(0), addr(2), &packet) {
            Ok(Standing::Stranger) => outcomes[0] += 1,
            Err(DropReason::Throttled) => outcomes[1] += 1,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(outcomes[0], DERIVATION_RATE_PER_ADDRESS.burst);
    assert_eq!(a.gate.senders(), 0);
    // Other addresses are unaffected.
    let mut b = TestPeer::new(9_999, Suite::ChaCha20Poly1305, &[1]);
    a.verify(at(0), addr(3), &mut b);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn spoofed_flood_does_not_delay_key_rotation() {
    let mut a = TestPeer::new(0, Suite::Aes256Gcm, &[1, 2]);
    let mut b = TestPeer::new(1, Suite::Aes256Gcm, &[1, 2]);
    a.verify(at(0), addr(2), &mut b);
    // Flood from b's address and from enough others to exhaust every rate limit.
    let forged = |sender: SenderId, key_id: KeyId, counter: u64| {
        let (mut header, packet) = TestPeer::new(7, Suite::Aes256Gcm, &[1]).send(b"hello mesh");
        (header.sender, header.key_id, header.counter) = (sender, key_id.number(), counter);
        (header, packet)
    };
    for n in 0..20_000_u32 {
        let from = SocketAddr::from((std::net::Ipv4Addr::from(n.to_be_bytes()), 9));
        let from = if n % 2 == 0 { addr(2) } else { from };
        let known = forged(b.id, key(1 + (n % 4 / 2) as u8).id(), u64::from(n) + 1_000_000);
        assert_eq!(a.receive(at(1), from, &known), Err(DropReason::BadTag));
        let suite = Suite::ChaCha20Poly1305 as u8;
        let other = (Header { suite, ..known.0 }, known.1);
        assert_eq!(a.receive(at(1), from, &other), Err(DropReason::BadTag));
        let _ = a.receive(at(1), from, &forged(sender_id(n + 9), key(1).id(), 0));
    }
    assert_eq!(
        a.receive(at(1), addr(2), &forged(sender_id(2), key(1).id(), 0)),
        Err(DropReason::Throttled)
    );
    b.gate.use_key(key(2).id()).unwrap();
    let rotated = b.send(b"hello mesh");
    assert_eq!(a.receive(at(1), addr(2), &rotated), Ok(Standing::Proven));
}

#[test]
fn forged_packets_leave_no_state() {
    let mut a = TestPeer::new(0, Suite::Aes256Gcm, &[1]);
    let mut packet = TestPeer::new(1, Suite::Aes256Gcm, &[1]).send(b"hello mesh");
    for n in 0..100 {
        packet.0.sender = sender_id(n + 1_000);
        assert_eq!(a.receive(at(0), addr(2), &packet), Err(DropReason::BadTag));
        assert_eq!(a.gate.challenge(at(0), addr(2), &packet.0.sender), None);
    }
    assert!(a.gate.0.as_ref().unwrap().unverified.is_empty());
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn evicted_sender_cannot_be_verified_by_replay() {
    let mut a = TestPeer::new(0, Suite::Aes256Gcm, &[1]);
    let mut first = TestPeer::new(1, Suite::Aes256Gcm, &[1]);
    let (header, cookie) = a.verify(at(0), addr(1), &mut first);
    for n in 0..SENDERS_MAX as u32 {
        // Spread the senders over time and addresses, so that none is throttled.
        let mut next = TestPeer::new(n + 2, Suite::Aes256Gcm, &[1]);
        let millis = 1_000 + u64::from(n) / 4;
        a.verify(at(millis), addr((n % 250) as u8 + 2), &mut next);
    }
    assert_eq!(a.gate.senders(), SENDERS_MAX);
    assert!(!a.gate.admit(at(2), addr(1), &header, &cookie), "replayed cookie must be rejected");
    let fresh = first.send(b"hello mesh");
    assert_eq!(a.receive(at(4_000), addr(1), &fresh), Ok(Standing::Stranger));
}

#[test]
fn idle_sender_frees_memory_and_keeps_replay_protection() {
    let mut a = TestPeer::new(0, Suite::Aes256Gcm, &[1]);
    let mut b = TestPeer::new(1, Suite::Aes256Gcm, &[1]);
    a.verify(at(0), addr(2), &mut b);
    let late = b.send(b"hello mesh");
    let seen = b.send(b"hello mesh");
    assert_eq!(a.receive(at(1), addr(2), &seen), Ok(Standing::Proven));
    a.gate.0.as_mut().unwrap().sweep(at(70_000));
    assert!(a.gate.0.as_ref().unwrap().senders[&b.id].ciphers.is_empty());
    assert_eq!(a.receive(at(70_001), addr(2), &late), Err(DropReason::Replayed));
    assert_eq!(a.receive(at(70_001), addr(2), &seen), Err(DropReason::Replayed));
    let next = b.send(b"hello mesh");
    assert_eq!(a.receive(at(70_001), addr(2), &next), Ok(Standing::Proven));
    a.gate.0.as_mut().unwrap().sweep(at(4_000_000));
    assert_eq!(a.gate.senders(), 0);
}

#[test]
fn key_rotation_needs_no_new_challenge() {
    let mut a = TestPeer::new(0, Suite::Aes256Gcm, &[1]);
    let mut b = TestPeer::new(1, Suite::ChaCha20Poly1305, &[1]);
    a.verify(at(0), addr(2), &mut b);
    b.gate.add_key(key(2)).unwrap();
    a.gate.add_key(key(2)).unwrap();
    let before = b.send(b"hello mesh");
    b.gate.use_key(key(2).id()).unwrap();
    let after = b.send(b"hello mesh");
    assert_eq!(after.0.key_id, key(2).id().number());
    assert_eq!(a.receive(at(1), addr(2), &after), Ok(Standing::Proven));
    assert_eq!(
        a.receive(at(1), addr(2), &before),
        Ok(Standing::Proven),
        "in-flight packet with the old key must be accepted"
    );
    assert_eq!(a.gate.drop_key(key(1).id()), Err(KeyError::InUse(key(1).id())));
    a.gate.use_key(key(2).id()).unwrap();
    b.gate.drop_key(key(1).id()).unwrap();
    a.gate.drop_key(key(1).id()).unwrap();
    let old = TestPeer::new(9, Suite::Aes256Gcm, &[1]).send(b"hello mesh");
    assert_eq!(a.receive(at(2), addr(2), &old), Err(DropReason::UnknownKey));
    let next = b.send(b"hello mesh");
    assert_eq!(a.receive(at(2), addr(2), &next), Ok(Standing::Proven));
    assert_eq!(
        a.receive(at(2), addr(2), &after),
        Err(DropReason::Replayed),
        "replay must still be detected by its counter"
    );
}
