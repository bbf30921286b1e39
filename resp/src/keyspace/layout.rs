//! How Redis keys are stored as the entries of a replicated namespace. This is format version 1.
//!
//! | Entry | Key | Value | Tags |
//! | --- | --- | --- | --- |
//! | String | The Redis key | The string | The metadata tag, only if it expires |
//! | Header of a collection | The Redis key | The collection ID | Hidden, metadata |
//! | Element | [`ELEMENT_PREFIX`], the collection ID, the name | The value | Hidden, metadata |
//!
//! The metadata tag is [`TAG_PREFIX`], a role byte, and for a key that expires its deadline in Unix
//! milliseconds. The role is the [`Kind`], plus [`ELEMENT`] for an element. Integers are big-endian.
//!
//! A collection ID is a random `u64`. Elements do not name their key, so a rename need move only
//! the header, and a recreated key never inherits the elements of its predecessor.

use smallvec::SmallVec;
use weft::extension::{ELEMENT_PREFIX, ENTRY_BYTES_MAX, Entry, HIDDEN_TAG};

/// The longest Redis key.
pub(crate) const KEY_BYTES_MAX: usize = weft::extension::KEY_BYTES_MAX;
/// The longest field of a hash, or member of a set or sorted set.
pub(crate) const MEMBER_BYTES_MAX: usize = KEY_BYTES_MAX - ELEMENT_PREFIX.len() - size_of::<u64>();
/// The longest string, list item or value of a field. It fits in an entry with any key.
pub(crate) const VALUE_BYTES_MAX: usize = ENTRY_BYTES_MAX - KEY_BYTES_MAX;

/// The last byte is the format version.
const TAG_PREFIX: &[u8] = b"\0r\x01";
const ELEMENT: u8 = 0x80;

/// The type of a key. The discriminants are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    String = 0,
    Hash = 1,
    Set = 2,
    List = 3,
    SortedSet = 4,
}

impl Kind {
    /// Returns the name that `TYPE` reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::List => "list",
            Self::SortedSet => "zset",
        }
    }

    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        [Self::String, Self::Hash, Self::Set, Self::List, Self::SortedSet]
            .get(usize::from(byte))
            .copied()
    }
}

/// The content of a metadata tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Metadata {
    pub(super) kind: Kind,
    pub(super) is_element: bool,
    pub(super) expires_at: Option<i64>,
}

impl Metadata {
    /// Describes an entry without a tag, such as one that a Rust peer wrote.
    pub(super) const PLAIN: Self = Self::key(Kind::String, None);

    pub(super) const fn key(kind: Kind, expires_at: Option<i64>) -> Self {
        Self { kind, is_element: false, expires_at }
    }

    pub(super) const fn element(kind: Kind) -> Self {
        Self { kind, is_element: true, expires_at: None }
    }

    /// Returns `None` for a hidden entry of another format, which must not appear as a string.
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        let mut is_hidden = false;
        for tag in entry.tags() {
            if let Some([role, deadline @ ..]) = tag.strip_prefix(TAG_PREFIX) {
                let expires_at = deadline.first_chunk().copied().map(i64::from_be_bytes);
                let kind = Kind::from_byte(role & !ELEMENT)?;
                return Some(Self { kind, is_element: role & ELEMENT != 0, expires_at });
            }
            is_hidden |= tag == HIDDEN_TAG;
        }
        (!is_hidden).then_some(Self::PLAIN)
    }

    /// Calls `write` with the tags of an entry that has this metadata.
    pub(super) fn with_tags<R>(self, write: impl FnOnce(&[&[u8]]) -> R) -> R {
        if self == Self::PLAIN {
            return write(&[]);
        }
        let mut tag = SmallVec::<[u8; 16]>::from_slice(TAG_PREFIX);
        tag.push(self.kind as u8 | if self.is_element { ELEMENT } else { 0 });
        tag.extend(self.expires_at.into_iter().flat_map(i64::to_be_bytes));
        if self.kind == Kind::String { write(&[&tag]) } else { write(&[HIDDEN_TAG, &tag]) }
    }
}

/// Returns the key of an element's entry.
pub(super) fn element_key(id: u64, name: &[u8]) -> SmallVec<[u8; 64]> {
    let mut key = SmallVec::from_slice(ELEMENT_PREFIX);
    key.extend_from_slice(&id.to_be_bytes());
    key.extend_from_slice(name);
    key
}

/// Splits the key of an element's entry into the collection ID and the name.
pub(super) fn split_element_key(key: &[u8]) -> Option<(u64, &[u8])> {
    let (id, name) = key.strip_prefix(ELEMENT_PREFIX)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*id), name))
}
