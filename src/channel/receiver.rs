//! The receiving half of a channel: reorders segments, splits the stream into messages and
//! schedules acknowledgements.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use weft_proto::time::Instant;

use super::packet::{Ack, RANGES_MAX};
use super::{ACK_DELAY, FRAME_BYTES_MAX, SEGMENTS_MAX, SPAN_BYTES_MAX};

/// While complete messages of this size wait to be taken, segments are ignored, which stops the
/// sender.
const READY_BYTES_MAX: usize = 16 << 20;
/// The memory charged for a waiting message in addition to its bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 64;
/// The most memory that is allocated for a message before its bytes arrive.
const RESERVED_BYTES_MAX: usize = 64 << 10;
/// This many segments are acknowledged without delay, so that the sender's window stays open.
const SEGMENTS_PER_ACK: usize = 8;
const LENGTH_BYTES: usize = size_of::<u32>();

/// The stream announced a message above [`FRAME_BYTES_MAX`].
#[derive(Debug)]
pub(super) struct Oversized;

#[derive(Debug, Default)]
pub(super) struct Receiver {
    /// The offset of the first missing byte.
    received: u64,
    /// The segments beyond the first gap, by offset.
    early: BTreeMap<u64, Vec<u8>>,
    /// The length of the incomplete message, once it is known.
    len: Option<usize>,
    /// The incomplete message, or the start of its length.
    partial: Vec<u8>,
    ready: VecDeque<Vec<u8>>,
    ready_bytes: usize,
    highest_number: u64,
    unacked: usize,
    pub(super) ack_at: Option<Instant>,
}

impl Receiver {
    pub(super) fn handle_data(
        &mut self,
        (number, offset): (u64, u64),
        bytes: &[u8],
        now: Instant,
    ) -> Result<(), Oversized> {
        let end = offset.saturating_add(bytes.len() as u64);
        // Segments can be split in three for a narrow path.
        let is_full = offset > self.received && self.early.len() >= 3 * SEGMENTS_MAX;
        if end > self.received + SPAN_BYTES_MAX || is_full || self.ready_bytes > READY_BYTES_MAX {
            // The sender must not take a full buffer for a broken path.
            self.ack_at = Some(now);
            return Ok(());
        }
        self.highest_number = self.highest_number.max(number);
        self.unacked += 1;
        let is_in_order = offset == self.received && self.early.is_empty();
        let can_wait = is_in_order && self.unacked < SEGMENTS_PER_ACK;
        self.ack_at = if can_wait { self.ack_at.or(Some(now + ACK_DELAY)) } else { Some(now) };
        if offset > self.received {
            let stored = self.early.entry(offset).or_default();
            if stored.len() < bytes.len() {
                *stored = bytes.to_vec();
            }
            return Ok(());
        }
        self.append(offset, bytes)?;
        while let Some(first) =
            self.early.first_entry().filter(|first| *first.key() <= self.received)
        {
            let (offset, bytes) = first.remove_entry();
            self.append(offset, &bytes)?;
        }
        Ok(())
    }

    /// Consumes the new bytes of a segment that leaves no gap.
    fn append(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Oversized> {
        let known = usize::try_from(self.received - offset).unwrap_or(usize::MAX);
        let mut rest = bytes.get(known..).unwrap_or_default();
        self.received += rest.len() as u64;
        loop {
            let wanted = self.len.unwrap_or(LENGTH_BYTES) - self.partial.len();
            let Some((head, tail)) = rest.split_at_checked(wanted) else {
                self.partial.extend_from_slice(rest);
                return Ok(());
            };
            self.partial.extend_from_slice(head);
            rest = tail;
            if self.len.take().is_some() {
                self.ready_bytes += self.partial.len() + MESSAGE_OVERHEAD_BYTES;
                self.ready.push_back(take(&mut self.partial));
                continue;
            }
            let len =
                self.partial.drain(..).rev().fold(0, |len, byte| len << 8 | usize::from(byte));
            if len > FRAME_BYTES_MAX {
                return Err(Oversized);
            }
            self.partial.reserve_exact(len.min(RESERVED_BYTES_MAX));
            self.len = Some(len);
        }
    }

    pub(super) fn take_ack(&mut self) -> Ack {
        (self.ack_at, self.unacked) = (None, 0);
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        for (offset, bytes) in &self.early {
            // The casts are lossless, because segments lie within `SPAN_BYTES_MAX`.
            let start = (offset - self.received) as u32;
            let (end, is_full) = (start + bytes.len() as u32, ranges.len() == RANGES_MAX);
            match ranges.last_mut() {
                Some(last) if start <= last.1 => last.1 = last.1.max(end),
                _ if is_full => break,
                _ => ranges.push((start, end)),
            }
        }
        Ack { received: self.received, number: self.highest_number, ranges }
    }

    pub(super) fn peek(&self) -> Option<&[u8]> {
        self.ready.front().map(Vec::as_slice)
    }

    pub(super) fn pop(&mut self) -> Option<Vec<u8>> {
        let message = self.ready.pop_front()?;
        self.ready_bytes -= message.len() + MESSAGE_OVERHEAD_BYTES;
        Some(message)
    }
}
