//! Configuration and opening of a replicated namespace.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::{oneshot, watch};
use weft_cache::sync::woken;
use weft_proto::id::{Boot, Origin, PeerId};

use super::crdt::OwnShares;
use super::error::ReplicatedError;
use super::handle::{Inner, Replicated};
use super::history::History;
use super::lifecycle::{Hold, SyncState};
use super::maps::ReplicatedMaps;
use super::merge::Merge;
use super::namespace::{ReplicaShared, ReplicaTable, Restored};
use super::remote_writers::RemoteWriters;
use super::residency::Residency;
use super::resolvers::Sibling;
use super::snapshot::restore;
use super::storage::Storage;
use super::write::LocalReplica;
use crate::bugs::{Bug, Bugs};
use crate::cache::{CacheBuilder, Reopened, ReplicaConfig};
use crate::publish::Publisher;
use crate::snapshot::Owner;
use crate::types::Codec;

/// The default for [`ReplicatedBuilder::limit_bytes`].
const LIMIT_BYTES_DEFAULT: usize = 256 << 20;
/// The default for [`ReplicatedBuilder::ready_values`].
const DECODED_VALUES_DEFAULT: usize = 16_384;
/// The length limit for the name of a codec or merge function.
const NAME_BYTES_MAX: usize = 32;

/// Configures and opens a replicated namespace.
///
/// Created by [`Mesh::replicated`](crate::Mesh::replicated). Concurrent writes resolve by
/// last-writer-wins unless you choose [`causal`](Self::causal), [`join`](Self::join),
/// [`fold`](Self::fold) or [`open_maps`](Self::open_maps).
#[must_use = "the namespace is not opened until you call `open`"]
pub struct ReplicatedBuilder<V> {
    name: String,
    codec: Arc<dyn Codec<V>>,
    merge: Merge<V>,
    limit: Option<usize>,
    ready_values: Option<usize>,
    history: Option<(usize, usize)>,
    restore_path: Option<PathBuf>,
    regions: Option<Vec<String>>,
    region: Option<String>,
    pub(crate) bugs: Bugs,
    table: Arc<ReplicaTable>,
    publisher: Publisher,
}

