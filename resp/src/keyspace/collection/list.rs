//! The list type: items ordered by sparse positions.
//!
//! An item is replicated under its position, so a push, a pop or a removal changes one element
//! however long the list is. An insertion takes a position between its neighbours, and relabels a
//! few successors when there is none left (Dietz and Sleator's order maintenance).

use std::ops::Range;

use super::edit_log::EditLog;
use super::elements::Elements;
use super::items::Items;

/// The position of a list's first item, with equal space on both sides.
const ORIGIN: u64 = 1 << 63;

/// The least distance between pushed items. It allows 16 insertions at one point before any item
/// moves, and 2^46 pushes in one direction before the whole list is renumbered.
const GAP: u64 = 1 << 16;

/// One end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

/// A Redis list.
#[derive(Debug, Default)]
pub(crate) struct List {
    items: Items,
    log: EditLog,
    /// A further distance for pushes, so that two leaders do not choose the same positions.
    pub(in crate::keyspace) push_offset: u16,
}

impl List {
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.items.iter().map(|(_, item)| item)
    }

    /// Returns the items at `indexes`, which are reached from the nearer end.
    pub(crate) fn range(&self, indexes: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let first = self.position(indexes.start);
        let items = first.into_iter().flat_map(|first| self.items.iter_from(first));
        items.take(indexes.len()).map(|(_, item)| item)
    }

    /// Returns a copy of the items at `indexes`.
    pub(crate) fn slice(&self, indexes: Range<usize>) -> Self {
        let mut copy = Self::default();
        self.range(indexes).for_each(|item| copy.push(End::Right, item));
        copy
    }

    pub(super) fn as_packed(&self) -> Option<&[u8]> {
        self.items.as_packed()
    }

    pub(crate) fn push(&mut self, end: End, item: &[u8]) {
        let position = self.position_beyond(end).unwrap_or_else(|| {
            self.renumber();
            let position = self.position_beyond(end);
            position.expect("a renumbered list has space at both ends")
        });
        self.put(position, item);
    }

    pub(crate) fn pop(&mut self, end: End) -> Option<Box<[u8]>> {
        self.take(self.position_at(end)?)
    }

    /// Replaces the item at `index` and returns whether there is one.
    pub(crate) fn replace(&mut self, index: usize, item: &[u8]) -> bool {
        let Some(position) = self.position(index) else {
            return false;
        };
        self.put(position, item);
        true
    }

    /// Inserts an item so that it has the given index, or at the right end if that is too large.
    pub(crate) fn insert(&mut self, index: usize, item: &[u8]) {
        if index == 0 {
            return self.push(End::Left, item);
        }
        let Some(base) = self.position(index - 1) else {
            return self.push(End::Right, item);
        };
        let Some((step, crowded)) = self.space_after(base) else {
            self.renumber();
            return self.insert(index, item);
        };
        let moved: Vec<_> = crowded.into_iter().filter_map(|p| self.take(p)).collect();
        let mut position = base;
        for item in std::iter::once(item.into()).chain(moved) {
            position += step;
            self.put(position, &item);
        }
    }

    /// Removes up to `limit` items equal to `item`, nearest to `from` first, and counts them.
    pub(crate) fn remove_equal(&mut self, item: &[u8], from: End, limit: usize) -> usize {
        let equal = self.items.iter().filter(|(_, other)| *other == item);
        let equal = equal.map(|(position, _)| position);
        let positions: Vec<_> = match from {
            End::Left => equal.take(limit).collect(),
            End::Right => equal.rev().take(limit).collect(),
        };
        for &position in &positions {
            self.take(position);
        }
        positions.len()
    }

    /// Removes every item outside `indexes`.
    pub(crate) fn trim(&mut self, indexes: Range<usize>) {
        for _ in indexes.end..self.len() {
            self.pop(End::Right);
        }
        for _ in 0..indexes.start.min(self.len()) {
            self.pop(End::Left);
        }
    }

    fn position(&self, index: usize) -> Option<u64> {
        let from_right = self.len().checked_sub(index)?.checked_sub(1)?;
        if index <= from_right {
            self.items.iter().nth(index).map(|(position, _)| position)
        } else {
            self.items.iter().nth_back(from_right).map(|(position, _)| position)
        }
    }

    fn position_at(&self, end: End) -> Option<u64> {
        let entry = match end {
            End::Left => self.items.iter().next(),
            End::Right => self.items.iter().next_back(),
        };
        entry.map(|(position, _)| position)
    }

    /// Returns the position for a push, unless the positions at that end are exhausted.
    fn position_beyond(&self, end: End) -> Option<u64> {
        let offset = u64::from(self.push_offset);
        match (self.position_at(end), end) {
            (None, _) => Some(ORIGIN + offset),
            (Some(first), End::Left) => first.checked_sub(GAP + offset),
            (Some(last), End::Right) => last.checked_add(GAP + offset),
        }
    }

    /// Finds the successors of `base` that must move for an insertion, and the distance at which to
    /// place the new item and them. The more items move, the larger the distance has to be, which
    /// keeps the amortised number of moves logarithmic.
    fn space_after(&self, base: u64) -> Option<(u64, Vec<u64>)> {
        let mut crowded = Vec::new();
        let mut placed = 1;
        for (position, _) in self.items.iter_from(base).skip(1) {
            let step = (position - base) / (placed + 1);
            if step >= placed {
                return Some((step, crowded));
            }
            crowded.push(position);
            placed += 1;
        }
        base.checked_add(placed.checked_mul(GAP)?)?;
        Some((GAP, crowded))
    }

    /// Moves all items back to the middle of the position space.
    fn renumber(&mut self) {
        let items: Vec<_> = std::iter::from_fn(|| self.pop(End::Left)).collect();
        let mut position = ORIGIN;
        for item in items {
            self.put(position, &item);
            position += GAP;
        }
    }

    fn put(&mut self, position: u64, item: &[u8]) {
        self.log.set(&position.to_be_bytes(), item, self.items.get(position));
        self.items.insert(position, item);
    }

    fn take(&mut self, position: u64) -> Option<Box<[u8]>> {
        let item = self.items.remove(position)?;
        self.log.remove(&position.to_be_bytes(), &item, None);
        Some(item)
    }
}

impl Elements for List {
    fn len(&self) -> usize {
        self.items.len()
    }

    fn has(&self, name: &[u8]) -> bool {
        name.try_into().is_ok_and(|name| self.items.get(u64::from_be_bytes(name)).is_some())
    }

    fn load(&mut self, packed: &[u8]) {
        self.items = Items::new(packed);
        self.log.count(packed);
    }

    fn remove_last(&mut self) {
        self.pop(End::Right);
    }

    fn log(&self) -> &EditLog {
        &self.log
    }

    fn log_mut(&mut self) -> &mut EditLog {
        &mut self.log
    }

    fn apply(&mut self, name: &[u8], value: Option<&[u8]>) {
        let Ok(position) = name.try_into().map(u64::from_be_bytes) else {
            return;
        };
        match value {
            Some(item) => self.put(position, item),
            None => drop(self.take(position)),
        }
    }

    fn for_each_element(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        for (position, item) in self.items.iter() {
            visit(&position.to_be_bytes(), item);
        }
    }
}
