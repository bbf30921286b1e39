//! The agent's replicated namespaces: opening them, scheduling snapshots and reporting readiness.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use axum::http::StatusCode;
use tokio::sync::{Mutex, Notify, Semaphore, SemaphorePermit};
use tracing::{error, info};
use weft::{Codec, CodecError, Finding, Mesh, Raw, Replicated, Severity};

use super::snapshots::{SAVE_INTERVAL, SnapshotFile};
use crate::http::error::ApiError;
use crate::http::types::{Gate, SnapshotStatus};

/// The limit on writes in flight. It is never reached, because there are fewer connections.
const WRITES_MAX: u32 = 65_536;

/// A namespace to replicate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamespaceSpec {
    pub(crate) name: String,
    /// The codec name that the other replicas use. The agent never interprets values.
    pub(crate) codec: String,
    pub(crate) conflicts: Conflicts,
    /// The only regions that receive the values. Empty for all regions.
    pub(crate) regions: BTreeSet<String>,
}

/// The treatment of concurrent writes to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Conflicts {
    /// The later write replaces the earlier one.
    Overwrite,
    /// Both are kept as siblings, and a read returns the later one.
    Siblings,
    /// Both are kept as siblings, and only applications have the resolver of this name.
    Resolver(String),
}

impl NamespaceSpec {
    /// Describes a namespace whose replicas use [`Raw`].
    pub(crate) fn raw(name: &str) -> Self {
        let codec = Codec::<Vec<u8>>::name(&Raw).to_owned();
        Self {
            name: name.to_owned(),
            codec,
            conflicts: Conflicts::Overwrite,
            regions: BTreeSet::new(),
        }
    }
}

/// A codec of the given name that leaves bytes unchanged.
struct PassThrough(String);

impl Codec<Vec<u8>> for PassThrough {
    fn name(&self) -> &str {
        &self.0
    }

    fn encode(&self, value: &Vec<u8>) -> Result<Vec<u8>, CodecError> {
        Raw.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
        Raw.decode(bytes)
    }
}

/// The namespaces that the agent is configured to replicate. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Namespaces {
    mesh: Mesh,
    by_name: Arc<BTreeMap<String, Namespace>>,
    /// Notified whenever a replica has synchronised.
    synchronised: Arc<Notify>,
    /// A permit for each write in flight. Shutdown takes them all.
    writes: Arc<Semaphore>,
    /// Held while saving. The value is `true` once shutdown has taken over from periodic saves.
    saving: Arc<Mutex<bool>>,
}

#[derive(Debug)]
struct Namespace {
    /// Set once the replica has synchronised or failed to open.
    replica: OnceLock<Result<Replicated<Vec<u8>>, Finding>>,
    /// `None` without a snapshot directory.
    file: Option<SnapshotFile>,
    conflicts: Conflicts,
}

impl Namespace {
    /// Returns why the replica cannot be used, if it cannot.
    fn unavailable(&self, name: &str) -> Option<String> {
        match self.replica.get() {
            None => Some(format!("the replica of {name} is not synchronised yet")),
            Some(replica) => replica.as_ref().err().map(Finding::to_string),
        }
    }
}

impl Namespaces {
    /// Returns whether the agent is configured to replicate a namespace.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Opens the namespaces, of up to `limit` bytes each, in tasks of the current runtime.
    ///
    /// With a `dir`, they are restored from it and saved to it periodically.
    pub(crate) fn open(
        mesh: &Mesh,
        specs: &[NamespaceSpec],
        limit: usize,
        dir: Option<&Path>,
    ) -> Self {
        let namespace = |NamespaceSpec { name, conflicts, .. }: &NamespaceSpec| {
            let file = dir.map(|dir| SnapshotFile::new(dir, name));
            (
                name.clone(),
                Namespace { replica: OnceLock::new(), file, conflicts: conflicts.clone() },
            )
        };
        let namespaces = Self {
            mesh: mesh.clone(),
            by_name: Arc::new(specs.iter().map(namespace).collect()),
            synchronised: Arc::default(),
            writes: Arc::new(Semaphore::new(WRITES_MAX as usize)),
            saving: Arc::default(),
        };
        let distinct: BTreeMap<_, _> = specs.iter().map(|spec| (&spec.name, spec)).collect();
        for spec in distinct.into_values() {
            tokio::spawn(namespaces.clone().open_replica(spec.clone(), limit));
        }
        if dir.is_some() {
            tokio::spawn(namespaces.clone().save_periodically());
        }
        namespaces
    }

