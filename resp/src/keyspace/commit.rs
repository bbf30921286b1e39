//! Journals the collections that a command has changed, and chooses how each is stored.
//!
//! Rewriting a header replaces all the elements that are packed in it. Only a leader that knows of
//! no rival does that, and any other writes its edits as entries, which merge. A majority or a lone
//! starter packs those when memory runs out.

use std::mem;

use super::collection::packed;
use super::database::Database;
use super::folded::Folded;
use super::layout::{Element, Kind, Metadata, header_value};
use super::record::Record;
use super::table::leads_to;
use super::undo::Step;
use super::{Keyspace, OpenCollection, millis};
use crate::bugs::Bug;
use crate::config::Events;

/// Which collections a leader packs into their headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Packing {
    /// None, because a leader of 0.1.3 would unpack them. Tests compare the others with it.
    #[default]
    Never,
    /// Only those that it creates, because another leader may exist.
    New,
    /// Also those that it has edited since, if memory is short. No other leader does the same.
    Majority,
    Always,
}

impl Keyspace {
    /// Journals the changes to the collections that the current command has borrowed, and removes
    /// those that it has emptied.
    pub(crate) fn commit(&mut self) {
        self.forget_unpacked();
        if !self.open.is_empty() {
            let mut open = mem::take(&mut self.open);
            open.drain(..).for_each(|open| self.commit_collection(&open));
            self.open = open;
        }
        self.spares_watches = false;
    }

    /// Returns whether the commit may wait for further edits, because it would only pack one
    /// collection again. The memory limit does not see such edits, so they must be few.
    pub(crate) fn may_postpone_commit(&self) -> bool {
        let [open @ OpenCollection { db, id, .. }] = &self.open[..] else { return false };
        !(open.is_new || open.had_entries || self.has_savepoint())
            && self.databases[*db].bodies.get(id).is_some_and(|body| {
                (1..=packed::LEN_MAX).contains(&body.contents.len())
                    && (1..=packed::BYTES_MAX).contains(&body.contents.edited_bytes())
            })
            && self.may_rewrite(open)
    }

    /// Returns the key whose commit was [postponed](Self::may_postpone_commit).
    pub(crate) fn uncommitted_key(&self) -> Option<&[u8]> {
        self.open.first().map(|open| &*open.key)
    }

    /// Frees the bodies of the packed collections that have changed. Call it between commands.
    pub(crate) fn fold_edited(&mut self) {
        // A rollback needs the bodies as they are, and a script often uses a key again.
        if !self.has_savepoint() {
            self.databases.iter_mut().for_each(|database| database.fold_edited(self.now));
        }
    }

    /// Returns whether removing an element from a key would add an entry, to hide it in the base.
    pub(crate) fn grows_by_removal(&self, key: &[u8]) -> bool {
        let Some(header) = self.live(key).filter(|it| !it.base().is_empty()) else { return false };
        self.packing != Packing::Always || self.doubts_restored() && header.is_inherited()
    }

    /// Tries to fold or pack a collection that has entries. Returns `false` if none is left.
    pub(super) fn pack_next(&mut self) -> bool {
        if !self.has_savepoint() && self.databases.iter_mut().any(Database::fold_warm) {
            return true;
        }
        // A lone starter's header loses against a newer one, which must not lack entries then.
        let is_allowed = |&(has_base, _): &(bool, u64)| match self.packing {
            Packing::Never | Packing::New => false,
            Packing::Majority => has_base,
            Packing::Always => has_base || !self.doubts_restored(),
        };
        let db = self.databases.iter().position(|it| it.loose.last().is_some_and(is_allowed));
        let db = db.filter(|_| !self.has_savepoint());
        let Some(db) = db else { return false };
        let database = &mut self.databases[db];
        let Some((had_base, id)) = database.loose.pop_last() else { return false };
        if database.bodies.get(&id).is_none_or(|it| had_base != it.contents.base().is_empty()) {
            self.try_pack(db, id);
        }
        true
    }

    /// Packs a collection that has entries, if it is small enough and has one live key.
    pub(super) fn try_pack(&mut self, db: usize, id: u64) {
        let database = &mut self.databases[db];
        if let Some(kind) = database.folded.get(&id).map(Folded::kind) {
            database.body(kind, id);
        }
        if let Some(body) = database.bodies.get(&id)
            && let [key] = &body.owners[..]
            && leads_to(id, key)
            && database.live(key, self.now).is_some()
            && let collection = &body.contents.collection
            && let Some(base) =
                collection.pack((packed::len_max(collection.kind()), packed::BYTES_MAX))
        {
            let key = key.clone();
            if self.doubts_restored() && self.is_restored(db, id) {
                self.displaced.packed.insert(db);
            }
            self.pack(&OpenCollection { db, id, key, is_new: false, had_entries: true }, &base);
            self.journal.batch.end_group();
        }
        self.fold_edited();
    }

    /// Journals the edits of a collection as entries.
    pub(super) fn write_edits(&mut self, db: usize, id: u64) {
        let is_restored = self.is_restored(db, id);
        let Some(body) = self.databases[db].bodies.get_mut(&id) else { return };
        self.undo.record_edits(db, id, &mut body.contents);
        let kind = body.contents.collection.kind();
        body.contents.drain_edits(|name, element, base| {
            self.journal.edit_with(db, (kind, id), (name, element), is_restored.then_some(base));
        });
    }

