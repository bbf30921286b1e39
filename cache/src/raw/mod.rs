//! Entry memory shared with lock-free readers. This is the cache's only unsafe code.
//!
//! A reader holds an epoch [`Guard`](crate::sync::Guard) while it follows pointers. A writer
//! unlinks a node with an atomic swap, so each node is unlinked once, and passes it to
//! [`RetiredNodes`], which frees it after all guards held at that time are dropped. Memory safety
//! does not depend on callers: the locks above this module only order changes.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `node` | One entry in one allocation: header, value, tags and key |
//! | `bucket` | One cache line: seven slots, access marks and an overflow link |
//! | `zeroed` | Lazily committed memory for tables |
//! | `retired` | Deferred reclamation of unlinked nodes |

mod bucket;
mod node;
mod retired;
mod zeroed;

pub(super) use bucket::{Bucket, Fingerprint, SLOTS, Word};
pub(super) use node::{Header, NodeRef, OwnedNode};
pub(super) use retired::{Garbage, RetiredNodes, STORE_BACKLOG_MAX};
pub use zeroed::NoMemory;
pub(super) use zeroed::Zeroed;

/// Prefetches the cache line at `address`.
#[inline]
pub fn prefetch<T>(address: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: A prefetch is only a hint and does not dereference the pointer. Every x86-64 CPU
    // supports the instruction.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = address;
}
