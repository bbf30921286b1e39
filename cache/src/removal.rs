//! Notifications for removal listeners, and the value types that need the drop thread.

use std::any::TypeId;
use std::mem::needs_drop;
use std::sync::Arc;

/// An entry that was removed from a cache, as passed to a removal listener.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Removal<'a, V> {
    /// The entry's key.
    pub key: &'a [u8],
    /// The removed value.
    pub value: &'a V,
    /// The reason for the removal.
    pub cause: RemovalCause,
}

/// The reason an entry was removed from a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RemovalCause {
    /// The entry expired, or a lease it was attached to expired.
    Expired,
    /// The entry was evicted to stay within the capacity or the weight limit.
    Evicted,
    /// The entry was invalidated, locally or by another peer.
    Invalidated,
    /// A new value was stored under the same key.
    Replaced,
}

/// An application callback that is notified of removed entries.
pub(crate) type Listener<V> = Box<dyn Fn(&Removal<'_, V>) + Send + Sync>;

/// Returns `true` if dropping a `V` may run application code.
///
/// Returns `false` for types that need no drop, and for known standard library types that only
/// free memory.
pub fn is_foreign<V: 'static>() -> bool {
    let known = [
        TypeId::of::<String>(),
        TypeId::of::<Vec<u8>>(),
        TypeId::of::<Box<str>>(),
        TypeId::of::<Box<[u8]>>(),
        TypeId::of::<Arc<str>>(),
        TypeId::of::<Arc<[u8]>>(),
        TypeId::of::<Arc<String>>(),
        TypeId::of::<Arc<Vec<u8>>>(),
    ];
    needs_drop::<V>() && !known.contains(&TypeId::of::<V>())
}
