//! Key and value types used in the workloads.
//!
//! Keys are either 24-byte strings, which every cache must copy, or integers. Values are either
//! shared 256-byte blocks or structs, or integers where only the cache's own overhead should count.

use std::borrow::Borrow;
use std::hash::Hash;
use std::sync::Arc;

/// Length of a string key.
pub(super) const TEXT_BYTES: usize = 24;
/// Length of a block value.
pub(super) const BLOCK_BYTES: usize = 256;

/// A string key, stored inline so that the benchmark loop can read it cheaply.
pub(crate) type Text = [u8; TEXT_BYTES];

/// A shared 256-byte value.
pub(crate) type Block = Arc<[u8]>;

/// An application's own type, of the same size as a [`Block`]. Weft cannot know that dropping it
/// only frees memory.
pub(crate) struct User {
    pub(super) fields: [u8; BLOCK_BYTES],
}

/// A key type that every contender can use.
pub(crate) trait Key: Copy + Eq + Hash + Send + Sync + 'static {
    /// The type that a cache stores.
    type Owned: Borrow<Self::Lookup> + Clone + Eq + Hash + Send + Sync + 'static;
    /// The borrowed type used for lookups.
    type Lookup: Eq + Hash + ?Sized;
    /// The byte representation, for caches with byte-string keys.
    type Bytes<'a>: AsRef<[u8]>;

    /// Returns an owned copy to insert.
    fn owned(&self) -> Self::Owned;
    /// Borrows the key for a lookup.
    fn lookup(&self) -> &Self::Lookup;
    /// Returns the key's bytes.
    fn bytes(&self) -> Self::Bytes<'_>;
}

impl Key for Text {
    type Owned = Box<[u8]>;
    type Lookup = [u8];
    type Bytes<'a> = &'a [u8];

    #[inline]
    fn owned(&self) -> Box<[u8]> {
        Box::from(&self[..])
    }

    #[inline]
    fn lookup(&self) -> &[u8] {
        self
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        self
    }
}

impl Key for u64 {
    type Owned = Self;
    type Lookup = Self;
    type Bytes<'a> = [u8; 8];

    #[inline]
    fn owned(&self) -> Self {
        *self
    }

    #[inline]
    fn lookup(&self) -> &Self {
        self
    }

    #[inline]
    fn bytes(&self) -> [u8; 8] {
        self.to_le_bytes()
    }
}

/// A value type that every contender can store.
pub(crate) trait Value: Clone + Send + Sync + 'static {
    /// Reads one byte of the value, so that a hit must fetch it from memory.
    fn touch(&self) -> u8;
}

impl Value for Block {
    #[inline]
    fn touch(&self) -> u8 {
        self[0]
    }
}

impl Value for Arc<User> {
    #[inline]
    fn touch(&self) -> u8 {
        self.fields[0]
    }
}

impl Value for u64 {
    #[inline]
    fn touch(&self) -> u8 {
        self.to_le_bytes()[0]
    }
}
