//! Metadata of replicated values.

use std::time::{Duration, SystemTime};

use weft_proto::clock::vector::VectorClock;
use weft_proto::id::Origin;

use super::causal::siblings_of;
use super::entry::{Entry, tags_of};
use super::expiry::NEVER;
use super::receipt::KeyId;
use super::write_time::time_of;

/// Identifies a record in the mesh, in the same terms as [`Applied`](crate::watch::Applied).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_structs, reason = "these fields fully identify a record")]
pub struct RecordId {
    /// The ID of the peer that published the record.
    pub peer: u64,
    /// The generation of that peer, which increases when it restarts.
    pub boot: u64,
    /// The sequence number of the record within that generation.
    pub seq: u64,
}

impl RecordId {
    fn from_entry(entry: &Entry) -> Self {
        let Origin { peer, boot } = entry.stamp.origin;
        Self { peer: peer.0, boot: boot.0, seq: entry.seq }
    }
}

/// Metadata of a replicated value, returned by [`Replicated::meta`](crate::Replicated::meta).
///
/// There is no last-access time, because reads are not recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicatedMeta {
    /// The time of the last write, on the writer's wall clock.
    pub written_at: SystemTime,
    /// The record that set the value, one record per writer for a merged value, or one per sibling
    /// in a causal namespace.
    pub records: Vec<RecordId>,
    /// The merged vector clock of the siblings. Empty unless the namespace is
    /// [causal](crate::replicated::ReplicatedBuilder::causal).
    pub clock: VectorClock,
    /// The region of the last writer. Known only in a causal namespace: other values do not store it,
    /// and the writer's peer ID does not imply it.
    pub region: Option<String>,
    /// The remaining time to live, or `None` if the value does not expire.
    pub ends_in: Option<Duration>,
    /// The [tags](crate::replicated::ReplicatedWrite::tag) of the value.
    pub tags: Vec<Vec<u8>>,
    /// The encoded size of the value in bytes.
    pub bytes: usize,
}

impl ReplicatedMeta {
    pub(super) fn from_entries(entries: &[Entry], now: u64) -> Option<Self> {
        let newest = entries.iter().max_by_key(|entry| entry.stamp)?;
        let deadline =
            entries.iter().map(|entry| entry.deadline).max().filter(|&deadline| deadline != NEVER);
        Some(Self {
            written_at: time_of(newest.written_version()),
            records: entries.iter().map(RecordId::from_entry).collect(),
            clock: VectorClock::new(),
            region: None,
            ends_in: deadline.map(|deadline| Duration::from_nanos(deadline.saturating_sub(now))),
            tags: tags_of(entries).into_iter().map(Vec::from).collect(),
            bytes: entries.iter().map(|entry| entry.value().len()).sum(),
        })
    }

    /// Like [`from_entries`](Self::from_entries), for a causal namespace.
    pub(super) fn from_causal_entries(key: KeyId, entries: &[Entry], now: u64) -> Option<Self> {
        let siblings = siblings_of(entries);
        let entries: Vec<Entry> = siblings.iter().map(|write| write.entry.clone()).collect();
        Some(Self {
            clock: key.clock_of_read(&siblings),
            region: siblings.last()?.region.map(str::to_owned),
            bytes: siblings.iter().filter_map(|write| write.value).map(<[u8]>::len).sum(),
            ..Self::from_entries(&entries, now)?
        })
    }
}
