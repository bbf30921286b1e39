//! Weft keeps the in-process caches of a fleet coherent without any infrastructure.
//!
//! One peer per process or host joins a [`Mesh`] over UDP; a write on one peer invalidates every
//! copy on every other. There is no broker and no coordinator. Start with [`Mesh::builder`] and
//! [`Mesh::cache`].
//!
//! Futures of this crate need no runtime: a mesh has threads of its own, and any executor can wait for
//! it. They call the executor's wakers. One that panics harms nobody; one that blocks holds up the mesh.
//!
//! Features, none of them on by default: `json` and `postcard` write held values of any type that `serde` knows;
//! `regions` has gateways that carry records between meshes;
//! `opentelemetry` goes on with the traces of whoever publishes where it is applied;
//! `serde` has what tells figures serialised; `sim` has meshes in
//! virtual time, for tests of programs that use this crate; `planted` is for tests of this crate alone.

#![deny(unsafe_code)]

mod coherence;
mod directory;
#[doc(hidden)]
pub mod file;
#[doc(hidden)]
pub mod hostile;
mod log;
mod mesh;
mod net;
mod peer;
pub mod presets;
#[cfg(feature = "regions")]
mod region;
mod run;
#[cfg(feature = "sim")]
pub mod sim;
mod trace;
mod view;
mod watch;

#[cfg(feature = "json")]
pub use coherence::Json;
#[cfg(feature = "postcard")]
pub use coherence::Postcard;
pub use coherence::{
    Ack, AckError, AckEvent, AckEvents, Acked, Acks, Answer, BeginGroupWrite, BeginWrite, Behind,
    Cache, CacheBuilder, CacheError, Codec, CodecError, CoherenceState, ConsistencyToken,
    EntryOptions, FetchError, Figure, GroupWrite, InvalidScope, InvalidToken, Invalidate,
    KeyTooLong, Lease, LeaseCall, Load, LoadError, Loaded, Loader, LoadingBuilder, LoadingCache,
    Message, Missing, NAMESPACES_MAX, NamespaceError, Pages, Past, Policy, PolicyError,
    PublishError, Publishing, Raw, RecordId, Replicated, ReplicatedBuilder, ReplicatedError,
    ReplicatedMaps, ReplicatedMeta, ReplicatedState, ReplicatedWrite, Reservation, Reservations,
    RestoreError, Restored, Scan, Scope, Snapshot, Stale, Transaction, TransactionError, Versioned,
    Write, WriteError, Written, check_join,
};
pub use mesh::{
    AdvertiseError, BindError, DEFAULT_PORT, Family, Flushes, Gate, HealthRules, HorizonPolicy,
    HorizonStatus, InvalidFact, InvalidName, InvalidSeed, Key, KeyError, KeyId, KeyRefusal,
    KeysError, LeaveReport, Member, MemberState, Mesh, MeshBuilder, MetricKind, Metrics, Multicast,
    MulticastError, MulticastStatus, OperationStats, QUEUE_RECORDS_DEFAULT, ReplicatedMetrics,
    SOCKET_BUFFER_DEFAULT, Sample, SeedSpec, SocketStatus, StartError, Status, StreamState,
    StreamStatus, Suite, Traffic, WATCH_BATCHES_DEFAULT, monotonic_nanos, new_key,
};
#[cfg(feature = "regions")]
pub use region::{
    FederatedKey, Gateway, GatewayBuilder, GatewayError, GatewayStatus, InvalidFederatedKey,
    InvalidStage, KnownRegion, Operation, OperationError, Progress, RegionHorizon, RegionStatus,
    Regions, Stage, Wait,
};
pub use watch::{
    Applied, AppliedBatch, AppliedRun, BatchWatch, Cursor, FlushCause, Flushed, FlushedNamespace,
    InvalidCursor, InvalidTopic, RecordKind, Watch, WatchBatch, WatchEvent, WatchFilter,
};
pub use weft_cache::{CacheStats, Entry, InvalidPattern, Removal, RemovalCause, Version};
pub use weft_proto::time::Times;
pub use weft_proto::wire::note::Priority;

/// Its Rust is compiled with the documentation's examples, and not run: it binds a port that a reader's
/// other peers can name, which another process here may have. `examples/embed.rs` does the same on free
/// ports, and the tests run that.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../docs/operations/security.md")]
struct Security;

#[cfg(doctest)]
#[doc = include_str!("../docs/guide/replicated-values.md")]
struct HeldValues;

#[cfg(all(doctest, feature = "regions"))]
#[doc = include_str!("../docs/guide/regions.md")]
struct OtherRegions;
