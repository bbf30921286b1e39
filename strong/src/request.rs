//! The requests that a group serves, and its replies.
//!
//! These types are sent to other peers and stored in the log, so variants may only be appended.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::limits::{KEY_BYTES_MAX, LOCK_TTL_MAX, LOCK_TTL_MIN, LOCK_VALUE_BYTES_MAX};
use crate::txn::{Txn, TxnResult};

/// Identifies one request for a lock. It must be random, and used for one request only.
pub type Owner = u128;

/// The terms on which a lock is requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockSpec {
    /// The lock's name.
    pub name: Bytes,
    /// How long the request lasts without a renewal.
    pub ttl: Duration,
    /// A value that observers see while the request holds the lock.
    pub value: Bytes,
    /// Whether to join the queue if the lock is taken.
    pub waits: bool,
}

impl LockSpec {
    /// Checks the limits on the name, the value and the time to live.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] with the limit that is exceeded.
    pub fn validate(&self) -> Result<(), Error> {
        let Self { name, ttl, value, .. } = self;
        let problem = if name.is_empty() || name.len() > KEY_BYTES_MAX {
            format!("the lock's name has {} bytes; use 1 to {KEY_BYTES_MAX}", name.len())
        } else if value.len() > LOCK_VALUE_BYTES_MAX {
            format!("the value has {} bytes; use at most {LOCK_VALUE_BYTES_MAX}", value.len())
        } else if !(LOCK_TTL_MIN..=LOCK_TTL_MAX).contains(ttl) {
            format!("the lock's time to live is {ttl:?}; use {LOCK_TTL_MIN:?} to {LOCK_TTL_MAX:?}")
        } else {
            return Ok(());
        };
        Err(Error::Invalid(problem))
    }
}

/// A change of the state, which goes through the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Runs a transaction. The reply is [`Reply::Txn`].
    Txn(Txn),
    /// Requests a lock, or renews the request if the owner has one. The reply is
    /// [`Reply::LockState`].
    Acquire(Owner, LockSpec),
    /// Restarts the time to live of a holder or waiter. The reply is [`Reply::LockState`].
    Renew(Owner),
    /// Ends a request. The reply is [`Reply::LockState`], with the state before the release.
    Release(Owner),
}

impl Command {
    pub(crate) fn validate(&self) -> Result<(), Error> {
        match self {
            Self::Txn(txn) => txn.validate(),
            Self::Acquire(_, spec) => spec.validate(),
            Self::Renew(_) | Self::Release(_) => Ok(()),
        }
    }
}

/// A linearizable read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Query {
    /// Runs a read-only transaction. The reply is [`Reply::Txn`].
    Txn(Txn),
    /// Reads a lock. The reply is [`Reply::Lock`].
    Lock {
        /// The lock's name.
        name: Bytes,
        /// Delays the reply while the lock is held with this fencing token, or while it is free if
        /// this is zero. If nothing changes, the call ends with its timeout.
        after: Option<u64>,
    },
    /// Delays its reply, a [`Reply::LockState`], while the request is waiting.
    Grant(Owner),
}

/// A change of the voters. The reply is [`Reply::Done`], once the change is complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum VoterChange {
    /// Adds the running peer of this name, which must have a voter directory.
    Add(String),
    /// Removes a voter.
    Remove(String),
    /// Replaces the first voter with the second in one step.
    Replace(String, String),
}

/// A command's position in a session. The group executes each position at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The ID from [`Reply::Session`].
    pub session: u64,
    /// The command's sequence number.
    pub seq: u64,
    /// The lowest sequence number whose result the caller still awaits. At most `seq`.
    pub floor: u64,
}

/// A request to the group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Executes a command exactly once, in this process's session. A read-only transaction is sent
    /// as a query.
    Command(Command),
    /// Executes a command in the caller's own session. The call can be repeated on any peer.
    CommandAt(Position, Command),
    /// Opens a session for [`CommandAt`](Self::CommandAt). The reply is [`Reply::Session`].
    OpenSession,
    /// Reads.
    Query(Query),
    /// Changes the voters.
    Change(VoterChange),
}

/// The state of a request for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockState {
    /// The request holds the lock, with this fencing token.
    Held(u64),
    /// The request is in the queue.
    Waiting,
    /// There is no such request: it has expired, was released, or did not wait for a taken lock.
    Absent,
}

/// The holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The fencing token, which is the revision of the grant.
    pub token: u64,
    /// The value of the holder's request.
    pub value: Bytes,
}

/// The group's reply to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reply {
    /// The result of a transaction.
    Txn(TxnResult),
    /// The state of a request for a lock.
    LockState(LockState),
    /// A lock's holder, and the number of its waiters.
    Lock(Option<Holder>, u64),
    /// The ID of a new session.
    Session(u64),
    /// The change is complete.
    Done,
}