    async fn open_replica(self, spec: NamespaceSpec, limit: usize) {
        let NamespaceSpec { name, codec, conflicts, regions } = spec;
        let namespace = &self.by_name[&name];
        let mut builder = self.mesh.replicated(&name, PassThrough(codec)).limit_bytes(limit);
        builder = match conflicts {
            Conflicts::Overwrite => builder,
            Conflicts::Siblings => builder.causal(),
            // Replicas compare only the name. The routes never return this function's result.
            Conflicts::Resolver(name) => builder.resolve(&name, weft::resolvers::last_writer_wins),
        };
        if !regions.is_empty() {
            builder = builder.regions(regions);
        }
        if let Some(file) = &namespace.file {
            builder = builder.restore(file.path());
        }
        let replica = builder.open().await.map_err(|problem| {
            error!(namespace = name, %problem, "cannot open replicated namespace");
            let is_file = matches!(problem, weft::ReplicatedError::Snapshot { .. });
            let remedy = if is_file { "; restore the settings that wrote it, or replace the file or move it away" } else { "" };
            let text = format!("cannot open replicated namespace {name}: {problem}{remedy}; then restart this agent");
            let code = if is_file { "snapshot_unreadable" } else { "replica_unavailable" };
            Finding::from_warning(code, Severity::Critical, &text)
        });
        if let Ok(replica) = &replica {
            let (entries, holders) = (replica.len(), replica.state().holders);
            info!(namespace = name, entries, holders, "replica synchronised");
        }
        let _ = namespace.replica.set(replica);
        self.synchronised.notify_waiters();
    }

    fn files(&self) -> impl Iterator<Item = &SnapshotFile> {
        self.by_name.values().filter_map(|namespace| namespace.file.as_ref())
    }

    async fn save_periodically(self) {
        loop {
            tokio::time::sleep(SAVE_INTERVAL).await;
            let is_stopping = self.saving.lock().await;
            if *is_stopping {
                return;
            }
            self.prepare_snapshots().await;
            self.write_snapshots().await;
        }
    }

    /// Takes a snapshot of every synchronised replica. One that is still copying would replace a
    /// complete file with a partial one, and a file that was refused must stay as it is.
    async fn prepare_snapshots(&self) {
        for Namespace { replica, file, .. } in self.by_name.values() {
            if let (Some(Ok(replica)), Some(file)) = (replica.get(), file) {
                file.prepare(replica).await;
            }
        }
    }

    async fn write_snapshots(&self) {
        for file in self.files() {
            file.write().await;
        }
    }

    /// If there are snapshot files, refuses further writes and prepares [`save`](Self::save).
    pub(crate) async fn stop_writes(&self) {
        if self.files().next().is_some() {
            if let Ok(permits) = self.writes.acquire_many(WRITES_MAX).await {
                permits.forget();
            }
            self.prepare_snapshots().await;
        }
    }

    /// Saves the current values and ends periodic saves. This also works after leaving the mesh.
    pub(crate) async fn save(&self) {
        let mut is_stopping = self.saving.lock().await;
        *is_stopping = true;
        self.write_snapshots().await;
    }

    /// After the last [`save`](Self::save), leaves files that an earlier release can restore.
    pub(crate) async fn compact(&self) {
        for file in self.files() {
            file.compact().await;
        }
    }

    /// Returns the state of each snapshot file.
    pub(in crate::http) fn snapshots(&self) -> Vec<SnapshotStatus> {
        let status = |Namespace { replica, file, .. }: &Namespace| {
            let empty = matches!(replica.get(), Some(Ok(replica)) if replica.is_empty());
            Some(SnapshotStatus { empty, ..file.as_ref()?.status() })
        };
        self.by_name.values().filter_map(status).collect()
    }

