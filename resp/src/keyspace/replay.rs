//! Applies the mesh's change feed to the index.
//!
//! The index of the leader is ahead of its replica, so its own writes come back as echoes that must
//! not overwrite later ones. Changes by others are applied only while the journal is empty and no
//! write is in flight, when the replica is the truth.

use std::collections::HashMap;
use std::time::Duration;

use weft::extension::{Change, ChangeKind, Entry};

use super::collection::{Collection, Stream, packed};
use super::contents::Contents;
use super::layout::{Element, Kind, Metadata, split_element_key};
use super::record::Record;
use super::{Keyspace, WARMED_MAX, millis, parts, witness};
use crate::config::DATABASES;

impl Keyspace {
    /// Returns whether `changes` can be applied while the journal has writes.
    pub(crate) fn are_echoes(changes: &[Change]) -> bool {
        changes.iter().all(|change| !is_foreign(change))
    }

    /// Applies changes in the order of the feed. The leader also reports the keys that have
    /// expired, and deletes their elements. The changed keys are collected only if `is_observed`.
    pub(crate) fn replay(&mut self, changes: Vec<Change>, is_leader: bool, is_observed: bool) {
        let is_effective = effective(&changes);
        let mut changes = changes.into_iter();
        for (index, is_effective) in is_effective.into_iter().enumerate() {
            if index % WARMED_MAX == 0 {
                self.fold_edited();
                self.warm_for(changes.as_slice());
                if !is_observed {
                    self.touched.drain(|_, _| {});
                }
            }
            let Some(change) = changes.next() else { break };
            let db = change.namespace;
            match &change.kind {
                ChangeKind::Set(entry, _) => {
                    if !change.is_own {
                        self.displaced.yield_to(db, entry);
                    }
                    let is_pending = is_effective && !self.replay_part(db, entry);
                    self.observe(db, (entry, true), is_pending);
                }
                ChangeKind::Removed(entry) => self.observe(db, (entry, false), is_effective),
                ChangeKind::Cleared => (self.parts[db], self.postponed[db]) = Default::default(),
                ChangeKind::Published { .. } => {}
            }
            match change.kind {
                ChangeKind::Set(entry, deadline) if is_effective => self.load(db, entry, deadline),
                ChangeKind::Set(entry, _) => {
                    if let Some(record) = self.databases[db].table.get_mut(entry.key()) {
                        record.share(entry);
                    }
                }
                ChangeKind::Removed(entry) if is_effective => self.unload(db, &entry, is_leader),
                ChangeKind::Cleared if is_effective => self.reset(db),
                _ => {}
            }
        }
        (0..DATABASES).for_each(|db| self.settle_fallbacks(db));
        self.fold_edited();
    }

    /// Replaces a database with the entries that `scan` passes to its argument.
    pub(crate) fn reload(
        &mut self,
        db: usize,
        scan: impl FnOnce(&mut dyn FnMut(Entry, Option<Duration>)),
    ) {
        self.reset(db);
        (self.parts[db], self.postponed[db]) = Default::default();
        scan(&mut |entry, deadline| {
            self.observe(db, (&entry, true), true);
            self.load(db, entry, deadline);
            self.databases[db].fold_edited(self.now);
            self.touched.drain(|_, _| {});
        });
        self.databases[db].bodies.values_mut().for_each(|body| body.is_inherited = true);
        self.databases[db].table.iter().for_each(Record::mark_inherited);
        self.loaded_at = self.now;
        self.touched.database(db);
    }

    /// Prepares for the first of `changes`. Most are in one database.
    fn warm_for(&self, changes: &[Change]) {
        let [first, _, ..] = changes else { return };
        self.warm(first.namespace, |add| {
            // Another thread wrote these entries, so they are not in this core's cache either.
            changes.iter().take(2 * WARMED_MAX).filter_map(entry_of).for_each(Entry::prefetch);
            let entries = changes.iter().take(WARMED_MAX).filter_map(name);
            // An echo is compared with the stored value.
            entries.for_each(|(_, key)| add(key, first.is_own));
        });
    }

