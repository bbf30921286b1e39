//! Changes by commands on the leader, which update the index and journal their entries.

use std::mem;

use super::collection::{AnyCollection, Collection, LargeString, packed};
use super::contents::Contents;
use super::database::Database;
use super::layout::{Kind, Metadata, VALUE_BYTES_MAX, header_value};
use super::record::{NEVER, Record};
use super::table::new_id;
use super::undo::Step;
use super::{Keyspace, OpenCollection, Packing, Ttl, WrongType};
use crate::bugs::Bug;
use crate::config::Events;

/// A rename gives a collection a new ID if its entries take at most this much memory: about a
/// hundred short elements, whose writes and deletions still travel as one unit.
const RENAME_COPY_BYTES_MAX: usize = 18 << 10;
/// The same limit while another leader may exist. The copy then stops writes for up to a second.
const RENAME_COPY_APART_BYTES_MAX: usize = 64 << 20;

impl Keyspace {
    /// Sets a string, replacing a value of any type.
    pub(crate) fn set_string(&mut self, key: &[u8], value: &[u8], ttl: Ttl) {
        let (expires_at, deadline) = match ttl {
            Ttl::At(at) if at <= self.unix_ms => {
                self.remove(key);
                return;
            }
            Ttl::At(at) => (Some(at), self.deadline_of(Some(at))),
            Ttl::Keep => self
                .live(key)
                .map_or((None, NEVER), |current| (current.metadata().expires_at, current.deadline)),
            Ttl::None => (None, NEVER),
        };
        let source = (ttl == Ttl::Keep).then_some(key);
        if value.len() > VALUE_BYTES_MAX {
            self.journal.source = source.and_then(|key| self.large_string_id(key));
            let string = LargeString::new(value).wrap();
            return self.put_collection(self.selected, key, string, (expires_at, deadline));
        }
        let record = Record::owned(key, value, Metadata::key(Kind::String, expires_at), deadline);
        self.put(self.selected, key, record, source);
    }

    /// Sets a key to a collection that has elements, with a deadline in the future or none.
    pub(crate) fn restore(
        &mut self,
        key: &[u8],
        collection: AnyCollection,
        expires_at: Option<i64>,
    ) {
        self.put_collection(
            self.selected,
            key,
            collection,
            (expires_at, self.deadline_of(expires_at)),
        );
    }

    /// Borrows a collection to change it. [`commit`](Self::commit) journals the changes.
    pub(crate) fn get_mut<C: Collection>(
        &mut self,
        key: &[u8],
    ) -> Result<Option<&mut C>, WrongType> {
        let id = self.collection_id::<C>(key)?;
        Ok(id.and_then(|id| self.open(key, id, false)))
    }

    /// Like [`get_mut`](Self::get_mut), but creates the key if it is missing. It is discarded if it
    /// stays empty.
    pub(crate) fn get_or_create<C: Collection>(&mut self, key: &[u8]) -> Result<&mut C, WrongType> {
        // A command may empty a collection and then fill it again, which keeps its deadline.
        let is_this = |open: &&OpenCollection| open.db == self.selected && *open.key == *key;
        let emptied = self.open.iter().find(is_this).map(|open| open.id);
        if let Some(id) = self.collection_id::<C>(key)?.or(emptied) {
            return self.open(key, id, false).ok_or(WrongType);
        }
        // A header without elements keeps its ID, under which other agents may have some.
        let hollow = self.own_collection(self.selected, key).filter(|&(kind, _)| kind == C::KIND);
        let id = hollow.map_or_else(|| new_id(key, &mut self.rng), |(_, id)| id);
        if hollow.is_none() {
            self.delete_entries(self.selected, key);
        }
        // Only removals hide the old base, and another leader may be deleting those with the key.
        // A lone starter needs the base for the witnesses of its edits.
        let keeps_base = self.is_restored(self.selected, id) || Bug::KeepsEmptiedBase.is(self.bug);
        let emptied_header = self.database().table.get(key).filter(|_| keeps_base);
        let value = header_value(id, emptied_header.map_or(&[], Record::base));
        let header = Record::owned(key, &value, Metadata::key(C::KIND, None), NEVER);
        if hollow.is_some() {
            self.journal.write(self.selected, &header, false, self.now);
        }
        let old = self.databases[self.selected].insert(header, self.now);
        self.undo.record_insertion(self.selected, key, old);
        self.notify(Events::NEW, "new", key);
        self.open(key, id, hollow.is_none()).ok_or(WrongType)
    }