    fn commit_collection(&mut self, open: &OpenCollection) {
        let &OpenCollection { db, id, ref key, is_new, had_entries } = open;
        let Some(body) = self.databases[db].bodies.get(&id) else { return };
        let (is_empty, has_edits) = (body.is_empty(), body.contents.has_edits());
        let (is_named, has_base) = (body.owners.contains(key), !body.contents.base().is_empty());
        let may_rewrite = is_named && has_edits && self.may_rewrite(open);
        // Without the margin, a collection at the limit would be packed and unpacked in turn.
        let divisor = if had_entries && !has_base { 2 } else { 1 };
        let collection = &body.contents.collection;
        let len_max = match collection.kind() {
            Kind::List if may_rewrite => self.busy_lists.note_edit(db, id, body.contents.len()),
            kind => packed::len_max(kind),
        };
        let limits = (len_max / divisor, packed::BYTES_MAX / divisor);
        let base = (may_rewrite && (has_base || !is_empty)).then(|| collection.pack(limits));
        if has_edits && self.spares_watches && !is_new {
            self.touched.streams.push((db, key.clone()));
        } else if has_edits {
            self.touched.key(db, key);
        }
        if let Some(base) = base.flatten() {
            self.pack(open, &base);
        } else {
            if has_edits && !is_new {
                self.journal.announce(db, key);
            }
            self.write_edits(db, id);
            if may_rewrite && has_base {
                self.unpack(db, id);
            }
            self.databases[db].settle(id);
            if is_new
                && is_named
                && !is_empty
                && let Some(header) = self.databases[db].table.get(key)
            {
                self.journal.write(db, header, false, self.now);
            }
        }
        if is_named && is_empty {
            self.remove_emptied(open, has_edits);
        }
    }

    fn remove_emptied(&mut self, open: &OpenCollection, has_edits: bool) {
        let &OpenCollection { db, id, ref key, .. } = open;
        if open.is_new {
            return drop(self.databases[db].remove(key));
        }
        if self.keeps_header(db, id) {
            self.databases[db].mark_orphan(id, self.now);
        } else {
            self.delete_entries(db, key);
        }
        if has_edits {
            self.notify_in(db, Events::GENERIC, "del", key);
        }
    }

    /// The fleet of a lone starter may have changed what it has restored.
    pub(super) const fn doubts_restored(&self) -> bool {
        self.now < self.loaded_at + millis(self.retention.inherited)
    }

    /// Returns whether this leader knows of no other that may change an existing collection.
    pub(super) fn is_sole_writer(&self, db: usize, id: u64) -> bool {
        match self.packing {
            Packing::Never => false,
            Packing::New | Packing::Majority => Bug::PacksWhileApart.is(self.bug),
            Packing::Always => !(self.doubts_restored() && self.is_restored(db, id)),
        }
    }

    fn may_rewrite(&self, open: &OpenCollection) -> bool {
        let is_allowed =
            open.is_new && self.packing != Packing::Never || self.is_sole_writer(open.db, open.id);
        is_allowed && leads_to(open.id, &open.key)
    }

    /// Replaces the base of a collection with all its elements, and deletes their entries.
    fn pack(&mut self, open: &OpenCollection, base: &[u8]) {
        let &OpenCollection { db, id, ref key, had_entries, .. } = open;
        if had_entries {
            self.write_edits(db, id);
        }
        let contents = self.databases[db].take_body(id).filter(|_| had_entries);
        let old = self.rewrite_header(db, key, base);
        if let Some(contents) = contents {
            self.journal.delete_elements(db, id, &contents);
            self.undo.record(db, || Step::RemovedBody(id, contents));
        }
        self.undo.record_insertion(db, key, old);
    }

    /// Moves the elements of a body's base to entries.
    fn unpack(&mut self, db: usize, id: u64) {
        let Some(body) = self.databases[db].bodies.get_mut(&id) else { return };
        let (owners, target) = (body.owners.clone(), (body.contents.collection.kind(), id));
        let Some(header) = owners.iter().min() else { return };
        for (name, value) in body.contents.packed_elements() {
            self.journal.unpack(db, (target, header), name, value);
        }
        let removals: Vec<Box<[u8]>> = body.contents.removals().map(Box::from).collect();
        let overlay = body.contents.overlay.take();
        // The first owner provides the base, so it must lose it before the others change.
        for key in std::iter::once(header).chain(owners.iter().filter(|&key| key != header)) {
            let old = self.rewrite_header(db, key, &[]);
            self.undo.record_insertion(db, key, old);
        }
        self.undo.record(db, || Step::Overlaid(target.0, id, overlay));
        removals.iter().for_each(|name| self.journal.edit(db, target, name, Element::Absent));
    }

    /// Gives a header another base, and returns the old header.
    fn rewrite_header(&mut self, db: usize, key: &[u8], base: &[u8]) -> Option<Record> {
        let old = self.databases[db].table.get(key)?;
        let ((kind, id), expires_at) = (old.collection()?, old.metadata().expires_at);
        let header = Record::owned(
            key,
            &header_value(id, base),
            Metadata::key(kind, expires_at),
            old.deadline,
        );
        self.journal.rewrite(db, &header, false, self.now);
        self.databases[db].insert(header, self.now)
    }
}
