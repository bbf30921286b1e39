//! One key in the index of a database: a string, or the header of a collection.

use std::cell::Cell;

use weft::extension::Entry;

use super::layout::{Kind, Metadata};
use super::memory;

/// The deadline of a key that does not expire.
pub(super) const NEVER: u64 = u64::MAX;
const INHERITED: u32 = 1 << 31;
pub(super) const IDLE_MAX_MS: u64 = !INHERITED as u64;

#[derive(Debug)]
pub(super) struct Record {
    /// Shares its memory with the replica, once that has returned the write.
    entry: Entry,
    /// When the key expires, in milliseconds on the mesh's monotonic clock.
    pub(super) deadline: u64,
    /// Set by the table, so that growing it does not read the keys.
    pub(super) hash: u32,
    /// The low bits of the same clock at the last access, and the [`INHERITED`] flag.
    accessed_at: Cell<u32>,
}

const _: () = assert!(size_of::<Record>() <= 24, "`memory` counts on this size");

impl Record {
    pub(super) fn owned(key: &[u8], value: &[u8], metadata: Metadata, deadline: u64) -> Self {
        let is_packed = metadata.kind != Kind::String && value.len() > size_of::<u64>();
        let entry =
            Metadata { is_packed, ..metadata }.with_tags(|tags| Entry::new(key, value, tags));
        Self::shared(entry.expect("invariant: dispatch limits written keys"), deadline)
    }

    pub(super) const fn shared(entry: Entry, deadline: u64) -> Self {
        Self { entry, deadline, hash: 0, accessed_at: Cell::new(0) }
    }

    /// Replaces this record's copy of its data with `entry`, if that has the same content.
    pub(super) fn share(&mut self, entry: Entry) {
        if self.value() == entry.value() && Some(self.metadata()) == Metadata::of(&entry) {
            self.entry = entry;
        }
    }

    /// Returns the version of the write, or zero until the replica has returned it.
    pub(super) fn version(&self) -> u64 {
        self.entry.version()
    }

    pub(super) fn prefetch(&self) {
        self.entry.prefetch();
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        self.entry.key()
    }

    #[inline]
    pub(super) fn value(&self) -> &[u8] {
        self.entry.value()
    }

    #[inline]
    pub(super) fn metadata(&self) -> Metadata {
        Metadata::of(&self.entry).unwrap_or(Metadata::PLAIN)
    }

    /// Returns the type that commands see.
    pub(super) fn visible_kind(&self) -> Kind {
        Some(self.metadata().kind).filter(|&kind| kind != Kind::LargeString).unwrap_or(Kind::String)
    }

    /// Returns the type and ID of the collection that this record is the header of.
    pub(super) fn collection(&self) -> Option<(Kind, u64)> {
        let kind = Some(self.metadata().kind).filter(|&kind| kind != Kind::String)?;
        Some((kind, self.value().first_chunk().copied().map_or(0, u64::from_be_bytes)))
    }

    /// Returns the elements that are packed in this header.
    pub(super) fn base(&self) -> &[u8] {
        let base = self.value().get(size_of::<u64>()..);
        base.filter(|base| !base.is_empty() && self.metadata().is_packed).unwrap_or_default()
    }

    /// Returns the memory that the key takes, apart from separate elements.
    pub(super) fn stored_bytes(&self) -> usize {
        memory::key_bytes(self.key().len() + self.metadata().tags_len() + self.value().len())
    }

    /// Returns whether its collection was already in the replica when the index was built.
    pub(super) const fn is_inherited(&self) -> bool {
        self.accessed_at.get() & INHERITED != 0
    }

    pub(super) fn mark_inherited(&self) {
        self.accessed_at.set(self.accessed_at.get() | INHERITED);
    }

    pub(super) fn mark_accessed(&self, now: u64) {
        // Truncation is fine: idle times wrap around after 24 days.
        self.accessed_at.set(self.accessed_at.get() & INHERITED | now as u32 & !INHERITED);
    }

    pub(super) fn idle_ms(&self, now: u64) -> u64 {
        ((now as u32).wrapping_sub(self.accessed_at.get()) & !INHERITED).into()
    }
}
