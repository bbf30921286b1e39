//! The Raft group behind Weft's strong mode. Applications use it through `weft::strong`.
//!
//! A [`Node`] is one peer's part, without threads, sockets or clocks. Every node is a *client*,
//! which finds the leader, retries calls exactly once, and renews locks and read leases. Some are
//! also *voters*, which store the log and apply it to values, sessions and locks. Consensus comes
//! from the crate `raft`, and a [`Directory`] keeps a voter's state in `redb`.

#![forbid(unsafe_code)]

mod anchor;
mod bugs;
mod client;
mod context;
mod directory;
mod disk;
mod error;
mod event;
mod group;
mod holders;
#[doc(hidden)]
pub mod hostile;
#[doc(hidden)]
pub mod lifetimes;
pub mod limits;
mod lineage;
mod message;
mod node;
mod reporter;
mod request;
mod rivals;
mod row;
mod state;
mod status;
mod timeline;
mod transfer;
mod txn;
mod voter;

pub use bytes::Bytes;

pub use crate::bugs::Bug;
pub use crate::directory::{BackupFile, Directory, DirectoryError, Recovered, recover};
pub use crate::disk::{Checkpoint, DiskWrite, HardState, Identity, LogEntry, Stored};
pub use crate::error::{Error, Outage};
pub use crate::event::{
    Backup, CallId, Config, LeaseEvent, LockEvent, Now, Output, Tuning, VoterConfig,
};
pub use crate::group::{Group, Learner, Member, Membership, check_voters};
pub use crate::node::Node;
pub use crate::request::{
    Command, Holder, LockSpec, LockState, Owner, Position, Query, Reply, Request, VoterChange,
};
pub use crate::row::{LockRequest, Meta, Row, RowKey, Session, StoredValue};
pub use crate::status::{Fault, Metrics, Role, Status, Usage, VoterMetrics, VoterStatus};
pub use crate::txn::{Compare, Expiry, Key, Op, OpResult, Txn, TxnResult, Value};

/// Encodes a message, an entry or a row.
fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("invariant: all sequences have a known length")
}
