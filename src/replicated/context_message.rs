//! Wire format of the parts of a causal context (W-70, kinds 22 and 23).

use std::ops::Range;

use weft_proto::error::DropReason;
use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::wire::bytes::{Reader, Write as _};

use super::causal_context::{Dot, WriterRange};
use super::floor::Floor;

/// The `instance` of a round's first request, without which a replica of 0.1.3 does not respond with
/// kind 23.
pub(super) const READS_SPANS: u32 = 2;
/// The encoded size of a [`WriterRange`], which exceeds that of a [`Part`].
pub(super) const WRITER_RANGE_BYTES: usize = 16 + 8 + 8 + 8 + 1;
/// The size of kind 23, excluding its ranges or parts and the namespace name.
pub(super) const SPAN_HEADER_BYTES: usize = 1 + 1 + 4 + 4 + 8 + 8 + 4 + 16 + 1;

/// A request for the part of a causal context that lies within `span`.
#[derive(Clone, Debug)]
pub(super) struct SpanQuery {
    /// Counts the answered requests of a round.
    pub(super) step: u32,
    pub(super) span: Range<Dot>,
    /// Whether to respond with ranges, however many there are.
    pub(super) wants_ranges: bool,
    /// Whether to respond with a small packet, because larger ones may not be arriving.
    pub(super) small_packets: bool,
}

/// What one response says about the causal context.
#[derive(Clone, Debug)]
pub(super) struct ContextPage {
    pub(super) step: u32,
    pub(super) floor: Floor,
    pub(super) content: SpanContent,
}

#[derive(Clone, Debug)]
pub(super) enum SpanContent {
    /// The first ranges of the span.
    Ranges { is_last: bool, ranges: Vec<WriterRange> },
    /// A division of the whole span.
    Parts(Vec<Part>),
}

/// A summary of the ranges from `start` to the next part, or to the end of the span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) start: Dot,
    pub(super) count: u32,
    pub(super) fingerprint: u64,
}

impl SpanQuery {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.step);
        out.put_u8(u8::from(self.wants_ranges) | u8::from(self.small_packets) << 1);
        put_dot(out, self.span.start);
        put_dot(out, self.span.end);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DropReason> {
        let (step, flags) = (reader.u32()?, reader.u8()?);
        let span = take_dot(reader)?..take_dot(reader)?;
        Ok(Self { step, span, wants_ranges: flags & 1 != 0, small_packets: flags & 2 != 0 })
    }
}

impl SpanContent {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ranges { is_last, ranges } => {
                out.put_u8(u8::from(*is_last));
                ranges.iter().for_each(|range| put_writer_range(out, range));
            }
            Self::Parts(parts) => {
                out.put_u8(2);
                for part in parts {
                    put_dot(out, part.start);
                    out.put_u32(part.count);
                    out.put_u64(part.fingerprint);
                }
            }
        }
    }

    pub(super) fn decode(
        reader: &mut Reader<'_>,
        highest_version: u64,
    ) -> Result<Self, DropReason> {
        match reader.u8()? {
            form @ (0 | 1) => {
                let ranges = take_writer_ranges(reader, highest_version)?;
                Ok(Self::Ranges { is_last: form == 1, ranges })
            }
            2 => {
                let mut parts = Vec::new();
                while !reader.is_empty() {
                    let start = take_dot(reader)?;
                    parts.push(Part { start, count: reader.u32()?, fingerprint: reader.u64()? });
                }
                Ok(Self::Parts(parts))
            }
            _ => Err(DropReason::BadSection),
        }
    }
}

pub(super) fn put_writer_range(out: &mut Vec<u8>, range: &WriterRange) {
    put_dot(out, range.start());
    out.put_u64(range.records.2);
    out.put_u64(range.drained_at);
    out.put_u8(u8::from(range.is_closed));
}

/// Decodes the rest of `reader` as ranges of a replica that knows no version above
/// `highest_version`.
pub(super) fn take_writer_ranges(
    reader: &mut Reader<'_>,
    highest_version: u64,
) -> Result<Vec<WriterRange>, DropReason> {
    let mut ranges = Vec::new();
    while !reader.is_empty() {
        let Dot { origin, seq: lo } = take_dot(reader)?;
        let (hi, drained_at, flags) = (reader.u64()?, reader.u64()?, reader.u8()?);
        if lo > hi || drained_at > highest_version {
            return Err(DropReason::BadSection);
        }
        ranges.push(WriterRange {
            records: (origin, lo, hi),
            drained_at,
            is_closed: flags & 1 != 0,
        });
    }
    Ok(ranges)
}

pub(super) fn put_dot(out: &mut Vec<u8>, Dot { origin, seq }: Dot) {
    [origin.peer.0, origin.boot.0, seq].into_iter().for_each(|number| out.put_u64(number));
}

pub(super) fn take_dot(reader: &mut Reader<'_>) -> Result<Dot, DropReason> {
    let origin = Origin { peer: PeerId(reader.u64()?), boot: Boot(reader.u64()?) };
    Ok(Dot { origin, seq: reader.u64()? })
}
