//! The stream type: entries in the order of their IDs, and consumer groups.
//!
//! An element's name is a [`Name`], and its value is as described there. All but blocks are in
//! postcard's encoding. Adding an entry changes only its block, so the entries of two leaders merge.

mod entries;
mod group;
mod id;
mod progress;

use std::collections::BTreeMap;
use std::mem::replace;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use self::entries::Entries;
pub(crate) use self::entries::StreamEntry;
pub(crate) use self::group::{Consumer, Cursor, Delivery, Group};
pub(crate) use self::id::StreamId;
pub(crate) use self::progress::Progress;
use super::edit_log::EditLog;
use super::elements::Elements;

#[derive(Debug, Default)]
pub(crate) struct Stream {
    history: Option<History>,
    entries: Entries,
    groups: BTreeMap<Box<[u8]>, Group>,
    elements: usize,
    /// An entry that an [applied](Elements::apply) block has overwritten or hidden.
    displaced: Option<StreamId>,
    log: EditLog,
}

/// The IDs and the count of removed entries. As an element, it also keeps an empty stream stored.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) last_id: StreamId,
    /// The highest ID that `XDEL` has removed.
    pub(crate) max_deleted_id: StreamId,
    pub(crate) removed: u64,
}

/// Variants are stored by position, so they may only be appended.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Name<'a> {
    /// Holds the [`History`].
    History,
    /// Holds [entries].
    Block(StreamId),
    /// Holds a group's [`Cursor`].
    Cursor(&'a [u8]),
    /// Holds the time at which a group last saw a consumer.
    Seen(&'a [u8], &'a [u8]),
    /// Holds a [`Delivery`] of a group.
    Delivery(&'a [u8], StreamId),
}

impl Stream {
    /// Returns the number of entries.
    pub(crate) const fn length(&self) -> usize {
        self.entries.len
    }

    pub(crate) fn blocks(&self) -> usize {
        self.entries.blocks().len()
    }

    /// Returns the number of blocks that begin before an ID.
    pub(crate) fn blocks_before(&self, id: StreamId) -> usize {
        self.entries.blocks().range(..id).count()
    }

    /// Returns a copy from which the entries up to `last` have been removed.
    pub(crate) fn after(&self, last: StreamId) -> Self {
        let (mut copy, first) = (Self::default(), self.entries.block_of(last).unwrap_or(last));
        self.for_each_from(first, &mut |name, value| copy.apply(name, Some(value)));
        copy.remove_range(StreamId::MIN, last);
        let removed = self.entries_added().saturating_sub(copy.length() as u64);
        copy.set_history(Some(History { removed, ..self.history() }));
        copy
    }

    pub(in crate::keyspace) const fn take_displaced(&mut self) -> Option<StreamId> {
        self.displaced.take()
    }

    /// Returns the history, with the highest ID that was ever added.
    pub(crate) fn history(&self) -> History {
        let history = self.history.unwrap_or_default();
        History { last_id: history.last_id.max(self.entries.last.unwrap_or_default()), ..history }
    }

    pub(crate) fn entries_added(&self) -> u64 {
        self.history().removed.saturating_add(self.length() as u64)
    }

    pub(crate) fn first_id(&self) -> StreamId {
        self.iter().next().map_or(StreamId::MIN, |entry| entry.id)
    }

    pub(crate) fn has_entry_after(&self, id: StreamId) -> bool {
        self.entries.last > Some(id)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = StreamEntry<'_>> {
        self.range(StreamId::MIN, StreamId::MAX)
    }

    /// Iterates over the entries from `start` to `end`, both included.
    pub(crate) fn range(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl DoubleEndedIterator<Item = StreamEntry<'_>> {
        self.entries.range(start, end)
    }

    pub(crate) fn entry(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.range(id, id).next()
    }

    pub(crate) fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name).filter(|group| group.cursor.is_some())
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = (&[u8], &Group)> {
        self.groups.iter().filter(|it| it.1.cursor.is_some()).map(|(name, group)| (&**name, group))
    }

    /// Adds fields and values under an ID that is above all others.
    pub(crate) fn push(&mut self, id: StreamId, items: &[&[u8]]) {
        self.entries.push(id, items, |name, block, old| {
            self.elements += usize::from(old.is_none());
            self.log.set(&encode(&Name::Block(name)), block, old);
        });
    }

    /// Frees the edits of a stream that will be stored as a whole. They repeat each block many times.
    pub(crate) fn forget_edits(&mut self) {
        self.log.drain(|_, _| {});
    }

    /// Removes the entries from `start` to `end`, and returns their number.
    pub(crate) fn remove_range(&mut self, start: StreamId, end: StreamId) -> usize {
        let (history, before) = (self.history(), self.length());
        let first = self.entries.block_of(start).unwrap_or(start);
        let names = Vec::from_iter(self.entries.blocks().range(first..=end).map(|it| *it.0));
        for name in names {
            let block = self.entries.filtered(name, |id| !(start..=end).contains(&id));
            self.set_block(name, block.as_deref());
        }
        let count = before.saturating_sub(self.length());
        let removed = history.removed.saturating_add(count as u64);
        self.set_history(Some(History { removed, ..history }));
        count
    }

    pub(crate) fn set_history(&mut self, new: Option<History>) {
        let old = replace(&mut self.history, new);
        self.record(Name::History, new, old);
    }

    pub(crate) fn set_cursor(&mut self, group: &[u8], new: Option<Cursor>) {
        let old = self.edit_group(group, |group| replace(&mut group.cursor, new));
        self.record(Name::Cursor(group), new, old);
    }

    pub(crate) fn set_seen(&mut self, group: &[u8], consumer: &[u8], new: Option<i64>) {
        let old = self.edit_group(group, |group| group.set_seen(consumer, new));
        self.record(Name::Seen(group, consumer), new, old);
    }

    /// Returns whether the entry was pending.
    pub(crate) fn set_delivery(
        &mut self,
        group: &[u8],
        id: StreamId,
        new: Option<Delivery>,
    ) -> bool {
        let old = self.edit_group(group, |group| group.set_delivery(id, new.clone()));
        let was_pending = old.is_some();
        self.record(Name::Delivery(group, id), new, old);
        was_pending
    }

    /// Removes a consumer, and returns the number of its pending entries.
    pub(crate) fn remove_consumer(&mut self, group: &[u8], name: &[u8]) -> usize {
        let consumer = self.groups.get(group).and_then(|group| group.consumers.get(name));
        let pending = consumer.map(|consumer| consumer.pending.clone()).unwrap_or_default();
        pending.iter().for_each(|&id| _ = self.set_delivery(group, id, None));
        self.set_seen(group, name, None);
        pending.len()
    }

    /// Removes a group, or what another leader has left of it.
    pub(crate) fn remove_group(&mut self, name: &[u8]) {
        self.set_cursor(name, None);
        while let Some(consumer) = self.groups.get(name).and_then(|it| it.consumers.keys().next()) {
            self.remove_consumer(name, &consumer.clone());
        }
    }

    /// Visits all elements but the blocks before `first`.
    fn for_each_from(&self, first: StreamId, visit: &mut dyn FnMut(&[u8], &[u8])) {
        let mut visit = |name: Name<'_>, value: &[u8]| visit(&encode(&name), value);
        self.history.iter().for_each(|history| visit(Name::History, &encode(history)));
        let blocks = self.entries.blocks().range(first..);
        blocks.for_each(|(&name, block)| visit(Name::Block(name), block));
        for (name, group) in &self.groups {
            group.cursor.iter().for_each(|cursor| visit(Name::Cursor(name), &encode(cursor)));
            for (consumer, Consumer { seen_at, .. }) in &group.consumers {
                seen_at.iter().for_each(|at| visit(Name::Seen(name, consumer), &encode(at)));
            }
            for (&id, delivery) in &group.pending {
                visit(Name::Delivery(name, id), &encode(delivery));
            }
        }
    }

    fn set_block(&mut self, name: StreamId, new: Option<&[u8]>) {
        let old = self.entries.set(name, new);
        self.record_bytes(Name::Block(name), new, old.as_deref());
    }

    fn edit_group<R>(&mut self, name: &[u8], edit: impl FnOnce(&mut Group) -> R) -> R {
        let group = self.groups.entry(name.into()).or_default();
        let result = edit(group);
        if group.is_empty() {
            self.groups.remove(name);
        }
        result
    }

    fn record<T: Serialize>(&mut self, name: Name<'_>, new: Option<T>, old: Option<T>) {
        let [new, old] = [new, old].map(|value| value.as_ref().map(encode));
        self.record_bytes(name, new.as_deref(), old.as_deref());
    }

    fn record_bytes(&mut self, name: Name<'_>, new: Option<&[u8]>, old: Option<&[u8]>) {
        self.elements = self.elements + usize::from(new.is_some()) - usize::from(old.is_some());
        match (new, old) {
            (Some(new), _) if Some(new) != old => self.log.set(&encode(&name), new, old),
            (None, Some(old)) => self.log.remove(&encode(&name), old, None),
            _ => {}
        }
    }
}

