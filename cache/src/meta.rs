//! Per-entry metadata: time to live, tags and versions.

use std::time::Duration;

use super::given::NotStored;

/// Maximum number of tags on one entry.
pub const TAGS_MAX: usize = 64;

/// Per-entry options that supplement the namespace's settings.
#[derive(Clone, Copy, Debug, Default)]
pub struct EntryMeta<'a> {
    /// Time to live. Overrides the namespace's time to live.
    pub ttl: Option<Duration>,
    /// At most [`TAGS_MAX`] tags that can invalidate the entry. Lease tags from
    /// [`Store::lease_tag`](super::Store::lease_tag) come first, followed by 31-bit tag hashes.
    pub tags: &'a [u32],
    /// If set, the value is not stored and the operation fails with this error.
    pub refused: Option<NotStored>,
}

impl EntryMeta<'_> {
    /// Refuses tags that can't be.
    pub(super) fn check(&self) -> Result<(), NotStored> {
        if self.tags.len() > TAGS_MAX {
            return Err(NotStored::TooManyTags { tags: self.tags.len() });
        }
        self.refused.map_or(Ok(()), Err)
    }
}

/// Identifies one value of a key in a local cache, for optimistic concurrency control.
///
/// A key never has the same version twice, even if it is removed and inserted again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Version(pub(super) u64);
