//! Sections: the typed frames of a packet's body.
//!
//! Each section has an eight-byte header (kind, flags, length and a kind-specific word), and is
//! padded to a multiple of eight bytes so that archives are aligned (W-6). Readers skip unknown
//! kinds, which keeps adjacent versions compatible (W-7).
//!
//! Most kinds have a type with `put` (encode) and `take` (decode) methods. Kinds whose content has
//! its own codec (SWIM, hellos, the directory) or that have no content (probes, multicast reception
//! reports) are handled as raw sections.

mod batch;
mod challenge;
mod departures;
mod endings;
mod freshness;
mod heads;
mod key_requests;
mod pulls;
mod summary;

use crate::error::DropReason;
use crate::id::{Boot, Origin, PeerId};
use crate::wire::bytes::{Reader, Write};

pub(crate) use self::batch::{BATCH_HEADER_BYTES_MAX, Interval, Part};
pub use self::batch::{BatchHead, Fragment, WholeBatch};
pub(crate) use self::batch::{FLAG_REPAIR, mark_repair};
pub(crate) use self::challenge::{Challenge, Cookie};
pub use self::challenge::{Keys, Response};
pub(crate) use self::departures::{Departure, Departures, Subject};
pub(crate) use self::endings::Endings;
pub(crate) use self::freshness::{
    AGE_UNKNOWN, Class, Farewell, FreshnessQuery, FreshnessReply, Listed, Listing, PartReply,
};
pub use self::heads::{Ack, Digest};
pub(crate) use self::heads::{Head, Heads};
pub(crate) use self::key_requests::KeyRequestList;
pub use self::pulls::StreamRange;
pub(crate) use self::pulls::{Pull, Pulled};
pub use self::summary::Summary;

/// Length of a section header, in bytes.
pub(crate) const SECTION_HEADER_BYTES: usize = 8;
/// Probe flag: the sender's batches cannot reach the addressee (W-24).
pub(crate) const PROBE_BLOCKED: u8 = 1;
/// Probe flag: the sender must fragment its batches for the addressee (W-24).
pub(crate) const PROBE_NARROW: u8 = 2;

const fn padded(len: usize) -> usize {
    (len + 7) & !7
}

/// The kinds of sections (W-8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A batch of records.
    Batch = 1,
    /// A fragment of a batch that is too large for one packet.
    Fragment = 2,
    /// Heads and floors of streams.
    Heads = 3,
    /// An acknowledgement of the addressee's stream.
    Ack = 4,
    /// A request for ranges of streams.
    Pull = 5,
    /// The end of a pull response.
    Pulled = 6,
    /// A fingerprint of a head vector.
    Digest = 7,
    /// A SWIM message.
    Swim = 8,
    /// A discovery request or reply.
    Hello = 9,
    /// A fragment of a directory message.
    Directory = 10,
    /// A report that the addressee's multicast packets reach the sender.
    Heard = 11,
    /// A padded path MTU probe.
    Probe = 12,
    /// The acknowledgement of a probe.
    Probed = 13,
    /// The shards affected by records that were evicted from the log.
    Summary = 0x50,
    /// A cookie for an unverified sender.
    Challenge = 0x40,
    /// An echoed cookie.
    Response = 0x41,
    /// The IDs of the sender's keys.
    Keys = 0x42,
    /// The final sequence numbers of streams whose origins are gone.
    Endings = 0x51,
    /// Retirements, and what the sender remembers of ended streams.
    Departures = 0x52,
    /// Namespaces whose records should carry their keys.
    KeyRequests = 0x53,
    /// A request for a freshness proof.
    FreshnessQuery = 0x60,
    /// The reply to a freshness query.
    FreshnessReply = 0x61,
    /// Streams and their heads, sent with a freshness reply.
    Listing = 0x62,
    /// The end of the sender's stream.
    Farewell = 0x63,
    /// A message between replicas, part of a request, or a channel packet.
    Service = 0x70,
}

impl Kind {
    pub(crate) const fn from_wire(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Batch,
            2 => Self::Fragment,
            3 => Self::Heads,
            4 => Self::Ack,
            5 => Self::Pull,
            6 => Self::Pulled,
            7 => Self::Digest,
            8 => Self::Swim,
            9 => Self::Hello,
            10 => Self::Directory,
            11 => Self::Heard,
            12 => Self::Probe,
            13 => Self::Probed,
            0x50 => Self::Summary,
            0x40 => Self::Challenge,
            0x41 => Self::Response,
            0x42 => Self::Keys,
            0x51 => Self::Endings,
            0x52 => Self::Departures,
            0x53 => Self::KeyRequests,
            0x60 => Self::FreshnessQuery,
            0x61 => Self::FreshnessReply,
            0x62 => Self::Listing,
            0x63 => Self::Farewell,
            0x70 => Self::Service,
            _ => return None,
        })
    }
}

/// A raw section, borrowed from a packet.
#[derive(Clone, Copy, Debug)]
pub struct Section<'a> {
    /// The section's kind.
    pub kind: Kind,
    /// Kind-specific flags.
    pub flags: u8,
    /// A kind-specific header word.
    pub word: u32,
    /// The section's content.
    pub body: &'a [u8],
}

/// Reads the next section of a known kind. Returns `None` at the end of the packet.
///
/// # Errors
/// Returns [`DropReason::Truncated`] if a section extends past the end of the packet.
pub fn next<'a>(reader: &mut Reader<'a>) -> Result<Option<Section<'a>>, DropReason> {
    while !reader.is_empty() {
        let (kind, flags) = (reader.u8()?, reader.u8()?);
        let len = usize::from(reader.u16()?);
        let word = reader.u32()?;
        let body = reader.take(len)?;
        reader.take((padded(len) - len).min(reader.rest().len()))?;
        if let Some(kind) = Kind::from_wire(kind) {
            return Ok(Some(Section { kind, flags, word, body }));
        }
    }
    Ok(None)
}

/// Appends a section whose content `fill` writes. The length of `out` must be a multiple of eight.
pub fn put(out: &mut Vec<u8>, kind: Kind, flags: u8, word: u32, fill: impl FnOnce(&mut Vec<u8>)) {
    debug_assert!(out.len().is_multiple_of(8), "sections must be 8-byte aligned");
    let start = out.len();
    out.put_u8(kind as u8);
    out.put_u8(flags);
    out.put_u16(0);
    out.put_u32(word);
    fill(out);
    let len = out.len() - start - SECTION_HEADER_BYTES;
    let wire_len = u16::try_from(len).expect("invariant: a section is smaller than a packet");
    out[start + 2..start + 4].copy_from_slice(&wire_len.to_le_bytes());
    out.resize(start + SECTION_HEADER_BYTES + padded(len), 0);
}

/// Returns the encoded size of a section with `len` bytes of content.
#[must_use]
pub const fn size(len: usize) -> usize {
    SECTION_HEADER_BYTES + padded(len)
}

fn put_origin(out: &mut Vec<u8>, origin: Origin) {
    out.put_u64(origin.peer.0);
    out.put_u64(origin.boot.0);
}

fn take_origin(reader: &mut Reader<'_>) -> Result<Origin, DropReason> {
    Ok(Origin { peer: PeerId(reader.u64()?), boot: Boot(reader.u64()?) })
}

#[cfg(test)]
mod tests;
