//! Coherence: typed caches over the bare stores, and the path of a write to the other peers.
//!
//! In: calls of applications, and invalidations of other peers from the loop. Out: values, and
//! records in the publish queue. It never touches a socket; its one thread keeps the caches' house.
//!
//! | file | what it holds |
//! | --- | --- |
//! | `builder` | settings of a cache |
//! | `handle` | [`Cache`]: lookups |
//! | `invalidate` | the builder of invalidations |
//! | `message` | bytes for those who watch |
//! | `held` | namespaces whose values the mesh itself holds |
//! | `lease` | values that stay while somebody keeps alive what they hang on |
//! | `write` | writes, begun before the source changes and ended after |
//! | `group` | the same for several keys that change as one |
//! | `transaction` | changes that a local cache decides by what it holds |
//! | `push` | values that travel with their change |
//! | `policy` | how the values of some keys are kept |
//! | `scope` | to which other regions their changes go |
//! | `publishing` | three ways to wait for room in the queue |
//! | `load` | reading through |
//! | `loading` | caches that load by themselves |
//! | `entry_options` | how one value is to be kept |
//! | `reservation` | fills by hand |
//! | `blocks` | files that are there whole or not at all |
//! | `resume` | caches that outlive their process |
//! | `scan` | all entries, one after another |
//! | `state` | one word for what a cache has of a key |
//! | `registry` | namespaces by name and number |
//! | `housekeeper` | the thread that sweeps the caches |
//! | `publisher` | what each call needs that publishes: hash function and queue |
//! | `queue` | the bounded queue to the loop |
//! | `acks`, `ack_service`, `ack_log` | who has applied what was published; the loop's side of it; what became of it |
//! | `token` | what a write returns, so that later reads don't see the time before it |
//! | `token_service` | the loop's side of tokens |
//! | `passing_on` | records of other regions |
//! | `questions` | what peers ask one another, and the answers |
//! | `error` | errors |

mod ack_log;
mod ack_service;
mod acks;
mod blocks;
mod builder;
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
pub(crate) use held::{Comparing, Pieces, answer, is_version};
pub(crate) use held::{Holder, any_message};
pub use invalidate::Invalidate;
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
pub(crate) use publisher::Publisher;
pub use publishing::Publishing;
pub use push::Versioned;
pub(crate) use questions::any_question;
#[cfg(feature = "regions")]
pub(crate) use questions::{Question, ask, has_reached};
#[cfg(feature = "regions")]
pub(crate) use queue::Outgoing;
pub(crate) use queue::{PublishQueue, WRITES_PATIENCE};
pub(crate) use registry::{AnyCache, Invalidation, Registry};
pub use reservation::{Reservation, Reservations};
pub(crate) use resume::marks_of;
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
