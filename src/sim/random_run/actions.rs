//! Scheduled steps of a run, and the state of the loads and writes that span several steps.

use std::sync::Arc;
use std::time::Duration;

use super::calls::SourceRead;
use super::items::Item;
use crate::cache::{GroupWrite, Reservation, Write};
use crate::sim::options::PeerAt;

/// The time that a load takes to read the source, and again to store the value.
pub(super) const LOAD_DELAY: std::ops::Range<Duration> =
    Duration::from_micros(20)..Duration::from_millis(200);
/// The time from the start of a write to its commit, and from a commit to the cache update.
pub(super) const COMMIT_DELAY: std::ops::Range<Duration> =
    Duration::from_micros(1)..Duration::from_millis(50);

/// A scheduled step of the workload or the fault schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Write,
    Read,
    WriteGroup,
    ReadGroup,
    /// A write commits to the source.
    Commit(u32),
    /// A committed write stores its value.
    Insert(u32),
    /// A key that changed at the source is invalidated.
    Publish(u32),
    LoadRead(u32),
    LoadFill(u32),
    BeginFault(u32),
    EndFault(u32),
    /// A flapping fault toggles.
    Flap(u32),
    /// A process finishes its slow startup.
    Started(PeerAt),
    /// A lease is renewed, revoked or left to lapse.
    MaintainLease(usize),
    /// An application writes a last-writer-wins replicated value.
    WriteReplicated,
    /// An application writes a merged (CRDT) value.
    WriteCrdt,
    /// An application writes or updates a replicated value that expires.
    WriteExpiring,
    /// A peer opens or reopens the replicated namespaces.
    OpenReplicas(PeerAt),
    /// A cache is saved for the next process of the same name.
    SaveSnapshot(usize),
}

/// A load or write in flight, or a source change that is not published yet.
pub(super) struct Pending {
    pub(super) peer: PeerAt,
    /// The key, or the first key of a group.
    pub(super) key: u32,
    pub(super) version: u32,
    pub(super) handle: Handle,
}

/// The handle that the cache returned when a pending operation began.
pub(super) enum Handle {
    Nothing,
    Load(Reservation<Item>),
    /// Completes the load that waits for this read, unless the caller joined another load.
    SharedLoad(Arc<SourceRead>),
    Write(Write<Item>),
    GroupLoad(Vec<Reservation<Item>>),
    GroupWrite(GroupWrite<Item>),
}
