//! Entry memory shared with lock-free readers. This is the cache's only unsafe code.
//!
//! A reader holds an epoch [`Guard`](crate::sync::Guard) while it follows pointers. A writer
//! unlinks a node and passes it to [`RetiredNodes`], which frees it after all guards held at that
//! time are dropped. Each node is unlinked once, provided that writers change only a shard's
//! current array, one at a time. They obtain it under the shard's lock, and again after a resize.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `node` | One entry in one allocation: header, value, key and tags |
//! | `bucket` | One cache line: seven slots, access marks and an overflow link |
//! | `table` | Each shard's array of buckets, and its replacement by one of another size |
//! | `zeroed` | Zeroed memory for tables, committed lazily if it is large |
//! | `retired` | Deferred reclamation of unlinked nodes |
//! | `freeing` | Incremental freeing of reclaimed nodes by writers |
//! | `prefetch` | Cache prefetch hints |

mod bucket;
mod freeing;
mod node;
mod prefetch;
mod retired;
mod table;
mod zeroed;

pub(super) use bucket::{Bucket, Fingerprint, MARK_MAX, SLOTS, Word};
pub(super) use freeing::FreeLists;
pub(super) use node::{Header, NodeRef, OwnedNode};
pub use prefetch::prefetch;
pub(super) use prefetch::{prefetch_for_write, prefetch_lines_for_write};
pub(super) use retired::{Garbage, RetiredNodes, STORE_BACKLOG_MAX};
pub(super) use table::{Arrays, Buckets, Location, SHARDS_MAX, Size, Table};
pub use zeroed::NoMemory;
pub(super) use zeroed::Zeroed;
#[cfg(all(test, not(feature = "interleaved")))]
pub(super) use {table::CHAIN_MAX, zeroed::IS_REFUSED};
