//! State shared between handles and the event loop, and the table of open replicated namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::{oneshot, watch};
use weft_cache::sync::woken;
use weft_proto::id::{Namespace, Origin};

use super::additions::Additions;
use super::budget::Budget;
use super::causal::CLOCK_ENTRIES_MAX;
use super::causal_context::CausalState;
use super::crdt::OwnShares;
use super::doubtful::Doubtful;
use super::error::ReplicatedError;
use super::history::History;
use super::lifecycle::{Failure, Hold, Inheritance, SyncState};
use super::remote_writers::RemoteWriters;
use super::residency::Residency;
use super::restored_deadlines::RestoredDeadlines;
use super::storage::Storage;
use super::unverified_file::UnverifiedFile;
use crate::finding::{Finding, Severity, code};
use crate::registry::{Registry, Unadmitted};
use crate::snapshot::SavedFile;

/// What a snapshot has left for the event loop to take over.
#[derive(Debug, Default)]
pub(super) struct Restored {
    pub(super) state: CausalState,
    pub(super) deadlines: RestoredDeadlines,
    pub(super) inherited: Inheritance,
    pub(super) unverified_file: Option<UnverifiedFile>,
}

/// The synchronization state and statistics of a replicated namespace on this peer.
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
    /// Only the winning peer counts a conflict. Merged values have no conflicts. In a
    /// [causal](crate::replicated::ReplicatedBuilder::causal) namespace, every replica instead counts each time
    /// that a key gains a concurrent sibling.
    pub conflicts: u64,
    /// The number of writes that were ignored because they arrived after a newer write to the key.
    pub ignored: u64,
    /// The size of the [history](crate::replicated::ReplicatedBuilder::history) in bytes.
    pub history_bytes: usize,
    /// The number of calls to [`history`](crate::Replicated::history) that found a version, and to
    /// [`at`](crate::Replicated::at) that found a value. 0 if the history is disabled.
    pub history_hits: u64,
    /// The number of such calls that found none, or whose time the history no longer covers.
    pub history_misses: u64,
    /// The number of versions that the history discarded to stay within its limits.
    pub history_evictions: u64,
}