    /// Replaces a key with a collection, or removes the key if the collection is empty.
    pub(crate) fn store<C: Collection>(&mut self, key: &[u8], collection: C) {
        if collection.len() == 0 {
            self.remove(key);
        } else {
            self.put_collection(self.selected, key, collection.wrap(), (None, NEVER));
        }
    }

    /// Returns whether the key existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        self.remove_from(self.selected, key)
    }

    /// Sets or removes the deadline of an existing key. One in the past deletes the key.
    pub(crate) fn set_expiry(&mut self, key: &[u8], at: Option<i64>) {
        if at.is_some_and(|at| at <= self.unix_ms) {
            self.remove(key);
            return;
        }
        let Some(current) = self.live(key) else { return };
        let metadata = Metadata { expires_at: at, ..current.metadata() };
        let record = Record::owned(key, current.value(), metadata, self.deadline_of(at));
        // With a fresh version, extending a session on one side of a partition would undo a logout
        // on the other.
        self.journal.rewrite(self.selected, &record, true, self.now);
        let deadline = record.deadline;
        let old = self.databases[self.selected].insert(record, self.now);
        if let Some(old) = old.as_ref().filter(|old| deadline < old.deadline) {
            self.displace(self.selected, old);
        }
        self.undo.record_insertion(self.selected, key, old);
        self.touched.key(self.selected, key);
    }

    /// Moves an existing key to another name, replacing what is there.
    pub(crate) fn rename(&mut self, from: &[u8], to: &[u8]) {
        let Some(current) = self.live(from).filter(|_| from != to) else { return };
        // Under its old ID, the collection receives what another leader does to the old key.
        let body = current.collection().map(|(_, id)| self.database().bodies.get(&id));
        let bytes = body.map(|body| {
            body.map_or(0, |it| it.contents.collection.elements().log().stored_bytes())
        });
        let keeps_id = Bug::RenamesInPlace.is(self.bug) || Bug::SharesCollections.is(self.bug);
        let is_doubtful = |(_, id)| self.doubts_restored() && self.is_restored(self.selected, id);
        let is_apart = !keeps_id
            && (!self.retention.all.is_zero() || current.collection().is_some_and(is_doubtful));
        let bytes_max = if is_apart { RENAME_COPY_APART_BYTES_MAX } else { RENAME_COPY_BYTES_MAX };
        if bytes.is_some_and(|bytes| bytes <= bytes_max) || current.value().len() > VALUE_BYTES_MAX
        {
            self.copy(from, self.selected, to);
        } else {
            let record = Record::owned(to, current.value(), current.metadata(), current.deadline);
            // Redis reports the target as new even if it existed.
            self.remove(to);
            self.put(self.selected, to, record, Some(from));
        }
        self.remove(from);
    }

    /// Copies an existing key with its deadline, replacing what is at the target.
    pub(crate) fn copy(&mut self, from: &[u8], to_db: usize, to: &[u8]) {
        let Some(current) = self.live(from) else { return };
        let (metadata, deadline) = (current.metadata(), current.deadline);
        // A string that a Rust peer has written may not fit in one entry with a longer key.
        let large = Some(current.value()).filter(|it| it.len() > VALUE_BYTES_MAX && from != to);
        let copy = self.collection_of(current).map(AnyCollection::duplicate);
        let Some(copy) = copy.or_else(|| Some(LargeString::new(large?).wrap())) else {
            let record = Record::owned(to, current.value(), metadata, deadline);
            self.remove_from(to_db, to);
            return self.put(to_db, to, record, (to_db == self.selected).then_some(from));
        };
        self.remove_from(to_db, to);
        self.journal.source = self.large_string_id(from).filter(|_| to_db == self.selected);
        self.put_collection(to_db, to, copy, (metadata.expires_at, deadline));
    }

    /// Removes all keys of a database.
    pub(crate) fn flush(&mut self, db: usize) {
        self.displace_all(db);
        self.reset(db);
        self.journal.batch.clear(db);
    }

    /// Exchanges two databases, by rewriting both.
    pub(crate) fn swap(&mut self, a: usize, b: usize) {
        if a == b {
            return;
        }
        [a, b].into_iter().for_each(|db| self.displace_all(db));
        self.databases.swap(a, b);
        self.undo.record_swap(a, b);
        let is_alone = self.retention.alone.contains(a) || self.retention.alone.contains(b);
        for db in [a, b] {
            self.touched.database(db);
            self.journal.batch.clear(db);
            let Database { table, bodies, folded, .. } = &self.databases[db];
            table.iter().for_each(|record| self.journal.write(db, record, false, self.now));
            for (&id, folded) in folded {
                let base = table.header_of((folded.kind(), id)).map_or(&[][..], Record::base);
                self.journal.write_elements(db, id, &folded.unfold(base), is_alone);
            }
            for (&id, body) in bodies {
                self.journal.write_elements(db, id, &body.contents, is_alone);
            }
        }
    }

    /// Publishes a message to the subscribers on all agents.
    pub(crate) fn publish(&mut self, channel: &[u8], is_shard: bool, message: &[u8]) {
        self.journal.publish(channel, is_shard, message);
    }

    /// Publishes a keyspace event, if its class is enabled.
    pub(crate) fn notify(&mut self, class: Events, event: &str, key: &[u8]) {
        self.notify_in(self.selected, class, event, key);
    }

    /// Aborts the transactions that watch `key`, although its value may be unchanged.
    pub(crate) fn mark_modified(&mut self, key: &[u8]) {
        self.touched.key(self.selected, key);
    }

    pub(super) fn notify_in(&mut self, db: usize, class: Events, event: &str, key: &[u8]) {
        #[cfg(test)]
        if class != Events::NEW {
            self.emitted.push(format!("{event} {}", String::from_utf8_lossy(key)));
        }
        if !self.events.contains(class) {
            return;
        }
        if self.events.contains(Events::KEYSPACE) {
            let channel = [format!("__keyspace@{db}__:").as_bytes(), key].concat();
            self.journal.publish(&channel, false, event.as_bytes());
        }
        if self.events.contains(Events::KEYEVENT) {
            self.journal.publish(format!("__keyevent@{db}__:{event}").as_bytes(), false, key);
        }
    }

    /// Empties the index of a database.
    pub(super) fn reset(&mut self, db: usize) {
        let old = mem::replace(&mut self.databases[db], Database::new(self.rng.u64(..)));
        self.undo.record_flush(db, old);
        self.touched.database(db);
    }

    pub(super) fn remove_from(&mut self, db: usize, key: &[u8]) -> bool {
        let was_live = self.databases[db].live(key, self.now).is_some();
        if !self.empty_restored(db, key) {
            self.delete_entries(db, key);
        }
        was_live
    }

    /// Deletes a string, or a header with its elements.
    pub(super) fn delete_entries(&mut self, db: usize, key: &[u8]) {
        let Some(old) = self.databases[db].remove(key) else { return };
        self.journal.delete(db, key);
        // A command that has emptied the collection may not have reported that yet.
        if !self.databases[db].was_hollow(&old) || !self.open.is_empty() {
            self.touched.key(db, key);
        }
        self.retire(db, &old);
        self.undo.record(db, || Step::RemovedKey(old));
    }

    /// Finishes with a record that has left the index: reports it if it had expired, and deletes
    /// the elements of its collection.
    fn retire(&mut self, db: usize, old: &Record) {
        if old.deadline <= self.now {
            self.on_expiry(db, old, true);
        }
        let Some((kind, id)) = old.collection() else { return };
        if self.displace(db, old) && kind == Kind::LargeString {
            // The parts that other agents have edited are of no use without the rest.
            self.databases[db].mark_orphan(id, self.now);
        } else {
            self.delete_orphan(db, id);
        }
    }

    pub(super) fn large_string_id(&self, key: &[u8]) -> Option<u64> {
        self.live(key)?.collection().filter(|it| it.0 == Kind::LargeString).map(|(_, id)| id)
    }

    /// Stores a record, whose value may be much like that of the key `source`.
    fn put(&mut self, db: usize, key: &[u8], record: Record, source: Option<&[u8]>) {
        self.journal.write(db, &record, false, self.now);
        source.into_iter().for_each(|source| self.journal.batch.derive_from(source));
        self.touched.key(db, key);
        let old = self.databases[db].insert(record, self.now);
        let was_hidden =
            |old: &Record| old.deadline <= self.now || self.databases[db].was_hollow(old);
        let is_new = old.as_ref().is_none_or(was_hidden);
        old.iter().for_each(|old| self.retire(db, old));
        if is_new {
            self.notify_in(db, Events::NEW, "new", key);
        }
        self.undo.record_insertion(db, key, old);
    }

    pub(super) fn put_collection(
        &mut self,
        db: usize,
        key: &[u8],
        collection: AnyCollection,
        (expires_at, deadline): (Option<i64>, u64),
    ) {
        let metadata = Metadata::key(collection.kind(), expires_at);
        let limits = (packed::len_max(collection.kind()), packed::BYTES_MAX);
        let value =
            match (self.packing != Packing::Never).then(|| collection.pack(limits)).flatten() {
                Some(base) => header_value(new_id(key, &mut self.rng), &base),
                None => header_value(self.add_body(db, key, collection), &[]),
            };
        self.put(db, key, Record::owned(key, &value, metadata, deadline), None);
    }

    /// Stores elements under a new ID, and returns it. The header must follow them, so that
    /// replicas show the collection complete.
    fn add_body(&mut self, db: usize, key: &[u8], collection: AnyCollection) -> u64 {
        let (id, mut contents) = (new_id(key, &mut self.rng), Contents::new(collection));
        contents.drain_edits(|_, _, _| {});
        self.journal.write_elements(db, id, &contents, false);
        self.databases[db].put_body(id, contents);
        self.undo.record(db, || Step::AddedBody(id));
        id
    }

    fn open<C: Collection>(&mut self, key: &[u8], id: u64, is_new: bool) -> Option<&mut C> {
        let db = self.selected;
        let body = self.databases[db].body(C::KIND, id)?;
        let is_shared = body.owners.len() > 1 && !Bug::SharesCollections.is(self.bug);
        if is_shared {
            let id = self.unshare(key, id)?;
            return self.open(key, id, is_new);
        }
        if !self.open.iter().any(|open| (open.db, open.id) == (db, id)) {
            let had_entries = body.contents.has_entries();
            self.open.push(OpenCollection { db, id, key: key.into(), is_new, had_entries });
        }
        let has_rival = C::KIND == Kind::List && !self.is_sole_writer(db, id);
        let collection = &mut self.databases[db].bodies[&id].contents.collection;
        if let AnyCollection::List(list) = collection {
            list.push_offset = if has_rival { self.push_offset } else { 0 };
        }
        let collection = C::downcast_mut(collection)?;
        if self.undo.covers(db) {
            collection.log_mut().keep_reversals();
        }
        Some(collection)
    }

    /// Gives a key its own copy of a collection that other keys also name. Returns the new ID.
    #[cold]
    fn unshare(&mut self, key: &[u8], id: u64) -> Option<u64> {
        let (db, header) = (self.selected, self.database().table.get(key)?);
        let (metadata, deadline) = (header.metadata(), header.deadline);
        let id =
            self.add_body(db, key, self.database().bodies[&id].contents.collection.duplicate());
        let header = Record::owned(key, &id.to_be_bytes(), metadata, deadline);
        // A concurrent deletion of the key wins, as it does against any change of its elements.
        self.journal.write(db, &header, true, self.now);
        let old = self.databases[db].insert(header, self.now);
        self.undo.record_insertion(db, key, old);
        Some(id)
    }
}
