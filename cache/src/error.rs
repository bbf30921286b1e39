//! Errors returned when a value is not stored.

/// The reason a value was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotStored {
    /// The value alone exceeds the store's weight limit.
    TooHeavy {
        /// The value's weight.
        weight: u32,
        /// The store's maximum total weight.
        max: u64,
    },
    /// An invalidation or another write arrived after the load or write began.
    Overtaken,
    /// The entry has more than [`TAGS_MAX`](crate::TAGS_MAX) tags.
    TooManyTags {
        /// The number of tags.
        tags: usize,
    },
    /// A tag is empty or too long, so other peers could not invalidate it.
    TagLength {
        /// The tag's length, in bytes.
        len: usize,
    },
    /// A lease of the entry is not active, or was not active when the load or write began.
    NoLease,
}

/// See [`NotStored::TooHeavy`].
pub(super) struct TooHeavy {
    pub(super) weight: u32,
    pub(super) max: u64,
}

impl From<TooHeavy> for NotStored {
    fn from(TooHeavy { weight, max }: TooHeavy) -> Self {
        Self::TooHeavy { weight, max }
    }
}
