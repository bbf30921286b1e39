//! The record of a run: what each client asked for, when, and what it was told.

use std::time::Duration;

use weft::sim::PeerAt;

use super::value::Value;

/// The type of an operation. Tokens are unique within a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Adds one to the counter, by any means, and gets the sum.
    Increment,
    /// Reads the counter, from the agent or from the client's cache.
    ReadCounter,
    /// Watches the counter and reads it, before an `Increment` that depends on the value.
    WatchCounter,
    /// Tries to take a lock that is never released.
    Lock {
        key: String,
        token: String,
    },
    ReadLock {
        key: String,
    },
    /// Appends a token to the log.
    Append {
        token: String,
    },
    /// Creates a key that is never written again.
    Create {
        key: String,
    },
    /// Sets several keys to one token in a transaction.
    WriteGroup,
    /// Reads those keys in a transaction.
    ReadGroup,
    /// Creates a hash with a short time to live, which is never deleted.
    StartSession {
        key: String,
    },
    /// Extends that time beyond the run.
    ExtendSession {
        key: String,
    },
    /// Anything whose reply is not checked, such as changes of collections.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done(Value),
    /// The client was told that the operation had no effect.
    Refused,
    /// The client was told that the operation may have run.
    Unknown,
    /// The connection closed before the reply.
    Disconnected,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Operation {
    pub(super) action: Action,
    pub(super) agent: PeerAt,
    pub(super) started_at: Duration,
    pub(super) ended_at: Duration,
    pub(super) outcome: Outcome,
    /// Whether `WAIT` reported that another agent has the write.
    pub(super) is_confirmed: bool,
}

impl Operation {
    pub(super) const fn reply(&self) -> Option<&Value> {
        if let Outcome::Done(reply) = &self.outcome { Some(reply) } else { None }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// In the order in which they ended.
    pub(super) operations: Vec<Operation>,
    /// The agents that crashed or were suspended, and when.
    pub(super) failures: Vec<(PeerAt, Duration)>,
    /// Whether two leaders may have executed writes at the same time.
    pub(super) was_partitioned: bool,
    /// An agent that started without the data and without contact to the others.
    pub(super) lone_starter: Option<PeerAt>,
    /// Whether no fault justifies an error reply to a write.
    pub(super) expects_success: bool,
    /// The first critical finding of any agent while success was expected.
    pub(super) alarm: Option<String>,
    /// The agents that no fault may stop for long, and from when.
    pub(super) healthy: Vec<(PeerAt, Duration)>,
    pub(super) max_staleness: Option<Duration>,
}
