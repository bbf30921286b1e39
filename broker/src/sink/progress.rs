//! Decides which cursor is safe to save while changes finish in any order.

use std::collections::{BTreeSet, VecDeque};

use weft::Cursor;

/// Bounds the memory of the cursors that wait. With fewer, a successor repeats more deliveries.
const CURSORS_MAX: usize = 256;

/// Stands for an unfinished change. It holds back every cursor that was added after it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Hold(u64);

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The number of holds so far.
    pub(super) issued: u64,
    open: BTreeSet<u64>,
    /// Cursors, each with the number of holds before it.
    cursors: VecDeque<(u64, Cursor)>,
}

impl Progress {
    pub(super) fn hold(&mut self) -> Hold {
        self.issued += 1;
        self.open.insert(self.issued);
        Hold(self.issued)
    }

    pub(super) fn release(&mut self, hold: Option<Hold>) {
        if let Some(Hold(number)) = hold {
            self.open.remove(&number);
        }
    }

    /// Returns one hold that stands for both.
    pub(super) fn merge(&mut self, a: Option<Hold>, b: Option<Hold>) -> Option<Hold> {
        let (earlier, later) = if b.is_none() || a.is_some() && a < b { (a, b) } else { (b, a) };
        self.release(later);
        earlier
    }

    /// Adds a cursor that follows every change so far.
    pub(super) fn push(&mut self, cursor: Cursor) {
        if self.cursors.len() == CURSORS_MAX {
            // Dropping the one with the closest neighbours keeps the rest evenly spread.
            let span = |index: &usize| self.cursors[index + 1].0 - self.cursors[index - 1].0;
            let index = (1..CURSORS_MAX - 1).min_by_key(span);
            self.cursors.remove(index.unwrap_or_default());
        }
        self.cursors.push_back((self.issued, cursor));
    }

    /// Removes the cursors that nothing holds back, and returns the newest.
    pub(super) fn take_safe(&mut self) -> Option<Cursor> {
        let oldest = self.open.first().copied().unwrap_or(u64::MAX);
        let count = self.cursors.partition_point(|(holds, _)| *holds < oldest);
        self.cursors.drain(..count).next_back().map(|(_, cursor)| cursor)
    }

    /// Forgets the cursors, which are older than those that another candidate saves.
    pub(super) fn abandon(&mut self) {
        self.cursors.clear();
    }
}
