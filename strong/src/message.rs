//! The messages between peers.
//!
//! They are encoded with postcard, so variants may only be appended and fields never change. A peer
//! ignores a message that it cannot decode.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::disk::LogEntry;
use crate::group::{Group, Member, Membership};
use crate::lineage::Terms;
use crate::request::{Command, Position, Query, VoterChange};
use crate::row::Row;
use crate::state::Outcome;
use crate::status::{Role, Usage};
use crate::timeline::Ages;
use crate::txn::Key;

/// The newest kind of log entry that this release applies. A leader must not propose a newer kind
/// until every member has announced its version.
pub(crate) const VERSION: u32 = 2;
/// Begins the problem of a leader that refuses all requests. Announcements cannot gain a field.
pub(crate) const HALTED: &str = "the group serves nothing";
/// Begins the problem of a voter that has applied other entries than its leader.
pub(crate) const FORKED: &str = "it has another history than the leader";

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
    /// Returns whether the problem is [`HALTED`] or [`FORKED`], as given.
    pub(crate) fn reports(&self, kind: &str) -> bool {
        self.problem.as_ref().is_some_and(|problem| problem.starts_with(kind))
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
