//! Records: the individual invalidations and messages that make up a batch.

use crate::id::{KeyHash, Namespace};
use crate::limits::KEY_BYTES_MAX;
use crate::wire::note::{Note, Priority};

/// The type of a record, which determines what it invalidates in its namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordKind {
    /// Invalidates one key.
    Key,
    /// Invalidates the whole namespace.
    ///
    /// Kinds that this version does not know are read as this kind, so an older peer invalidates
    /// too much rather than too little (W-12 in `proto/WIRE.md`).
    Namespace,
    /// Invalidates every entry that was stored with a tag.
    Tag,
    /// Invalidates every key that begins with a prefix.
    Prefix,
    /// Invalidates every key that matches a glob pattern.
    Pattern,
    /// Invalidates one key and every entry that was stored as depending on it.
    Cascade,
    /// Grants, renews or revokes a lease. Attached entries are invalidated only when the lease
    /// ends.
    Lease,
    /// Delivers an application message to the watchers of a key. Invalidates nothing.
    Message,
    /// Changes a replicated value. Replicas apply the change, and caches invalidate the key.
    Value,
    /// Invalidates one key and carries its new value. A cache that has an older value replaces it,
    /// and a cache that has a newer value keeps it.
    Push,
}

impl RecordKind {
    /// All kinds, in the order of their wire numbers.
    pub const ALL: [Self; 10] = [
        Self::Key,
        Self::Namespace,
        Self::Tag,
        Self::Prefix,
        Self::Pattern,
        Self::Cascade,
        Self::Lease,
        Self::Message,
        Self::Value,
        Self::Push,
    ];

    /// Returns the kind's lowercase name, such as `key`, for display and machine-readable output.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Namespace => "namespace",
            Self::Tag => "tag",
            Self::Prefix => "prefix",
            Self::Pattern => "pattern",
            Self::Cascade => "cascade",
            Self::Lease => "lease",
            Self::Message => "message",
            Self::Value => "value",
            Self::Push => "push",
        }
    }

    pub(crate) const fn to_wire(self) -> u8 {
        self as u8
    }

    pub(crate) fn from_wire(byte: u8) -> Self {
        Self::ALL.get(usize::from(byte)).copied().unwrap_or(Self::Namespace)
    }

    /// Returns `true` if records of this kind need their full text, because a hash is not enough.
    pub(crate) const fn needs_text(self) -> bool {
        !matches!(self, Self::Key | Self::Namespace | Self::Cascade)
    }
}

/// Encodes the text of a message record: the key's length in two bytes, the key, and the payload.
///
/// Returns `None` if the result exceeds [`KEY_BYTES_MAX`].
#[must_use]
pub fn message_text(key: &[u8], payload: &[u8]) -> Option<Vec<u8>> {
    let len = u16::try_from(key.len()).ok()?;
    let text = [&len.to_le_bytes(), key, payload].concat();
    (text.len() <= KEY_BYTES_MAX).then_some(text)
}

/// Splits the text of a message record into key and payload. Malformed text is returned whole as
/// the key.
#[must_use]
pub fn split_message(text: &[u8]) -> (&[u8], &[u8]) {
    let split = text
        .split_first_chunk()
        .and_then(|(len, rest)| rest.split_at_checked(u16::from_le_bytes(*len).into()));
    split.unwrap_or((text, &[]))
}

/// One invalidation, or one message.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// The record's type.
    pub kind: RecordKind,
    /// The namespace it applies to.
    pub namespace: &'a Namespace,
    /// The key's hash. Ignored if the record has a text, or if its kind does not name a key.
    pub hash: KeyHash,
    /// The tag, prefix, pattern, lease or message, or the key if the namespace transmits keys. At
    /// most [`KEY_BYTES_MAX`] bytes.
    pub text: Option<&'a [u8]>,
    /// Optional metadata, such as priority and targets.
    pub note: Option<&'a Note>,
}

impl<'a> Record<'a> {
    /// Creates a key invalidation that transmits only the key's hash.
    #[must_use]
    pub const fn key(namespace: &'a Namespace, hash: KeyHash) -> Self {
        Self { kind: RecordKind::Key, namespace, hash, text: None, note: None }
    }

    /// Returns the record's priority.
    #[must_use]
    pub fn priority(&self) -> Priority {
        self.note.map_or(Priority::Normal, |note| note.priority)
    }
}
