//! The state of a group as one peer sees it, and that peer's counters.

use serde::{Deserialize, Serialize};

use crate::error::Outage;
use crate::limits::{LOCK_REQUESTS_MAX, SESSIONS_MAX, STATE_BYTES_MAX, TXN_BYTES_MAX};

/// The size and the revision of a group's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The number of the latest change.
    pub revision: u64,
    /// The number of keys in all namespaces.
    pub keys: u64,
    /// The bytes that count against the size limit.
    pub bytes: u64,
    /// The number of open sessions.
    pub sessions: u64,
    /// The number of holders and waiters of all locks.
    pub lock_requests: u64,
}

impl Usage {
    /// Returns each limit that has been reached, with its remedy.
    pub(crate) fn reached_limits(self) -> impl Iterator<Item = &'static str> {
        let limits = [
            (self.bytes, STATE_BYTES_MAX - TXN_BYTES_MAX + 1, "the state is full; delete values"),
            (self.sessions, SESSIONS_MAX, "no further session can open; reuse sessions"),
            (
                self.lock_requests,
                LOCK_REQUESTS_MAX,
                "no further lock can be requested; release some",
            ),
        ];
        limits.into_iter().filter(|&(used, max, _)| used >= max as u64).map(|(.., text)| text)
    }
}

/// A present condition that fails calls or endangers the group. Each text includes the remedy.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// This peer does not use the voters that it reaches.
    Refusal(String),
    /// A call would time out with this error. Every election causes that briefly.
    Outage(Outage),
    /// The group has reached a limit.
    Full(String),
    /// The group works without the voter of this name.
    VoterMissing(String),
}

/// The part that a peer with a voter directory plays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Role {
    /// It waits for the other first voters.
    Forming,
    /// It follows a leader, or has not yet noticed that there is none.
    Follower,
    /// It is asking for votes.
    Candidate,
    /// It leads.
    Leader,
    /// It is copying the log before it votes.
    Learner,
    /// It is not a member: it has not been added, or was removed.
    Standby,
    /// It has stopped after an error.
    Stopped,
    /// It is a member, but does not answer this peer.
    Unreachable,
}

impl Role {
    /// Returns the name that the role has in JSON.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Forming => "forming",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Learner => "learner",
            Self::Standby => "standby",
            Self::Stopped => "stopped",
            Self::Unreachable => "unreachable",
        }
    }
}

/// A member of the group, or another peer with a voter directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VoterStatus {
    /// The peer's name.
    pub name: String,
    /// The ID of its directory, or zero if it is not known.
    pub id: u64,
    /// Its role.
    pub role: Role,
    /// Whether its vote counts.
    pub is_voter: bool,
    /// The index of the last log entry that it has applied, if it answered.
    pub applied: Option<u64>,
}

/// The state of the group, from the voters that answered this peer just now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The group's ID, once it has formed.
    pub group: Option<u64>,
    /// The highest Raft term.
    pub term: u64,
    /// The leader's name.
    pub leader: Option<String>,
    /// Whether there is a leader, and a majority of the voters works.
    pub is_available: bool,
    /// Whether, in addition, every voter works and is up to date and no change of the voters is in
    /// progress. The next change of the voters can then begin.
    #[serde(default)]
    pub is_settled: bool,
    /// Whether, in addition, every kind of call works, the mesh has no other group, and any one
    /// voter can stop, unless the group is meant to have only one. Only then should a voter be
    /// restarted.
    pub is_healthy: bool,
    /// The members, and other peers with a voter directory, sorted by name.
    pub voters: Vec<VoterStatus>,
    /// The state of the most advanced voter.
    pub usage: Usage,
    /// Each fault with its remedy.
    pub problems: Vec<String>,
}

/// One peer's counters. Reading them involves no other peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// Calls that got a reply.
    pub calls_ok: u64,
    /// Calls that failed without effect.
    pub calls_failed: u64,
    /// Calls whose outcome is unknown.
    pub calls_indeterminate: u64,
    /// Requests that were sent again.
    pub retries: u64,
    /// Locks that this peer holds.
    pub locks_held: u64,
    /// Locks that this peer lost before releasing them.
    pub locks_lost: u64,
    /// Whether this peer knows a leader.
    pub has_leader: bool,
    /// How often this peer has learnt of a new leader.
    pub leader_changes: u64,
    /// The reason why this peer refuses to use the voters that it reaches, with the remedy.
    pub problem: Option<String>,
    /// The state of this peer's voter, if it has one.
    pub voter: Option<VoterMetrics>,
}

/// The state of a peer's own voter.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VoterMetrics {
    /// The voter's role.
    pub role: Role,
    /// Its Raft term.
    pub term: u64,
    /// The index of the last log entry that it has applied.
    pub applied: u64,
    /// Its state.
    pub usage: Usage,
    /// The number of its completed disk writes.
    pub disk_writes: u64,
    /// Their total duration.
    pub disk_time: std::time::Duration,
    /// The number of snapshots that it has installed.
    pub snapshots_installed: u64,
    /// The reason why it has stopped, cannot join or does not serve every call, with the remedy.
    pub problem: Option<String>,
}