/// The state of one replica that its handles share with the event loop.
#[derive(Debug)]
pub(super) struct ReplicaShared {
    pub(super) name: Namespace,
    /// The names of the codec and merge function, which must match on all replicas.
    pub(super) schema: String,
    /// The regions that may hold the values, or `None` for all. Also part of `schema`.
    pub(super) residency: Option<Residency>,
    /// The size limit in bytes, which counts keys, values and the overhead per entry. Local writes
    /// that would exceed it are rejected.
    pub(super) limit: usize,
    /// The room that the last write which did not fit needed, or zero once that much was free.
    /// Relaxed: it publishes no other data.
    pub(super) lacked_bytes: AtomicUsize,
    pub(super) storage: Storage,
    pub(super) sync_state: watch::Sender<SyncState>,
    /// The last value of the [provisional](super::lifecycle::Provisional) counter, or zero. Relaxed:
    /// an extension reads it after taking the changes from its inbox.
    pub(super) provisional_version: AtomicU64,
    /// The number of other live replicas.
    pub(super) replica_count: AtomicU64,
    /// Whether another replica may have values that this one missed, until anti-entropy has run.
    /// Relaxed: a reader outside the event loop first exchanges a message with it.
    pub(super) is_recovering: AtomicBool,
    /// Whether the cache of decoded values has been used, and therefore needs invalidations.
    /// Relaxed: a reader sets it before it locks storage, and the event loop reads it after.
    pub(super) has_readers: AtomicBool,
    /// See [`ReplicatedState::conflicts`].
    pub(super) conflicts: AtomicU64,
    /// See [`ReplicatedState::ignored`].
    pub(super) ignored: AtomicU64,
    /// The region that this peer's causal writes name.
    pub(super) region: Option<String>,
    /// The shares that this peer's merged writes build on.
    pub(super) own_shares: Mutex<OwnShares>,
    /// Whether values consist of shares that are merged and expire together.
    pub(super) is_merged: bool,
    pub(super) additions: Mutex<Additions>,
    /// The differences from other replicas' schemas.
    pub(super) findings: Mutex<Vec<Finding>>,
    /// Whether this peer must send no values to other regions, because another replica limits them
    /// to other regions than this one does. Relaxed: it publishes no other data.
    pub(super) is_sealed: AtomicBool,
    /// Whether a gateway on this peer exchanges the values with another region. Relaxed: the event
    /// loop polls it.
    pub(super) is_linked: AtomicBool,
    /// The regions whose replicas had another schema at the last comparison.
    #[cfg_attr(
        not(feature = "regions"),
        expect(dead_code, reason = "only gateways compare regions")
    )]
    pub(super) incompatible_regions: Mutex<BTreeSet<String>>,
    /// What the last comparison with each linked region found.
    pub(super) doubtful_by_region: Mutex<BTreeMap<String, Doubtful>>,
    /// Whether values of the restored snapshot were dropped as doubtful, so that the next save must
    /// keep the file. Relaxed: a save first exchanges a message with the event loop.
    pub(super) needs_backup: AtomicBool,
    /// A random origin for the writes of a standalone mesh, which has no stream.
    pub(super) standalone_origin: Origin,
    /// The version of the last write in a standalone mesh, which is also its sequence number.
    pub(super) standalone_version: Mutex<u64>,
    /// The file of the last snapshot, if that was saved, and the number of its
    /// [state](super::storage::Changed). Locked while one is written.
    pub(super) snapshot_file: Mutex<Option<(SavedFile, u64)>>,
    pub(super) restored: Mutex<Restored>,
    /// Whether `sync_state` is a refusal, which spares readers its lock. Relaxed: they take that lock
    /// if it is set.
    pub(super) is_refused: AtomicBool,
    /// The number of anti-entropy rounds with other regions that are in progress. Relaxed: the
    /// event loop polls it.
    pub(super) region_rounds: AtomicU64,
    /// Causal states from anti-entropy with other regions, until the event loop merges them.
    pub(super) imported_states: Mutex<Vec<CausalState>>,
    pub(super) remote_writers: RemoteWriters,
    /// Pending requests for the causal state, which the event loop owns.
    pub(super) state_requests: Mutex<Vec<oneshot::Sender<CausalState>>>,
}

impl ReplicaShared {
    /// Returns whether the latest write that needed room was refused, and there is still none.
    fn is_full(&self) -> bool {
        let lacked = self.lacked_bytes.load(Relaxed);
        let is_full = lacked > 0 && self.storage.bytes() + lacked > self.limit;
        if !is_full {
            // A failure means that another write was refused just now.
            let _ = self.lacked_bytes.compare_exchange(lacked, 0, Relaxed, Relaxed);
        }
        is_full
    }

    pub(super) fn is_synced(&self) -> bool {
        matches!(*self.sync_state.borrow(), SyncState::Synced(_))
    }

    /// Returns why this replica has stopped serving for good, if it has.
    pub(super) fn refusal(&self) -> Option<String> {
        if self.is_refused.load(Relaxed)
            && let SyncState::Failed(Failure::Refused(reason)) = &*self.sync_state.borrow()
        {
            return Some(reason.to_string());
        }
        None
    }

    fn link_to(&self, regions: &[String]) {
        let has_values =
            |region: &String| self.residency.as_ref().is_none_or(|it| it.contains(region));
        self.is_linked.fetch_or(regions.iter().any(has_values), Relaxed);
    }

    /// Shows the replica's phase to its handles. Nothing else changes `sync_state` or `is_refused`.
    pub(super) fn publish(&self, state: &SyncState) {
        self.sync_state.send_if_modified(|current| {
            self.is_refused.store(state.is_refused(), Relaxed);
            std::mem::replace(current, state.clone()) != *state
        });
    }

