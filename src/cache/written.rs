//! The outcome of a write.

use weft_cache::{NotStored, TAGS_MAX};
use weft_proto::limits::TAG_BYTES_MAX;

/// The outcome of a [`Write`](crate::Write) or a [`GroupWrite`](crate::cache::GroupWrite).
///
/// Every outcome except [`Stored`](Self::Stored) removes the key from the local cache. Every
/// outcome except [`Unpublished`](Self::Unpublished) invalidates it on the other peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Written {
    /// The value was stored in the local cache.
    Stored,
    /// Another write or an invalidation of the key reached this cache after the write began.
    ///
    /// The cache cannot tell which change the source committed last, so the next read reloads the
    /// key.
    Overtaken,
    /// The value alone exceeds the cache's [`max_weight`](crate::CacheBuilder::max_weight).
    TooHeavy {
        /// The value's weight.
        weight: u32,
        /// The cache's maximum total weight.
        max: u64,
    },
    /// The value has too many tags.
    TooManyTags {
        /// The number of tags given, capped at `max + 1`.
        tags: usize,
        /// The maximum number of tags per entry.
        max: usize,
    },
    /// A tag is empty or too long.
    TagLength {
        /// The tag's length in bytes.
        len: usize,
        /// The maximum tag length in bytes.
        max: usize,
    },
    /// One of the value's leases is not active on this peer, or was not when the write began.
    NoLease,
    /// The backlog of removed values waiting to be dropped is full. See
    /// [`Cache`](crate::Cache).
    ///
    /// Rejected values are dropped on the thread `weft-rejects`. While a `Drop` blocks it, they
    /// accumulate and the finding `process` counts them.
    Clogged,
    /// This peer left the mesh before the write ended, so **other peers may keep the old value**.
    /// It invalidated the key as it left, which may have been before the commit.
    ///
    /// Finish all writes before calling [`Mesh::leave`](crate::Mesh::leave).
    Unpublished,
}

impl From<Result<(), NotStored>> for Written {
    fn from(stored: Result<(), NotStored>) -> Self {
        match stored {
            Ok(()) => Self::Stored,
            Err(NotStored::Overtaken) => Self::Overtaken,
            Err(NotStored::TooHeavy { weight, max }) => Self::TooHeavy { weight, max },
            Err(NotStored::TooManyTags { tags }) => Self::TooManyTags { tags, max: TAGS_MAX },
            Err(NotStored::TagLength { len }) => Self::TagLength { len, max: TAG_BYTES_MAX },
            Err(NotStored::NoLease) => Self::NoLease,
        }
    }
}
