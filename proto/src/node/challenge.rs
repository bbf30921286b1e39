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

/// A packet with a padded challenge, or with an answer and a challenge: 136 bytes.
const CHALLENGE_PACKET_BYTES: usize =
    HEADER_BYTES + PRELUDE_BYTES + section::size(16) + section::size(32) + TAG_BYTES;
/// A packet with an answer to a challenge.
const RESPONSE_PACKET_BYTES: usize = HEADER_BYTES + PRELUDE_BYTES + section::size(16) + TAG_BYTES;

/// Whether an answer to this is larger than it, so that the address has to be proven first.
const fn wants_much(section: &Section<'_>) -> bool {
    match section.kind {
        Kind::Pull | Kind::Digest | Kind::Directory | Kind::Holding => true,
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

    /// Deals with challenges and their answers, which strangers may send too. For the rest, tells
    /// whether who sent it has the standing for it.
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
                if from.standing != Standing::Proven
                    && self.gate.admit(now.at, from.addr, header, &cookie)
                {
                    from.standing = Standing::Proven;
                    self.on_proven(now, from);
                }
                Ok(false)
            }
            _ => match from.standing {
                Standing::Proven => Ok(true),
                Standing::Elsewhere => Ok(!wants_much(section)),
                Standing::Stranger => Ok(false),
            },
        }
    }

    /// Asks who sent this to prove itself, with no more bytes than came. It may have no other key than
    /// the one that it used.
    pub(super) fn challenge(&mut self, now: Now, from: &PacketSource, header: &Header) {
        if from.bytes < CHALLENGE_PACKET_BYTES {
            return;
        }
        if let Some(cookie) = self.gate.challenge(now.at, from.addr, &header.sender) {
            let challenge = Challenge { sender: header.sender, cookie };
            self.control
                .alone(from.addr, KeyId::new(header.key_id), |out| challenge.put(true, out));
        }
    }

    fn respond(&mut self, now: Now, from: &PacketSource, header: &Header, asked: &Challenge) {
        if from.bytes < RESPONSE_PACKET_BYTES {
            return;
        }
        let may_ask = from.standing != Standing::Proven && from.bytes >= CHALLENGE_PACKET_BYTES;
        let cookie =
            may_ask.then(|| self.gate.challenge(now.at, from.addr, &header.sender)).flatten();
        self.control.alone(from.addr, KeyId::new(header.key_id), |out| {
            Response { cookie: asked.cookie }.put(out);
            if let Some(cookie) = cookie {
                Challenge { sender: header.sender, cookie }.put(false, out);
            }
        });
    }

    /// A sender has just proven itself; what it sent before was not heard. A member's heads are
    /// compared, anybody else is asked who it is.
    fn on_proven(&mut self, now: Now, from: &PacketSource) {
        let live = self.spread.members().len();
        if self.spread.addr_of(from.origin.peer).is_none() {
            self.membership.send_hello(now.at, from.addr);
        } else if live <= DIRECT_RECEIVERS_MAX && self.streams.joined() {
            let ours = self.streams.fingerprint();
            let digest = self.repair.digests.ask(from.origin.peer, ours, now.at);
            self.control.digest(from.addr, &digest);
        }
    }
}
