//! An extension's access to a replica that it follows.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::id::Namespace;
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::value::RecordRange;

use super::feed::{Entry, Feed};
use super::handle::Replicated;
use super::namespace::ReplicaShared;
use super::service::ReplicaService;
use super::storage::{LEAVES, leaf_range};
use crate::registry::Registry;

/// The state of an extension's replicas, as [`Update`](crate::extension::Update) describes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) is_recovering: bool,
    /// A bit for each provisional replica. Those after the 64th share the last.
    pub(crate) provisional: u64,
    pub(crate) is_outdated: bool,
    pub(crate) spans_regions: bool,
}

impl Standing {
    /// Returns the state of `followed`, and the highest version that they have seen.
    pub(crate) fn of(followed: &[Followed], service: &ReplicaService, node: &Node) -> (Self, u64) {
        let (mut standing, mut version) = (Self::default(), 0);
        for (index, Followed(shared)) in followed.iter().enumerate() {
            let Some(replica) = service.replica(&shared.name) else {
                standing.is_recovering = true;
                continue;
            };
            standing.is_recovering |= !shared.is_synced() || replica.may_lack_values();
            standing.provisional |= u64::from(replica.is_provisional()) << index.min(63);
            standing.is_outdated |= replica.is_holding_writes();
            standing.spans_regions |= replica.spans_regions(node);
            version = version.max(replica.highest_version());
        }
        (standing, version)
    }
}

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
        (service, node): (&mut ReplicaService, &Node),
        (feed, namespace): (&Arc<Feed>, usize),
        now: Instant,
    ) {
        self.0.storage.followers().add(feed, namespace);
        service.update(self.name().as_str(), |replica, _| replica.begin_following(node, now));
    }

    pub(crate) fn detach(&self, feed: &Arc<Feed>) {
        self.0.storage.followers().remove(feed);
        self.remember_deletions(false);
    }

    pub(crate) fn remember_deletions(&self, remembers: bool) {
        self.0.storage.keep_tombstones(remembers);
    }

    pub(crate) fn provisional_version(&self) -> u64 {
        self.0.provisional_version.load(Relaxed)
    }

    /// Returns why the replica has stopped serving, if it has.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.0.refusal()
    }

    /// Returns whether the replica's values reflect all records in a range.
    pub(crate) fn has_seen(&self, service: &ReplicaService, range: RecordRange) -> bool {
        service.replica(self.name()).is_some_and(|replica| replica.has_seen(range))
    }

    /// Returns the entry of a key with this hash, unless it was deleted.
    pub(crate) fn stored(&self, hash: u64, key: &[u8]) -> Option<Entry> {
        let bucket = self.0.storage.bucket(hash);
        let entry = bucket.iter().find(|entry| entry.key() == key && !entry.is_tombstone)?;
        Some(Entry::with_deadline(entry).0)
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
