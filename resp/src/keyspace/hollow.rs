//! Keeps the header of a collection that has no elements here, but may have some on other agents.
//!
//! Adding an element does not rewrite the header, so deleting it would also remove the elements
//! that this agent has not seen. Commands do not see such a header, and `reclaim` deletes it later.

use super::Keyspace;
use super::layout::Kind;
use super::record::Record;
use super::undo::Step;

impl Keyspace {
    /// Returns whether a lone starter has restored this collection, perhaps from an old snapshot.
    pub(super) fn is_restored(&self, db: usize, id: u64) -> bool {
        self.retention.alone.contains(db)
            && self.databases[db].bodies.get(&id).is_some_and(|body| body.is_inherited)
    }

    /// Returns whether the header of a collection stays when its last element is removed.
    pub(super) fn keeps_header(&self, db: usize, id: u64) -> bool {
        self.retention.is_shared || !self.retention.all.is_zero() || self.is_restored(db, id)
    }

    /// Returns the kind and ID of a key's collection, unless it has expired or has other names.
    pub(super) fn own_collection(&self, db: usize, key: &[u8]) -> Option<(Kind, u64)> {
        let database = &self.databases[db];
        let header = database.table.get(key).filter(|header| self.now < header.deadline)?;
        let is_own = |id: u64| database.bodies.get(&id).is_none_or(|body| body.owners.len() == 1);
        header.collection().filter(|&(_, id)| is_own(id))
    }

    /// Deletes the elements of a restored collection, but not its header. Returns `false` if the
    /// key is anything else.
    pub(super) fn empty_restored(&mut self, db: usize, key: &[u8]) -> bool {
        if !self.retention.alone.contains(db) {
            return false;
        }
        let is_inherited = self.databases[db].table.get(key).is_some_and(Record::is_inherited);
        let restored = self.own_collection(db, key).filter(|it| it.0 != Kind::LargeString);
        let restored = restored.filter(|&(_, id)| is_inherited || self.is_restored(db, id));
        let Some((_, id)) = restored else { return false };
        let Some(old) = self.databases[db].remove(key) else { return false };
        let header = Record::owned(key, &id.to_be_bytes(), old.metadata(), old.deadline);
        header.mark_inherited();
        if !old.base().is_empty() {
            self.journal.write(db, &header, true, self.now);
        }
        if !self.databases[db].was_hollow(&old) {
            self.touched.key(db, key);
        }
        self.delete_orphan_now(db, id);
        self.undo.record(db, || Step::RemovedKey(old));
        let database = &mut self.databases[db];
        database.insert(header, self.now);
        database.bodies[&id].is_inherited = true;
        database.mark_orphan(id, self.now);
        self.undo.record_insertion(db, key, None);
        true
    }
}
