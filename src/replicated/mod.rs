//! Values stored in the mesh itself, with no database behind them.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mesh = weft::Mesh::standalone("shop").start().await?;
//! let flags = mesh.replicated("flags", weft::Raw).open().await?;
//! flags.set("checkout", &"on".to_owned()).await?;
//! assert_eq!(flags.get("checkout")?.as_deref(), Some("on"));
//! # Ok(()) }
//! ```
//!
//! Every peer that opens a namespace has all its values in memory, so reads are local. Concurrent
//! writes resolve by last-writer-wins. [`ReplicatedBuilder`] can merge them instead, or keep them
//! as [siblings](Sibling).

// Every peer that opens a namespace is a full replica. Writes travel as ordinary records, which
// the mesh numbers, logs, repairs and relays. This module adds conflict resolution
// (last-writer-wins, vector clocks or a CRDT merge) and anti-entropy, which copies the values a
// replica missed. The decisions in `docs/decisions` explain the design, and W-70
// in `proto/WIRE.md` specifies the messages.
//
// A write goes from a `handle` through `write` and the publish queue to the event loop. There,
// `service` gives it a version and publishes it, and `replica` applies it to `storage` once it has
// a sequence number. Reads bypass the event loop: they use a cache of decoded values, and
// `storage` on a miss.
//
// | Module | Contents |
// | --- | --- |
// | **Public API** | |
// | `builder` | `ReplicatedBuilder`: configuration and opening |
// | `handle` | `Replicated`, the public handle |
// | `siblings` | Its methods for causal namespaces |
// | `resolvers` | `Sibling`, and functions that pick one |
// | `maps` | `ReplicatedMaps`: keys with fields |
// | `write` | `ReplicatedWrite`: write options and publishing |
// | `causal_write` | The siblings that a causal write replaces |
// | `receipt` | Ties a clock to the key and the writes that it was read from |
// | `fold` | The share that a merging write computes |
// | `batch` | The entries of a batch write, and their limits |
// | `standalone` | Writes in a mesh without an event loop |
// | `merge` | Conflict resolution strategies |
// | `meta` | Value metadata |
// | `residency` | Limits a namespace to named regions |
// | `snapshot` | Snapshot files and checkpoints |
// | `error` | Errors |
// | `audit` | Digests of encoded values |
// | **Extensions** | |
// | `feed` | The change feed |
// | `followed` | Access to a followed replica |
// | `write_batch` | `WriteBatch` |
// | `batch_writer` | Publishes such a batch from the event loop |
// | `group_marker`, `ordered` | Large groups of writes, and streams that are applied in order |
// | **Data** | |
// | `namespace` | State shared between handles and the event loop |
// | `storage` | Entries, ordered by key hash |
// | `entry` | One stored value |
// | `crdt` | Per-writer CRDT state (shares) |
// | `additions` | The log from which a folded share is rebuilt after a reset |
// | `causal` | The vector clocks in the shares of a causal namespace |
// | `pruned_clocks` | The entries that full vector clocks have lost |
// | `expiry` | Rules that give a value one deadline on all replicas |
// | `capacity` | The size limit |
// | `history` | Previous versions of keys |
// | `write_time` | The wall-clock time of a write |
// | `restored_deadlines` | Keeps a wrong clock from expiring restored values on other replicas |
// | `unverified_file` | Checks a snapshot that records no namespace |
// | **Replication** | |
// | `service` | Event-loop state of all replicated namespaces |
// | `admission` | Whether this peer has joined its mesh, and so may serve |
// | `replica` | Event-loop state of one namespace: known replicas, anti-entropy schedule |
// | `lifecycle` | The phases of a replica, from opening to serving or failing |
// | `causal_context` | The set of records that a replica's values reflect |
// | `floor` | What remains of the writers that were pruned from it |
// | `doubtful` | Values that another replica may have deleted before it pruned their writers |
// | `contiguous` | Deferred updates of the causal context |
// | `fragments` | Reassembly of values that span several records |
// | `anti_entropy` | The requester and responder of an anti-entropy round |
// | `message`, `context_message` | Wire format of messages between replicas |
// | `cross_region` | Anti-entropy between regions |
// | `recovery_check` | An RPC that asks whether a peer's replicas may lack values |

mod additions;
mod admission;
mod anti_entropy;
mod audit;
mod batch;
mod batch_writer;
mod budget;
mod builder;
mod capacity;
mod causal;
mod causal_context;
mod causal_write;
mod context_message;
mod contiguous;
mod crdt;
#[cfg(feature = "regions")]
mod cross_region;
mod doubtful;
mod entry;
mod error;
mod expiry;
pub(crate) mod feed;
mod floor;
mod fold;
mod followed;
mod fragments;
mod group_marker;
mod handle;
mod history;
mod lapsed;
mod lifecycle;
mod maps;
mod merge;
mod message;
mod meta;
mod namespace;
mod ordered;
mod pruned_clocks;
mod receipt;
mod recovery_check;
mod remote_writers;
mod replica;
mod residency;
pub mod resolvers;
mod restored_deadlines;
mod service;
mod siblings;
mod snapshot;
mod spares;
mod standalone;
mod storage;
mod unverified_file;
mod write;
pub(crate) mod write_batch;
mod write_time;

pub(crate) use self::audit::AuditedReplica;
pub(crate) use self::batch_writer::BatchWriter;
pub use self::builder::ReplicatedBuilder;
#[cfg(feature = "regions")]
pub(crate) use self::cross_region::{
    CrossRegionRound, RoundFailure, is_incompatible, is_replicated, is_synced, is_withheld_from,
    may_export_to, residency, respond, with_remaining_ttl,
};
pub(crate) use self::entry::ENTRY_BYTES;
pub use self::error::ReplicatedError;
pub(crate) use self::feed::{Change, Changes, Entry, Feed};
#[cfg(feature = "sim")]
pub(crate) use self::floor::Retention;
pub(crate) use self::followed::{Followed, Standing};
#[cfg(feature = "regions")]
pub(crate) use self::fragments::Reassembler;
pub use self::handle::{Pages, Replicated};
pub use self::history::Past;
pub use self::maps::ReplicatedMaps;
pub use self::merge::check_join;
pub(crate) use self::message::fuzz_message;
pub use self::meta::{RecordId, ReplicatedMeta};
pub(crate) use self::namespace::ReplicaTable;
pub use self::namespace::ReplicatedState;
#[cfg(feature = "regions")]
pub(crate) use self::recovery_check::is_up_to_date;
#[cfg(feature = "regions")]
pub(crate) use self::residency::Residency;
pub use self::resolvers::Sibling;
pub(crate) use self::service::ReplicaService;
pub use self::snapshot::{Checkpoint, Snapshot};
pub use self::write::ReplicatedWrite;
pub(crate) use self::write_batch::{ReadPoint, WriteBatch};
pub use weft_proto::clock::vector::{ParseClockError, VectorClock};