    /// Returns a warning for each namespace whose saves fail or are overdue.
    pub(in crate::http) fn warnings(&self) -> impl Iterator<Item = String> {
        self.files().filter_map(SnapshotFile::warning)
    }

    /// Returns [`warnings`](Self::warnings) as findings, and the failures to open a namespace.
    pub(super) fn findings(&self) -> impl Iterator<Item = Finding> {
        let remedy = "check the free space and permissions of the snapshot directory";
        let failures = self.by_name.values().filter_map(|it| it.replica.get()?.as_ref().err());
        self.warnings()
            .map(move |text| Finding::new("snapshot_failing", Severity::Warning, text, remedy))
            .chain(failures.cloned())
    }

    /// Describes the namespaces whose snapshot files are not up to date, if there are any.
    pub(crate) fn unsaved(&self) -> Option<String> {
        let describe = |(name, namespace): (&String, &Namespace)| {
            let status = Some(namespace.file.as_ref()?.status()).filter(|file| file.unsaved)?;
            let reason = namespace.unavailable(name).or(status.error);
            Some(format!("{name} ({})", reason.as_deref().unwrap_or("the save did not finish")))
        };
        let unsaved: Vec<String> = self.by_name.iter().filter_map(describe).collect();
        (!unsaved.is_empty()).then(|| unsaved.join(", "))
    }

    /// Describes the replicas that cannot be used, if there are any.
    fn missing(&self) -> Option<String> {
        let missing: Vec<String> = self
            .by_name
            .iter()
            .filter_map(|(name, namespace)| namespace.unavailable(name))
            .collect();
        (!missing.is_empty()).then(|| missing.join("; "))
    }

    /// Waits until all replicas have synchronised.
    pub(crate) async fn wait_synchronised(&self) {
        loop {
            let synchronised = self.synchronised.notified();
            if self.missing().is_none() {
                return;
            }
            synchronised.await;
        }
    }

    /// Waits until a configured namespace has synchronised or failed to open.
    pub(crate) async fn wait_opened(&self, name: &str) -> Result<Replicated<Vec<u8>>, String> {
        loop {
            let synchronised = self.synchronised.notified();
            if let Some(replica) = self.by_name[name].replica.get() {
                return replica.clone().map_err(|finding| finding.to_string());
            }
            synchronised.await;
        }
    }

    /// Returns the `holding` readiness gate, if the agent replicates anything.
    pub(super) fn gate(&self) -> Option<Gate> {
        let missing = self.mesh.replica_refusal().or_else(|| self.missing());
        let reason = missing.as_deref().unwrap_or_default();
        (!self.by_name.is_empty()).then(|| Gate::new("holding", missing.is_none(), reason))
    }

    /// Returns the treatment of concurrent writes in a configured namespace.
    pub(in crate::http) fn conflicts(&self, name: &str) -> &Conflicts {
        &self.by_name[name].conflicts
    }

    /// Returns a replica for a write. Shutdown waits for the write until the permit is dropped.
    pub(in crate::http) fn for_write(
        &self,
        name: &str,
    ) -> Result<(&Replicated<Vec<u8>>, SemaphorePermit<'_>), ApiError> {
        let replica = self.get(name)?;
        let refused =
            |_| ApiError::unavailable("the agent is shutting down; write to another replica");
        Ok((replica, self.writes.try_acquire().map_err(refused)?))
    }

    pub(in crate::http) fn get(&self, name: &str) -> Result<&Replicated<Vec<u8>>, ApiError> {
        let namespace = self.by_name.get(name).ok_or_else(|| {
            let message = format!(
                "this agent does not replicate {name:?}: start it with --replicated {name}"
            );
            ApiError::new(StatusCode::NOT_FOUND, message)
        })?;
        let replica = namespace.replica.get().ok_or_else(|| {
            let advice = self.mesh.replica_refusal();
            let advice = advice.as_deref().unwrap_or("retry when the agent is ready");
            ApiError::unavailable(format!("the replica is not synchronised yet; {advice}"))
        })?;
        replica.as_ref().map_err(|finding| ApiError::unavailable(finding.to_string()))
    }
}
