//! Per-entry options: time to live, tags, dependencies and leases.

use std::time::Duration;

use weft_cache::{EntryMeta, NotStored, TAGS_MAX};
use weft_proto::limits::TAG_BYTES_MAX;

use super::publisher::Publisher;
use crate::types::{PublishError, check_tag};

/// The size of the stack buffer for tag hashes. It exceeds the limit by one, so that the table can
/// detect too many tags.
const TAG_HASHES_MAX: usize = TAGS_MAX + 1;

/// A way to invalidate an entry other than by its key.
#[derive(Clone, Debug)]
enum Tag {
    Named(Box<[u8]>),
    /// A key that the entry depends on.
    Key(Box<[u8]>),
    Lease(Box<[u8]>),
}

/// Options for one cache entry: its time to live, tags, dependencies and leases.
///
/// An entry can have at most 64 tags, dependencies and leases in total.
///
/// # Values without tags
///
/// Tags belong to one peer's copy of a value, so attach them in every load and every write. These
/// rules apply equally to dependencies and leases.
///
/// - A value that is stored without tags keeps those of the entry that it replaces, if any.
/// - A value that was loaded without its tag stays cached when that tag is invalidated. If it came
///   from a call that cannot attach tags, such as `read_through` or `fill`, a call that can loads the
///   key again instead of using it.
/// - A value that was written or pushed without tags is removed by every tag invalidation, cascade
///   or end of a lease in its cache, because a load might have attached that tag. After a lease
///   expires, the removal takes about a second. A local cache keeps such a value.
///
/// A cache that uses tags logs one warning if it also uses calls that cannot attach any, or if none of
/// its loaders attaches any. Ignore the warning if those values need no tags. A loader that tags only
/// some values causes no warning.
///
/// As a safeguard, a cache remembers up to 4,096 keys that had tags. If a call that causes the
/// warning stores one of those keys without any, every later tag invalidation removes that value,
/// and all values from loads that cause the warning. The hit rate drops until you attach the tags.
///
/// # Examples
///
/// ```
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// let prices = mesh.cache::<u32>("prices")?;
/// let options = weft::EntryOptions::new().ttl(Duration::from_secs(60)).tag("sale");
/// prices.begin_write("apple").await?.insert_with_options(120, &options);
/// prices.invalidate_tag("sale").await?;
/// assert_eq!(prices.get("apple"), None);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "options have no effect unless they are passed to a write, a fill or a load"]
pub struct EntryOptions {
    ttl: Option<Duration>,
    tags: Vec<Tag>,
    /// The length of the first invalid tag.
    bad_tag: Option<usize>,
    /// Whether the value has no tags besides `tags`, even if that is empty.
    is_exhaustive: bool,
}

impl EntryOptions {
    /// The default options, which need not be built and dropped for each value.
    pub(crate) const NONE: &Self = &Self::new();

    /// Creates options with no tags and the cache's default time to live.
    pub const fn new() -> Self {
        Self { ttl: None, tags: Vec::new(), bad_tag: None, is_exhaustive: false }
    }

    /// Sets the entry's time to live, overriding the cache's.
    ///
    /// The entry may expire up to 27 ms early.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Adds a tag, so that [`Cache::invalidate_tag`](crate::Cache::invalidate_tag) removes the
    /// entry.
    ///
    /// A tag must be 1 to 256 bytes long. An entry can have at most 64 tags.
    pub fn tag(mut self, tag: impl AsRef<[u8]>) -> Self {
        let tag = tag.as_ref();
        if check_tag(tag).is_err() {
            self.bad_tag = self.bad_tag.or(Some(tag.len()));
        }
        self.tags.push(Tag::Named(tag.into()));
        self
    }

    /// Declares that the value is derived from `key` in the same cache.
    ///
    /// The entry is removed when `key` is invalidated with
    /// [`cascade`](crate::Invalidate::cascade). Each dependency counts as a tag.
    pub fn depends_on(mut self, key: impl AsRef<[u8]>) -> Self {
        self.tags.push(Tag::Key(key.as_ref().into()));
        self
    }

