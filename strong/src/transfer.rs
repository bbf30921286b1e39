//! Sends and receives a state in chunks, for snapshots and backups.

use crate::limits::{ITEM_OVERHEAD_BYTES, STATE_BYTES_MAX};
use crate::message::Chunk;
use crate::row::Row;

/// Small results are stored even in a full state, so a transfer can exceed the state's limit.
const TRANSFER_BYTES_MAX: usize = 4 * STATE_BYTES_MAX;

#[derive(Debug)]
pub(crate) struct Sender {
    rows: std::vec::IntoIter<Row>,
    number: u64,
}

impl Sender {
    pub(crate) fn new(rows: Vec<Row>) -> Self {
        Self { rows: rows.into_iter(), number: 0 }
    }

    /// Returns the next rows, which have about `bytes` bytes, unless all have been sent.
    pub(crate) fn next_chunk(&mut self, bytes: usize) -> Option<Chunk> {
        let (mut rows, mut size) = (Vec::new(), 0);
        while size < bytes.max(1)
            && let Some(row) = self.rows.next()
        {
            size += row.size().max(ITEM_OVERHEAD_BYTES);
            rows.push(row);
        }
        self.number += 1;
        let is_last = self.rows.len() == 0;
        (!rows.is_empty()).then(|| Chunk { number: self.number - 1, rows, is_last })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Receiver {
    rows: Vec<Row>,
    bytes: usize,
    expected: u64,
}

pub(crate) enum Received {
    Part,
    Complete(Vec<Row>),
    /// A chunk is missing, or the state is too large.
    Broken,
}

impl Receiver {
    pub(crate) fn receive(&mut self, chunk: Chunk) -> Received {
        if chunk.number == 0 {
            *self = Self::default();
        }
        self.bytes +=
            chunk.rows.iter().map(|row| row.size().max(ITEM_OVERHEAD_BYTES)).sum::<usize>();
        if chunk.number != self.expected || self.bytes > TRANSFER_BYTES_MAX {
            *self = Self::default();
            return Received::Broken;
        }
        self.expected += 1;
        self.rows.extend(chunk.rows);
        if chunk.is_last { Received::Complete(std::mem::take(self).rows) } else { Received::Part }
    }
}
