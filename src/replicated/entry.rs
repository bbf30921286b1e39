//! One stored value of a replicated namespace, with its version, origin and deadline.

use std::ops::Deref;

use smallvec::SmallVec;
use triomphe::{Arc, ThinArc};
use weft_cache::TAGS_MAX;
use weft_proto::id::Origin;
use weft_proto::rng::mix;
use weft_proto::wire::value::Tags;

use super::causal_context::Dot;
use super::write_time::{is_time_tag, time_tag_len, written_version};

/// The memory of an entry in addition to its key and value, as `weft-bench held` measures it.
pub(crate) const ENTRY_BYTES: usize = 120;
/// The size of the writer ID, which follows the field in a share ID.
pub(super) const WRITER_BYTES: usize = size_of::<u64>();

/// Allocators round sizes up to a multiple of this, so padding an entry to one costs no memory.
pub(super) const SIZE_STEP: usize = 16;
/// The size of the reference count, the header and the length that precede an entry's content.
const PREFIX_BYTES: usize = size_of::<(usize, EntryHeader, usize)>();
pub(super) const CACHE_LINE_BYTES: usize = 64;
/// The length of a typical key, which a write compares with the stored one.
pub(super) const PREFETCHED_KEY_BYTES: usize = 32;

/// The immutable header of an entry, followed by the bytes of its [`Content`].
pub(super) type EntryData = ThinArc<EntryHeader, u8>;

/// The entries with one hash, sorted by key and share ID.
pub(super) type Bucket = SmallVec<Entry, 2>;

/// Orders the writes to a key. The greatest stamp wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    pub(super) version: u64,
    pub(super) origin: Origin,
}

/// A value or a tombstone. Entries are searched and moved in bulk, so most of the data is behind
/// one pointer.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(super) hash: u64,
    /// The expiry time, in nanoseconds on this process's clock. A tombstone is discarded at this
    /// time.
    pub(super) deadline: u64,
    data: EntryData,
}

/// The immutable header of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryHeader {
    pub(super) stamp: Stamp,
    /// The sequence number of the record that set the entry, in the stream of the stamp's origin.
    pub(super) seq: u64,
    pub(super) is_tombstone: bool,
    key_len: u16,
    share_id_len: u16,
    tags_len: u16,
    /// The number of unused bytes after the content.
    padding: u8,
}

/// The variable-length parts of an entry. All but the value are shorter than 64 KiB.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Content<'a> {
    pub(super) key: &'a [u8],
    /// The field followed by the writer ID, or empty if the entry is not a share.
    pub(super) share_id: &'a [u8],
    /// The tags, in the encoding of [`Tags`].
    pub(super) tags: &'a [u8],
    pub(super) value: &'a [u8],
}

impl<'a> Content<'a> {
    #[inline]
    pub(super) fn of(data: &'a EntryData) -> Self {
        let header = &data.header.header;
        let (key, rest) = data.slice.split_at(header.key_len.into());
        let (share_id, rest) = rest.split_at(header.share_id_len.into());
        let (tags, rest) = rest.split_at(header.tags_len.into());
        Self { key, share_id, tags, value: &rest[..rest.len() - usize::from(header.padding)] }
    }

    const fn len(&self) -> usize {
        self.key.len() + self.share_id.len() + self.tags.len() + self.value.len()
    }

    /// Returns the length of the content with its padding.
    pub(super) const fn padded_len(&self) -> usize {
        (PREFIX_BYTES + self.len()).next_multiple_of(SIZE_STEP) - PREFIX_BYTES
    }
}

impl Deref for Entry {
    type Target = EntryHeader;

    fn deref(&self) -> &EntryHeader {
        &self.data.header.header
    }
}

impl Entry {
    /// Returns the entry that record `seq` sets.
    pub(super) fn new(
        hash: u64,
        stamp: Stamp,
        seq: u64,
        content: Content<'_>,
        deadline: u64,
    ) -> Self {
        Self::reusing(None, (hash, stamp, seq), content, deadline)
    }

    /// Like [`new`](Self::new), but overwrites `spare` if it has the right size and is not shared.
    pub(super) fn reusing(
        spare: Option<EntryData>,
        (hash, stamp, seq): (u64, Stamp, u64),
        content: Content<'_>,
        deadline: u64,
    ) -> Self {
        let Content { key, share_id, tags, value } = content;
        let [key_len, share_id_len, tags_len] = [key, share_id, tags].map(|bytes| {
            u16::try_from(bytes.len()).expect("invariant: a record limits these lengths")
        });
        let len = content.padded_len();
        let padding = (len - content.len()) as u8;
        let header = EntryHeader {
            stamp,
            seq,
            is_tombstone: false,
            key_len,
            share_id_len,
            tags_len,
            padding,
        };
        let parts = [key, share_id, tags, value];
        if let Some(mut data) = spare.filter(|data| data.slice.len() == len)
            && overwrite(&mut data, header, parts)
        {
            return Self { hash, deadline, data };
        }
        // Small entries are assembled on the stack, which saves an allocation.
        let mut bytes = SmallVec::<u8, 1024>::with_capacity(len);
        for part in parts {
            bytes.extend_from_slice_copy(part);
        }
        bytes.extend_from_slice_copy(&[0; SIZE_STEP][..padding.into()]);
        Self { hash, deadline, data: ThinArc::from_header_and_slice(header, &bytes) }
    }

