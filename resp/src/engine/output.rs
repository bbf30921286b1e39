//! A connection's output buffer, which holds replies back until their writes have sequence numbers.

use smallvec::SmallVec;

use crate::protocol::Reply;

/// The most buffers that are kept for reuse, and the largest.
const POOLED_MAX: usize = 128;
const POOLED_BYTES_MAX: usize = 128 << 10;

#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) reply: Reply,
    /// The number of bytes at the front that have been sent.
    sent: usize,
    /// An upper bound on the unsent bytes that are not replies to commands.
    pub(super) pushed: usize,
    /// Batch numbers in rising order, each with the offset from which output waits for that batch.
    holds: SmallVec<(u64, usize), 2>,
}

impl Output {
    /// Returns the bytes that may be sent now.
    pub(super) fn sendable(&self) -> &[u8] {
        let end = self.holds.first().map_or(self.reply.bytes.len(), |&(_, start)| start);
        &self.reply.bytes[self.sent..end]
    }

    /// Returns the number of bytes that have not been sent.
    pub(super) const fn len(&self) -> usize {
        self.reply.bytes.len() - self.sent
    }

    pub(super) fn is_held(&self) -> bool {
        !self.holds.is_empty()
    }

    /// Holds the output from offset `start` until `batch` is complete.
    pub(super) fn hold(&mut self, start: usize, batch: u64) {
        if self.holds.last().is_none_or(|&(last, _)| last < batch) {
            // Closing the connection may have emptied the buffer.
            self.holds.push((batch, start.min(self.reply.bytes.len())));
        }
    }

    /// Discards the output from offset `start`.
    pub(super) fn truncate(&mut self, start: usize) {
        self.reply.bytes.truncate(start);
        self.holds.iter_mut().for_each(|(_, offset)| *offset = start.min(*offset));
    }

    pub(super) fn release(&mut self, completed_batch: u64) {
        self.holds.retain(|(batch, _)| *batch > completed_batch);
    }

    /// Discards `count` bytes that have been sent.
    pub(super) fn advance(&mut self, count: usize, pool: &mut BufferPool) {
        self.sent += count;
        self.pushed = self.pushed.min(self.len());
        if self.sent >= self.len() {
            self.reply.bytes.drain(..self.sent);
            self.holds.iter_mut().for_each(|(_, start)| *start -= self.sent);
            self.sent = 0;
            pool.reclaim(&mut self.reply.bytes);
        }
    }
}

/// Spare buffers, so that an idle connection has none and a busy one does not allocate.
#[derive(Debug, Default)]
pub(super) struct BufferPool(Vec<Vec<u8>>);

impl BufferPool {
    /// Gives `buffer` spare memory, if it has none.
    pub(super) fn lend(&mut self, buffer: &mut Vec<u8>) {
        if buffer.capacity() == 0 {
            *buffer = self.0.pop().unwrap_or_default();
        }
    }

    /// Takes the memory of `buffer`, if it is empty.
    pub(super) fn reclaim(&mut self, buffer: &mut Vec<u8>) {
        if buffer.is_empty() {
            let buffer = std::mem::take(buffer);
            if self.0.len() < POOLED_MAX && (1..=POOLED_BYTES_MAX).contains(&buffer.capacity()) {
                self.0.push(buffer);
            }
        }
    }
}
