//! Caches of a [Weft](weft) mesh over a store that all peers reach: what is missing is read from it, and what is written
//! goes into it first.
//!
//! | module | |
//! | --- | --- |
//! | [`cache`](StoredCache) | a cache over a store: reads, writes, warm-up, comparison |
//! | [`store`](Store) | what a store is |
//! | `calls` | tries again what may succeed, and leaves alone what is down |
//! | `memory`, `file`, `redis`, `sql` | stores |
//! | `follow` | invalidations by databases |
//! | `suite` | what every store has to do |
//!
//! Each store but that in memory is a feature: `file`, `redis`, `sqlite`, `postgres`, `mysql` (which is for MariaDB too).

#![forbid(unsafe_code)]

/// The documentation's Rust is compiled with the examples'.
#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../../docs/guide/stores.md")]
struct Stores;

mod cache;
mod calls;
#[cfg(feature = "file")]
mod file;
#[cfg(any(feature = "postgres", feature = "redis"))]
mod follow;
mod memory;
#[cfg(any(feature = "postgres", feature = "redis"))]
pub mod presets;
#[cfg(feature = "redis")]
mod redis;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
mod sql;
mod store;
#[cfg(feature = "suite")]
pub mod suite;

pub use cache::{
    Compared, Comparison, Difference, SaveError, Saved, StoredBuilder, StoredCache, WarmUp,
    WarmedUp,
};
#[cfg(feature = "file")]
pub use file::FileStore;
#[cfg(feature = "postgres")]
pub use follow::follow_postgres;
#[cfg(feature = "redis")]
pub use follow::follow_redis;
pub use memory::MemoryStore;
#[cfg(feature = "redis")]
pub use redis::RedisStore;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub use sql::{SqlStore, TableError};
pub use store::{Change, Page, Store, StoreError, Stored};
