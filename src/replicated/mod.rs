//! Replicated namespaces: values stored in the mesh itself, with no backing store.
//!
//! Every peer that opens a namespace is a full replica. Writes travel as ordinary records, which
//! the mesh numbers, logs, repairs and relays. This module adds conflict resolution
//! (last-writer-wins or a CRDT merge) and anti-entropy, which copies the values a replica missed.
//!
//! | File | Contents |
//! | --- | --- |
//! | `handle` | [`Replicated`], the public handle |
//! | `builder` | [`ReplicatedBuilder`]: configuration and opening |
//! | `codec` | Value serialization |
//! | `write` | [`ReplicatedWrite`]: write options and publishing |
//! | `change` | A queued write and its completion channel |
//! | `space` | State shared between handles and the event loop |
//! | `merge` | Conflict resolution strategies |
//! | `share` | Per-writer CRDT state |
//! | `maps` | [`ReplicatedMaps`]: keys with fields |
//! | `entry` | One stored value |
//! | `map` | Storage, ordered by key hash |
//! | `expiry` | Rules that give a value one deadline on all replicas |
//! | `capacity` | The size limit |
//! | `history` | Previous versions of keys |
//! | `meta` | Value metadata |
//! | `pieces` | Reassembly of values that span several records |
//! | `seen` | Causal context |
//! | `contiguous` | Deferred updates of the causal context |
//! | `holder` | Event-loop state of all replicated namespaces |
//! | `holding` | Event-loop state of one namespace: known replicas, anti-entropy schedule |
//! | `round` | Anti-entropy, requesting side |
//! | `serve` | Anti-entropy, responding side |
//! | `distant` | Anti-entropy between regions |
//! | `says` | Wire format of messages between replicas |
//! | `snapshot` | Snapshot files |
//! | `error` | Errors |

mod anti_entropy;
mod builder;
mod capacity;
mod causal_context;
mod contiguous;
mod crdt;
#[cfg(feature = "regions")]
mod cross_region;
mod entry;
mod error;
mod expiry;
mod fragments;
mod handle;
mod history;
mod maps;
mod merge;
mod message;
mod meta;
mod namespace;
mod recovery_check;
mod replica;
mod service;
mod snapshot;
mod storage;
mod write;

pub use self::builder::ReplicatedBuilder;
#[cfg(feature = "regions")]
pub(crate) use self::cross_region::{
    Comparing, Failure, answer, is_replicated, with_remaining_ttl,
};
pub use self::error::ReplicatedError;
#[cfg(feature = "regions")]
pub(crate) use self::fragments::Pieces;
pub use self::handle::{Pages, Replicated};
pub use self::history::Past;
pub use self::maps::ReplicatedMaps;
pub use self::merge::check_join;
pub(crate) use self::message::any_message;
pub use self::meta::{RecordId, ReplicatedMeta};
pub use self::namespace::ReplicatedState;
pub(crate) use self::namespace::Spaces;
#[cfg(feature = "regions")]
pub(crate) use self::recovery_check::has_values;
pub(crate) use self::service::{Holder, Published};
pub use self::snapshot::Snapshot;
pub use self::write::ReplicatedWrite;

/// Mechanisms that are switched off, to prove that whoever checks a mesh would notice.
#[cfg(feature = "planted")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Planted {
    /// Records that can't be had any more count as seen.
    pub(crate) gone_counts_as_seen: bool,
    /// What another holder has seen is not asked for: what is absent there stays here.
    pub(crate) no_context: bool,
    /// Whoever adds to a value takes over the shares of others too.
    pub(crate) takes_all_shares: bool,
    /// What a peer had applied before it opened a namespace counts as reflected by its values.
    pub(crate) adopted_counts_as_seen: bool,
    /// A record sets its value though the holder has seen it before.
    pub(crate) seen_not_asked: bool,
    /// A holder is taken to have seen what it applies only after it has shown its values.
    pub(crate) seen_late: bool,
    /// What any holder has seen counts as seen by the one that is compared with.
    pub(crate) seen_united: bool,
    /// A holder copies values, but neither the greatest version nor the last clear.
    pub(crate) clear_not_copied: bool,
    /// A holder takes itself for whole while no other one has said that it is.
    pub(crate) whole_unasked: bool,
    /// The time to live of a late record is counted from its arrival, and never verified.
    pub(crate) deadlines_unverified: bool,
}
