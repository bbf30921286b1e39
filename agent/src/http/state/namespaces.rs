//! The agent's replicated namespaces: opening them, scheduling snapshots and reporting readiness.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::stream::{self, StreamExt as _};
use tokio::sync::{Mutex, Notify, Semaphore, SemaphorePermit, watch};
use tokio::time::timeout;
use tracing::{error, info};
use weft::codec::CodecError;
use weft::replicated::ReplicatedError;
use weft::status::{Finding, Severity, code};
use weft::{Codec, Mesh, Raw, Replicated};

use super::reopening::Reopening;
use super::snapshots::{SAVE_INTERVAL, SnapshotFile};
use crate::http::error::ApiError;
use crate::http::types::{Gate, SnapshotStatus};

/// The limit on writes in flight. It is never reached, because there are fewer connections.
const WRITES_MAX: u32 = 65_536;
/// The most files that are written at once, each by a thread: enough for all Redis databases.
const CONCURRENT_SAVES_MAX: usize = 16;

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
    /// Set once the replica has synchronised.
    replica: OnceLock<Replicated<Vec<u8>>>,
    /// Until then, why the last attempt to open it failed.
    failure: watch::Sender<Option<Finding>>,
    /// `None` without a snapshot directory.
    file: Option<SnapshotFile>,
    conflicts: Conflicts,
}

impl Namespace {
    /// Returns why the replica cannot be used, if it cannot.
    fn unavailable(&self, name: &str) -> Option<String> {
        let waits = || format!("the replica of {name} is not synchronised yet");
        self.replica.get().is_none().then(|| self.failure().map_or_else(waits, |it| it.to_string()))
    }

    fn failure(&self) -> Option<Finding> {
        self.failure.borrow().clone().filter(|_| self.replica.get().is_none())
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
                Namespace {
                    replica: OnceLock::new(),
                    failure: watch::Sender::default(),
                    file,
                    conflicts: conflicts.clone(),
                },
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
        let (name, namespace) = (&spec.name, &self.by_name[&spec.name]);
        let mut reopening = Reopening::new(namespace.file.as_ref().map(SnapshotFile::path)).await;
        let replica = loop {
            let failure = match self.try_open(spec.clone(), limit).await {
                Ok(replica) => break replica,
                Err(_) if !self.mesh.is_running() => return,
                Err(failure) => failure,
            };
            if namespace.failure.send_replace(Some(failure.clone())).as_ref() != Some(&failure) {
                error!(namespace = name, "{failure}");
            }
            self.synchronised.notify_waiters();
            reopening.wait(&self.mesh, name).await;
        };
        let (entries, holders) = (replica.len(), replica.state().holders);
        info!(namespace = name, entries, holders, "replica synchronised");
        let _ = namespace.replica.set(replica);
        self.synchronised.notify_waiters();
    }

    async fn try_open(
        &self,
        spec: NamespaceSpec,
        limit: usize,
    ) -> Result<Replicated<Vec<u8>>, Finding> {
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
        builder.open().await.map_err(|problem| {
            let (code, remedy) = match problem {
                ReplicatedError::Snapshot { .. } => (
                    code::SNAPSHOT_UNREADABLE,
                    "replace the file, restore the settings that wrote it, or move it away to copy \
                     from another replica",
                ),
                _ => (
                    code::REPLICA_UNAVAILABLE,
                    "restart the peer whose settings or file you correct",
                ),
            };
            let text = format!("cannot open replicated namespace {name}: {problem}; {remedy}");
            Finding::from_warning(code, Severity::Critical, &text)
        })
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
            self.write_checkpoints(Duration::MAX).await;
        }
    }

    /// Saves all synchronised replicas as of one moment, if one comes within `wait_max`. A replica
    /// that is still copying would replace a complete file with a partial one, and a file that was
    /// refused must stay as it is.
    async fn write_checkpoints(&self, wait_max: Duration) {
        let open = self.by_name.iter().filter(|(_, it)| it.replica.get().is_some());
        let (names, files): (Vec<_>, Vec<_>) =
            open.filter_map(|(name, it)| Some((name.as_str(), it.file.as_ref()?))).unzip();
        let checkpoints = timeout(wait_max, self.mesh.checkpoint(&names)).await.unwrap_or_default();
        // Each keeps replaced values in memory until it is written, so none should wait for another.
        stream::iter(files.into_iter().zip(checkpoints))
            .for_each_concurrent(CONCURRENT_SAVES_MAX, |(file, checkpoint)| file.write(checkpoint))
            .await;
    }

    /// If there are snapshot files, refuses further writes.
    pub(crate) async fn stop_writes(&self) {
        if self.files().next().is_some()
            && let Ok(permits) = self.writes.acquire_many(WRITES_MAX).await
        {
            permits.forget();
        }
    }

    /// Ends periodic saves, and saves the values if they are whole within `wait_max`. This also works
    /// after leaving the mesh.
    pub(crate) async fn save(&self, wait_max: Duration) {
        if self.files().next().is_some() {
            let mut is_stopping = self.saving.lock().await;
            *is_stopping = true;
            self.write_checkpoints(wait_max).await;
        }
    }

    /// Returns the state of each snapshot file.
    pub(in crate::http) fn snapshots(&self) -> Vec<SnapshotStatus> {
        let status = |Namespace { replica, file, .. }: &Namespace| {
            let empty = replica.get().is_some_and(Replicated::is_empty);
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
        let failures = self.by_name.values().filter_map(Namespace::failure);
        self.warnings()
            .map(move |text| Finding::new(code::SNAPSHOT_FAILING, Severity::Warning, text, remedy))
            .chain(failures)
    }

    /// Describes the namespaces whose snapshot files are not up to date, with each cause once.
    /// Those that have not opened are left out if the failure of one is among the `reported` texts.
    pub(crate) fn unsaved(&self, reported: &[String]) -> Option<String> {
        let mut failures = self.by_name.values().filter_map(Namespace::failure);
        let is_reported = failures.any(|it| reported.iter().any(|text| text.contains(&it.message)));
        let mut causes = BTreeMap::<String, (String, Vec<&str>)>::new();
        for (name, namespace) in self.by_name.iter() {
            if let Some(status) = namespace.file.as_ref().map(SnapshotFile::status)
                && status.unsaved
                && (namespace.replica.get().is_some() || !is_reported)
            {
                let reason = namespace.unavailable(name).or(status.error);
                let reason = reason.unwrap_or_else(|| "the save did not finish".to_owned());
                let cause =
                    causes.entry(reason.replace(name, "")).or_insert_with(|| (reason, vec![]));
                cause.1.push(name);
            }
        }
        let describe =
            |(reason, names): (String, Vec<&str>)| format!("{} ({reason})", names.join(", "));
        (!causes.is_empty()).then(|| Vec::from_iter(causes.into_values().map(describe)).join("; "))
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
                return Ok(replica.clone());
            }
            if let Some(failure) = self.by_name[name].failure() {
                return Err(failure.to_string());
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
        namespace.replica.get().ok_or_else(|| {
            if let Some(failure) = namespace.failure() {
                return ApiError::unavailable(failure.to_string());
            }
            let advice = self.mesh.replica_refusal();
            let advice = advice.as_deref().unwrap_or("retry when the agent is ready");
            ApiError::unavailable(format!("the replica is not synchronised yet; {advice}"))
        })
    }
}
