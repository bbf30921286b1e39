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

/// Whether a holder has everything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It looks for other holders, or copies what they have.
    Copying,
    /// As far as it knows. It stays so, and compares with others when it may have missed something.
    Whole,
    /// Another holder writes its values in another way.
    Disagrees { peer: String, terms: String },
    /// The others may hold more than it.
    TooSmall { peer: String, limit: u64 },
    /// The mesh's loop has ended.
    Over,
}

/// The synchronisation state and statistics of a replicated namespace on this peer.
#[doc(alias = "HeldState")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicatedState {
    /// Whether this replica is synchronised: as far as it knows, it has all values of the others.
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

/// One held namespace.
#[derive(Debug)]
pub(super) struct Space {
    pub(super) name: Namespace,
    pub(super) terms: String,
    /// Bytes of keys and values, with what each entry takes. Writers are refused beyond it.
    pub(super) limit: usize,
    pub(super) map: Map,
    pub(super) standing: watch::Sender<Standing>,
    /// Other live peers that hold it.
    pub(super) holders: AtomicU64,
    /// Whether another replica may have values that this one missed, until anti-entropy has run.
    /// Relaxed: a reader outside the event loop first exchanges a message with it.
    pub(super) is_recovering: AtomicBool,
    pub(super) conflicts: AtomicU64,
    pub(super) ignored: AtomicU64,
    /// Whose shares this peer goes on with.
    pub(super) own: Mutex<Own>,
    /// Whose records there are where no loop numbers them.
    pub(super) alone_as: Origin,
    /// The last number given, where there is no loop to number writes.
    pub(super) alone: Mutex<u64>,
    /// Held while a snapshot is written.
    pub(super) saving: Mutex<()>,
    /// What a snapshot knew, until the loop takes it up.
    pub(super) restored: Mutex<Noted>,
    /// What they reflect of other regions, until the loop takes it up.
    pub(super) learned: Mutex<Vec<Noted>>,
    /// Who wants to know what the values reflect.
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

/// What its handles hold together: with the last of them the process holds it no more.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) space: Arc<Space>,
    spaces: Arc<Spaces>,
}

impl Opened {
    /// Has the loop look at all of them.
    pub(super) fn touch(&self) {
        self.spaces.touch();
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        let mut table = self.spaces.table();
        // Another may have taken its place.
        if table.opened.get(&self.space.name).is_some_and(|opened| opened.strong_count() == 0) {
            table.opened.remove(&self.space.name);
        }
        drop(table);
        self.spaces.changes.fetch_add(1, AcqRel);
    }
}

/// The namespaces by name, and whether the loop has ended that would look after them.
#[derive(Debug, Default)]
struct Table {
    opened: BTreeMap<Namespace, Weak<Opened>>,
    is_over: bool,
}

/// The held namespaces of a process.
#[derive(Debug)]
pub(crate) struct Spaces {
    registry: Arc<Registry>,
    table: Mutex<Table>,
    /// Rises with each that comes or goes, so that the loop needs no lock to know.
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

    /// The one of this name, or a new one as `make` makes it.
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

    /// The one of this name, if it is held.
    #[cfg(feature = "regions")]
    pub(super) fn opened(&self, name: &str) -> Option<Arc<Opened>> {
        self.table().opened.get(name).and_then(Weak::upgrade)
    }

    /// The loop has ended: nothing is kept up to date any more, and nobody answers.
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

    /// Returns whether a synchronised replica of one of `names` may have missed values.
    pub(super) fn any_recovering(&self, names: &BTreeSet<&str>) -> bool {
        let is_recovering = |space: &Space| space.is_whole() && space.is_recovering.load(Relaxed);
        self.all().iter().any(|space| names.contains(space.name.as_str()) && is_recovering(space))
    }

    /// How each of them stands.
    pub(crate) fn states(&self) -> Vec<(String, ReplicatedState)> {
        self.all().iter().map(|space| (space.name.to_string(), space.state())).collect()
    }

    pub(super) fn all(&self) -> Vec<Arc<Space>> {
        // The last handle may go meanwhile, and takes the lock then.
        let opened: Vec<_> = self.table().opened.values().filter_map(Weak::upgrade).collect();
        opened.iter().map(|opened| Arc::clone(&opened.space)).collect()
    }
}
