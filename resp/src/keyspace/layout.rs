//! How Redis keys are stored as the entries of a replicated namespace.
//!
//! | Entry | Key | Value | Tags |
//! | --- | --- | --- | --- |
//! | String | The Redis key | The string | The metadata tag, only if it expires |
//! | Header of a collection | The Redis key | The collection ID | Hidden, metadata |
//! | Element | [`ELEMENT_PREFIX`], the collection ID, the name | The value | Hidden, metadata |
//! | Header with a base | The Redis key | The ID, then [packed](super::packed) elements | Hidden, metadata |
//! | Removal from the base | As for an element | Empty | Hidden, metadata |
//!
//! The metadata tag is [`TAG_PREFIX`], the format version, a role byte, and for a key that expires
//! its deadline in Unix milliseconds. The version is 2 in the last two rows, 3 for streams, large
//! strings and [parts](super::parts), and otherwise 1. The role is the [`Kind`], plus [`ELEMENT`] for
//! an element or a removal. Integers are big-endian. An element or a removal may also have a
//! [witness](super::witness) tag.
//!
//! A collection ID is a `u64`, unique with high probability. Elements do not name their key, so a
//! rename need move only the header, and a recreated key never inherits the elements of its
//! predecessor.

use sha2::{Digest as _, Sha256};
use smallvec::SmallVec;
use weft::extension::{ELEMENT_PREFIX, ENTRY_BYTES_MAX, Entry, HIDDEN_TAG};

/// The longest Redis key.
pub(crate) const KEY_BYTES_MAX: usize = weft::extension::KEY_BYTES_MAX;
/// The longest name of an element that fits in the key of an entry.
pub(crate) const MEMBER_BYTES_MAX: usize = KEY_BYTES_MAX - ELEMENT_PREFIX.len() - size_of::<u64>();
/// The longest value that fits in an entry with any key.
pub(crate) const VALUE_BYTES_MAX: usize = ENTRY_BYTES_MAX - KEY_BYTES_MAX;

pub(super) const TAG_PREFIX: &[u8] = b"\0r";
const ELEMENT: u8 = 0x80;

/// The type of a key. The discriminants are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    String = 0,
    Hash = 1,
    Set = 2,
    List = 3,
    SortedSet = 4,
    Stream = 5,
    /// Commands see it as a string.
    LargeString = 6,
}

impl Kind {
    /// Returns the name that `TYPE` reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::String | Self::LargeString => "string",
            Self::Stream => "stream",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::List => "list",
            Self::SortedSet => "zset",
        }
    }

    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        [
            Self::String,
            Self::Hash,
            Self::Set,
            Self::List,
            Self::SortedSet,
            Self::Stream,
            Self::LargeString,
        ]
        .get(usize::from(byte))
        .copied()
    }
}

/// The state of the entry for one name in a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Element<'a> {
    Value(&'a [u8]),
    /// Hides the element in the base.
    Removal,
    Absent,
}

/// The content of a metadata tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Metadata {
    pub(super) kind: Kind,
    pub(super) is_element: bool,
    /// Whether the entry has version 2: it is a header with a base, or a removal.
    pub(super) is_packed: bool,
    pub(super) expires_at: Option<i64>,
}

impl Metadata {
    /// Describes an entry without a tag, such as one that a Rust peer wrote.
    pub(super) const PLAIN: Self = Self::key(Kind::String, None);

    pub(super) const fn key(kind: Kind, expires_at: Option<i64>) -> Self {
        Self { kind, is_element: false, is_packed: false, expires_at }
    }

    pub(super) const fn element(kind: Kind) -> Self {
        Self { kind, is_element: true, is_packed: false, expires_at: None }
    }

    /// Returns `None` for a hidden entry of another format, which must not appear as a string.
    #[inline]
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        let mut is_hidden = false;
        for tag in entry.tags() {
            if let Some([version @ 1..=3, role, deadline @ ..]) = tag.strip_prefix(TAG_PREFIX) {
                let expires_at = deadline.first_chunk().copied().map(i64::from_be_bytes);
                let kind = Kind::from_byte(role & !ELEMENT)?;
                let (is_element, is_packed) = (role & ELEMENT != 0, *version == 2);
                return Some(Self { kind, is_element, is_packed, expires_at });
            }
            is_hidden |= tag == HIDDEN_TAG;
        }
        (!is_hidden).then_some(Self::PLAIN)
    }

    /// Returns the size of the tags in an entry, where each follows its length.
    pub(super) fn tags_len(self) -> usize {
        self.with_tags(|tags| tags.iter().map(|tag| size_of::<u16>() + tag.len()).sum())
    }

    /// Calls `write` with the tags of an entry that has this metadata.
    pub(super) fn with_tags<R>(self, write: impl FnOnce(&[&[u8]]) -> R) -> R {
        if self == Self::PLAIN {
            return write(&[]);
        }
        let mut tag = SmallVec::<u8, 16>::from(TAG_PREFIX);
        let is_latest = matches!(self.kind, Kind::Stream | Kind::LargeString);
        tag.push(if is_latest { 3 } else { 1 + u8::from(self.is_packed) });
        tag.push(self.kind as u8 | if self.is_element { ELEMENT } else { 0 });
        tag.extend(self.expires_at.into_iter().flat_map(i64::to_be_bytes));
        if self.kind == Kind::String { write(&[&tag]) } else { write(&[HIDDEN_TAG, &tag]) }
    }
}

pub(super) fn header_value(id: u64, base: &[u8]) -> Vec<u8> {
    [&id.to_be_bytes(), base].concat()
}

/// Returns the key of an element's entry. A long name is replaced by its SHA-256 digest, and the ID
/// then by its complement, so that no short name has the same key.
pub(super) fn element_key(id: u64, name: &[u8]) -> SmallVec<u8, 64> {
    if name.len() > MEMBER_BYTES_MAX {
        return element_key(!id, &Sha256::digest(name));
    }
    let mut key = SmallVec::from(ELEMENT_PREFIX);
    key.extend_from_slice_copy(&id.to_be_bytes());
    key.extend_from_slice_copy(name);
    key
}

/// Splits the key of an element's entry into the collection ID and the name.
pub(super) fn split_element_key(key: &[u8]) -> Option<(u64, &[u8])> {
    let (id, name) = key.strip_prefix(ELEMENT_PREFIX)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*id), name))
}
