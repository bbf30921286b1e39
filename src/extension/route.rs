//! Sends a channel's packets through another member while the direct path fails (W-72).
//!
//! Packets always take the direct path too, so an unnecessary relay costs only traffic.

use std::time::Duration;

use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::bytes::{Reader, Write as _};

/// Message kinds: a packet on its way to a relay, and from there to its receiver.
const TO_RELAY: u8 = 20;
const FROM_RELAY: u8 = 21;
/// The size of the kind, the origin and the flag that precede a relayed packet.
pub(super) const RELAY_HEADER_BYTES: usize = 1 + 16 + 1;
/// Silence for this long suggests a broken path. Retransmissions overcome random loss far sooner.
const RELAY_AFTER: Duration = Duration::from_millis(250);
/// A member that is heard only through relays for this long has no direct path to this peer.
const BROKEN_AFTER: Duration = Duration::from_secs(3);
/// How long one request for relayed packets is honoured.
const REQUEST_VALIDITY: Duration = Duration::from_secs(2);

/// A channel packet that travels through a third member.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Relayed<'a> {
    /// Whether the receiver of the section is the relay.
    pub(super) is_for_relay: bool,
    /// The final receiver on the way to the relay, and the first sender after it.
    pub(super) other_end: Origin,
    /// Whether the first sender asks for packets to be relayed to it.
    pub(super) wants_relay: bool,
    pub(super) packet: &'a [u8],
}

impl<'a> Relayed<'a> {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(if self.is_for_relay { TO_RELAY } else { FROM_RELAY });
        out.put_u64(self.other_end.peer.0);
        out.put_u64(self.other_end.boot.0);
        out.put_u8(self.wants_relay.into());
        out.extend_from_slice(self.packet);
    }

    /// Decodes a message, beginning with its kind. Returns `None` for other kinds.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let kind = reader.u8().ok().filter(|kind| matches!(*kind, TO_RELAY | FROM_RELAY))?;
        let other_end = Origin { peer: PeerId(reader.u64().ok()?), boot: Boot(reader.u64().ok()?) };
        let wants_relay = reader.u8().ok()? & 1 != 0;
        Some(Self { is_for_relay: kind == TO_RELAY, other_end, wants_relay, packet: reader.rest() })
    }
}

/// What one end of a channel knows about the paths to the other.
#[derive(Debug, Default)]
pub(super) struct Route {
    heard_directly_at: Instant,
    /// Whether packets arrive through a relay only.
    is_deaf: bool,
    /// Until when the other end wants packets to be relayed.
    requested_until: Instant,
    /// The relay that was last tried or heard from.
    relay: Option<PeerId>,
}

impl Route {
    pub(super) const fn on_direct_packet(&mut self, now: Instant) {
        (self.heard_directly_at, self.is_deaf) = (now, false);
    }

    pub(super) fn on_relayed_packet(&mut self, relay: PeerId, wants_relay: bool, now: Instant) {
        self.relay = Some(relay);
        self.is_deaf = now >= self.heard_directly_at + RELAY_AFTER;
        if wants_relay {
            self.requested_until = now + REQUEST_VALIDITY;
        }
    }

    pub(super) fn is_relayed(&self, now: Instant) -> bool {
        self.is_deaf && now >= self.heard_directly_at + BROKEN_AFTER
    }

    /// Returns the relay for the next packets to `to`, if they need one, and whether to ask for
    /// relayed packets in return. While there is no answer, each call tries another member.
    pub(super) fn choose(
        &mut self,
        node: &Node,
        to: PeerId,
        unanswered_since: Option<Instant>,
        now: Instant,
    ) -> Option<(PeerId, bool)> {
        let is_stalled = unanswered_since.is_some_and(|since| now >= since + RELAY_AFTER);
        if is_stalled {
            let own = node.origin().peer;
            let live = node.members().filter(|(_, state)| state.is_live());
            let others = live.map(|(member, _)| member.peer()).filter(|&id| id != own && id != to);
            self.relay = others.min_by_key(|&id| (Some(id) <= self.relay, id));
        }
        let wants_relay = is_stalled || self.is_deaf;
        Some((self.relay.filter(|_| wants_relay || now < self.requested_until)?, wants_relay))
    }
}

/// Fuzz target: checks that any input either fails to decode or survives a round trip.
pub(crate) fn fuzz_relayed(bytes: &[u8]) {
    let Some(relayed) = Relayed::decode(bytes) else { return };
    let mut encoded = Vec::new();
    relayed.encode(&mut encoded);
    assert_eq!(Relayed::decode(&encoded), Some(relayed), "relayed packet should round-trip");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relayed_packet_keeps_its_encoding_and_rejects_truncation() {
        let other_end = Origin { peer: PeerId(1), boot: Boot(2) };
        let mut bytes = Vec::new();
        Relayed { is_for_relay: true, other_end, wants_relay: true, packet: b"p" }
            .encode(&mut bytes);
        assert_eq!(bytes, b"\x14\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01p");
        let decoded = Relayed::decode(&bytes).unwrap();
        assert_eq!((decoded.other_end, decoded.packet), (other_end, &b"p"[..]));
        assert!((0..RELAY_HEADER_BYTES).all(|len| Relayed::decode(&bytes[..len]).is_none()));
    }
}
