//! The coherence layer: typed caches, and the path from a local write to the publish queue.
//!
//! Application calls read and change the caches and queue records for other peers. The event loop
//! drains the queue and applies the records that it receives. This layer does no network I/O, and
//! its only thread is the housekeeper.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `builder` | Cache configuration |
//! | `config` | Comparison of settings when a namespace is opened again |
//! | `handle` | The [`Cache`] handle and lookups |
//! | `invalidate` | The invalidation builder |
//! | `message` | Publish/subscribe messages for watchers |
//! | `held` | Replicated namespaces |
//! | `lease` | Cache leases |
//! | `write` | Two-step writes around a change to the source |
//! | `group` | Atomic writes of several keys |
//! | `transaction` | Conditional transactions on local caches |
//! | `push` | Invalidations that include the new value |
//! | `policy` | Per-key overrides of cache settings |
//! | `scope` | Rules for which regions receive a change |
//! | `publishing` | Backpressure: await, block or fail when the publish queue is full |
//! | `load` | Read-through with single-flight |
//! | `loading` | Caches with a built-in loader |
//! | `entry_options` | Per-entry time to live, tags, dependencies and leases |
//! | `reservation` | Manual loads behind the invalidation fence |
//! | `blocks` | The checksummed format of snapshot files |
//! | `atomic_file` | Atomic file replacement |
//! | `resume` | Warm restart |
//! | `scan` | Iteration over entries |
//! | `state` | The coherence state of a key |
//! | `discovery` | Seeds that have never answered |
//! | `registry` | Namespaces by name and index |
//! | `housekeeper` | The thread that sweeps dead entries |
//! | `publisher` | Key hashing and queue access for calls that publish |
//! | `queue` | The bounded publish queue |
//! | `acks`, `ack_service`, `ack_log` | Acknowledgements: API, event-loop side and outcomes |
//! | `token`, `token_service` | Consistency tokens: API and event-loop side |
//! | `passing_on` | Republishing records imported from other regions |
//! | `questions` | Request/response RPC between peers |
//! | `error` | Error types |

mod ack_log;
mod ack_service;
mod acks;
mod atomic_file;
mod blocks;
mod builder;
mod config;
mod discovery;
mod entry_options;
mod error;
mod group;
mod handle;
mod held;
mod housekeeper;
mod invalidate;
mod lease;
mod load;
mod loading;
mod message;
#[cfg(feature = "regions")]
mod passing_on;
mod policy;
mod publisher;
mod publishing;
mod push;
mod questions;
mod queue;
mod registry;
mod reservation;
mod resume;
mod scan;
mod scope;
mod state;
mod token;
mod token_service;
mod transaction;
mod write;

pub use ack_log::{AckEvent, AckEvents};
pub use acks::{Ack, AckError, Acked, Acks, Missing};
pub(crate) use acks::{KnownMember, acks_of};
pub use builder::CacheBuilder;
pub(crate) use discovery::Discovery;
pub use entry_options::EntryOptions;
pub use error::{CacheError, KeyTooLong, LoadError, NAMESPACES_MAX, NamespaceError, PublishError};
pub use group::{BeginGroupWrite, GroupWrite};
pub use handle::{Cache, Figure};
#[cfg(feature = "json")]
pub use held::Json;
#[cfg(feature = "planted")]
pub(crate) use held::Planted as HeldPlanted;
#[cfg(feature = "postcard")]
pub use held::Postcard;
pub use held::{
    Codec, CodecError, Pages, Past, Raw, RecordId, Replicated, ReplicatedBuilder, ReplicatedError,
    ReplicatedMaps, ReplicatedMeta, ReplicatedState, ReplicatedWrite, Snapshot, check_join,
};
#[cfg(feature = "regions")]
pub(crate) use held::{Comparing, Failure, Pieces, answer, is_replicated, with_remaining_ttl};
pub(crate) use held::{Holder, Published, any_message};
pub use invalidate::Invalidate;
#[cfg(feature = "regions")]
pub(crate) use invalidate::Refusal;
pub(crate) use invalidate::{Named, Target};
pub use lease::{Lease, LeaseCall};
pub use load::{Loaded, Stale};
#[cfg(any(feature = "regions", feature = "planted"))]
pub(crate) use loading::Asked;
#[cfg(feature = "planted")]
pub(crate) use loading::Others;
pub use loading::{Answer, FetchError, Load, Loader, LoadingBuilder, LoadingCache};
pub use message::Message;
#[cfg(feature = "regions")]
pub(crate) use passing_on::pass_on;
pub use policy::{Policy, PolicyError};
pub(crate) use publisher::{Membership, Publisher};
pub use publishing::Publishing;
pub use push::Versioned;
pub(crate) use questions::any_question;
#[cfg(feature = "regions")]
pub(crate) use questions::{Question, ask, has_reached, has_values};
#[cfg(feature = "regions")]
pub(crate) use queue::Outgoing;
pub(crate) use queue::{PublishQueue, WRITES_PATIENCE};
pub(crate) use registry::{AnyCache, Invalidation, Registry};
pub use reservation::{Reservation, Reservations};
pub use resume::{RestoreError, Restored};
pub use scan::Scan;
pub(crate) use scope::Scopes;
pub use scope::{InvalidScope, Scope};
pub use state::CoherenceState;
pub use token::{Behind, ConsistencyToken, InvalidToken};
pub(crate) use token_service::Tokens;
pub use transaction::{Transaction, TransactionError};
pub(crate) use weft_cache::sync::{after_fork, before_fork, forked};
pub use write::{BeginWrite, Write, WriteError, Written};

#[cfg(test)]
mod tests;