    /// Returns a tombstone for this entry, to be discarded at `deadline`.
    pub(super) fn to_tombstone(&self, deadline: u64) -> Self {
        let header = EntryHeader { is_tombstone: true, tags_len: 0, padding: 0, ..**self };
        let Content { key, share_id, .. } = self.content();
        let name = [key, share_id].concat();
        Self { hash: self.hash, deadline, data: ThinArc::from_header_and_slice(header, &name) }
    }

    /// Returns the ordinary version that corresponds to the time of the write.
    pub(super) fn written_version(&self) -> u64 {
        written_version(self.stamp.version, self.stamp.origin.boot.0, self.content().tags)
    }

    /// Returns the size of the content in bytes.
    pub(super) fn len(&self) -> usize {
        self.data.slice.len() - usize::from(self.padding)
    }

    pub(super) fn content(&self) -> Content<'_> {
        Content::of(&self.data)
    }

    pub(super) const fn data(&self) -> &EntryData {
        &self.data
    }

    pub(super) fn into_data(self) -> EntryData {
        self.data
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.data.slice[..self.key_len.into()]
    }

    /// Returns the key and the share ID, which together identify the entry.
    pub(super) fn name(&self) -> (&[u8], &[u8]) {
        let Content { key, share_id, .. } = self.content();
        (key, share_id)
    }

    /// Returns the entry's sort key in storage and in messages.
    pub(super) fn sort_key(&self) -> (u64, (&[u8], &[u8])) {
        (self.hash, self.name())
    }

    /// Returns the live entry of the same write in `bucket`, the sorted entries with its hash.
    pub(super) fn find_in<'a>(&self, bucket: &'a [Self]) -> Option<&'a Self> {
        let index = bucket.binary_search_by(|entry| entry.name().cmp(&self.name())).ok()?;
        Some(&bucket[index]).filter(|entry| !entry.is_tombstone && entry.dot() == self.dot())
    }

    pub(super) fn value(&self) -> &[u8] {
        self.content().value
    }

    pub(super) fn has_tag(&self, tag: &[u8]) -> bool {
        let tags = Tags::read(self.content().tags).unwrap_or_default();
        tags.iter().any(|own_tag| own_tag == tag)
    }

    pub(super) fn dot(&self) -> Dot {
        Dot { origin: self.stamp.origin, seq: self.seq }
    }

    /// Returns whether the entry is a value that has neither expired nor been cleared.
    pub(super) fn is_live(&self, now: u64, cleared_version: u64) -> bool {
        !self.is_tombstone && self.deadline > now && self.stamp.version > cleared_version
    }

    /// Returns the entry's contribution to the fingerprint of its leaf.
    pub(super) fn fingerprint(&self) -> u64 {
        let Origin { peer, boot } = self.stamp.origin;
        mix(self.hash ^ mix(self.seq ^ mix(peer.0 ^ boot.0.rotate_left(29))))
    }

    /// Returns the bytes that the entry counts against the size limit.
    pub(super) fn size(&self) -> usize {
        let uncounted = if self.tags_len == 0 { 0 } else { time_tag_len(self.content().tags) };
        ENTRY_BYTES + self.len() - uncounted
    }
}

/// Starts loading the header of an entry and the first `len` bytes of its content.
#[inline]
pub(super) fn prefetch(data: &EntryData, len: usize) {
    let (start, last) = (data.heap_ptr().cast::<u8>(), PREFIX_BYTES + len - 1);
    for offset in (0..last).step_by(CACHE_LINE_BYTES) {
        weft_cache::prefetch(start.wrapping_add(offset));
    }
    weft_cache::prefetch(start.wrapping_add(last));
}

/// Replaces the header and content of an entry. Returns `false` if the entry is shared.
fn overwrite(data: &mut EntryData, header: EntryHeader, parts: [&[u8]; 4]) -> bool {
    data.with_arc_mut(|data| {
        let Some(data) = Arc::get_mut(data) else { return false };
        *data.header_mut() = header;
        let mut rest = data.slice_mut();
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            let target;
            (target, rest) = rest.split_at_mut(part.len());
            target.copy_from_slice(part);
        }
        true
    })
}

/// Returns the field of a share, which is empty outside maps.
pub(super) fn field_of(entry: &Entry) -> &[u8] {
    let share_id = entry.content().share_id;
    &share_id[..share_id.len().saturating_sub(WRITER_BYTES)]
}

/// Returns whether two entries belong to one value: the same key and, in a map, the same field.
pub(super) fn is_same_value(entry: &Entry, other: &Entry) -> bool {
    entry.key() == other.key() && field_of(entry) == field_of(other)
}

/// Returns the writer ID of a share.
pub(super) fn writer_of(entry: &Entry) -> Option<u64> {
    entry.content().share_id.last_chunk().map(|writer| u64::from_be_bytes(*writer))
}

/// Returns the sorted union of the entries' tags, truncated to [`TAGS_MAX`].
pub(super) fn tags_of(entries: &[Entry]) -> Vec<Box<[u8]>> {
    let entry_tags = |entry: &Entry| {
        Tags::read(entry.content().tags)
            .unwrap_or_default()
            .iter()
            .filter(|tag| !is_time_tag(tag))
            .map(Box::from)
            .collect::<Vec<_>>()
    };
    let mut tags: Vec<Box<[u8]>> = entries.iter().flat_map(entry_tags).collect();
    tags.sort_unstable();
    tags.dedup();
    tags.truncate(TAGS_MAX);
    tags
}