    pub(super) fn additions(&self) -> MutexGuard<'_, Additions> {
        self.additions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether this peer may send values to `region`.
    #[cfg(feature = "regions")]
    pub(super) fn may_export_to(&self, region: &str) -> bool {
        !self.is_sealed.load(Relaxed)
            && self.residency.as_ref().is_none_or(|it| it.contains(region))
    }

    pub(super) fn own_shares(&self) -> OwnShares {
        self.own_shares.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn state(&self) -> ReplicatedState {
        let [history_hits, history_misses, history_evictions] =
            self.storage.history().map_or([0; 3], History::counts);
        ReplicatedState {
            is_whole: self.is_synced(),
            entries: self.storage.len(),
            bytes: self.storage.bytes(),
            limit: self.limit,
            holders: self.replica_count.load(Relaxed),
            conflicts: self.storage.conflicts().unwrap_or_else(|| self.conflicts.load(Relaxed)),
            ignored: self.ignored.load(Relaxed),
            history_bytes: self.storage.history().map_or(0, History::bytes),
            history_hits,
            history_misses,
            history_evictions,
        }
    }
}

/// Keeps a replica open. All handles share one guard, and dropping it closes the replica.
#[derive(Debug)]
pub(super) struct ReplicaGuard {
    pub(super) shared: Arc<ReplicaShared>,
    table: Arc<ReplicaTable>,
}

impl ReplicaGuard {
    pub(super) fn registry(&self) -> &Registry {
        &self.table.registry
    }

    /// Fails if this peer or this replica refuses service.
    pub(super) fn check_admitted(&self) -> Result<(), ReplicatedError> {
        if let Some(reason) = self.shared.refusal() {
            return Err(ReplicatedError::Unavailable(reason));
        }
        match &*self.registry().reports.refusal.load() {
            Some(reason) => Err(ReplicatedError::Unavailable(reason.to_string())),
            None => Ok(()),
        }
    }

    /// Waits while a provisional replica copies the values of others.
    pub(super) async fn wait_writable(&self) -> Result<(), ReplicatedError> {
        self.check_admitted()?;
        if !matches!(*self.shared.sync_state.borrow(), SyncState::Synced(Hold::Wait | Hold::Refuse))
        {
            return Ok(());
        }
        let mut state = self.shared.sync_state.subscribe();
        // Boxed, because every write's future would otherwise be larger.
        let wait = Box::pin(woken(state.wait_for(|state| *state != SyncState::Synced(Hold::Wait))));
        if wait.await.is_ok_and(|state| *state == SyncState::Synced(Hold::Refuse)) {
            let reason = "it started alone, and is still copying the values of the other replicas; \
                          try again later";
            return Err(ReplicatedError::Unavailable(reason.to_owned()));
        }
        self.check_admitted()
    }

    /// Makes the event loop revisit all open replicas on its next iteration.
    pub(super) fn touch(&self) {
        self.table.touch();
    }
}

impl Drop for ReplicaGuard {
    fn drop(&mut self) {
        let mut state = self.table.lock();
        // The namespace may already have been reopened with a new guard.
        if state.replicas.get(&self.shared.name).is_some_and(|guard| guard.strong_count() == 0) {
            state.replicas.remove(&self.shared.name);
        }
        drop(state);
        self.table.change_count.fetch_add(1, AcqRel);
    }
}

/// The open replicas by namespace, and whether the event loop has stopped.
#[derive(Debug, Default)]
struct TableState {
    replicas: BTreeMap<Namespace, Weak<ReplicaGuard>>,
    /// The regions to which a gateway on this peer carries each namespace.
    links: BTreeMap<String, Vec<String>>,
    is_stopped: bool,
}

/// Returns the causal state to save with a replica.
pub(super) type StateOf<'a> =
    dyn FnMut(&ReplicaShared) -> Result<CausalState, ReplicatedError> + 'a;

/// The checkpoints that one call waits for. The `snapshot` module takes them.
pub(super) trait CheckpointRequest: std::fmt::Debug + Send + Sync {
    fn is_cancelled(&self) -> bool;