impl<V: Clone + Send + Sync + 'static> ReplicatedBuilder<V> {
    pub(crate) fn new(
        name: &str,
        codec: Arc<dyn Codec<V>>,
        table: Arc<ReplicaTable>,
        publisher: Publisher,
    ) -> Self {
        Self {
            name: name.to_owned(),
            codec,
            merge: Merge::LastWriterWins,
            limit: None,
            ready_values: None,
            history: None,
            restore_path: None,
            regions: None,
            region: None,
            bugs: Bugs::default(),
            table,
            publisher,
        }
    }

    /// Sets the region that causal writes name. An empty one means none.
    pub(crate) fn written_in(mut self, region: &str) -> Self {
        self.region = (!region.is_empty()).then(|| region.to_owned());
        self
    }

    /// Merges values with `join`, such as a maximum or a set union, making each a state-based CRDT.
    ///
    /// [`Replicated::set`] joins its argument with the current value, and concurrent writes are
    /// joined with each other. The function must be commutative, associative and idempotent; test
    /// it with [`check_join`](crate::check_join). All replicas must use the same function and the
    /// same `name` (1 to 32 bytes). Only the name can be checked.
    ///
    /// The function runs on the threads that read and write values. If it panics, the read or write
    /// fails with [`ReplicatedError::Merge`].
    #[doc(alias("merge", "crdt"))]
    pub fn join(
        mut self,
        name: &'static str,
        join: impl Fn(V, V) -> V + Send + Sync + 'static,
    ) -> Self {
        self.merge = Merge::Join(name, Arc::new(join));
        self
    }

    /// Accumulates values with `fold(old, new)`, for counters, sums and lists.
    ///
    /// Each [`Replicated::set`] counts exactly once, in whatever order writes arrive. Each process
    /// folds its own writes, in order, into a partial result. Readers fold the partial results in
    /// an order that is the same on every replica. All replicas must use the same function and the
    /// same `name` (1 to 32 bytes). Only the name can be checked.
    ///
    /// Each partial result takes 140 bytes in addition to its key and value. A peer that restarts
    /// under the same name continues its previous partial result.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let visits = mesh.replicated("visits", weft::Raw).fold("sum", |old: u64, new| old + new).open().await?;
    /// visits.set("home", &10).await?;
    /// visits.set("home", &5).await?; // on any peer
    /// assert_eq!(visits.get("home")?, Some(15));
    /// visits.reset("home", &0).await?;
    /// assert_eq!(visits.get("home")?, Some(0));
    /// # Ok(()) }
    /// ```
    #[doc(alias("counter", "crdt"))]
    pub fn fold(
        mut self,
        name: &'static str,
        fold: impl Fn(V, V) -> V + Send + Sync + 'static,
    ) -> Self {
        self.merge = Merge::Fold(name, Arc::new(fold));
        self
    }

    /// Gives each write a [vector clock](crate::VectorClock), and keeps concurrent writes to a key
    /// as *siblings* until a later write replaces them.
    ///
    /// [`Replicated::get`] returns the newest sibling, unless you set a [resolver](Self::resolve).
    /// [`Replicated::siblings`] returns all of them. All replicas must open the namespace as causal.
    /// Overrides [`join`](Self::join) and [`fold`](Self::fold).
    ///
    /// A sibling takes 131 bytes in addition to its key, value and region name, and 16 bytes for
    /// each other process that has written the key, up to 31.
    ///
    /// If one clock happens before another, the later writer had seen the earlier write, or the
    /// same process made both. Ordered writes can look concurrent, which adds a sibling and loses
    /// nothing. This happens if the key was deleted or expired between them, if the clock was
    /// pruned to its newest 32 entries, or if `after` names a write that has not reached a peer
    /// whose wall clock is more than a day behind. Counters are timestamps, so they do not count
    /// writes.
    ///
    /// A replaced write does not return, unless its replacement is lost with its writer before
    /// another replica has it, or with all replicas that have it. Even then, the clocks of later
    /// writes remove it. If those were pruned, it takes a replica that has stayed open since: each
    /// remembers the latest 16,384 pruned entries or more, in about 2 MiB.
    ///
    /// Siblings and clocks are the same in every region, and snapshots preserve them. Every replica
    /// counts a conflict in `state().conflicts` when a key gains a sibling.
    #[doc(alias("vector_clock", "multi_value_register"))]
    pub fn causal(mut self) -> Self {
        if !self.merge.is_causal() {
            self.merge = Merge::Causal(None);
        }
        self
    }

    /// Makes the namespace [causal](Self::causal), and resolves concurrent values with `resolve`.
    ///
    /// The function receives two or more siblings, oldest first, in the same order on every
    /// replica. It must be deterministic. Its result is not stored, so the siblings remain until the
    /// next write. All replicas must use the same function and the same `name` (1 to 32 bytes). Only
    /// the name can be checked, and an agent can be a replica only if it has no spaces or commas.
    /// [`resolvers`](crate::resolvers) has ready-made functions.
    ///
    /// The function runs on the reading thread, with no lock held. If it panics, the read fails with
    /// [`ReplicatedError::Merge`]; [`Replicated::siblings`] and [`Replicated::set`] still work.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let concatenate = |all: Vec<weft::Sibling<String>>| all.into_iter().map(|s| s.value).collect();
    /// let notes = mesh.replicated("notes", weft::Raw).resolve("concat", concatenate).open().await?;
    ///
    /// // Two clients found no value, so neither write replaces the other.
    /// let nothing = weft::VectorClock::new();
    /// notes.set("ann", &"tea;".to_owned()).after(&nothing).await?;
    /// notes.set("ann", &"cake;".to_owned()).after(&nothing).await?;
    /// assert_eq!(notes.get("ann")?.as_deref(), Some("tea;cake;"));
    /// # Ok(()) }
    /// ```
    pub fn resolve(
        mut self,
        name: &str,
        resolve: impl Fn(Vec<Sibling<V>>) -> V + Send + Sync + 'static,
    ) -> Self {
        self.merge = Merge::Causal(Some((name.to_owned(), Arc::new(resolve))));
        self
    }

    /// Sets the size limit of the namespace in bytes. Defaults to 256 MiB.
    ///
    /// The size counts keys, values and 120 bytes per entry. Writes beyond the limit fail with
    /// [`ReplicatedError::Full`]; nothing is evicted. Deletions, and writes that are no larger than
    /// what they replace, still succeed. Expired values do not count. Each peer checks only its own
    /// writes, so concurrent writes on several peers can together exceed the limit.
    ///
    /// Use the same limit on all peers: opening fails with [`ReplicatedError::Limit`] if all other
    /// replicas have a higher one. To raise the limit, reopen the namespace on one peer at a time.
    /// Until you finish, replicas with the lower limit report `settings_mismatch`, and store the
    /// others' writes even beyond their limit.
    pub const fn limit_bytes(mut self, limit: usize) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Sets the number of decoded values that are cached for readers. Defaults to 16,384.
    ///
    /// Values are stored encoded, so reading one that is not in this cache decodes it first.
    pub const fn ready_values(mut self, values: usize) -> Self {
        self.ready_values = Some(values);
        self
    }

    /// Keeps up to `versions` versions of each key on this peer. Disabled by default.
    ///
    /// `bytes` limits the history of all keys together, counting 150 bytes of overhead per version.
    /// The oldest versions are discarded first. Read the history with [`Replicated::history`] and
    /// [`Replicated::at`]. Only last-writer-wins namespaces keep a history.
    pub const fn history(mut self, versions: usize, bytes: usize) -> Self {
        self.history = Some((versions, bytes));
        self
    }

    /// Replicates the values only to the named regions. By default, a namespace that gateways
    /// carry is replicated to all.
    ///
    /// No key or value is sent to another region, not even in transit, so the named regions must be
    /// linked directly or through each other. All replicas, including the gateways of those regions,
    /// must use the same names, in any order. A snapshot can be restored only with the same names.
    ///
    /// Opening fails with [`ReplicatedError::NoRegions`], [`ReplicatedError::TooManyRegions`] or
    /// [`ReplicatedError::InvalidRegion`] unless there are 1 to 32 valid names. Except in a
    /// standalone mesh, it fails with [`ReplicatedError::RegionsNotSeparate`] or
    /// [`ReplicatedError::OutsideRegions`] unless this peer's mesh is one of those regions.
    ///
    /// Opening fails with `Terms` if another replica of the region has a different list. If both
    /// opened during a partition, neither stores the other's values, and one that has met the other
    /// list is unhealthy and exports no values until it restarts. Gateways discard values that have
    /// another list or come from a region that is not named.
    ///
    /// The list covers the whole namespace, because anti-entropy would treat a missing key as
    /// deleted.
    #[doc(alias = "residency")]
    pub fn regions(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.regions = Some(names.into_iter().map(Into::into).collect());
        self
    }

    /// Loads a [snapshot](Replicated::snapshot) from `path` when opening, if the file exists.
    ///
    /// Newer writes and deletions on other replicas take precedence over the snapshot, so after all
    /// replicas have stopped, each can restore its own file. Opening fails, and nothing changes, if
    /// the file is corrupt or belongs to another cluster, region, namespace, codec or merge
    /// function.
    ///
    /// Files of format version 2 record no namespace. Their values are restored, but they cannot
    /// delete values on other replicas. Opening fails if such a file would add values to a replica
    /// with which it has none in common.
    pub fn restore(mut self, path: impl Into<PathBuf>) -> Self {
        self.restore_path = Some(path.into());
        self
    }

    /// Opens the namespace and waits until this peer has copied the values of the other replicas.
    ///
    /// The first peer to open a namespace waits a few seconds to establish that there are no other
    /// replicas. A peer that has [not joined its mesh](crate::Mesh::replica_refusal) logs the reason
    /// and waits until it has. If the namespace is already open in this mesh, the new handle shares it. Settings
    /// that this builder leaves unset are then inherited, and those that it sets must match.
    ///
    /// The first replica waits two seconds if it has met other peers, and ten if it looks for them
    /// and has met none. Without seeds, multicast or a broker, it waits until one second after its
    /// start. A standalone mesh does not wait.
    ///
    /// A replica that opened alone stops serving when it meets two that agree on another codec
    /// name. If it meets only one, both keep running and report `schema_mismatch`.
    ///
    /// # Errors
    ///
    /// The namespace is not opened after any of these errors:
    ///
    /// - [`ReplicatedError::Namespace`] if the name is invalid, a cache uses it, or it is already
    ///   open in this mesh with different settings.
    /// - [`ReplicatedError::NameLength`] if the codec or merge name is empty or too long.
    /// - [`ReplicatedError::Terms`] if the other replicas use a different codec or merge function.
    /// - [`ReplicatedError::Limit`] if all other replicas have a higher size limit.
    /// - [`ReplicatedError::Snapshot`] if the snapshot cannot be restored.
    /// - [`ReplicatedError::Unavailable`] if the snapshot may belong to another namespace.
    /// - [`ReplicatedError::Over`] if the mesh has shut down.
    pub async fn open(self) -> Result<Replicated<V>, ReplicatedError> {
        self.open_and_sync().await.map(Replicated::new)
    }

    /// Opens the namespace as a collection of maps or sets, in which each key has fields.
    ///
    /// Waits like [`open`](Self::open). Overrides [`causal`](Self::causal), [`join`](Self::join) and
    /// [`fold`](Self::fold).
    ///
    /// # Errors
    ///
    /// Same as [`open`](Self::open).
    pub async fn open_maps(mut self) -> Result<ReplicatedMaps<V>, ReplicatedError> {
        self.merge = Merge::Fields;
        self.open_and_sync().await.map(ReplicatedMaps::new)
    }

    async fn open_and_sync(self) -> Result<Arc<Inner<V>>, ReplicatedError> {
        let inner = if let Some(path) = self.restore_path.clone() {
            // Gigabytes may take seconds to read.
            let (sender, receiver) = oneshot::channel();
            let runtime = self.table.registry().runtime.clone();
            let started =
                runtime.run_blocking("weft-restore", move || drop(sender.send(self.open_inner())));
            started.map_err(|error| ReplicatedError::Snapshot { path, error })?;
            woken(receiver).await.map_err(|_| ReplicatedError::Over)??
        } else {
            self.open_inner()?
        };
        let mut sync_state = inner.replica.shared().sync_state.subscribe();
        let state =
            woken(sync_state.wait_for(|sync_state| *sync_state != SyncState::Syncing)).await;
        let state = state.map_or(SyncState::Stopped, |sync_state| sync_state.clone());
        inner.check_sync_state(&state)?;
        Ok(inner)
    }

    /// Like [`open`](Self::open), but does not wait for synchronization.
    #[cfg(feature = "sim")]
    pub(crate) fn open_unsynced(self) -> Result<Replicated<V>, ReplicatedError> {
        self.open_inner().map(Replicated::new)
    }

    /// Like [`open_maps`](Self::open_maps), but does not wait for synchronization.
    #[cfg(feature = "planted")]
    pub(crate) fn open_maps_unsynced(mut self) -> Result<ReplicatedMaps<V>, ReplicatedError> {
        self.merge = Merge::Fields;
        self.open_inner().map(ReplicatedMaps::new)
    }

    /// Returns the schema: the names of the codec and merge function, which replicas compare.
    fn schema(&self) -> Result<String, ReplicatedError> {
        let (codec, (kind, merge)) = (self.codec.name(), self.merge.schema());
        let max = NAME_BYTES_MAX;
        for name in [codec].into_iter().chain(merge) {
            if !(1..=max).contains(&name.len()) {
                return Err(ReplicatedError::NameLength { len: name.len(), max });
            }
        }
        Ok([codec, kind, merge.unwrap_or_default()].concat())
    }

    fn open_inner(self) -> Result<Arc<Inner<V>>, ReplicatedError> {
        let mut schema = self.schema()?;
        let residency = self.regions.clone().map(Residency::new).transpose()?;
        if let Some(residency) = &residency {
            if self.publisher.has_queue() && !Bug::OpensAnywhere.is(self.bugs) {
                residency.admit(self.table.registry().mailbox().region())?;
            }
            schema = residency.extend_schema(&schema, self.publisher.hasher());
        }
        let Self { name, codec, merge, limit, ready_values, history, .. } = self;
        let Self { restore_path, region, table, publisher, .. } = self;
        let registry = Arc::clone(table.registry());
        let config = ReplicaConfig { history, restore: restore_path.clone() };
        let history = history.filter(|_| matches!(merge, Merge::LastWriterWins));
        let history = history.map(|(versions, bytes)| History::new(versions.max(1), bytes));
        let builder = CacheBuilder::new(&name, Arc::clone(&registry), publisher.clone());
        let decoded = builder
            .default_capacity(DECODED_VALUES_DEFAULT)
            .replica(ready_values, config)
            .build()?;
        let is_standalone = !publisher.has_queue();
        let random = || table.registry().runtime.random();
        let mut storage = if merge.is_causal() { Storage::causal() } else { Storage::new(history) };
        storage.budget = Arc::clone(&table.budget);
        let mut restored = Restored::default();
        if let Some(path) = restore_path {
            let owner = Owner::new(&name, registry.mailbox().region());
            restored = restore(&path, (publisher.hasher(), &owner), (&storage, &schema), &registry)
                .map_err(|error| ReplicatedError::Snapshot { path, error })?;
        }
        let sync_state =
            if is_standalone { SyncState::Synced(Hold::None) } else { SyncState::Syncing };
        let create = || ReplicaShared {
            name: decoded.name().clone(),
            schema: schema.clone(),
            residency,
            limit: limit.unwrap_or(LIMIT_BYTES_DEFAULT),
            storage,
            sync_state: watch::Sender::new(sync_state),
            provisional_version: 0.into(),
            replica_count: 0.into(),
            is_recovering: false.into(),
            has_readers: (!decoded.is_empty()).into(),
            conflicts: 0.into(),
            ignored: 0.into(),
            region,
            own_shares: OwnShares { writer: random(), ..OwnShares::default() }.into(),
            is_merged: matches!(merge, Merge::Join(..) | Merge::Fold(..) | Merge::Fields),
            additions: Mutex::default(),
            findings: Mutex::default(),
            is_sealed: false.into(),
            lacked_bytes: 0.into(),
            is_linked: false.into(),
            incompatible_regions: Mutex::default(),
            doubtful_by_region: Mutex::default(),
            needs_backup: false.into(),
            // Random, because other replicas may later restore a snapshot of these writes.
            standalone_origin: Origin { peer: PeerId(random()), boot: Boot(random()) },
            standalone_version: restored.state.highest_version.into(),
            restored: restored.into(),
            is_refused: false.into(),
            region_rounds: 0.into(),
            imported_states: Mutex::default(),
            remote_writers: RemoteWriters::default(),
            state_requests: Mutex::default(),
            snapshot_file: Mutex::default(),
        };
        let guard = table.open(decoded.name(), create);
        if guard.shared.schema != schema {
            let (peer, theirs) = ("this process".to_owned(), guard.shared.schema.clone());
            return Err(ReplicatedError::Terms { peer, theirs, ours: schema });
        }
        Reopened(&name).check("limit_bytes", Some(guard.shared.limit), limit)?;
        publisher.wake();
        let replica = LocalReplica { guard, publisher, registry };
        let inner = Arc::new(Inner { decoded, codec, merge, replica });
        if matches!(inner.merge, Merge::Fold(..)) {
            let handle: Weak<Inner<V>> = Arc::downgrade(&inner);
            inner.replica.shared().additions().add_handle(handle);
        }
        Ok(inner)
    }
}

impl<V> fmt::Debug for ReplicatedBuilder<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedBuilder").field("name", &self.name).finish_non_exhaustive()
    }
}
