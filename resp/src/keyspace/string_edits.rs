//! Changes a few bytes of a string. In a large one, only the affected [parts](super::parts) change.
//!
//! Such an edit leaves the header and the stub alone. The string therefore never becomes
//! incomplete, and another leader's value replaces it as a whole.

use std::collections::BTreeSet;

use weft::extension::Entry;

use super::collection::{Collection, LargeString};
use super::layout::{VALUE_BYTES_MAX, element_key};
use super::parts::PART_BYTES;
use super::record::Record;
use super::undo::Step;
use super::{Keyspace, Ttl, WrongType};

/// Bytes that replace those at an offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Overwrite<'a> {
    pub(crate) offset: usize,
    pub(crate) bytes: &'a [u8],
}

impl Overwrite<'_> {
    const fn end(&self) -> usize {
        self.offset + self.bytes.len()
    }
}

impl Keyspace {
    /// Applies edits to a string, which is created or padded with zeros as needed and keeps its
    /// deadline. Returns its new length.
    pub(crate) fn edit_string(
        &mut self,
        key: &[u8],
        edits: &[Overwrite<'_>],
    ) -> Result<usize, WrongType> {
        let old = self.string(key)?.unwrap_or_default();
        let len = edits.iter().map(Overwrite::end).fold(old.len(), usize::max);
        if len > VALUE_BYTES_MAX
            && len.div_ceil(PART_BYTES) == old.len().div_ceil(PART_BYTES)
            && let Some(id) = self.editable_in_place(key)
        {
            self.edit_parts(id, edits);
            self.journal.announce(self.selected, key);
            self.touched.key(self.selected, key);
            return Ok(len);
        }
        let mut value = Vec::with_capacity(len);
        value.extend_from_slice(old);
        value.resize(len, 0);
        edits.iter().for_each(|edit| value[edit.offset..edit.end()].copy_from_slice(edit.bytes));
        self.set_string(key, &value, Ttl::Keep);
        Ok(len)
    }

    /// Sets a string and keeps its deadline. Of consecutive calls for one key, replicas and
    /// watchers may get only the last value.
    pub(crate) fn revise_string(&mut self, key: &[u8], value: &[u8]) {
        let is_plain = |it: &&Record| it.collection().is_none() && value.len() <= VALUE_BYTES_MAX;
        let Some(current) = self.live(key).filter(is_plain) else {
            return self.set_string(key, value, Ttl::Keep);
        };
        let (db, now) = (self.selected, self.now);
        let record = Record::owned(key, value, current.metadata(), current.deadline);
        self.journal.supersede(db, key, |journal| journal.write(db, &record, false, now));
        self.touched.key(db, key);
        let old = self.databases[db].insert(record, now);
        self.undo.record_insertion(db, key, old);
    }

    /// Applies an entry that replaces one part of a large string. Returns `false` for any other.
    pub(super) fn replay_part(&mut self, db: usize, entry: &Entry) -> bool {
        let Some((stub, index)) = self.parts[db].replaced_by(entry) else { return false };
        let (offset, bytes, mut fits) = (index as usize * PART_BYTES, entry.value(), false);
        self.edit_body(db, stub.collection, |contents| {
            let Some(string) = LargeString::downcast_mut(&mut contents.collection) else { return };
            let len = string.value().map_or(0, <[u8]>::len);
            fits =
                offset < len && (PART_BYTES.min(len - offset)..=PART_BYTES).contains(&bytes.len());
            if fits {
                string.overwrite(offset, bytes, len.max(offset + bytes.len()));
            }
        });
        fits
    }

    /// Returns the ID of a large string whose parts are all stored, and which neither another key
    /// nor another leader uses.
    fn editable_in_place(&self, key: &[u8]) -> Option<u64> {
        let (db, id) = (self.selected, self.large_string_id(key)?);
        let is_fallback = self.postponed[db].contains_key(key)
            || self.parts[db].stale.contains_key(&element_key(id, &[])[..]);
        let is_own = self.own_collection(db, key).is_some() && self.is_sole_writer(db, id);
        (is_own && !is_fallback).then_some(id)
    }

    fn edit_parts(&mut self, id: u64, edits: &[Overwrite<'_>]) {
        let (db, mut changed) = (self.selected, BTreeSet::new());
        let string = self.databases[db].large_string(id).expect("invariant: its key is live");
        for edit in edits {
            let (old, offset) = (string.value().unwrap_or_default(), edit.offset);
            let len = old.len();
            let replaced = offset.min(len)..edit.end().min(len);
            self.undo.record(db, || Step::Overwritten {
                id,
                offset: replaced.start,
                bytes: old[replaced].into(),
                len,
            });
            string.overwrite(offset, edit.bytes, len.max(edit.end()));
            changed.extend(offset / PART_BYTES..edit.end().div_ceil(PART_BYTES));
        }
        for index in changed {
            let rest = &string.value().unwrap_or_default()[index * PART_BYTES..];
            self.journal.replace_part(db, id, index as u32, &rest[..rest.len().min(PART_BYTES)]);
        }
        self.databases[db].settle(id);
    }
}