    pub(super) fn load(&mut self, db: usize, entry: Entry, deadline: Option<Duration>) {
        self.displaced.observe(db, &entry);
        let Some(metadata) = Metadata::of(&entry) else { return };
        if metadata.is_element {
            let element =
                if metadata.is_packed { Element::Removal } else { Element::Value(entry.value()) };
            return self.edit_element(db, &entry, metadata, element);
        }
        if metadata.kind == Kind::LargeString && self.postpone(db, &entry, deadline) {
            return;
        }
        let deadline = deadline.map_or_else(|| self.deadline_of(metadata.expires_at), millis);
        self.touched.key(db, entry.key());
        let record = Record::shared(entry, deadline);
        if metadata.is_packed && !packed::is_valid(metadata.kind, record.base()) {
            return drop(self.databases[db].remove(record.key()));
        }
        let database = &mut self.databases[db];
        let is_repacked = |&collection: &(Kind, u64)| {
            database.table.header_of(collection).is_none_or(|old| old.base() != record.base())
        };
        let repacked =
            metadata.is_packed.then(|| record.collection()).flatten().filter(is_repacked);
        database.insert(record, self.now);
        repacked.into_iter().for_each(|collection| database.contest(collection));
    }

    fn unload(&mut self, db: usize, entry: &Entry, is_leader: bool) {
        let Some(metadata) = Metadata::of(entry) else { return };
        if metadata.is_element {
            return self.edit_element(db, entry, metadata, Element::Absent);
        }
        let Some(old) = self.databases[db].remove(entry.key()) else { return };
        self.touched.key(db, entry.key());
        if old.deadline > self.now {
            return;
        }
        self.on_expiry(db, &old, is_leader);
        if let Some((_, id)) = old.collection() {
            self.databases[db].mark_orphan(id, self.now);
            if is_leader {
                self.delete_if_garbage(db, id);
            }
        }
    }

    fn edit_element(&mut self, db: usize, entry: &Entry, metadata: Metadata, element: Element<'_>) {
        let Some((id, name)) = split_element_key(entry.key()) else { return };
        let mut is_contested = false;
        self.edit_body(db, (metadata.kind, id), |contents| {
            is_contested = witness::contradicts(entry, contents.base());
            contents.apply(name, element);
        });
        if is_contested {
            self.databases[db].contest((metadata.kind, id));
        }
    }

    pub(super) fn edit_body(
        &mut self,
        db: usize,
        (kind, id): (Kind, u64),
        edit: impl FnOnce(&mut Contents),
    ) {
        let Some(body) = self.databases[db].body(kind, id) else { return };
        let take_displaced =
            |it: &mut Contents| Stream::downcast_mut(&mut it.collection)?.take_displaced();
        // Copies and rollbacks apply blocks too, but lose nothing.
        take_displaced(&mut body.contents);
        edit(&mut body.contents);
        let displaced = take_displaced(&mut body.contents);
        body.owners.iter().for_each(|owner| self.touched.key(db, owner));
        self.databases[db].settle(id);
        displaced.into_iter().for_each(|lost| self.report_conflict(db, id, lost));
    }
}

const fn is_foreign(change: &Change) -> bool {
    !change.is_own && !matches!(change.kind, ChangeKind::Published { .. })
}

/// Returns for each change whether the index must apply it.
///
/// An echo is already in the index, unless a foreign change of the same entry came near it. For
/// such an entry only the last change counts, so that the index never goes back in time.
fn effective(changes: &[Change]) -> Vec<bool> {
    let has_foreign = changes.iter().any(is_foreign);
    let affects_others = |change: &Change| {
        matches!(change.kind, ChangeKind::Cleared)
            || entry_of(change).and_then(parts::role).is_some()
    };
    if !has_foreign
        || !changes.iter().any(|change| change.is_own)
        || changes.iter().any(affects_others)
    {
        return vec![has_foreign; changes.len()];
    }
    let mut last = HashMap::new();
    for (index, change) in changes.iter().enumerate() {
        if let Some(name) = name(change)
            && (is_foreign(change) || last.contains_key(&name))
        {
            last.insert(name, index);
        }
    }
    let mut is_effective = vec![false; changes.len()];
    last.into_values().for_each(|index| is_effective[index] = true);
    is_effective
}

/// Returns the database and key of the entry that a change concerns.
#[inline]
fn name(change: &Change) -> Option<(usize, &[u8])> {
    Some((change.namespace, entry_of(change)?.key()))
}

const fn entry_of(change: &Change) -> Option<&Entry> {
    match &change.kind {
        ChangeKind::Set(entry, _) | ChangeKind::Removed(entry) => Some(entry),
        _ => None,
    }
}
