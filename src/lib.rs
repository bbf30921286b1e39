//! Weft keeps the in-process caches of a fleet coherent, with no broker or coordinator to run.
//!
//! Each process starts a [`Mesh`] and opens named [`Cache`]s on it. Reads are local and lock-free.
//! A write in one process invalidates the key in all the others over UDP, and lost messages are
//! detected and repaired.
//!
//! # Example
//!
//! ```
//! use std::time::Duration;
//!
//! use weft::Mesh;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // A standalone mesh has no network. To join other processes, use
//! // `Mesh::builder("shop").env()` instead.
//! let mesh = Mesh::standalone("shop").start().await?;
//! mesh.ready().await;
//! let users = mesh.cache_builder::<String>("users").time_to_live(Duration::from_secs(600)).build()?;
//!
//! // Concurrent misses of one key share a single load.
//! let name = users.read_through("42", async || Ok::<_, std::io::Error>("Ada".to_owned())).await?;
//! assert_eq!(name, "Ada");
//!
//! // Begin a write before changing the database. Finishing it stores the new value here and
//! // invalidates the key on every other peer.
//! let write = users.begin_write("42").await?;
//! write.commit_value("Ada Lovelace".to_owned()).await?;
//! assert_eq!(users.get("42").as_deref(), Some("Ada Lovelace"));
//!
//! users.invalidate("42").await?;
//! assert_eq!(users.get("42"), None);
//! mesh.leave().await;
//! # Ok(()) }
//! ```
//!
//! The repository has a tutorial in `docs/getting-started.md`, task guides in `docs/guide/`, and
//! the guarantees in `docs/consistency.md`.
//!
//! # Concepts
//!
//! - **Peers and the mesh.** A peer is one running [`Mesh`]. Peers with the same cluster name find
//!   each other through seed addresses or multicast, and track membership with the SWIM protocol.
//!   A peer runs until it [leaves](Mesh::leave), or until its `Mesh` and all its caches are
//!   dropped.
//! - **Namespaces.** A namespace is a cache name. Caches with the same name on different peers
//!   share their invalidations, but each loads and evicts its own values.
//! - **Records.** Each [invalidation](Invalidate) is a record with a sequence number. A peer that
//!   finds a gap fetches the missing records from any peer that has them. If none does, it flushes
//!   the entries that they could have affected.
//! - **Consistency.** Caches are eventually consistent. [`ConsistencyToken`] adds read-your-writes,
//!   [`Acked`](invalidation::Acked) waits for other peers, and [`CacheBuilder::max_staleness`]
//!   bounds the age of a hit.
//! - **Replicated namespaces.** [`Replicated`] keeps a full copy of its values on every replica,
//!   with no database behind it. Concurrent writes resolve by last-writer-wins, merge as CRDTs,
//!   or remain as siblings with a [`VectorClock`] each.
//! - **Strong mode.** With the `strong` feature, a Raft group of peers serves linearizable values,
//!   transactions, locks and elections. See the module `strong`.
//! - **Watchers.** [`Mesh::watch`] streams the records that a peer applies.
//!
//! # Runtimes
//!
//! A mesh runs on its own threads, so [`Mesh`], [`Cache`] and [`Replicated`] work with any
//! executor. [`LoadingCache`] and the `regions` feature need a tokio runtime. The mesh's threads
//! call your executor's wakers: a waker that panics is contained, but one that blocks stalls the
//! mesh.
//!
//! # Feature flags
//!
//! No feature is enabled by default.
//!
//! - `json`: the `Json` codec, for replicated values of any `serde` type.
//! - `postcard`: the compact `Postcard` codec, for the same.
//! - `regions`: gateways that forward records between meshes in different regions.
//! - `strong`: linearizable values, transactions, locks and elections.
//! - `opentelemetry`: spans for loads and writes, continued on each peer that applies a record.
//! - `serde`: implements `Serialize` for status and statistics types.
//! - `uuid`: lets [`key`] take a `Uuid`.
//! - `sim`: a deterministic simulator of whole meshes, for testing applications.
//! - `linearizability`: a checker for histories of strong operations, for tests.
//! - `planted`: injected bugs and invariant checkers, for testing Weft itself.

#![deny(unsafe_code)]

pub mod broker;
mod bugs;
pub mod cache;
mod channel;
pub mod codec;
mod directory;
pub mod extension;
#[doc(hidden)]
pub mod file;
mod finding;
#[doc(hidden)]
pub mod hostile;
pub mod inspect;
pub mod invalidation;
mod key_trace;
pub mod loading;
mod log;
mod mailbox;
pub mod mesh;
mod net;
mod ops;
mod peer;
pub mod presets;
mod publish;
#[cfg(feature = "regions")]
pub mod region;
mod region_traffic;
mod registry;
pub mod replicated;
mod reserved;
mod rpc;
mod run;
pub mod runtime;
mod seeds;
mod service_api;
mod services;
#[doc(hidden)]
pub mod setting;
#[cfg(feature = "sim")]
pub mod sim;
mod snapshot;
mod sources;
mod station;
pub mod status;
#[cfg(feature = "strong")]
pub mod strong;
#[doc(hidden)]
pub mod text;
mod trace;
mod tree;
mod types;
mod view;
pub mod watch;

#[doc(inline)]
pub use crate::cache::{
    Answer, Cache, CacheBuilder, CacheError, CacheStats, EntryOptions, FlattenErr, Load, LoadError,
    Write, WriteError, key,
};
#[doc(inline)]
pub use crate::codec::{Codec, Raw};
#[doc(inline)]
pub use crate::invalidation::{ConsistencyToken, Invalidate, PublishError};
#[doc(inline)]
pub use crate::loading::{FetchError, LoadingCache};
#[doc(inline)]
pub use crate::mesh::{Key, Mesh, MeshBuilder, StartError};
#[doc(inline)]
pub use crate::replicated::Replicated;
#[doc(inline)]
pub use crate::watch::{Watch, WatchEvent, WatchFilter};

// Shorter paths, which the examples use. These names are documented in their topic modules.
#[doc(no_inline)]
pub use crate::cache::{
    CoherenceState, DynamicTtl, HotTtl, Plan, Policy, RemovalCause, ReplicationStrategy, Tier,
    Versioned, WriteFacts,
};
#[cfg(feature = "json")]
#[doc(no_inline)]
pub use crate::codec::Json;
#[doc(no_inline)]
pub use crate::invalidation::Priority;
#[doc(no_inline)]
pub use crate::mesh::{InvalidName, new_key};
#[cfg(feature = "regions")]
#[doc(no_inline)]
pub use crate::region::{FederatedKey, Gateway, Stage};
#[doc(no_inline)]
pub use crate::replicated::{Sibling, VectorClock, check_join, resolvers};
#[doc(no_inline)]
pub use crate::status::{Health, HealthRules};
#[doc(no_inline)]
pub use crate::watch::{Cursor, FlushCause};

// For Weft's other crates.
#[doc(hidden)]
pub use crate::net::is_signal_ignored;
#[doc(hidden)]
pub use crate::snapshot::atomic_file;