    fn replicas(&self) -> Box<dyn Iterator<Item = &Arc<ReplicaShared>> + '_>;

    /// Takes the checkpoints. No write may run at the same time.
    fn answer(self: Box<Self>, state_of: &mut StateOf<'_>);
}

/// The requests on their way to the event loop: one for each waiting call.
#[derive(Debug, Default)]
pub(super) struct CheckpointRequests {
    pub(super) waiting: Vec<Box<dyn CheckpointRequest>>,
    /// Once the event loop has ended, the causal state of each replica that may be saved.
    pub(super) final_states: Option<BTreeMap<Namespace, (Weak<ReplicaShared>, CausalState)>>,
}

/// The table of a mesh's open replicas.
#[derive(Debug)]
pub(crate) struct ReplicaTable {
    registry: Arc<Registry>,
    state: Mutex<TableState>,
    /// Incremented when a replica is opened, closed or touched, so that the event loop can detect
    /// changes without locking.
    change_count: AtomicU64,
    pub(super) budget: Arc<Budget>,
    checkpoints: Mutex<CheckpointRequests>,
}

impl ReplicaTable {
    pub(crate) fn new(registry: Arc<Registry>) -> Arc<Self> {
        let (state, change_count, budget, checkpoints) = Default::default();
        Arc::new(Self { registry, state, change_count, budget, checkpoints })
    }

    /// Returns the registry that holds these namespaces' caches of decoded values.
    pub(crate) const fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    fn lock(&self) -> MutexGuard<'_, TableState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the open replica of a namespace, or opens the one that `create` returns.
    pub(super) fn open(
        self: &Arc<Self>,
        name: &Namespace,
        create: impl FnOnce() -> ReplicaShared,
    ) -> Arc<ReplicaGuard> {
        let mut state = self.lock();
        if let Some(guard) = state.replicas.get(name).and_then(Weak::upgrade) {
            return guard;
        }
        let guard = Arc::new(ReplicaGuard { shared: Arc::new(create()), table: Arc::clone(self) });
        if state.is_stopped {
            guard.shared.publish(&SyncState::Stopped);
        }
        state.links.get(name.as_str()).into_iter().for_each(|to| guard.shared.link_to(to));
        state.replicas.insert(name.clone(), Arc::downgrade(&guard));
        drop(state);
        self.change_count.fetch_add(1, AcqRel);
        guard
    }

    /// Records that a gateway on this peer carries `names` to `regions`.
    #[cfg(feature = "regions")]
    pub(crate) fn link(&self, names: &BTreeSet<String>, regions: &[String]) {
        self.lock().links.extend(names.iter().map(|name| (name.clone(), regions.to_vec())));
        let linked = self.all().into_iter().filter(|shared| names.contains(shared.name.as_str()));
        linked.for_each(|shared| shared.link_to(regions));
    }

    /// Returns the replica of a namespace, if it is open.
    pub(super) fn get(&self, name: &str) -> Option<Arc<ReplicaGuard>> {
        self.lock().replicas.get(name).and_then(Weak::upgrade)
    }

    /// Marks all current and future replicas as stopped, and fails pending requests for their
    /// causal state. Called when the event loop ends.
    pub(super) fn stop(&self) {
        self.lock().is_stopped = true;
        for shared in self.all() {
            shared.publish(&SyncState::Stopped);
            shared.state_requests.lock().unwrap_or_else(PoisonError::into_inner).clear();
        }
    }

