//! Distinguishes a header that was corrupted in transit from that of a misconfigured peer.
//!
//! The version, key ID and cluster are checked before the tag, so a flipped bit in them looks like
//! another configuration. The tag covers the header as it was sent. If it verifies with this node's
//! own values in those fields, the sender is configured like this node. Waiting for a second packet
//! instead would let a misconfigured peer serve until its seed's next hello, up to 19 s later.

use std::net::SocketAddr;

use super::Node;
use super::keys::RejectedPacket;
use crate::admit::Rate;
use crate::time::Instant;
use crate::wire::bytes::Reader;
use crate::wire::packet::{HEADER_BYTES, Header, SenderId};
use crate::wire::seal::BodyBuffer;

/// The limit on checks, each of which derives up to two ciphers per key. Corruption is rare, so
/// packets beyond the limit count as intact.
const CHECK_RATE: Rate = Rate { burst: 32, per_second: 16 };
/// Where the header's last fields begin: the sender and the counter (W-1).
const SENDER_OFFSET: usize = HEADER_BYTES - size_of::<SenderId>() - size_of::<u64>();

impl Node {
    /// Returns the evidence of misconfiguration in a datagram that was rejected for its header, or
    /// `None` if the header was corrupted. Overwrites `scratch`.
    pub(super) fn evidence_in(
        &mut self,
        now: Instant,
        (from, datagram): (SocketAddr, &[u8]),
        scratch: &mut BodyBuffer,
    ) -> Option<RejectedPacket> {
        let is_corrupted = self.restore_header(datagram).is_some_and(|(header, payload)| {
            self.peer_keys.corruption_checks.take(now, CHECK_RATE, 1)
                && self.gate.verifies_with_any_key(header, payload, scratch)
        });
        (!is_corrupted).then(|| RejectedPacket::new(now, from, self.membership.is_seed(from)))
    }

    /// Returns the header that a sender with this node's configuration would have written, and the
    /// rest of the datagram.
    fn restore_header<'a>(&self, datagram: &'a [u8]) -> Option<(Header, &'a [u8])> {
        let mut reader = Reader::new(datagram.get(SENDER_OFFSET..)?);
        let (sender, counter) = (reader.bytes16().ok()?, reader.u64().ok()?);
        Some((Header { sender, counter, ..self.next_header(None) }, reader.rest()))
    }
}
