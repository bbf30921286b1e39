//! A string that is too large for one entry, stored as a collection with one nameless element.
//!
//! Its expiry and its name are thus in a header, and change without the value being sent again.

use super::edit_log::EditLog;
use super::elements::Elements;
use crate::keyspace::parts::PART_BYTES;

#[derive(Debug, Default)]
pub(crate) struct LargeString {
    value: Option<Vec<u8>>,
    log: EditLog,
}

impl LargeString {
    pub(in crate::keyspace) fn new(value: &[u8]) -> Self {
        let mut string = Self::default();
        string.apply(&[], Some(value));
        string
    }

    /// Records no edit, because the keyspace journals the parts itself.
    pub(in crate::keyspace) fn set(&mut self, value: Option<Box<[u8]>>) {
        self.log.count_elements(value.iter().map(|value| (&[][..], &**value)));
        self.value = value.map(Vec::from);
    }

    /// Pads or cuts the string to `len`, and then replaces the bytes at `offset`.
    pub(in crate::keyspace) fn overwrite(&mut self, offset: usize, bytes: &[u8], len: usize) {
        let value = self.value.get_or_insert_default();
        if len > value.capacity() {
            value.reserve_exact(len.next_multiple_of(PART_BYTES) - value.len());
        }
        value.resize(len, 0);
        value[offset..offset + bytes.len()].copy_from_slice(bytes);
        self.log.count_elements(std::iter::once((&[][..], &**value)));
    }

    pub(in crate::keyspace) fn value(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }
}

impl Elements for LargeString {
    fn len(&self) -> usize {
        self.value.iter().len()
    }

    fn remove_last(&mut self) {
        self.apply(&[], None);
    }

    fn log(&self) -> &EditLog {
        &self.log
    }

    fn log_mut(&mut self) -> &mut EditLog {
        &mut self.log
    }

    fn apply(&mut self, _: &[u8], value: Option<&[u8]>) {
        self.set(value.map(Box::from));
    }

    fn for_each_element(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.value.iter().for_each(|value| visit(&[], value));
    }
}
