//! The entries that an invalidation selects.

use weft_cache::Pattern;
use weft_proto::id::KeyHash;
use weft_proto::shards::ShardSet;

/// The entries to remove from a cache. In-flight loads and writes of those entries are not stored.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Invalidation<'a> {
    /// The entries with these key hashes.
    Keys(&'a [u64]),
    /// The same, but readers of several keys see all removals or none.
    Group(&'a [u64]),
    /// The same as `Keys`, except for written and pushed values.
    Loaded(&'a [u64]),
    /// The entries stored with this tag.
    Tag(&'a [u8]),
    /// The entry with this key hash, followed by the entries that depend on its key.
    Cascade(KeyHash),
    /// The entries attached to this lease, which has ended.
    Lease(&'a [u8]),
    /// The entries whose keys start with this prefix.
    Prefix(&'a [u8]),
    /// The entries whose keys match this pattern.
    Pattern(&'a Pattern),
    /// The entries whose key hashes fall into these hash shards.
    Shards(&'a ShardSet),
}

impl Invalidation<'_> {
    /// All entries.
    pub(crate) const ALL: Self = Self::Shards(&ShardSet::ALL);
}
