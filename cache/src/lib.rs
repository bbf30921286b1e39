//! Weft's concurrent in-process cache engine.
//!
//! This crate is an internal building block of the `weft-mesh` package, and its interface changes
//! as that package requires. Applications should use `weft::Cache` instead.
//!
//! A [`Store`] caches the values of one namespace. It is bounded by entry count and optionally by
//! weight. Reads are lock-free, and a write locks one shard. Keys are byte strings that the caller
//! has already hashed. The crate has no networking and needs no async runtime.
//!
//! A load takes a [`Ticket`] before it reads its source. If the key is invalidated before the load
//! finishes, the store rejects the value, so a slow load cannot reinsert stale data. This check is
//! called the *fence*.
//!
//! # Modules
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `lookup` | Lock-free read path |
//! | `store`, `settings` | Write path and locking; configuration |
//! | `group` | Atomic multi-key operations |
//! | `fence`, `unswept`, `pattern` | Ordering of loads and invalidations; bulk invalidation |
//! | `lease` | Leases, implemented as tags that expire |
//! | `horizon` | Freshness watermark for bounded staleness |
//! | `policy` | Per-key expiry settings |
//! | `push` | Values pushed by other peers |
//! | `restore` | Warm restart from a snapshot |
//! | `shard`, `ghost` | Placement and eviction |
//! | `stale` | Soft invalidation (stale-while-revalidate) |
//! | `scan`, `removal` | Iteration; removal notifications |
//! | `sweep`, `clock` | Background removal of dead entries; time |
//! | `given` | Ownership of values being inserted, and deferred drops |
//! | `entry`, `meta` | Borrowed entries; per-entry metadata |
//! | `stripes`, `stats` | Striped hit and miss counters; statistics |
//! | `flight` | Single-flight loading |
//! | `sync` | Synchronisation primitives, which `interleaved` replaces in concurrency tests |
//! | `raw` | Entry memory shared with lock-free readers; the only unsafe code |

#![deny(unsafe_code)]

mod clock;
mod counters;
mod entry;
mod error;
mod fence;
pub mod flight;
mod ghost;
mod horizon;
mod lease;
mod pattern;
mod policy;
#[expect(
    unsafe_code,
    reason = "entries in memory that readers share without locks; the only such place"
)]
mod raw;
mod removal;
mod settings;
mod shard;
mod stats;
mod store;
#[cfg(not(feature = "interleaved"))]
pub mod sync;
#[cfg(feature = "interleaved")]
#[path = "interleaved.rs"]
pub mod sync;

pub use clock::TimeSource;
pub use entry::{Entry, EntryMeta, TAGS_MAX, Version};
pub use error::NotStored;
pub use fence::Ticket;
pub use horizon::{BootTime, Horizon};
pub use lease::{LEASES_MAX, LeaseRefused, is_lease};
pub use pattern::{InvalidPattern, Pattern};
pub use policy::{KeyPolicy, Times};
pub use raw::NoMemory;
pub use removal::{Removal, RemovalCause};
pub use settings::{CAPACITY_MAX, Settings, is_foreign};
pub use stats::CacheStats;
pub use store::{Change, Condition, Held, NotCommitted, Replacement, Store};

#[cfg(not(feature = "interleaved"))]
#[cfg(test)]
mod tests;
