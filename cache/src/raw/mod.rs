//! Entry memory shared with lock-free readers. This is the cache's only unsafe code.
//!
//! A reader holds an epoch [`Guard`](crate::sync::Guard) while it follows pointers. A writer
//! unlinks a node with an atomic swap, so each node is unlinked once, and passes it to
//! [`RetiredNodes`], which frees it after all guards held at that time are dropped. Memory safety
//! does not depend on callers: the locks above this module only order changes.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `node` | One entry in one allocation: header, value, key and tags |
//! | `bucket` | One cache line: seven slots, access marks and an overflow link |
//! | `zeroed` | Lazily committed memory for tables |
//! | `retired` | Deferred reclamation of unlinked nodes |
//! | `freeing` | Incremental freeing of reclaimed nodes by writers |
//! | `prefetch` | Cache prefetch hints |

mod bucket;
mod freeing;
mod node;
mod prefetch;
mod retired;
mod zeroed;

pub(super) use bucket::{Bucket, Fingerprint, MARK_MAX, SLOTS, Word};
pub(super) use freeing::FreeLists;
pub(super) use node::{Header, NodeRef, OwnedNode};
pub use prefetch::prefetch;
pub(super) use prefetch::{prefetch_for_write, prefetch_lines_for_write};
pub(super) use retired::{Garbage, RetiredNodes, STORE_BACKLOG_MAX};
pub use zeroed::NoMemory;
pub(super) use zeroed::Zeroed;
