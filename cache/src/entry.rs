//! Borrowed views of cache entries, and per-entry metadata.

use std::fmt;
use std::time::Duration;

use super::clock::{Clock, Tick};
use super::error::NotStored;
use super::fence::{is_from_other_region, is_plain, is_unattached};
use super::raw::NodeRef;

/// Maximum number of tags on one entry.
pub const TAGS_MAX: usize = 64;
/// Stands for the mark of an [unattached](crate::Ticket::unattached) entry outside its store, where
/// earlier releases take it for an ordinary tag.
pub(crate) const UNATTACHED_TAG: u32 = 0x7fff_ffff;
/// The same for a [plain](Entry::is_plain) entry.
pub(crate) const PLAIN_TAG: u32 = 0x7fff_fffe;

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
    /// Checks the number of tags, and returns the caller-supplied rejection if there is one.
    #[inline]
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

/// A borrowed view of a cache entry.
///
/// Reading an entry copies nothing and takes no lock. Keep the borrow short: while it lasts, no
/// cache in the process can reclaim the memory of removed entries.
pub struct Entry<'a, V> {
    node: NodeRef<'a, V>,
    clock: &'a Clock,
}

impl<'a, V> Entry<'a, V> {
    pub(super) fn new(node: NodeRef<'a, V>, clock: &'a Clock) -> Self {
        Self { node, clock }
    }

    /// Returns the value.
    #[inline]
    #[must_use]
    pub fn value(&self) -> &'a V {
        self.node.value()
    }

    /// Returns the key.
    #[inline]
    #[must_use]
    pub fn key(&self) -> &'a [u8] {
        self.node.key()
    }

    /// Returns the time since the entry's load or write began, with a resolution of about 20 ms.
    ///
    /// Returns `None` for a stale value that is served after a soft invalidation.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        let filled_at =
            (self.node.expires() != Tick::STALE).then(|| self.node.filled_at().nanos())?;
        Some(Duration::from_nanos(self.clock.nanos().saturating_sub(filled_at)))
    }

    /// Returns `true` if the fraction `part` (0 to 1) of the entry's time to live has elapsed.
    ///
    /// Time is measured from the start of its load or write. Returns `false` if the entry has no
    /// time to live.
    #[must_use]
    pub fn has_passed(&self, part: f32) -> bool {
        let (filled_at, expires_max) = (self.node.filled_at(), self.node.expires_max());
        if expires_max >= Tick::DISTANT {
            return false;
        }
        // The cast rounds down by less than a tick.
        let due = (expires_max.0.saturating_sub(filled_at.0) as f32 * part) as u32;
        let due = filled_at.0.saturating_add(due);
        self.clock.now_for(Tick(due)).0 >= due
    }

    /// Returns the time until the entry expires, with a resolution of about 20 ms.
    ///
    /// Returns `None` if the entry has no expiry time of its own. The expiry of an attached lease
    /// is not taken into account.
    #[doc(alias = "ttl")]
    #[must_use]
    pub fn expires_in(&self) -> Option<Duration> {
        let expires = self.node.expires();
        let remaining = || expires.nanos().saturating_sub(self.clock.nanos());
        (expires < Tick::DISTANT).then(|| Duration::from_nanos(remaining()))
    }

    /// Returns `true` if the value was written in another region, and was pushed or replicated to
    /// this one.
    #[must_use]
    pub fn is_from_other_region(&self) -> bool {
        is_from_other_region(self.node.fence_seq())
    }

    /// Returns the number of the key's [`KeyPolicy`](super::KeyPolicy).
    #[doc(hidden)]
    #[must_use]
    pub fn policy(&self) -> u8 {
        self.node.policy()
    }

    /// Returns the entry's tags, in the format of [`EntryMeta`](super::EntryMeta).
    #[doc(hidden)]
    #[must_use]
    pub fn tags(&self) -> &'a [u32] {
        self.node.tags()
    }

    /// Returns the tags with which another store must hold a copy of the entry.
    #[doc(hidden)]
    #[must_use]
    pub fn tags_of_copy(&self) -> Vec<u32> {
        let mut tags = self.tags().to_vec();
        if is_unattached(self.node.fence_seq()) && tags.last() != Some(&UNATTACHED_TAG) {
            tags.push(UNATTACHED_TAG);
        } else if self.is_plain() && tags.len() < TAGS_MAX {
            tags.push(PLAIN_TAG);
        }
        tags
    }

    /// Returns `true` if the value came from a load that had no way to attach tags.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn is_plain(&self) -> bool {
        is_plain(self.node.fence_seq())
    }

    /// Returns numbers that change when the key is loaded again after an invalidation or expiry.
    #[doc(hidden)]
    #[must_use]
    pub fn fill_id(&self) -> (u64, u64) {
        (self.node.fence_seq(), self.node.filled_at().nanos())
    }

    /// Returns the entry's version, for use in transaction conditions.
    ///
    /// Versions are meaningful only in local caches. In other caches, two values of a key can have
    /// the same version.
    #[inline]
    #[must_use]
    pub fn version(&self) -> Version {
        Version(self.node.fence_seq())
    }
}

impl<V: fmt::Debug> fmt::Debug for Entry<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry").field("value", self.value()).finish_non_exhaustive()
    }
}
