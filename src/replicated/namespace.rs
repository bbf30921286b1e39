//! State shared between handles and the event loop, and the table of open replicated namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::{oneshot, watch};
use weft_proto::id::{Namespace, Origin};

use super::causal_context::Noted;
use super::crdt::Own;
use super::history::History;
use super::storage::Map;
use crate::registry::Registry;

/// The synchronization state of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The replica is discovering other replicas or copying their values.
    Copying,
    /// As far as the replica knows, it has all values. It stays in this state, and runs
    /// anti-entropy if it may have missed a write.
    Whole,
    /// Another replica uses a different codec or merge function.
    Disagrees { peer: String, terms: String },
    /// A synchronized replica has a higher size limit, so its values may not fit here.
    TooSmall { peer: String, limit: u64 },
    /// The event loop has stopped.
    Over,
}

/// The synchronization state and statistics of a replicated namespace on this peer.
#[doc(alias = "HeldState")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicatedState {
    /// Whether this replica is synchronized: as far as it knows, it has all values of the others.
    #[doc(alias = "is_synchronised")]
    pub is_whole: bool,
    /// The number of entries in memory. Expired entries may count for a few more seconds.
    pub entries: usize,
    /// The size of all keys and values in bytes, plus 120 bytes per entry.
    pub bytes: usize,
    /// The size limit in bytes.
    pub limit: usize,
    /// The number of other live replicas.
    #[doc(alias = "replicas")]
    pub holders: u64,
    /// The number of remote writes that lost against a concurrent write of this peer.
    ///
    /// Only the winning peer counts a conflict. Merged values have no conflicts.
    pub conflicts: u64,
    /// The number of writes that were ignored because they arrived after a newer write to the key.
    pub ignored: u64,
    /// The size of the [history](crate::ReplicatedBuilder::history) in bytes.
    pub history_bytes: usize,
}

/// The state of one replica that its handles share with the event loop.
#[derive(Debug)]
pub(super) struct Space {
    pub(super) name: Namespace,
    /// The names of the codec and merge function, which must match on all replicas.
    pub(super) terms: String,
    /// The size limit in bytes, which counts keys, values and the overhead per entry. Local writes
    /// that would exceed it are rejected.
    pub(super) limit: usize,
    pub(super) map: Map,
    pub(super) standing: watch::Sender<Standing>,
    /// The number of other live replicas.
    pub(super) holders: AtomicU64,
    /// Whether another replica may have values that this one missed, until anti-entropy has run.
    /// Relaxed: a reader outside the event loop first exchanges a message with it.
    pub(super) is_recovering: AtomicBool,
    /// See [`ReplicatedState::conflicts`].
    pub(super) conflicts: AtomicU64,
    /// See [`ReplicatedState::ignored`].
    pub(super) ignored: AtomicU64,
    /// The shares that this peer's merged writes build on.
    pub(super) own: Mutex<Own>,
    /// A random origin for the writes of a standalone mesh, which has no stream.
    pub(super) alone_as: Origin,
    /// The version of the last write in a standalone mesh, which is also its sequence number.
    pub(super) alone: Mutex<u64>,
    /// Locked while a snapshot is written.
    pub(super) saving: Mutex<()>,
    /// The causal state read from a snapshot, until the event loop takes it.
    pub(super) restored: Mutex<Noted>,
    /// Causal states from anti-entropy with other regions, until the event loop merges them.
    pub(super) learned: Mutex<Vec<Noted>>,
    /// Pending requests for the causal state, which the event loop owns.
    pub(super) asking: Mutex<Vec<oneshot::Sender<Noted>>>,
}

impl Space {
    pub(super) fn is_whole(&self) -> bool {
        *self.standing.borrow() == Standing::Whole
    }

