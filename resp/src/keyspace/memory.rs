//! What keys cost in an agent's memory, in its replica and its index together.
//!
//! These figures are charged against `maxmemory`. `scripts/bench-memory.sh --only limit` compares
//! them with the size of the process.

use super::layout::Kind;

/// The reference count, the version, the writer and the lengths that precede an entry's content.
const ENTRY_PREFIX_BYTES: usize = 56;
/// An entry's place in the replica, and a key's in the index. Both are about half full.
const REPLICA_SLOT_BYTES: usize = 48;
const INDEX_SLOT_BYTES: usize = 52;
/// The key prefix and the tags in an element's entry.
const ELEMENT_FRAMING_BYTES: usize = 25;
/// The fixed parts of a collection whose elements are separate entries.
const BODY_BYTES: usize = 448;

/// Returns the cost of a string or header with `len` bytes of key, tags and value.
pub(super) const fn key_bytes(len: usize) -> usize {
    allocated(ENTRY_PREFIX_BYTES + len) + REPLICA_SLOT_BYTES + INDEX_SLOT_BYTES
}

/// Returns the cost of an element's entry, and of the index's copy of its name and value.
pub(super) const fn element_bytes(name: usize, value: usize) -> usize {
    entry_bytes(name + value) + allocated(name) + allocated(value)
}

/// Returns the cost of an element's entry alone, with `len` bytes of name and value.
pub(super) const fn entry_bytes(len: usize) -> usize {
    allocated(ENTRY_PREFIX_BYTES + ELEMENT_FRAMING_BYTES + len) + REPLICA_SLOT_BYTES
}

/// Returns the cost of a buffer of packed elements in the index.
pub(super) const fn buffer_bytes(len: usize) -> usize {
    allocated(len) + INDEX_SLOT_BYTES
}

/// Returns the cost of the tables that lead to a collection's elements.
pub(super) const fn body_bytes(kind: Kind, len: usize) -> usize {
    let slot_bytes = match kind {
        Kind::Hash | Kind::Set => 88,
        Kind::SortedSet => 136,
        Kind::Stream => 104,
        Kind::List | Kind::String | Kind::LargeString => 40,
    };
    BODY_BYTES + len * slot_bytes
}

/// Rounds a length up as allocators do: to one of four sizes per power of two. A large length
/// stands for [parts](super::parts), or for whole pages.
const fn allocated(len: usize) -> usize {
    if len > 1 << 20 {
        return len + len / 32;
    }
    let step = 1 << ((len | 64).ilog2() - 2);
    (len + step - 1) & !(step - 1)
}
