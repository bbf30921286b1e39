//! Sections for retransmission requests (pulls) and for the end of their responses.

use super::{Kind, Section, put, put_origin, take_origin};
use crate::error::DropReason;
use crate::id::{Origin, Seq};
use crate::limits::PULL_RANGES_MAX;
use crate::wire::bytes::{Reader, Write};

/// An inclusive range of sequence numbers in one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamRange {
    /// The stream's origin.
    pub origin: Origin,
    /// The first sequence number.
    pub lo: Seq,
    /// The last sequence number.
    pub hi: Seq,
}

impl StreamRange {
    /// Returns `true` if this is a valid range of sequence numbers (W-17).
    #[must_use]
    pub const fn is_valid(&self) -> bool {
        self.lo.0 >= 1 && self.lo.0 <= self.hi.0 && self.hi.0 < u64::MAX
    }
}

fn put_ranges(ranges: &[StreamRange], out: &mut Vec<u8>) {
    for range in ranges {
        put_origin(out, range.origin);
        out.put_u64(range.lo.0);
        out.put_u64(range.hi.0);
    }
}

fn take_ranges(reader: &mut Reader<'_>) -> Result<Vec<StreamRange>, DropReason> {
    let mut ranges = Vec::new();
    while !reader.is_empty() {
        if ranges.len() == PULL_RANGES_MAX {
            return Err(DropReason::BadSection);
        }
        let origin = take_origin(reader)?;
        let range = StreamRange { origin, lo: Seq(reader.u64()?), hi: Seq(reader.u64()?) };
        if !range.is_valid() {
            return Err(DropReason::BadSection);
        }
        ranges.push(range);
    }
    Ok(ranges)
}

/// A request to retransmit ranges of records (W-17).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pull {
    /// Echoed in the response.
    pub nonce: u64,
    /// The maximum total size of the batches in the response, in bytes.
    pub budget: u32,
    /// Requests minimum-size packets, because an earlier response did not arrive.
    pub small: bool,
    /// The requested ranges, at most [`PULL_RANGES_MAX`].
    pub ranges: Vec<StreamRange>,
}

impl Pull {
    /// Appends the request.
    pub fn put(&self, out: &mut Vec<u8>) {
        put(out, Kind::Pull, u8::from(self.small), self.budget, |out| {
            out.put_u64(self.nonce);
            put_ranges(&self.ranges, out);
        });
    }

    /// Reads a request.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        let nonce = reader.u64()?;
        let (budget, small) = (section.word, section.flags & 1 != 0);
        Ok(Self { nonce, budget, small, ranges: take_ranges(&mut reader)? })
    }
}

/// The end of a pull response (W-18).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pulled {
    /// The request's nonce.
    pub nonce: u64,
    /// Ranges that the responder has applied but evicted from its log.
    pub gone: Vec<StreamRange>,
    /// Ranges that the responder has not received.
    pub absent: Vec<StreamRange>,
}

impl Pulled {
    /// Appends the section.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        debug_assert!(self.gone.len() + self.absent.len() <= PULL_RANGES_MAX, "too many ranges");
        let gone = u32::try_from(self.gone.len()).unwrap_or(u32::MAX);
        put(out, Kind::Pulled, 0, gone, |out| {
            out.put_u64(self.nonce);
            put_ranges(&self.gone, out);
            put_ranges(&self.absent, out);
        });
    }

    /// Reads the section.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub(crate) fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        let nonce = reader.u64()?;
        let mut gone = take_ranges(&mut reader)?;
        let split = usize::try_from(section.word).map_err(|_| DropReason::BadSection)?;
        if split > gone.len() {
            return Err(DropReason::BadSection);
        }
        let absent = gone.split_off(split);
        Ok(Self { nonce, gone, absent })
    }
}
