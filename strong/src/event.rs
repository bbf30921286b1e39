//! The configuration of a [`Node`](crate::Node), and its outputs.

use std::time::Duration;

use crate::bugs::Bug;
use crate::disk::{DiskWrite, Stored};
use crate::error::Error;
use crate::group::Group;
use crate::request::Reply;
use crate::row::Row;
use crate::status::Status;
use crate::txn::Key;

/// Identifies a call or a lock request. The host chooses it, and never uses it twice.
pub type CallId = u64;

/// A reading of the clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// The monotonic clock, which must include time spent suspended.
    pub at: Duration,
    /// The wall clock in microseconds. It gives a new group's first revision, and dates outages.
    pub wall_us: u64,
}

/// The configuration of a node.
#[derive(Debug, Default)]
pub struct Config {
    /// The source of all randomness, including IDs. It must differ between processes.
    pub seed: u64,
    /// The settings of this peer's voter, if it has one.
    pub voter: Option<VoterConfig>,
    /// A bug to inject.
    pub bug: Option<Bug>,
}

/// The configuration of a voter.
#[derive(Debug, Default)]
pub struct VoterConfig {
    /// The voter's name. It must match `stored`, unless that is empty.
    pub name: String,
    /// The first voters, which [`check_voters`](crate::check_voters) has accepted. The list is
    /// ignored once the voter has joined a group.
    pub voters: Vec<String>,
    /// The content of the voter's directory.
    pub stored: Stored,
    /// Sizes that tests reduce.
    pub tuning: Tuning,
}

/// Sizes that affect only performance. Small ones make checkpoints and snapshots frequent.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// The number of changed rows that triggers a checkpoint. One is also made every second.
    pub checkpoint_rows: usize,
    /// The size of the applied entries that stay in memory, so that slow voters need no snapshot.
    pub retained_bytes: usize,
    /// The size of one message of a snapshot or backup.
    pub chunk_bytes: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Self { checkpoint_rows: 1_024, retained_bytes: 16 << 20, chunk_bytes: 256 << 10 }
    }
}

/// A consistent copy of a group's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The group.
    pub group: Group,
    /// Its state.
    pub rows: Vec<Row>,
}

/// An action for the host, which must perform outputs in order.
#[derive(Debug)]
pub enum Output<P> {
    /// Send a message on the ordered channel to a peer.
    Send(P, Vec<u8>),
    /// Perform a write, and then call [`handle_written`](crate::Node::handle_written). At most one
    /// is in progress.
    Write(Box<DiskWrite>),
    /// A [call](crate::Node::call) has ended.
    Reply(CallId, Result<Reply, Error>),
    /// The [status](crate::Node::request_status) is complete.
    Status(CallId, Status),
    /// A [backup](crate::Node::request_backup) has ended.
    Backup(CallId, Result<Backup, Error>),
    /// A [lock request](crate::Node::acquire) has progressed.
    Lock(CallId, LockEvent),
    /// The [read lease](crate::Node::lease) has changed.
    Lease(LeaseEvent),
    /// Log a normal event.
    Info(String),
    /// Log a fault.
    Problem(String),
}

/// The progress of a lock request. Every event but `Held` ends the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockEvent {
    /// The lock is held with this fencing token until this time. Renewals repeat the event with
    /// later times. Once the host has seen the time pass, it must treat the lock as lost for good.
    Held(u64, Duration),
    /// The lock is taken, and the request does not wait.
    Busy,
    /// The lock was held, but could not be renewed in time.
    Lost,
    /// The lock was not acquired.
    Failed(Error),
    /// The result of a [release](crate::Node::release). After an error, the lock expires by itself.
    Released(Result<(), Error>),
}

/// A change of this peer's read lease.
///
/// The host may cache the results of reads in leased namespaces, if each event also voids the
/// results of reads in flight. A hit must check the time before it looks up the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// Cached results are valid until this time.
    ValidUntil(Duration),
    /// These keys have changed.
    Invalidate(Vec<Key>),
    /// Results are invalid until the next `ValidUntil`, and all cached ones must be dropped.
    Clear,
}
