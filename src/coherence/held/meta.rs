//! What there is to know of a value beside itself.

use std::time::{Duration, SystemTime};

use weft_proto::id::Origin;

use super::history::time_of;
use super::map::{Entry, NEVER, tags_of};

/// A record, as [`Applied`](crate::Applied) names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_structs, reason = "nothing else tells records apart")]
pub struct RecordId {
    /// The id of the peer that wrote it.
    pub peer: u64,
    /// Which life of that peer it was.
    pub boot: u64,
    /// The record's number in that life.
    pub seq: u64,
}

impl RecordId {
    fn of(entry: &Entry) -> Self {
        let Origin { peer, boot } = entry.stamp.origin;
        Self { peer: peer.0, boot: boot.0, seq: entry.seq }
    }
}

/// Where a held value comes from, and how long it lives; from [`Replicated::meta`](crate::Replicated::meta). When it was read last
/// nobody notes: a read writes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicatedMeta {
    /// When it was written last, by the writer's calendar.
    pub written_at: SystemTime,
    /// The record that set it; of a merged value one of each writer. Together they are the value's vector clock.
    pub records: Vec<RecordId>,
    /// How long it lives yet; for ever, if there is none.
    pub ends_in: Option<Duration>,
    /// What it was [tagged](crate::ReplicatedWrite::tag) with.
    pub tags: Vec<Vec<u8>>,
    /// Bytes of the value as it travels.
    pub bytes: usize,
}

impl ReplicatedMeta {
    pub(super) fn of(entries: &[Entry], now: u64) -> Option<Self> {
        let newest = entries.iter().max_by_key(|entry| entry.stamp)?;
        let ends = entries.iter().map(|entry| entry.ends).max().filter(|&ends| ends != NEVER);
        Some(Self {
            written_at: time_of(newest.stamp.version),
            records: entries.iter().map(RecordId::of).collect(),
            ends_in: ends.map(|ends| Duration::from_nanos(ends.saturating_sub(now))),
            tags: tags_of(entries).into_iter().map(Vec::from).collect(),
            bytes: entries.iter().map(|entry| entry.value().len()).sum(),
        })
    }
}
