//! The messages between peers.
//!
//! They are encoded with postcard, so variants may only be appended and fields never change. A peer
//! ignores a message that it cannot decode.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::disk::LogEntry;
use crate::group::{Group, Member, Membership};
use crate::holders::Remaining;
use crate::lineage::Terms;
use crate::request::{Command, Position, Query, VoterChange};
use crate::row::Row;
use crate::state::Outcome;
use crate::status::{Role, Usage};
use crate::timeline::Ages;
use crate::txn::Key;

/// The newest kind of log entry that this release applies. A leader must not propose a newer kind
/// until every member has announced its version.
pub(crate) const VERSION: u32 = 3;

/// A problem of a voter on which other peers act.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Condition {
    /// The leader refuses all requests.
    Halted,
    /// The voter has applied other entries than its leader.
    Forked,
}

impl Condition {
    /// Returns the beginning of the announced problem. It is part of the wire format (W-73), because
    /// announcements cannot gain a field.
    const fn marker(self) -> &'static str {
        match self {
            Self::Halted => "the group serves nothing",
            Self::Forked => "it has another history than the leader",
        }
    }

    /// Returns the problem to announce, which continues with `details`.
    pub(crate) fn problem(self, details: &str) -> String {
        [self.marker(), details].concat()
    }
}

/// A channel to a peer, from its opening until its next loss of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link(pub(crate) u64);

impl Link {
    /// The link between a peer's own client and voter.
    pub(crate) const LOCAL: Self = Self(0);
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Sent by a voter to every peer when it connects, and when the voter's role changes.
    Announce(Box<Announcement>),
    /// Asks for an announcement.
    Probe,
    ToClient(ToClient),
    /// A message for a voter of the group with this ID, which is zero before there is a group.
    ToVoter(u64, ToVoter),
    /// Sent by every peer to every voter, of any group.
    Report(Report),
    /// Sent by a voter to every peer, once its state has had a lock request. Since version 3.
    HasHadLocks,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The sender's wall clock, in microseconds since the Unix epoch.
    pub(crate) wall_us: u64,
    /// From a voter: the last entry whose age may omit an outage.
    pub(crate) undated: Option<u64>,
    pub(crate) holders: Remaining,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(crate) version: u32,
    pub(crate) member: Member,
    pub(crate) group: Option<Group>,
    /// The sorted names that the voter was started with.
    pub(crate) voters: Vec<String>,
    pub(crate) role: Role,
    pub(crate) term: u64,
    pub(crate) membership: Membership,
    pub(crate) problem: Option<String>,
    /// A change of the remaining fields does not cause an announcement, except the group's first.
    pub(crate) applied: u64,
    pub(crate) usage: Usage,
}

impl Announcement {
    pub(crate) fn reports(&self, condition: Condition) -> bool {
        self.problem.as_ref().is_some_and(|problem| problem.starts_with(condition.marker()))
    }

    pub(crate) fn is_in(&self, group: u64) -> bool {
        self.group.as_ref().is_some_and(|own| own.id == group)
    }
}

/// Every attempt of a call has a number of its own, so a late reply cannot answer another call.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToClient {
    Outcome(u64, Outcome),
    /// A part of a backup.
    Chunk(u64, Chunk),
    /// The entries up to this index have changed these keys.
    Invalidate(u64, Vec<Key>),
    /// Grants a read lease. The pair changes whenever invalidations may have been omitted.
    Grant(LeaseTicket, (u64, u64)),
    /// The voter's monotonic clock. It precedes each announcement and each refusal for lateness.
    Clock(Duration),
    /// The group lacks what the client has [seen](ToVoter::Seen).
    RolledBack,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToVoter {
    Attempt(u64, Attempt),
    /// The client no longer awaits this attempt.
    Cancel(u64),
    /// Asks for the next part of a backup.
    NextChunk(u64),
    /// Asks for a read lease on these namespaces.
    Lease(LeaseTicket, Vec<String>),
    /// The reader has applied the invalidations up to this index.
    Invalidated(u64),
    Raft(RaftMessage),
    /// A part of a snapshot, from the leader of a term.
    Snapshot {
        from: u64,
        to: u64,
        term: u64,
        chunk: Chunk,
    },
    /// The voter with this ID has received the last chunk that it was sent.
    SnapshotReceived(u64),
    /// Asks whether the receiver has this list of voters and no group.
    Invite {
        nonce: u64,
        voters: Vec<String>,
    },
    Accept {
        nonce: u64,
        member: Member,
    },
    /// The reader has cleared its cache, and no longer relies on its lease.
    EndLease,
    /// An attempt that must not start from this time on, by the voter's clock.
    AttemptUntil(u64, Duration, Attempt),
    /// Precedes a client's first request to each leader.
    Seen(Seen),
    AskAges,
    Ages(Ages),
    /// Sent every second to each other member. A follower's is empty, and only tests the link.
    Pulse(Option<Digest>),
    /// The lineage of the leader of a term. It precedes that leader's entries and snapshots.
    Lineage(u64, Terms),
}

/// The position and the content of a leader's state.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) term: u64,
    pub(crate) last_index: u64,
    pub(crate) applied: u64,
    pub(crate) hash: u64,
}

/// The highest term and revision in the replies that a client has had from its group.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Seen {
    pub(crate) term: u64,
    pub(crate) revision: u64,
    /// Whether a leader was found to lack them. Later writes can hide that.
    pub(crate) is_lost: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Attempt {
    OpenSession,
    Command {
        position: Position,
        cancels: Option<u64>,
        command: Command,
    },
    Query(Query),
    /// With `is_retry`, an earlier attempt may have made the change.
    Change {
        change: VoterChange,
        is_retry: bool,
    },
    Backup,
}

impl Attempt {
    pub(crate) const fn uses_values(&self) -> bool {
        matches!(
            self,
            Self::Command { command: Command::Txn(_), .. }
                | Self::Query(Query::Txn(_))
                | Self::Backup
        )
    }
}

/// Identifies a request for a read lease. The leader returns it unchanged.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseTicket {
    /// When the reader sent the request, on its clock.
    pub(crate) sent_at: Duration,
    /// Identifies the reader's list of namespaces.
    pub(crate) epoch: u64,
}

/// Consecutive rows of a state. The next chunk is sent when this one is acknowledged.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) number: u64,
    pub(crate) rows: Vec<Row>,
    pub(crate) is_last: bool,
}

/// A message of raft-rs, in an encoding that keeps network input away from its protobuf parser.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RaftMessage {
    pub(crate) kind: u8,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) term: u64,
    pub(crate) log_term: u64,
    pub(crate) index: u64,
    pub(crate) entries: Vec<LogEntry>,
    pub(crate) commit: u64,
    pub(crate) commit_term: u64,
    pub(crate) reject: bool,
    pub(crate) reject_hint: u64,
    pub(crate) context: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_of_conditions_are_those_of_released_peers() {
        let specification = include_str!("../../proto/WIRE.md");
        for (condition, released) in [
            (Condition::Halted, "the group serves nothing"),
            (Condition::Forked, "it has another history than the leader"),
        ] {
            assert_eq!(condition.problem(""), released);
            assert!(specification.contains(&format!("`{released}`")), "{released}");
        }
    }

    #[test]
    fn report_keeps_its_encoding() {
        let holders = vec![(7, Duration::from_secs(9))];
        let report = Message::Report(Report { wall_us: 5, undated: Some(6), holders });
        assert_eq!(crate::encode(&report), [4, 5, 1, 6, 1, 7, 9, 0]);
    }
}
