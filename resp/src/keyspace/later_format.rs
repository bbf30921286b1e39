//! Finds the keys that release `fc357ba` cannot read, and that are not about to be converted for it.

use super::{Keyspace, Kind};

impl Keyspace {
    pub(crate) fn has_later_format(&self, db: usize) -> bool {
        let database = &self.databases[db];
        database.streams > 0
            || !self.parts[db].is_empty()
            || database.packed > 0 && !self.has_room_to_unpack()
    }

    pub(crate) fn is_in_later_format(&self, key: &[u8]) -> bool {
        let Some(record) = self.live(key) else { return false };
        let Some((kind, id)) = record.collection() else { return false };
        matches!(kind, Kind::Stream | Kind::LargeString)
            || self.parts[self.selected].has_element_of(id)
            || !record.base().is_empty() && !self.has_room_to_unpack()
    }
}
