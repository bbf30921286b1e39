//! Counts the entries that a group has read and has left, where deletions let that be known.

use super::{Cursor, Stream, StreamId};

/// The figures of a stream that those counts follow from.
pub(crate) struct Progress {
    added: u64,
    removed: u64,
    first_id: StreamId,
    last_id: StreamId,
    /// The highest deleted ID, if a remaining entry precedes it.
    last_gap: Option<StreamId>,
}

impl Progress {
    pub(crate) fn of(stream: &Stream) -> Self {
        let (history, first_id) = (stream.history(), stream.first_id());
        let last_gap =
            Some(history.max_deleted_id).filter(|&id| stream.length() > 0 && id >= first_id);
        let (added, removed) = (stream.entries_added(), history.removed);
        Self { added, removed, first_id, last_id: history.last_id, last_gap }
    }

    /// Returns the cursor after reading the next entry.
    pub(crate) fn advance(&self, cursor: Cursor, id: StreamId) -> Cursor {
        let counted = self.counted(cursor);
        let entries_read = counted.map(|count| count.saturating_add(1)).or_else(|| self.rank(id));
        Cursor { last_id: id, entries_read }
    }

    pub(crate) fn lag(&self, cursor: Cursor) -> Option<i64> {
        if self.added == self.removed {
            return Some(0);
        }
        let read = self.counted(cursor).or_else(|| self.rank(cursor.last_id))?;
        Some(self.added.wrapping_sub(read).cast_signed())
    }

    /// Returns a group's own count, unless entries that it has not read may have been removed.
    fn counted(&self, cursor: Cursor) -> Option<u64> {
        let is_intact = cursor.last_id >= self.first_id && self.last_gap < Some(cursor.last_id);
        cursor.entries_read.filter(|_| is_intact)
    }

    /// Returns the number of entries that were ever added up to an ID.
    pub(crate) fn rank(&self, id: StreamId) -> Option<u64> {
        let is_empty = self.added == self.removed;
        if self.added == 0 || id == self.last_id || is_empty && id < self.last_id {
            return Some(self.added);
        }
        let is_known = !is_empty && id <= self.first_id && self.last_gap.is_none();
        is_known.then(|| self.removed + u64::from(id == self.first_id))
    }
}
