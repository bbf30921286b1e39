//! The type-erased interface through which an audit reads a cache.
//!
//! No method counts as a use of an entry.

use std::time::Duration;

use weft_proto::id::KeyHash;

use crate::types::Digest;

/// A clone of a cached value, which can be hashed without access to the cache.
pub(crate) struct AuditedValue {
    /// Changes whenever the key is loaded or written again, even with an equal value.
    pub(crate) entry: u64,
    /// The time since its load or write began.
    pub(crate) age: Duration,
    /// Calls the application's digest function.
    pub(crate) feed: Box<dyn FnOnce(&mut Digest)>,
}

/// A cache, as an audit reads it.
pub(crate) trait Auditable {
    /// Returns the name of the digest function, if the cache has one.
    fn audit_scheme(&self) -> Option<&str>;
    /// Returns the number of positions in the table.
    fn positions(&self) -> usize;
    /// Visits the shared keys in a few positions from `from`, which must be less than
    /// [`positions`](Self::positions). Returns the next position, or `None` at the end.
    fn visit_keys(&self, from: usize, visit: &mut dyn FnMut(&[u8])) -> Option<usize>;
    /// Returns the value of `key`, unless it is absent, stale or local. Calls the value's `Clone`.
    fn audited_value(&self, key: &[u8]) -> Option<AuditedValue>;
    /// Returns when the cache last applied a local or targeted invalidation, on the registry's
    /// clock.
    fn partial_invalidation_at(&self) -> Option<u64>;
    /// Returns the hash by which the namespace's records name `key`.
    fn key_hash(&self, key: &[u8]) -> KeyHash;
    /// Increments `CacheStats::violations`.
    fn count_violation(&self);
}
