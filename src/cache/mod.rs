//! Local caches that the mesh keeps coherent.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mesh = weft::Mesh::standalone("shop").start().await?;
//! let users = mesh.cache("users")?;
//! let name = users.read_through("42", async || std::io::Result::Ok("Ada")).await?;
//!
//! let write = users.begin_write("42").await?;
//! // ... update the database ...
//! write.commit_value("Ada Lovelace").await?;
//! assert_eq!((name, users.get("42")), ("Ada", Some("Ada Lovelace")));
//! # Ok(()) }
//! ```
//!
//! The example shows the recommended way to load and write. The others are for these cases:
//!
//! | Task | If you need to | Use |
//! | --- | --- | --- |
//! | Load | Set tags or a time to live in the loader | [`Cache::read_through_with`] |
//! | | Finish a load that outlasts its caller | [`Cache::get_or_load`] |
//! | | Serve the old value during a reload | [`Cache::get_or_load_stale`] |
//! | | Have batches, early refresh or one load per fleet | [`loading`](crate::loading) |
//! | | Load in synchronous code | [`Cache::reserve`] |
//! | Write | Report a change without its new value | [`Write::invalidate`], [`invalidation`](crate::invalidation) |
//! | | Report a failure that changed nothing | [`Write::cancel`], [`Cache::write_through_or_cancel`] |
//! | | Cover a replica that lags by over five seconds | [`CacheBuilder::repeat_after`] |
//! | | Finish without `await`, in a tier that does not wait | [`Write::insert`] |
//! | | Change several keys together | [`GroupWrite`], [`Transaction`] |
//! | Expire | Vary the time by entry or by key pattern | [`EntryOptions`], [`Policy`] |
//! | | Keep popular entries longer | [`HotTtl`], [`DynamicTtl`] |
//! | | End many entries when their owner stops | [`Lease`](crate::invalidation::Lease) |
//! | | Bound staleness during a partition | [`CacheBuilder::max_staleness`] |

// This layer joins a table from `weft-cache` to the publish queue and the registry.

mod announce;
mod answer;
mod apply;
mod attachments;
mod audit;
mod begin;
mod builder;
mod config;
mod confirm;
mod copies;
mod counted;
mod describe;
mod digest;
mod flatten;
mod group;
mod handle;
mod key_text;
mod load;
mod open_write;
mod policies;
mod push;
mod read_your_writes;
mod reads;
mod refusals;
mod reservation;
mod saved_files;
mod scan;
mod state;
mod strategy;
#[cfg(test)]
mod tests;
mod tiering;
mod transaction;
mod uncommitted;
mod usage;
mod warm_restart;
mod weak;
mod write;
mod write_through;
mod writers;
mod written;

pub(crate) use self::answer::FillMode;
pub use self::answer::{Answer, Load};
pub use self::builder::CacheBuilder;
pub(crate) use self::config::{Reopened, ReplicaConfig};
#[cfg(feature = "regions")]
pub(crate) use self::confirm::RegionWait;
pub use self::confirm::Unconfirmed;
pub use self::describe::{Description, Explanation};
pub use self::flatten::FlattenErr;
pub use self::group::{BeginGroupWrite, GroupWrite};
pub use self::handle::Cache;
pub use self::key_text::{KeyParts, KeyText, ToKey, key};
pub use self::load::{Loaded, Stale};
pub(crate) use self::load::{LoaderError, load_request};
pub use self::push::Versioned;
pub use self::reservation::{Reservation, Reservations};
pub use self::scan::Scan;
pub use self::state::CoherenceState;
pub use self::strategy::{Plan, ReplicationStrategy, WriteFacts};
pub use self::transaction::{Transaction, TransactionError};
pub(crate) use self::warm_restart::resume_from;
pub use self::warm_restart::{RestoreError, Restored};
pub use self::weak::WeakCache;
pub use self::write::{BeginWrite, Write};
pub use self::write_through::WriteError;
pub use self::written::Written;
pub use crate::ops::AnnounceError;
pub use crate::publish::EntryOptions;
pub use crate::types::{
    CacheError, Digest, KeyTooLong, LoadError, NAMESPACES_MAX, NamespaceError, Policy, PolicyError,
    Tier,
};
pub use weft_cache::{CacheStats, DynamicTtl, Entry, HotTtl, Removal, RemovalCause, Version};

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use arc_swap::ArcSwapOption;
use crossbeam::utils::CachePadded;
use weft_cache::Store;
use weft_cache::flight::Flights;

use self::config::Config;
use self::digest::AuditState;
use self::push::PushState;
use self::tiering::Tiering;
use crate::publish::{Membership, Publisher};
use crate::registry::{Guards, NamespaceRef, OpenWrites, Registry, Repeats};
use crate::types::{Figure, Rules};

/// The state shared by all handles of one cache.
pub(crate) struct Shared<V: Clone + Send + Sync + 'static> {
    pub(crate) store: Store<V>,
    /// The number of [counted handles](counted). Unlike the `Arc`'s count, it excludes the
    /// references that the event loop and the housekeeper hold briefly.
    handles: AtomicUsize,
    /// Released with the last handle, so that an abandoned load does not keep the peer in the mesh.
    membership: Mutex<Option<Membership>>,
    /// The settings that the cache was created with.
    pub(crate) config: Config,
    /// The state shared by the namespace's loading caches, while there are any.
    pub(crate) loader: Mutex<Option<Weak<dyn Any + Send + Sync>>>,
    /// Whether there has ever been one. Its loads can outlive it.
    pub(crate) has_had_loader: AtomicBool,
    pub(crate) flights: Flights<V>,
    pub(crate) namespace: NamespaceRef,
    registry: Arc<Registry>,
    publisher: Publisher,
    /// Set if written values are pushed along with their invalidations.
    pushes: Option<PushState<V>>,
    tiering: Tiering,
    open_writes: OpenWrites,
    guards: Guards,
    /// Set if the cache applies its invalidations again.
    repeats: Option<Box<Repeats>>,
    /// Set if the cache has a digest function.
    audit: Option<Box<AuditState<V>>>,
    /// Reads of keys shorter than this are neither counted nor traced. See [`reads`].
    plain_read_below: AtomicUsize,
    /// The per-key policies, shared with the table.
    pub(crate) rules: Arc<Rules>,
    /// A time by which the cache was in the registry, in nanoseconds since system boot.
    registered_at: OnceLock<u64>,
    saved_files: saved_files::SavedFiles,
    /// Whether the cache uses cluster-wide single-flight (`once_per_cluster`).
    pub(crate) shares_loads: AtomicBool,
    copy_limits: copies::CopyLimits,
    /// The number of changes that have been applied locally but not yet queued for publishing.
    /// Counted only if `shares_loads` is set.
    pub(crate) unqueued_changes: AtomicUsize,
    /// When the cache last applied an invalidation that other peers may not have applied, in
    /// nanoseconds since system boot, or 0 if it never has. Padded, because every local
    /// invalidation writes it and every lookup reads the neighbouring fields.
    pub(crate) unshared_invalidation_at: CachePadded<AtomicU64>,
    /// The callback that reports custom metrics alongside the cache's own.
    custom_metrics: ArcSwapOption<MetricsCallback>,
}

type MetricsCallback = Box<dyn Fn() -> Vec<Figure> + Send + Sync>;