    pub(super) fn own(&self) -> Own {
        self.own.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn state(&self) -> ReplicatedState {
        ReplicatedState {
            is_whole: self.is_whole(),
            entries: self.map.len(),
            bytes: self.map.bytes(),
            limit: self.limit,
            holders: self.holders.load(Relaxed),
            conflicts: self.conflicts.load(Relaxed),
            ignored: self.ignored.load(Relaxed),
            history_bytes: self.map.history().map_or(0, History::bytes),
        }
    }
}

/// Keeps a replica open. All handles share one guard, and dropping it closes the replica.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) space: Arc<Space>,
    spaces: Arc<Spaces>,
}

impl Opened {
    /// Makes the event loop revisit all open replicas on its next iteration.
    pub(super) fn touch(&self) {
        self.spaces.touch();
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        let mut table = self.spaces.table();
        // The namespace may already have been reopened with a new guard.
        if table.opened.get(&self.space.name).is_some_and(|opened| opened.strong_count() == 0) {
            table.opened.remove(&self.space.name);
        }
        drop(table);
        self.spaces.changes.fetch_add(1, AcqRel);
    }
}

/// The open replicas by namespace, and whether the event loop has stopped.
#[derive(Debug, Default)]
struct Table {
    opened: BTreeMap<Namespace, Weak<Opened>>,
    is_over: bool,
}

/// The table of a mesh's open replicas.
#[derive(Debug)]
pub(crate) struct Spaces {
    registry: Arc<Registry>,
    table: Mutex<Table>,
    /// Incremented when a replica is opened, closed or touched, so that the event loop can detect
    /// changes without locking.
    changes: AtomicU64,
}

impl Spaces {
    pub(crate) fn new(registry: Arc<Registry>) -> Arc<Self> {
        Arc::new(Self { registry, table: Mutex::default(), changes: AtomicU64::new(0) })
    }

    /// Returns the registry that holds these namespaces' caches of decoded values.
    pub(crate) const fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the open replica of a namespace, or opens the one that `create` returns.
    pub(super) fn open(
        self: &Arc<Self>,
        name: &Namespace,
        make: impl FnOnce() -> Space,
    ) -> Arc<Opened> {
        let mut table = self.table();
        if let Some(opened) = table.opened.get(name).and_then(Weak::upgrade) {
            return opened;
        }
        let opened = Arc::new(Opened { space: Arc::new(make()), spaces: Arc::clone(self) });
        if table.is_over {
            opened.space.standing.send_replace(Standing::Over);
        }
        table.opened.insert(name.clone(), Arc::downgrade(&opened));
        drop(table);
        self.changes.fetch_add(1, AcqRel);
        opened
    }

    /// Returns the replica of a namespace, if it is open.
    #[cfg(feature = "regions")]
    pub(super) fn opened(&self, name: &str) -> Option<Arc<Opened>> {
        self.table().opened.get(name).and_then(Weak::upgrade)
    }

    /// Marks all current and future replicas as stopped, and fails pending requests for their
    /// causal state. Called when the event loop ends.
    pub(super) fn end(&self) {
        self.table().is_over = true;
        for space in self.all() {
            space.standing.send_replace(Standing::Over);
            space.asking.lock().unwrap_or_else(PoisonError::into_inner).clear();
        }
    }

    fn touch(&self) {
        self.changes.fetch_add(1, AcqRel);
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Acquire)
    }

    /// Returns whether a synchronized replica of one of `names` may have missed values.
    pub(super) fn any_recovering(&self, names: &BTreeSet<&str>) -> bool {
        let is_recovering = |space: &Space| space.is_whole() && space.is_recovering.load(Relaxed);
        self.all().iter().any(|space| names.contains(space.name.as_str()) && is_recovering(space))
    }

    /// Returns the name and state of each open replica.
    pub(crate) fn states(&self) -> Vec<(String, ReplicatedState)> {
        self.all().iter().map(|space| (space.name.to_string(), space.state())).collect()
    }

    pub(super) fn all(&self) -> Vec<Arc<Space>> {
        // Release the lock before dropping the guards. If the last handle is dropped concurrently,
        // the guard's destructor runs here and takes the lock.
        let opened: Vec<_> = self.table().opened.values().filter_map(Weak::upgrade).collect();
        opened.iter().map(|opened| Arc::clone(&opened.space)).collect()
    }
}
