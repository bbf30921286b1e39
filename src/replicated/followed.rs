//! An extension's access to a replica that it follows.

use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::Namespace;
use weft_proto::time::Instant;
use weft_proto::wire::value::RecordRange;

use super::feed::{Entry, Feed};
use super::handle::Replicated;
use super::namespace::ReplicaShared;
use super::service::ReplicaService;
use super::storage::{LEAVES, leaf_range};
use crate::registry::Registry;

/// A replica that an extension follows. It does not keep the replica open.
#[derive(Clone, Debug)]
pub(crate) struct Followed(Arc<ReplicaShared>);

impl Followed {
    /// Returns `None` if the namespace merges values, names regions or belongs to another mesh.
    pub(crate) fn new(replicated: &Replicated<Vec<u8>>, registry: &Arc<Registry>) -> Option<Self> {
        let replica = replicated.last_writer_wins_replica()?;
        // The records of an extension have no notes, so gateways would forward them everywhere.
        replica.shared().residency.is_none().then_some(())?;
        Arc::ptr_eq(&replica.registry, registry).then(|| Self(Arc::clone(&replica.guard.shared)))
    }

    pub(super) fn name(&self) -> &Namespace {
        &self.0.name
    }

    /// Starts recording the replica's changes in `feed`, under the number `namespace`.
    pub(crate) fn attach(
        &self,
        service: &mut ReplicaService,
        (feed, namespace): (&Arc<Feed>, usize),
        now: Instant,
    ) {
        self.0.storage.followers().add(feed, namespace);
        service.update(self.name().as_str(), |replica, _| replica.expire_at = now);
    }

    pub(crate) fn detach(&self, feed: &Arc<Feed>) {
        self.0.storage.followers().remove(feed);
    }

    /// Returns whether the replica may lack values until anti-entropy has run, and the highest
    /// version that it has seen.
    pub(crate) fn progress(&self, service: &ReplicaService) -> (bool, u64) {
        let Some(replica) = service.replica(self.name()) else { return (true, 0) };
        (!self.0.is_synced() || replica.may_lack_values(), replica.highest_version())
    }

    /// Returns whether the replica's values reflect all records in a range.
    pub(crate) fn has_seen(&self, service: &ReplicaService, range: RecordRange) -> bool {
        service.replica(self.name()).is_some_and(|replica| replica.has_seen(range))
    }

    /// Passes the entries that are live at `now` to `visit`, which runs without any lock held.
    pub(crate) fn scan(&self, now: u64, mut visit: impl FnMut(Entry, Option<Duration>)) {
        let mut found = Vec::new();
        for leaf in 0..LEAVES {
            self.0.storage.walk(leaf_range(leaf), now, |_, entries| {
                found.extend(entries.iter().map(Entry::with_deadline));
                true
            });
            found.drain(..).for_each(|(entry, deadline)| visit(entry, deadline));
        }
    }
}
