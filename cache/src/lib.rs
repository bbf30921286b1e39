//! Weft's concurrent in-process cache engine.
//!
//! This crate is an internal building block of the `weft-mesh` package, and its interface changes
//! as that package requires. Applications should use `weft::Cache` instead.
//!
//! A `Store` caches the values of one namespace. It is bounded by entry count and optionally by
//! weight. Reads are lock-free, and a write locks one shard. Keys are byte strings that the caller
//! has already hashed. The crate has no networking and needs no async runtime.
//!
//! A load takes a `Ticket` before it reads its source. If the key is invalidated before the load
//! finishes, the store rejects the value, so a slow load cannot reinsert stale data. This check is
//! called the *fence*.
//!
//! # Modules
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `store` | The table: writes, lock-free lookups, multi-key operations and the sweep |
//! | `flight` | Single-flight loading |
//! | `fence`, `pattern` | Ordering of loads and invalidations; bulk invalidation |
//! | `shard`, `ghost`, `deadlines` | Placement, resizing, eviction and the schedule of sweeps |
//! | `lease` | Leases, implemented as tags that expire |
//! | `horizon`, `clock` | Freshness watermark for bounded staleness; time for expiry checks |
//! | `settings`, `policy` | Configuration; per-key expiry settings |
//! | `adaptive` | Times to live that follow a key's read history |
//! | `entry`, `removal`, `error` | Entry views and metadata; removal notifications; errors |
//! | `counters`, `stats` | Striped hit and miss counters; statistics |
//! | `raw` | Entry memory shared with lock-free readers; the only unsafe code |
//! | `sync` | Synchronisation primitives, which `interleaved` replaces in concurrency tests |

#![deny(unsafe_code)]

#[cfg(not(unix))]
compile_error!("Weft needs Linux or macOS; on Windows, build and run it in WSL 2");

mod adaptive;
mod clock;
mod counters;
mod deadlines;
mod entry;
mod error;
mod fence;
#[doc(hidden)]
pub mod flight;
mod ghost;
mod horizon;
mod lease;
mod pattern;
mod policy;
mod ratios;
#[expect(unsafe_code, reason = "entry memory is shared with lock-free readers")]
mod raw;
mod removal;
mod settings;
mod shard;
mod stats;
mod store;
#[cfg(not(feature = "interleaved"))]
#[doc(hidden)]
pub mod sync;
#[cfg(feature = "interleaved")]
#[path = "interleaved.rs"]
#[doc(hidden)]
pub mod sync;

#[doc(hidden)]
pub use adaptive::{AdaptiveTtl, DynamicTtl, HotTtl};
#[doc(hidden)]
pub use clock::TimeSource;
#[doc(hidden)]
pub use entry::{Entry, EntryMeta, TAGS_MAX, Version};
#[doc(hidden)]
pub use error::NotStored;
#[doc(hidden)]
pub use fence::{Frozen, Ticket};
#[doc(hidden)]
pub use horizon::{BootTime, Horizon};
#[doc(hidden)]
pub use lease::{LEASES_MAX, LeaseRefused, is_lease};
#[doc(hidden)]
pub use pattern::{InvalidPattern, Pattern};
#[doc(hidden)]
pub use policy::{KeyPolicy, Times};
#[doc(hidden)]
pub use raw::NoMemory;
#[doc(hidden)]
pub use raw::prefetch;
#[doc(hidden)]
pub use removal::{Removal, RemovalCause, is_foreign};
#[doc(hidden)]
pub use settings::{CAPACITY_MAX, DefaultTtl, Settings};
#[doc(hidden)]
pub use stats::CacheStats;
#[doc(hidden)]
pub use store::{Change, Condition, Held, KeyRemoval, NotCommitted, Store, Usage};

#[cfg(not(feature = "interleaved"))]
#[cfg(test)]
mod tests;