    /// Attaches the entry to a [`Lease`](crate::invalidation::Lease), so that it is removed when the lease ends.
    ///
    /// Grant the lease first: the value is stored only if the lease has been active on this peer
    /// since the load or write began. An entry with several leases is removed when the first one
    /// ends. Each lease counts towards the limit of 64 tags.
    pub fn lease(mut self, name: impl AsRef<[u8]>) -> Self {
        // The table expects leases before other tags.
        self.tags.insert(0, Tag::Lease(name.as_ref().into()));
        self
    }

    /// Declares that these options have all of the value's tags, even if they have none.
    #[doc(hidden)]
    pub const fn exhaustive(mut self) -> Self {
        self.is_exhaustive = true;
        self
    }

    pub(crate) const fn states_tags(&self) -> bool {
        self.is_exhaustive || self.has_tags()
    }

    pub(crate) const fn own_ttl(&self) -> Option<Duration> {
        self.ttl
    }

    /// Validates the options without storing anything.
    ///
    /// # Errors
    ///
    /// - [`PublishError::TagLength`] if a tag is empty or longer than 256 bytes.
    /// - [`PublishError::TooManyTags`] if there are more than 64 tags, dependencies and leases in
    ///   total.
    pub fn check(&self) -> Result<(), PublishError> {
        if let Some(len) = self.bad_tag {
            return Err(PublishError::TagLength { len, max: TAG_BYTES_MAX });
        }
        let tags = self.tags.len();
        if tags > TAGS_MAX {
            Err(PublishError::TooManyTags { tags, max: TAGS_MAX })
        } else {
            Ok(())
        }
    }

    /// Returns `true` if no option overrides the cache's defaults.
    pub(crate) const fn are_default(&self) -> bool {
        self.ttl.is_none() && !self.has_tags()
    }

    pub(crate) const fn has_tags(&self) -> bool {
        !self.tags.is_empty()
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.tags.iter().any(|tag| matches!(tag, Tag::Lease(_)))
    }

    /// Sets the time to live, unless one is already set.
    pub(crate) fn or_ttl(mut self, ttl: Duration) -> Self {
        self.ttl.get_or_insert(ttl);
        self
    }

    /// Converts the options for the table, and keeps any tags in `hashes`. `lease` returns the tag
    /// of a lease, or `None` if it is not active.
    #[inline(always)]
    pub(crate) fn meta<'a>(
        &self,
        hashes: &'a mut Option<[u32; TAG_HASHES_MAX]>,
        publisher: &Publisher,
        lease: impl Fn(&[u8]) -> Option<u32>,
    ) -> EntryMeta<'a> {
        let (tags, refused) = if self.tags.is_empty() {
            (&[][..], None)
        } else {
            self.hash_tags(hashes.insert([0; TAG_HASHES_MAX]), publisher, &lease)
        };
        EntryMeta { ttl: self.ttl, tags, refused }
    }

    /// Returns the part of `hashes` that it has filled, and any reason to refuse the value.
    fn hash_tags<'a>(
        &self,
        hashes: &'a mut [u32; TAG_HASHES_MAX],
        publisher: &Publisher,
        lease: &dyn Fn(&[u8]) -> Option<u32>,
    ) -> (&'a [u32], Option<NotStored>) {
        let mut refused = self.bad_tag.map(|len| NotStored::TagLength { len });
        for (slot, tag) in hashes.iter_mut().zip(&self.tags) {
            *slot = match tag {
                Tag::Named(tag) => publisher.tag(tag),
                Tag::Key(key) => publisher.dependents(publisher.hash(key)),
                Tag::Lease(name) => lease(name).unwrap_or_else(|| {
                    refused = refused.or(Some(NotStored::NoLease));
                    0
                }),
            };
        }
        (&hashes[..self.tags.len().min(TAG_HASHES_MAX)], refused)
    }
}
