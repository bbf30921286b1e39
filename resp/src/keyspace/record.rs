//! One key in the index of a database: a string, or the header of a collection.

use std::cell::Cell;

use weft::extension::{ENTRY_OVERHEAD_BYTES, Entry};

use super::layout::{Kind, Metadata};

/// The deadline of a key that does not expire.
pub(super) const NEVER: u64 = u64::MAX;
/// An owned record begins with its kind, its key's length as a `u16` and its Unix deadline.
const PREFIX_BYTES: usize = 11;

#[derive(Debug)]
pub(super) struct Record {
    data: Data,
    /// When the key expires, in milliseconds on the mesh's monotonic clock.
    pub(super) deadline: u64,
    /// Set by the table, so that growing it does not read the keys.
    pub(super) hash: u32,
    /// The low bits of the same clock at the last access.
    accessed_at: Cell<u32>,
}

#[derive(Debug)]
enum Data {
    /// Shares its memory with the replica.
    Shared(Entry),
    /// A local write that the replica has not returned yet: the prefix, the key and the value.
    Owned(Box<[u8]>),
}

impl Record {
    pub(super) fn owned(key: &[u8], value: &[u8], metadata: Metadata, deadline: u64) -> Self {
        let key_len = u16::try_from(key.len()).expect("invariant: dispatch limits written keys");
        let mut bytes = Vec::with_capacity(PREFIX_BYTES + key.len() + value.len());
        bytes.push(metadata.kind as u8);
        bytes.extend_from_slice(&key_len.to_ne_bytes());
        bytes.extend_from_slice(&metadata.expires_at.unwrap_or(0).to_ne_bytes());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        Self::new(Data::Owned(bytes.into()), deadline)
    }

    pub(super) const fn shared(entry: Entry, deadline: u64) -> Self {
        Self::new(Data::Shared(entry), deadline)
    }

    const fn new(data: Data, deadline: u64) -> Self {
        Self { data, deadline, hash: 0, accessed_at: Cell::new(0) }
    }

    /// Replaces this record's copy of its data with `entry`, if that has the same content.
    pub(super) fn share(&mut self, entry: Entry) {
        if self.value() == entry.value() && Some(self.metadata()) == Metadata::of(&entry) {
            self.data = Data::Shared(entry);
        }
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        match &self.data {
            Data::Shared(entry) => entry.key(),
            Data::Owned(bytes) => &bytes[PREFIX_BYTES..value_start(bytes)],
        }
    }

    #[inline]
    pub(super) fn value(&self) -> &[u8] {
        match &self.data {
            Data::Shared(entry) => entry.value(),
            Data::Owned(bytes) => &bytes[value_start(bytes)..],
        }
    }

    pub(super) fn metadata(&self) -> Metadata {
        match &self.data {
            Data::Shared(entry) => Metadata::of(entry).unwrap_or(Metadata::PLAIN),
            Data::Owned(bytes) => {
                let expires_at = bytes[3..].first_chunk().copied().map(i64::from_ne_bytes);
                let kind = Kind::from_byte(bytes[0]).unwrap_or(Kind::String);
                Metadata::key(kind, expires_at.filter(|&at| at != 0))
            }
        }
    }

    /// Returns the type and ID of the collection that this record is the header of.
    pub(super) fn collection(&self) -> Option<(Kind, u64)> {
        let kind = Some(self.metadata().kind).filter(|&kind| kind != Kind::String)?;
        Some((kind, self.value().first_chunk().copied().map_or(0, u64::from_be_bytes)))
    }

    /// Returns the memory that the record's entry takes in a replica.
    pub(super) fn stored_bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES + self.key().len() + self.value().len()
    }

    pub(super) fn mark_accessed(&self, now: u64) {
        // Truncation is fine: idle times wrap around after 49 days.
        self.accessed_at.set(now as u32);
    }

    pub(super) fn idle_ms(&self, now: u64) -> u64 {
        (now as u32).wrapping_sub(self.accessed_at.get()).into()
    }
}

fn value_start(owned: &[u8]) -> usize {
    PREFIX_BYTES + usize::from(u16::from_ne_bytes([owned[1], owned[2]]))
}
