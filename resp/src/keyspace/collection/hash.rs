//! The hash type: a map from fields to values, in insertion order while it is small.

use super::edit_log::EditLog;
use super::elements::Elements;
use super::fields::Fields;
use super::packed::Packed;

/// The largest hash that keeps its order on removal and is scanned in one step. Applications rely
/// on both because Redis stores a hash of up to this size as a flat array.
const SMALL_LEN_MAX: usize = 512;
/// A larger collection is scanned in steps, because it may not fit in one reply.
const SMALL_BYTES_MAX: usize = 1 << 20;

/// A Redis hash. Each field is replicated as one element.
#[derive(Debug, Default)]
pub(crate) struct Hash {
    fields: Fields<SMALL_LEN_MAX>,
    log: EditLog,
}

impl Hash {
    pub(crate) fn len(&self) -> usize {
        self.fields.len()
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.fields.position(field).map(|index| self.at(index).1)
    }

    /// Returns the field and value at `index`, which must be below [`Self::len`].
    pub(crate) fn at(&self, index: usize) -> (&[u8], &[u8]) {
        self.fields.at(index)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        (0..self.len()).map(|index| self.at(index))
    }

    /// Sets a field and returns whether it is new.
    pub(crate) fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        let position = self.fields.position(field);
        self.log.set(field, value, position.map(|index| self.fields.at(index).1));
        self.fields.set(position, field, value);
        position.is_none()
    }

    /// Removes a field and returns whether it existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        self.fields.position(field).map(|index| self.remove_at(index)).is_some()
    }

    fn remove_at(&mut self, index: usize) {
        let (field, value) = self.fields.at(index);
        self.log.remove(field, value, Some(index));
        self.fields.remove(index);
    }

    /// Returns the indexes that one step of a scan visits. Their start is the next cursor.
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> std::ops::Range<usize> {
        scan_step(self, cursor, count)
    }
}

/// Returns the indexes that one step of a scan visits in an index map.
///
/// A scan moves from the end to the start. Removal only ever moves elements toward the start, so
/// an element that stays may be visited twice but is never missed.
pub(super) fn scan_step(all: &dyn Elements, cursor: u64, count: usize) -> std::ops::Range<usize> {
    let len = all.len();
    if len <= SMALL_LEN_MAX && all.log().stored_bytes() <= SMALL_BYTES_MAX {
        return 0..len;
    }
    let end = match usize::try_from(cursor) {
        Ok(0) | Err(_) => len,
        Ok(cursor) => cursor.min(len),
    };
    end.saturating_sub(count)..end
}

impl Elements for Hash {
    fn len(&self) -> usize {
        self.fields.len()
    }

    fn has(&self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    fn load(&mut self, packed: &[u8]) {
        self.fields = Fields::Small(Packed::new(packed));
        self.log.count(packed);
    }

    fn remove_last(&mut self) {
        self.remove_at(self.len() - 1);
    }

    fn log(&self) -> &EditLog {
        &self.log
    }

    fn log_mut(&mut self) -> &mut EditLog {
        &mut self.log
    }

    fn apply(&mut self, name: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.insert(name, value),
            None => self.remove(name),
        };
    }

    fn for_each_element(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.iter().for_each(|(field, value)| visit(field, value));
    }

    fn move_last_to(&mut self, index: usize) {
        self.fields.move_last_to(index);
    }
}
