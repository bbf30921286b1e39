//! The part of the log that is in memory, as raft-rs reads it.

use std::collections::VecDeque;

use raft::eraftpb::{Entry, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

/// The memory of an entry besides its payload.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<Entry>() + 32;

pub(super) struct Log {
    initial: RaftState,
    /// The index and term of the entry before the first.
    base: (u64, u64),
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl Log {
    pub(super) const fn new(initial: RaftState, base: (u64, u64)) -> Self {
        Self { initial, base, entries: VecDeque::new(), bytes: 0 }
    }

    /// Continues after a snapshot at `base`.
    pub(super) fn reset(&mut self, base: (u64, u64)) {
        *self = Self::new(RaftState::default(), base);
    }

    /// Appends entries, which replace those from the first one's index on.
    pub(super) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            while self.entries.back().is_some_and(|last| last.index >= entry.index)
                && let Some(old) = self.entries.pop_back()
            {
                self.bytes -= size(&old);
            }
            self.bytes += size(&entry);
            self.entries.push_back(entry);
        }
    }

    /// Drops entries up to the index `applied` until the rest has at most `bytes` bytes.
    pub(super) fn trim(&mut self, applied: u64, bytes: usize) {
        while self.bytes > bytes
            && self.base.0 < applied
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= size(&entry);
            self.base = (entry.index, entry.term);
        }
    }

    fn offset_of(&self, index: u64) -> raft::Result<usize> {
        let offset = index.checked_sub(self.base.0 + 1).ok_or(StorageError::Compacted)?;
        Ok(usize::try_from(offset).unwrap_or(usize::MAX))
    }
}

const fn size(entry: &Entry) -> usize {
    ENTRY_OVERHEAD_BYTES + entry.data.len()
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let (range, max_size) = (self.offset_of(low)?..self.offset_of(high)?, max_size.into());
        if range.end > self.entries.len() {
            return Err(StorageError::Unavailable.into());
        }
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let had_room = bytes == 0 || max_size.is_none_or(|max| (bytes as u64) < max);
            bytes += size(entry);
            had_room
        };
        Ok(self.entries.range(range).take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        Ok(self.entries.get(self.offset_of(index)?).ok_or(StorageError::Unavailable)?.term)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.base.0 + self.entries.len() as u64)
    }

    /// Returns a placeholder. The voter sends its current state instead, which is at least as new.
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        let mut snapshot = Snapshot::default();
        (snapshot.mut_metadata().index, snapshot.mut_metadata().term) = self.base;
        Ok(snapshot)
    }
}
