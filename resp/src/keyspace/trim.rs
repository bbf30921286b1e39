//! Removes most of a large collection by copying the rest under a new ID.
//!
//! The command stays atomic, and `reclaim` deletes the elements of the old ID in steps.

use super::Keyspace;
use super::collection::Collection;
use super::record::Record;
use crate::config::Events;

/// Removing this many elements singly holds up other clients for some tens of milliseconds.
const REMOVED_SINGLY_MAX: usize = 8_192;
/// The survivors take their memory twice for a moment, so they must be a small part.
const REMOVED_PER_SURVIVOR_MIN: usize = 4;
/// Cursors then stay below 2^53, so that JavaScript clients can parse them.
const SCAN_RESTARTS_MAX: u64 = 15;

impl Keyspace {
    /// Takes `count` elements from a collection that the command has [borrowed](Self::get_mut).
    ///
    /// Calls either `remove`, or `survivors` for a copy without them. Publish the command's event
    /// first, because this may delete the key.
    pub(crate) fn trim<C: Collection>(
        &mut self,
        key: &[u8],
        count: usize,
        remove: impl FnOnce(&mut C),
        survivors: impl FnOnce(&C) -> C,
    ) {
        const BORROWED: &str = "invariant: the command has borrowed the collection";
        let db = self.selected;
        let id = self.open.iter().find(|it| it.db == db && *it.key == *key).expect(BORROWED).id;
        // A copy would discard what another leader adds under the old ID.
        let may_copy = count > REMOVED_SINGLY_MAX && self.is_sole_writer(db, id);
        let collection = &mut self.databases[db].bodies[&id].contents.collection;
        let collection = C::downcast_mut(collection).expect(BORROWED);
        if !may_copy || count < REMOVED_PER_SURVIVOR_MIN * (collection.len() - count) {
            return remove(collection);
        }
        let survivors = survivors(collection);
        if survivors.len() == 0 {
            self.delete_entries(db, key);
            return self.notify(Events::GENERIC, "del", key);
        }
        let header = self.live(key).expect(BORROWED);
        let expiry = (header.metadata().expires_at, header.deadline);
        self.put_collection(db, key, survivors.wrap(), expiry);
    }

    /// Splits a scan's cursor into its slot and the bits to add to the next one.
    ///
    /// A copy has its elements in other slots, so a cursor has a part of the collection's ID, and
    /// the scan starts over if that changes. It also counts those restarts, so that the scan ends.
    pub(crate) fn resume_scan(&self, key: &[u8], cursor: u64) -> (u64, u64) {
        let id = self.live(key).and_then(Record::collection).map_or(0, |(_, id)| id);
        let mark = u64::from((id ^ id >> 32) as u16).max(1);
        let (restarts, old_mark) = (cursor >> 48, cursor >> 32 & 0xffff);
        if old_mark != 0 && old_mark != mark && restarts < SCAN_RESTARTS_MAX {
            return (0, (restarts + 1) << 48 | mark << 32);
        }
        (cursor & 0xffff_ffff, restarts << 48 | mark << 32)
    }
}
