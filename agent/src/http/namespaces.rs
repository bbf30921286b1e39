//! The agent's replicated namespaces: opening them, saving snapshots and reporting readiness.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tracing::{error, info};
use weft::{Mesh, Raw, Replicated};

use super::error::ApiError;
use super::types::Gate;

/// How often what is held is written to the directory for it, and how long the last time may take.
const SAVE_EVERY: Duration = Duration::from_secs(60);
const LAST_SAVE: Duration = Duration::from_secs(5);
/// Writes under way; connections are fewer.
const WRITES_MAX: u32 = 65_536;

/// A namespace, or why it can't be held, once that is known.
type Outcome = OnceLock<Result<Replicated<Vec<u8>>, String>>;

/// The namespaces that the agent was told to hold, and those of them that it holds already.
#[derive(Clone, Debug)]
pub(crate) struct Namespaces {
    all: Arc<BTreeMap<String, Outcome>>,
    /// Told of each that it holds.
    news: Arc<Notify>,
    /// What of each namespace is in its file, as a print.
    saved: Arc<Mutex<BTreeMap<String, u64>>>,
    /// One for each write under way; none are left when what is held is written down for the last time.
    writes: Arc<Semaphore>,
    dir: Option<Arc<Path>>,
}

/// The file of a namespace: its name, with all that file systems may not like as digits.
fn file_of(dir: &Path, name: &str) -> PathBuf {
    let mut file = String::new();
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            file.push(byte.into());
        } else {
            file += &format!("%{byte:02x}");
        }
    }
    dir.join(file + ".held")
}

impl Namespaces {
    /// Whether this agent is to hold a namespace.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.all.contains_key(name)
    }

    /// Begins to hold these, up to `limit` bytes of each, from what `dir` has of them. To be called within a
    /// runtime, where it goes on until they are whole, and saves them.
    pub(crate) fn open(mesh: &Mesh, names: &[String], limit: usize, dir: Option<&Path>) -> Self {
        let all = names.iter().map(|name| (name.clone(), OnceLock::new())).collect();
        let writes = Arc::new(Semaphore::new(WRITES_MAX as usize));
        let (news, saved, dir) = (Arc::default(), Arc::default(), dir.map(Arc::from));
        let all = Self { all: Arc::new(all), news, saved, writes, dir };
        for name in all.all.keys() {
            let (all, mesh, name) = (all.clone(), mesh.clone(), name.clone());
            tokio::spawn(async move {
                let mut held = mesh.replicated(&name, Raw).limit_bytes(limit);
                if let Some(dir) = &all.dir {
                    held = held.restore(file_of(dir, &name));
                }
                match held.open().await {
                    Ok(held) => {
                        let (entries, holders) = (held.len(), held.state().holders);
                        info!(namespace = name, entries, holders, "replica synchronised");
                        let _ = all.all[&name].set(Ok(held));
                        all.news.notify_waiters();
                    }
                    Err(problem) => {
                        error!(namespace = name, %problem, "cannot open replicated namespace");
                        let _ = all.all[&name].set(Err(format!(
                            "cannot open replicated namespace {name}: {problem}"
                        )));
                    }
                }
            });
        }
        if all.dir.is_some() {
            let all = all.clone();
            tokio::spawn(async move {
                loop {
                    tokio::time::sleep(SAVE_EVERY).await;
                    all.save().await;
                }
            });
        }
        all
    }

    /// Writes what is held to the directory for it, if there is one, unless it is there already.
    async fn save(&self) {
        let Some(dir) = &self.dir else { return };
        let held =
            self.all.iter().filter_map(|(name, held)| Some((name, held.get()?.as_ref().ok()?)));
        for (name, held) in held {
            let (file, snapshot) = (file_of(dir, name), held.snapshot().await);
            let Ok(snapshot) = snapshot else { return };
            let print = snapshot.print();
            if self.saved().get(name) == Some(&print) && file.exists() {
                continue;
            }
            match tokio::task::spawn_blocking(move || snapshot.write_to(file)).await {
                Ok(Ok(_)) => drop(self.saved().insert(name.clone(), print)),
                Ok(Err(problem)) => {
                    let dir = dir.display();
                    error!(namespace = name, %problem, %dir, "cannot save replica snapshot");
                }
                Err(_) => {}
            }
        }
    }

    fn saved(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.saved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The same for the last time, before the mesh is left. Nothing is written through this agent from then on.
    pub(crate) async fn save_at_end(&self) {
        if self.dir.is_none() {
            return;
        }
        let save = async {
            if let Ok(all) = self.writes.acquire_many(WRITES_MAX).await {
                all.forget();
            }
            self.save().await;
        };
        if tokio::time::timeout(LAST_SAVE, save).await.is_err() {
            error!(
                "timed out saving replica snapshots at shutdown; changes since the last periodic \
                 snapshot may not be on disk"
            );
        }
    }

    /// Why it does not hold all; nothing if it does.
    fn missing(&self) -> Option<String> {
        let missing = |(name, held): (&String, &Outcome)| match held.get() {
            None => Some(format!("the replica of {name} is not synchronised yet")),
            Some(Err(problem)) => Some(problem.clone()),
            Some(Ok(_)) => None,
        };
        let missing: Vec<String> = self.all.iter().filter_map(missing).collect();
        (!missing.is_empty()).then(|| missing.join("; "))
    }

    /// Waits until it holds all that it was told to.
    pub(crate) async fn whole(&self) {
        loop {
            let news = self.news.notified();
            if self.missing().is_none() {
                return;
            }
            news.await;
        }
    }

    /// A condition of readiness, if there is anything to hold.
    pub(super) fn gate(&self) -> Option<Gate> {
        let missing = self.missing();
        let reason = missing.as_deref().unwrap_or_default();
        (!self.all.is_empty()).then(|| Gate::new("holding", missing.is_none(), reason))
    }

    /// A namespace for a write, which is under way for as long as the permit is kept.
    pub(super) fn for_write(
        &self,
        name: &str,
    ) -> Result<(&Replicated<Vec<u8>>, SemaphorePermit<'_>), ApiError> {
        let held = self.get(name)?;
        let refused =
            |_| ApiError::unavailable("the agent is shutting down; write to another replica");
        Ok((held, self.writes.try_acquire().map_err(refused)?))
    }

    pub(super) fn get(&self, name: &str) -> Result<&Replicated<Vec<u8>>, ApiError> {
        let held = self.all.get(name).ok_or_else(|| {
            let message = format!(
                "this agent does not replicate {name:?}: start it with --replicated {name}"
            );
            ApiError::new(StatusCode::NOT_FOUND, message)
        })?;
        let held = held.get().ok_or_else(|| {
            ApiError::unavailable(
                "the replica is not synchronised yet; retry when the agent is ready",
            )
        })?;
        held.as_ref().map_err(ApiError::unavailable)
    }
}
