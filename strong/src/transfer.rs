//! Sends and receives a state in chunks, for snapshots and backups.

use std::iter::Peekable;

use crate::limits::{ITEM_OVERHEAD_BYTES, STATE_BYTES_MAX};
use crate::message::Chunk;
use crate::row::Row;

/// Small results are stored even in a full state, so a transfer can exceed the state's limit.
const TRANSFER_BYTES_MAX: usize = 4 * STATE_BYTES_MAX;

pub(crate) struct Sender {
    rows: Peekable<Box<dyn Iterator<Item = Row> + Send + Sync>>,
    number: u64,
}

impl Sender {
    pub(crate) fn new(rows: impl Iterator<Item = Row> + Send + Sync + 'static) -> Self {
        let rows: Box<dyn Iterator<Item = Row> + Send + Sync> = Box::new(rows);
        Self { rows: rows.peekable(), number: 0 }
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
        let is_last = self.rows.peek().is_none();
        (!rows.is_empty()).then(|| Chunk { number: self.number - 1, rows, is_last })
    }
}

/// Collects the rows of a transfer in a `T`.
#[derive(Debug, Default)]
pub(crate) struct Receiver<T> {
    rows: T,
    bytes: usize,
    expected: u64,
}

pub(crate) enum Received<T> {
    Part,
    Complete(T),
    /// A chunk is missing, or the state is too large.
    Broken,
}

impl<T: Default> Receiver<T> {
    pub(crate) fn receive(
        &mut self,
        chunk: Chunk,
        add: impl FnOnce(&mut T, Vec<Row>),
    ) -> Received<T> {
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
        add(&mut self.rows, chunk.rows);
        if chunk.is_last { Received::Complete(std::mem::take(self).rows) } else { Received::Part }
    }
}
