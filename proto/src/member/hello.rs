//! The hello handshake, by which peers discover each other before SWIM knows them.
//!
//! A request carries a fresh nonce to a seed, a down member or the multicast group. The reply
//! echoes the nonce, identifies the responder, and reports any newer generation of the requester's
//! name. Requests are padded to the longest reply, which prevents amplification attacks.
//!
//! Both messages name their destination address, so a peer learns which of its addresses other
//! peers can reach.
//!
//! ```text
//! kind u8 · nonce u64 · identity · flags u8 · [ip · port · boot u64 · bump u32] · [ip · port] · zeros
//! ```

use std::net::SocketAddr;

use super::codec::{DecodeError, IDENTITY_BYTES_MAX, Reader, put_addr, put_identity};
use super::identity::Identity;
use crate::id::Boot;

/// Maximum length of a hello, in bytes. Every request is padded to this length.
pub(crate) const HELLO_BYTES_MAX: usize = 1 + 8 + IDENTITY_BYTES_MAX + 1 + 18 + 8 + 4 + 18;

const SEEN_PRESENT: u8 = 1;
const SEEN_IPV6: u8 = 2;
const SEEN_LIVE: u8 = 4;
const TO_PRESENT: u8 = 8;
const TO_IPV6: u8 = 16;
const SEEN_KNOWN: u8 = SEEN_PRESENT | SEEN_IPV6 | SEEN_LIVE;
const TO_KNOWN: u8 = TO_PRESENT | TO_IPV6;

/// The type of a [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HelloKind {
    /// Asks the receiver to identify itself.
    Request,
    /// Identifies the responder.
    Reply,
}

/// The responder's record of the requester's name, sent if it is newer than the requester.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The recorded generation.
    pub boot: Boot,
    /// The recorded rejoin count.
    pub bump: u32,
    /// The recorded address.
    pub addr: SocketAddr,
    /// Whether the responder considers that member live.
    pub live: bool,
}

/// A discovery request or reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Whether this is a request or a reply.
    pub kind: HelloKind,
    /// Chosen by the requester and echoed by the responder.
    pub nonce: u64,
    /// The sender.
    pub from: Identity,
    /// A newer record of the requester's name. Present only in replies.
    pub seen: Option<Seen>,
    /// The destination address, or `None` for multicast.
    pub to: Option<SocketAddr>,
}

impl Hello {
    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.push(match self.kind {
            HelloKind::Request => 0,
            HelloKind::Reply => 1,
        });
        out.extend_from_slice(&self.nonce.to_le_bytes());
        put_identity(out, &self.from, false);
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        let seen = self.seen.map_or(0, |seen| {
            SEEN_PRESENT | flag(seen.addr.is_ipv6(), SEEN_IPV6) | flag(seen.live, SEEN_LIVE)
        });
        let to = self.to.map_or(0, |to| TO_PRESENT | flag(to.is_ipv6(), TO_IPV6));
        out.push(seen | to);
        if let Some(seen) = &self.seen {
            put_addr(out, seen.addr);
            out.extend_from_slice(&seen.boot.0.to_le_bytes());
            out.extend_from_slice(&seen.bump.to_le_bytes());
        }
        if let Some(to) = self.to {
            put_addr(out, to);
        }
        if self.kind == HelloKind::Request {
            out.resize(start + HELLO_BYTES_MAX, 0);
        }
    }

    /// Decodes a message that occupies all of `bytes`.
    ///
    /// # Errors
    /// Returns [`DecodeError`] if the input is malformed or longer than [`HELLO_BYTES_MAX`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let kind = match reader.u8()? {
            0 => HelloKind::Request,
            1 => HelloKind::Reply,
            _ => return Err(DecodeError::Value),
        };
        let nonce = reader.u64()?;
        let id = reader.id()?;
        if id.leaving() {
            return Err(DecodeError::Value);
        }
        let flags = reader.u8()?;
        let seen = read_seen(&mut reader, flags & SEEN_KNOWN)?;
        let to = read_to(&mut reader, flags & !SEEN_KNOWN)?;
        let padding = reader.rest();
        match kind {
            HelloKind::Request if bytes.len() != HELLO_BYTES_MAX => {
                return Err(DecodeError::Truncated);
            }
            HelloKind::Reply if !padding.is_empty() => return Err(DecodeError::Trailing),
            _ => {}
        }
        if padding.iter().any(|byte| *byte != 0) {
            return Err(DecodeError::Value);
        }
        Ok(Self { kind, nonce, from: id.identity().clone(), seen, to })
    }
}

fn read_seen(reader: &mut Reader<'_>, flags: u8) -> Result<Option<Seen>, DecodeError> {
    if flags == 0 {
        return Ok(None);
    }
    if flags & SEEN_PRESENT == 0 {
        return Err(DecodeError::Value);
    }
    let addr = reader.addr(flags & SEEN_IPV6 != 0)?;
    let boot = Boot(reader.u64()?);
    let bump = reader.u32()?;
    Ok(Some(Seen { boot, bump, addr, live: flags & SEEN_LIVE != 0 }))
}

fn read_to(reader: &mut Reader<'_>, flags: u8) -> Result<Option<SocketAddr>, DecodeError> {
    match flags {
        0 => Ok(None),
        _ if flags & !TO_KNOWN != 0 || flags & TO_PRESENT == 0 => Err(DecodeError::Value),
        _ => reader.addr(flags & TO_IPV6 != 0).map(Some),
    }
}
