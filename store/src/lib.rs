//! Read-through, write-through [Weft](weft) caches backed by Redis, SQL databases or local files.
//!
//! A [`StoredCache`] reads misses from a store that all peers can reach. It writes to the store
//! first and then invalidates the key on the other peers. Use it for data that the service owns,
//! such as sessions, settings and computed results. To cache your own tables, use
//! [`weft::LoadingCache`] instead.
//!
//! # Example
//!
//! ```
//! use weft_store::{MemoryStore, StoredCache};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let mesh = weft::Mesh::standalone("shop").start().await?;
//!     let store = MemoryStore::default(); // or RedisStore, SqlStore, FileStore
//!     let users = StoredCache::builder(mesh.cache_builder("users"), store, weft::Raw).build()?;
//!
//!     users.put("42", "Ann".to_owned()).await?;
//!     assert_eq!(users.fetch("42").await?.as_deref(), Some("Ann"));
//!     assert_eq!(users.fetch("43").await?, None);
//!     Ok(())
//! }
//! ```
//!
//! # Concepts
//!
//! - **Store.** A [`Store`] maps keys to bytes. A [`Codec`](weft::Codec) converts the values.
//! - **Failure handling.** Store calls have a timeout, retries and a circuit breaker. Optional
//!   [write-behind](StoredBuilder::owed_writes) queues writes during an outage.
//! - **Warm-up.** [`StoredCache::warm_up`] fills the cache before the first request, or keeps hot
//!   keys from expiring.
//! - **Consistency check.** [`StoredCache::compare`] finds cached values that differ from the
//!   store, once or periodically.
//! - **Change data capture.** `follow_postgres` and `follow_redis` invalidate keys that other
//!   programs change in the database.
//!
//! The crate requires a tokio runtime with timers enabled. See `docs/guide/stores.md` for a guide.
//!
//! # Feature flags
//!
//! No feature is enabled by default. [`MemoryStore`] is always available.
//!
//! - `file`: `FileStore`, an embedded store in a local directory.
//! - `redis`: `RedisStore`, `follow_redis` and `presets::redis`.
//! - `postgres`: `SqlStore::postgres`, `follow_postgres` and `presets::postgres`.
//! - `mysql`: `SqlStore::mysql`, for MySQL and MariaDB.
//! - `sqlite`: `SqlStore::sqlite`.
//! - `tls`: `rediss://` URLs and SQL connections over TLS, through rustls.
//! - `suite`: conformance tests for your own [`Store`] implementation.
//! - `all`: all of the above.

#![forbid(unsafe_code)]

mod cache;
mod client;
mod deadline;
#[cfg(feature = "file")]
mod file;
#[cfg(any(feature = "postgres", feature = "redis", feature = "source-only"))]
mod follow;
mod key_set;
mod memory;
#[cfg(any(feature = "postgres", feature = "redis"))]
pub mod presets;
#[cfg(feature = "redis")]
mod redis;
mod replica;
mod requests;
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
#[cfg(feature = "redis")]
pub use follow::follow_redis;
#[cfg(feature = "source-only")]
#[doc(hidden)]
pub use follow::source;
#[cfg(feature = "postgres")]
pub use follow::{follow_postgres, follow_postgres_tables};
pub use memory::MemoryStore;
#[cfg(feature = "redis")]
pub use redis::{RedisConnection, RedisStore};
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub use sql::{SqlStore, TableError};
pub use store::{Change, Page, Store, StoreError, Stored};
