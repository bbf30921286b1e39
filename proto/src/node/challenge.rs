//! Challenge-response verification of unknown senders.

use super::{Node, PacketSource};
use crate::admit::Standing;
use crate::error::DropReason;
use crate::key::KeyId;
use crate::limits::DIRECT_RECEIVERS_MAX;
use crate::time::Now;
use crate::wire::packet::{HEADER_BYTES, Header, PRELUDE_BYTES};
use crate::wire::seal::TAG_BYTES;
use crate::wire::section::{self, Challenge, Heads, Kind, Response, Section};

/// Size of a packet with a padded challenge, or with a response and a challenge: 136 bytes.
const CHALLENGE_PACKET_BYTES: usize =
    HEADER_BYTES + PRELUDE_BYTES + section::size(16) + section::size(32) + TAG_BYTES;
/// Size of a packet with only a response.
const RESPONSE_PACKET_BYTES: usize = HEADER_BYTES + PRELUDE_BYTES + section::size(16) + TAG_BYTES;

/// Returns `true` if the response to a section is larger than the section, so the sender's address
/// must be verified first to prevent amplification.
const fn has_large_response(section: &Section<'_>) -> bool {
    match section.kind {
        Kind::Pull | Kind::Digest | Kind::Directory | Kind::Service => true,
        Kind::Heads => section.flags & Heads::WANTED != 0,
        _ => false,
    }
}

impl Node {
    /// Returns the number of verified senders. Senders are forgotten after a long silence.
    #[must_use]
    pub fn senders(&self) -> usize {
        self.gate.senders()
    }

    /// Returns the memory used by replay windows, in bytes.
    #[must_use]
    pub fn window_bytes(&self) -> usize {
        self.gate.window_bytes()
    }

    /// Returns `true` if the sender is sufficiently verified for this section to be dispatched.
    ///
    /// Challenges and responses, which unverified senders may also send, are handled here and
    /// return `false`.
    pub(super) fn authorize(
        &mut self,
        now: Now,
        from: &mut PacketSource,
        header: &Header,
        section: &Section<'_>,
    ) -> Result<bool, DropReason> {
        match section.kind {
            Kind::Challenge => {
                let challenge = Challenge::take(section)?;
                if challenge.sender == self.config.sender {
                    self.respond(now, from, header, &challenge);
                }
                Ok(false)
            }
            Kind::Response => {
                let Response { cookie } = Response::take(section)?;
                if from.verification != Standing::Proven
                    && self.gate.admit(now.at, from.addr, header, &cookie)
                {
                    from.verification = Standing::Proven;
                    self.on_verified(now, from);
                }
                Ok(false)
            }
            _ => match from.verification {
                Standing::Proven => Ok(true),
                Standing::Elsewhere => Ok(!has_large_response(section)),
                Standing::Stranger => Ok(false),
            },
        }
    }

    /// Challenges the sender of a packet, unless the challenge would be larger than that packet.
    /// Uses the packet's key, which may be the only one that the sender has.
    pub(super) fn challenge(&mut self, now: Now, from: &PacketSource, header: &Header) {
        if from.bytes < CHALLENGE_PACKET_BYTES {
            return;
        }
        if let Some(cookie) = self.gate.challenge(now.at, from.addr, &header.sender) {
            let challenge = Challenge { sender: header.sender, cookie };
            self.control.push_standalone(from.addr, KeyId::new(header.key_id), |out| {
                challenge.put(true, out)
            });
        }
    }

    fn respond(&mut self, now: Now, from: &PacketSource, header: &Header, received: &Challenge) {
        if from.bytes < RESPONSE_PACKET_BYTES {
            return;
        }
        let may_challenge =
            from.verification != Standing::Proven && from.bytes >= CHALLENGE_PACKET_BYTES;
        let cookie =
            may_challenge.then(|| self.gate.challenge(now.at, from.addr, &header.sender)).flatten();
        self.control.push_standalone(from.addr, KeyId::new(header.key_id), |out| {
            Response { cookie: received.cookie }.put(out);
            if let Some(cookie) = cookie {
                Challenge { sender: header.sender, cookie }.put(false, out);
            }
        });
    }

    /// Recovers from the packets dropped before a sender was verified: compares heads with a
    /// member, or sends a hello to any other sender.
    fn on_verified(&mut self, now: Now, from: &PacketSource) {
        let live = self.spread.members().len();
        if self.spread.addr_of(from.origin.peer).is_none() {
            self.membership.send_hello(now.at, from.addr);
        } else if live <= DIRECT_RECEIVERS_MAX && self.streams.joined() {
            let fingerprint = self.streams.fingerprint();
            let digest = self.repair.digests.ask(from.origin.peer, fingerprint, now.at);
            self.control.digest(from.addr, &digest);
        }
    }
}
