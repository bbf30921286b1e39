//! Sections that carry a whole batch or a fragment of one.

use super::{Kind, Section, put, put_origin, take_origin};
use crate::clock::hlc::Hlc;
use crate::error::DropReason;
use crate::id::{Origin, Seq};
use crate::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, FRAGMENT_BYTES_MIN, TREE_LEVELS_MAX};
use crate::wire::batch::Form;
use crate::wire::bytes::{Reader, Write};

/// Maximum size of a batch section's header in bytes, including the origin and the interval.
pub(crate) const BATCH_HEADER_BYTES_MAX: usize = 24 + 16 + 16;

/// The members that a receiver must relay to, as a range of hashes of member and origin (W-14).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// The lowest hash in the interval.
    pub lo: u64,
    /// The highest hash in the interval.
    pub hi: u64,
    /// The number of times the interval has been split.
    pub level: u8,
}

/// The header of a batch or fragment section (W-9).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHead {
    /// The stream's origin.
    pub origin: Origin,
    /// The sequence number of the first record.
    pub first: Seq,
    /// The number of records.
    pub count: u32,
    /// The timestamp of the records.
    pub base: Hlc,
    /// The size of the archive before compression, in bytes.
    pub raw_len: u32,
    /// The encoding of the archive.
    pub form: Form,
    /// The members that the receiver must relay the batch to, if any.
    pub interval: Option<Interval>,
}

const FLAG_OWN: u8 = 1;
const FLAG_LZ4: u8 = 2;
const FLAG_INTERVAL: u8 = 4;
const FLAG_NOTED: u8 = 8;
/// The section is part of a pull response. Only diagnostics depend on this.
pub(crate) const FLAG_REPAIR: u8 = 16;

/// Sets [`FLAG_REPAIR`] in the encoded batch or fragment at the start of `section`.
pub(crate) fn mark_repair(section: &mut [u8]) {
    section[1] |= FLAG_REPAIR;
}

impl BatchHead {
    /// Returns the sequence number of the last record.
    #[must_use]
    pub const fn last(&self) -> Seq {
        Seq(self.first.0 + self.count as u64 - 1)
    }

    fn flags(&self, sender: Origin) -> u8 {
        let own = if self.origin == sender { FLAG_OWN } else { 0 };
        let lz4 = if self.form.lz4 { FLAG_LZ4 } else { 0 };
        let noted = if self.form.noted { FLAG_NOTED } else { 0 };
        own | lz4 | noted | if self.interval.is_some() { FLAG_INTERVAL } else { 0 }
    }

    fn word(&self) -> u32 {
        self.interval.map_or(0, |interval| u32::from(interval.level))
    }

    fn write(&self, sender: Origin, out: &mut Vec<u8>) {
        out.put_u64(self.first.0);
        out.put_u64(self.base.0);
        out.put_u32(self.count);
        out.put_u32(self.raw_len);
        if self.origin != sender {
            put_origin(out, self.origin);
        }
        if let Some(interval) = self.interval {
            out.put_u64(interval.lo);
            out.put_u64(interval.hi);
        }
    }

    fn read(
        section: &Section<'_>,
        sender: Origin,
        reader: &mut Reader<'_>,
    ) -> Result<Self, DropReason> {
        let (first, base) = (Seq(reader.u64()?), Hlc(reader.u64()?));
        let (count, raw_len) = (reader.u32()?, reader.u32()?);
        let origin = if section.flags & FLAG_OWN != 0 { sender } else { take_origin(reader)? };
        let interval = if section.flags & FLAG_INTERVAL != 0 {
            let level = u8::try_from(section.word).map_err(|_| DropReason::BadSection)?;
            let interval = Interval { lo: reader.u64()?, hi: reader.u64()?, level };
            if interval.lo > interval.hi || level > TREE_LEVELS_MAX {
                return Err(DropReason::BadSection);
            }
            Some(interval)
        } else {
            None
        };
        let is_valid = first.0 >= 1
            && (1..=BATCH_RECORDS_MAX as u64).contains(&u64::from(count))
            && first.0.checked_add(u64::from(count)).is_some()
            && raw_len as usize <= BATCH_BYTES_MAX;
        if !is_valid {
            return Err(DropReason::BadSection);
        }
        let form =
            Form { lz4: section.flags & FLAG_LZ4 != 0, noted: section.flags & FLAG_NOTED != 0 };
        Ok(Self { origin, first, count, base, raw_len, form, interval })
    }
}

/// A batch in one section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WholeBatch<'a> {
    /// The batch header.
    pub head: BatchHead,
    /// The encoded batch.
    pub archive: &'a [u8],
}

impl<'a> WholeBatch<'a> {
    /// Appends the section to a packet of `sender`.
    pub fn put(&self, sender: Origin, out: &mut Vec<u8>) {
        put(out, Kind::Batch, self.head.flags(sender), self.head.word(), |out| {
            self.head.write(sender, out);
            out.extend_from_slice(self.archive);
        });
    }

    /// Reads the section from a packet of `sender`.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub fn take(section: &Section<'a>, sender: Origin) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        let head = BatchHead::read(section, sender, &mut reader)?;
        Ok(Self { head, archive: reader.rest() })
    }
}

/// The position of a fragment within its batch (W-13).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The fragment's offset in the batch, in bytes.
    pub offset: u32,
    /// The size of the whole batch, in bytes.
    pub whole: u32,
}

/// A fragment of a batch that is too large for one packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fragment<'a> {
    /// The header of the whole batch.
    pub head: BatchHead,
    /// The fragment's position.
    pub part: Part,
    /// The fragment's bytes.
    pub bytes: &'a [u8],
}

impl<'a> Fragment<'a> {
    /// Appends the section to a packet of `sender`.
    pub fn put(&self, sender: Origin, out: &mut Vec<u8>) {
        put(out, Kind::Fragment, self.head.flags(sender), self.head.word(), |out| {
            self.head.write(sender, out);
            out.put_u32(self.part.offset);
            out.put_u32(self.part.whole);
            out.extend_from_slice(self.bytes);
        });
    }

    /// Reads the section from a packet of `sender`.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub fn take(section: &Section<'a>, sender: Origin) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        let head = BatchHead::read(section, sender, &mut reader)?;
        let part = Part { offset: reader.u32()?, whole: reader.u32()? };
        let bytes = reader.rest();
        let end = (part.offset as usize).saturating_add(bytes.len());
        let total_len = part.whole as usize;
        let is_long_enough =
            bytes.len() >= FRAGMENT_BYTES_MIN || (end == total_len && !bytes.is_empty());
        if !is_long_enough || end > total_len || total_len > BATCH_BYTES_MAX {
            return Err(DropReason::BadSection);
        }
        Ok(Self { head, part, bytes })
    }
}