    pub(super) fn checkpoints(&self) -> MutexGuard<'_, CheckpointRequests> {
        self.checkpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn touch(&self) {
        self.change_count.fetch_add(1, AcqRel);
    }

    pub(super) fn change_count(&self) -> u64 {
        self.change_count.load(Acquire)
    }

    /// Returns whether a synchronized replica of one of `names` may have missed values.
    pub(super) fn any_recovering(&self, names: &BTreeSet<&str>) -> bool {
        let is_recovering =
            |shared: &ReplicaShared| shared.is_synced() && shared.is_recovering.load(Relaxed);
        self.all()
            .iter()
            .any(|shared| names.contains(shared.name.as_str()) && is_recovering(shared))
    }

    /// Returns why the open replicas do not serve, and how they differ from those of other peers.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let findings = |shared: Arc<ReplicaShared>| {
            let mut all = shared.findings.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let regions = shared.doubtful_by_region.lock().unwrap_or_else(PoisonError::into_inner);
            for (region, found) in regions.iter() {
                let other = format!("the gateway of region {region}");
                all.extend(found.finding(shared.name.as_str(), &other));
            }
            let (name, limit) = (&shared.name, shared.limit);
            all.extend(shared.refusal().map(|reason| {
                let text = format!("namespace {name} is unavailable: {reason}");
                Finding::from_warning(code::REPLICA_UNAVAILABLE, Severity::Critical, &text)
            }));
            all.extend(shared.is_full().then(|| {
                let message =
                    format!("namespace {name} is full at {limit} bytes, and refuses writes");
                let remedy =
                    "delete values, or raise the limit (--replicated-limit) on every replica";
                Finding::new(code::REPLICA_FULL, Severity::Critical, message, remedy)
            }));
            all.extend(shared.storage.pruned_clocks.has_seen_full_clock().then(|| {
                let message = format!(
                    "namespace {name} prunes vector clocks at {CLOCK_ENTRIES_MAX} writers, \
                     so a replaced write can return as a sibling after replicas are lost"
                );
                let remedy = "write each key from fewer processes";
                Finding::new(code::REPLICA_WRITERS, Severity::Info, message, remedy)
            }));
            all
        };
        let all = self.all();
        let refusal = match self.registry.reports.refusal.load().as_deref() {
            Some(Unadmitted::ShutOut(finding)) if !all.is_empty() => Some(finding.clone()),
            _ => None,
        };
        all.into_iter().flat_map(findings).chain(refusal).collect()
    }

    /// Describes the replicas that refuse calls until they have copied the values of the others.
    pub(crate) fn copying(&self) -> Option<Finding> {
        let is_copying = |shared: &Arc<ReplicaShared>| {
            matches!(
                *shared.sync_state.borrow(),
                SyncState::Syncing | SyncState::Synced(Hold::Refuse)
            )
        };
        let mut copying = self.all().into_iter().filter(is_copying);
        let first = copying.next().filter(|_| self.registry.reports.refusal.load().is_none())?;
        let others = match copying.count() {
            0 => String::new(),
            count => format!(", like {count} more"),
        };
        Some(Finding::new(
            code::REPLICA_COPYING,
            Severity::Warning,
            format!("namespace {} refuses calls until it is synchronised{others}", first.name),
            "wait for the copy, and if its size does not grow, run `weft doctor`",
        ))
    }

    /// Returns the name and state of each open replica.
    pub(crate) fn states(&self) -> Vec<(String, ReplicatedState)> {
        self.all().iter().map(|shared| (shared.name.to_string(), shared.state())).collect()
    }

    pub(super) fn all(&self) -> Vec<Arc<ReplicaShared>> {
        // Release the lock before dropping the guards. If the last handle is dropped concurrently,
        // the guard's destructor runs here and takes the lock.
        let guards: Vec<_> = self.lock().replicas.values().filter_map(Weak::upgrade).collect();
        guards.iter().map(|guard| Arc::clone(&guard.shared)).collect()
    }
}
