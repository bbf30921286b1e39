//! Wire format of channel packets (W-72).

use weft_proto::error::DropReason;
use weft_proto::wire::bytes::{Reader, Write as _};

/// Message kinds. Lower numbers belong to replication and RPC, which share the section.
const GREETING: u8 = 16;
const REFUSAL: u8 = 17;
const ACK: u8 = 18;
const DATA: u8 = 19;

/// The most ranges in an acknowledgement, which must fit in the smallest packet.
pub(super) const RANGES_MAX: usize = 32;
/// The size of the longest acknowledgement.
pub(crate) const ACK_BYTES_MAX: usize = 1 + 4 * 8 + RANGES_MAX * 8;
/// The size of a data packet without its data.
pub(super) const DATA_HEADER_BYTES: usize = 1 + 4 * 8;

/// One packet of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Packet<'a> {
    /// The sender's session.
    pub(super) from: u64,
    /// The receiver's session, or zero if the sender does not know it.
    pub(super) to: u64,
    pub(super) body: Body<'a>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body<'a> {
    /// Asks the receiver to confirm the sender's session.
    Greeting,
    /// The sender has no such channel. `from` is the last session that it has used.
    Refusal,
    Ack(Ack),
    /// Bytes of the stream. Every transmission has a new `number`.
    Data {
        number: u64,
        offset: u64,
        bytes: &'a [u8],
    },
}

/// The parts of the stream that a receiver has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ack {
    /// The offset of the first missing byte.
    pub(super) received: u64,
    /// The highest packet number received, or zero.
    pub(super) number: u64,
    /// The lowest ranges beyond the first gap, as start and end relative to `received`.
    pub(super) ranges: Vec<(u32, u32)>,
}

impl<'a> Packet<'a> {
    /// Returns the response of a peer that has no channel for this packet, if one is due.
    pub(crate) fn refusal(&self, last_session: u64) -> Option<Packet<'static>> {
        let refusal = Packet { from: last_session, to: self.from, body: Body::Refusal };
        (self.body != Body::Refusal).then_some(refusal)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(match self.body {
            Body::Greeting => GREETING,
            Body::Refusal => REFUSAL,
            Body::Ack(_) => ACK,
            Body::Data { .. } => DATA,
        });
        out.put_u64(self.from);
        out.put_u64(self.to);
        match &self.body {
            Body::Greeting | Body::Refusal => {}
            Body::Ack(Ack { received, number, ranges }) => {
                out.put_u64(*number);
                out.put_u64(*received);
                for &(start, end) in ranges {
                    out.put_u32(start);
                    out.put_u32(end);
                }
            }
            Body::Data { number, offset, bytes } => {
                out.put_u64(*number);
                out.put_u64(*offset);
                out.extend_from_slice(bytes);
            }
        }
    }

    /// Decodes a packet, beginning with its kind. Fails for the kinds of other protocols.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, DropReason> {
        let mut reader = Reader::new(bytes);
        let (kind, from, to) = (reader.u8()?, reader.u64()?, reader.u64()?);
        let body = match kind {
            GREETING => Body::Greeting,
            REFUSAL => Body::Refusal,
            ACK => {
                let (number, received, mut ranges) = (reader.u64()?, reader.u64()?, Vec::new());
                while !reader.is_empty() && ranges.len() < RANGES_MAX {
                    ranges.push((reader.u32()?, reader.u32()?));
                }
                Body::Ack(Ack { received, number, ranges })
            }
            DATA => {
                Body::Data { number: reader.u64()?, offset: reader.u64()?, bytes: reader.rest() }
            }
            _ => return Err(DropReason::BadSection),
        };
        Ok(Self { from, to, body })
    }
}