impl Elements for Stream {
    fn len(&self) -> usize {
        self.elements
    }

    fn remove_last(&mut self) {
        let of_group = self.groups.last_key_value().map(|(name, group)| {
            let delivery = group.pending.keys().next().map(|&id| Name::Delivery(name, id));
            let seen = group.consumers.keys().next().map(|consumer| Name::Seen(name, consumer));
            delivery.or(seen).unwrap_or(Name::Cursor(name))
        });
        let block = self.entries.blocks().keys().next().map(|&name| Name::Block(name));
        let name = encode(&block.or(of_group).unwrap_or(Name::History));
        self.apply(&name, None);
    }

    fn log(&self) -> &EditLog {
        &self.log
    }

    fn log_mut(&mut self) -> &mut EditLog {
        &mut self.log
    }

    fn apply(&mut self, name: &[u8], value: Option<&[u8]>) {
        match postcard::from_bytes(name) {
            Ok(Name::History) => self.set_history(decode(value)),
            Ok(Name::Block(name)) => {
                let block = value.filter(|block| entries::is_valid(name, block));
                self.displaced = block.and_then(|block| self.entries.displaced_by(name, block));
                self.set_block(name, block);
            }
            Ok(Name::Cursor(group)) => self.set_cursor(group, decode(value)),
            Ok(Name::Seen(group, consumer)) => self.set_seen(group, consumer, decode(value)),
            Ok(Name::Delivery(group, id)) => _ = self.set_delivery(group, id, decode(value)),
            Err(_) => {}
        }
    }

    fn for_each_element(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.for_each_from(StreamId::MIN, visit);
    }
}

fn encode(value: &impl Serialize) -> SmallVec<u8, 64> {
    let mut bytes = SmallVec::new();
    postcard::to_extend(value, &mut bytes).expect("invariant: a vector accepts any value");
    bytes
}

fn decode<T: DeserializeOwned>(bytes: Option<&[u8]>) -> Option<T> {
    postcard::from_bytes(bytes?).ok()
}
