//! Saves the agent's replicas to snapshot files, and tracks what has not been saved.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use tracing::{error, info};
use weft::replicated::{Checkpoint, ReplicatedError, Snapshot};

use crate::http::types::SnapshotStatus;

/// The interval between saves, and so the period of writes that a crash of all replicas can lose.
pub(super) const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Changes that wait this long without an error indicate a disk that does not respond.
const OVERDUE_AFTER: Duration = SAVE_INTERVAL.saturating_mul(3);

/// The snapshot file of one namespace.
#[derive(Debug)]
pub(super) struct SnapshotFile {
    namespace: String,
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The live values with the state of the latest checkpoint. It gives their current fingerprint
    /// without a request to the event loop.
    snapshot: Option<Arc<Snapshot>>,
    /// `None` before the first save and after a failed one.
    saved: Option<Saved>,
    /// When the file was last known to be up to date, or else when the agent started.
    saved_at: Instant,
    /// Why the latest save failed.
    error: Option<String>,
    failures: u64,
}

/// The result of a successful save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Saved {
    fingerprint: u64,
    /// With `len`, reveals that something else has changed the file since.
    modified: SystemTime,
    len: u64,
}

impl Saved {
    fn from_file(path: &Path, fingerprint: u64) -> std::io::Result<Self> {
        let metadata = fs::metadata(path)?;
        Ok(Self { fingerprint, modified: metadata.modified()?, len: metadata.len() })
    }
}

impl SnapshotFile {
    /// The file is `NAMESPACE.held`, with bytes that file systems may reject percent-encoded.
    pub(super) fn new(dir: &Path, namespace: &str) -> Self {
        let mut name = String::new();
        for byte in namespace.bytes() {
            if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
                name.push(byte.into());
            } else {
                name += &format!("%{byte:02x}");
            }
        }
        let state = State {
            snapshot: None,
            saved: None,
            saved_at: Instant::now(),
            error: None,
            failures: 0,
        };
        Self {
            namespace: namespace.to_owned(),
            path: dir.join(name + ".held"),
            state: state.into(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes a checkpoint unless the file has its values. Calls must not overlap.
    pub(super) async fn write(&self, checkpoint: Result<Checkpoint, ReplicatedError>) {
        self.state().snapshot = checkpoint.as_ref().ok().map(|it| Arc::new(it.to_live()));
        let checkpoint = match checkpoint {
            Ok(checkpoint) => checkpoint,
            Err(problem) => return self.record_failure(problem.to_string()),
        };
        let (path, previous, started_at) = (self.path.clone(), self.state().saved, Instant::now());
        let write = move || {
            let fingerprint = checkpoint.fingerprint();
            if previous.is_none() || Saved::from_file(&path, fingerprint).ok() != previous {
                checkpoint.write_to(&path)?;
            }
            Saved::from_file(&path, fingerprint)
        };
        match tokio::task::spawn_blocking(write).await.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(saved) => {
                let mut state = self.state();
                (state.saved, state.saved_at) = (Some(saved), started_at);
                if state.error.take().is_some() {
                    info!(
                        namespace = self.namespace,
                        "replica snapshot saved after earlier failures"
                    );
                }
            }
            Err(problem) => self.record_failure(problem.to_string()),
        }
    }

    fn record_failure(&self, problem: String) {
        let file = self.path.display();
        error!(namespace = self.namespace, problem, %file, "cannot save replica snapshot");
        let mut state = self.state();
        state.failures += 1;
        (state.saved, state.error) = (None, Some(format!("cannot write {file}: {problem}")));
    }

    pub(super) fn status(&self) -> SnapshotStatus {
        let state = self.state();
        let is_saved = (state.saved.zip(state.snapshot.as_ref()))
            .is_some_and(|(saved, snapshot)| saved.fingerprint == snapshot.print());
        SnapshotStatus {
            empty: false,
            namespace: self.namespace.clone(),
            unsaved: !is_saved,
            age_ms: u64::try_from(state.saved_at.elapsed().as_millis()).unwrap_or(u64::MAX),
            failures: state.failures,
            error: state.error.clone(),
        }
    }

    /// Returns a warning if saves fail or do not finish. This is cheap enough for health checks.
    pub(super) fn warning(&self) -> Option<String> {
        let state = self.state();
        let age = state.saved_at.elapsed();
        let overdue = || format!("no snapshot has been completed for {} s", age.as_secs());
        let problem = state.error.clone().or_else(|| (age > OVERDUE_AFTER).then(overdue))?;
        Some(format!("replicated namespace {} has unsaved data: {problem}", self.namespace))
    }
}

#[cfg(test)]
mod tests {
    use weft::{Mesh, Raw};

    use super::*;

    #[tokio::test]
    async fn status_follows_writes_failures_and_recovery() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("snapshots");
        let mesh = Mesh::standalone("shop").start().await.unwrap();
        let carts = mesh.replicated("carts", Raw).open().await.unwrap();
        let file = SnapshotFile::new(&dir, "carts");
        let summary = || {
            let status = file.status();
            (status.unsaved, status.failures, file.warning().is_some())
        };
        carts.set("ann", &vec![1]).await.unwrap();
        assert_eq!(summary(), (true, 0, false));
        file.write(mesh.checkpoint(&["carts"]).await.remove(0)).await;
        assert_eq!(summary(), (true, 1, true), "the directory is missing");
        fs::create_dir(&dir).unwrap();
        file.write(mesh.checkpoint(&["carts"]).await.remove(0)).await;
        assert_eq!(summary(), (false, 1, false));
        carts.set("bob", &vec![2]).await.unwrap();
        assert_eq!(summary(), (true, 1, false));
        file.write(mesh.checkpoint(&["carts"]).await.remove(0)).await;
        assert_eq!(summary(), (false, 1, false));
    }

    #[tokio::test]
    async fn unchanged_replica_is_saved_again_if_its_file_changed() {
        let dir = tempfile::tempdir().unwrap();
        let mesh = Mesh::standalone("shop").start().await.unwrap();
        let _carts = mesh.replicated::<String>("carts", Raw).open().await.unwrap();
        let file = SnapshotFile::new(dir.path(), "carts");
        file.write(mesh.checkpoint(&["carts"]).await.remove(0)).await;
        let len = fs::metadata(file.path()).unwrap().len();
        fs::write(file.path(), "").unwrap();
        file.write(mesh.checkpoint(&["carts"]).await.remove(0)).await;
        assert_eq!(fs::metadata(file.path()).unwrap().len(), len);
    }

    #[tokio::test]
    async fn overdue_save_is_a_warning() {
        let file = SnapshotFile::new(Path::new("unused"), "carts");
        file.state().saved_at -= OVERDUE_AFTER + SAVE_INTERVAL;
        assert!(file.warning().unwrap().contains("no snapshot has been completed"));
    }

    #[test]
    fn file_names_are_distinct_and_stay_in_the_directory() {
        let path = |namespace| SnapshotFile::new(Path::new("d"), namespace).path;
        assert_eq!(path("../a"), Path::new("d/%2e%2e%2fa.held"));
        assert_ne!(path("a/b"), path("a%2fb"));
    }
}
