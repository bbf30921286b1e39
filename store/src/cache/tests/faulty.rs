//! A store whose faults the tests select, for tests that run in virtual time.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use weft::{Mesh, Raw};

use crate::{Change, MemoryStore, Page, Store, StoreError, Stored, StoredCache};

/// The first word of a value selects the fault of its write:
///
/// - `held` waits for [`Faulty::release`].
/// - `busy` fails transiently, and `bad` permanently.
///
/// Reading the key `bad` fails permanently.
#[derive(Clone, Default)]
pub(super) struct Faulty {
    values: Arc<MemoryStore>,
    is_released: watch::Sender<bool>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) is_down: bool,
    pub(super) fences_writes: bool,
    pub(super) scope: Option<String>,
    pub(super) write_latency: Duration,
    pub(super) read_latency: Duration,
    /// The start time of each `get_many`.
    pub(super) reads: Vec<Instant>,
    /// Applied by `settle_writes` after ten seconds, like a request that was still in the network.
    pub(super) delayed: Option<Change>,
    pub(super) write_attempts: usize,
    /// The largest total size of the values that one read has returned.
    pub(super) largest_read: usize,
}

pub(super) fn change(key: &str, value: &str) -> Change {
    let value = Stored { bytes: value.into(), codec: "raw".into(), ttl: None };
    Change { key: key.into(), value: Some(value) }
}

pub(super) async fn mesh() -> Mesh {
    Mesh::standalone("shop").start().await.expect("a standalone mesh")
}

/// Waits for all writes, and then long enough for any stray attempt to be applied.
pub(super) async fn drain(cache: &StoredCache<String>) {
    timeout(Duration::from_secs(600), cache.wait_for_owed()).await.expect("the writes finish");
    sleep(Duration::from_secs(100)).await;
}

impl Faulty {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }

    pub(super) fn release(&self) {
        self.is_released.send_replace(true);
    }

    pub(super) fn cache(&self, mesh: &Mesh, namespace: &str, queue: usize) -> StoredCache<String> {
        let cache = StoredCache::builder(mesh.cache_builder(namespace), self.clone(), Raw);
        cache.owed_writes(queue).build().expect("a valid cache")
    }

    pub(super) async fn value(&self, key: &str) -> Option<String> {
        let rows = self.values.get_many(&[key.as_bytes()]).await.expect("a memory store");
        rows[0].as_ref().map(|row| String::from_utf8_lossy(&row.bytes).into_owned())
    }

    fn check_up(&self) -> Result<(), StoreError> {
        if self.state().is_down { Err(StoreError::Transient("down".into())) } else { Ok(()) }
    }
}

impl Store for Faulty {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        self.check_up()?;
        self.state().reads.push(Instant::now());
        if keys.contains(&&b"bad"[..]) {
            return Err(StoreError::Permanent("unreadable".into()));
        }
        let rows = self.values.get_many(keys).await?;
        let latency = self.state().read_latency;
        if !latency.is_zero() {
            sleep(latency).await;
        }
        let mut state = self.state();
        let bytes = rows.iter().flatten().map(|row| row.bytes.len()).sum();
        state.largest_read = state.largest_read.max(bytes);
        Ok(rows)
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        self.state().write_attempts += 1;
        self.check_up()?;
        let has = |word: &str| {
            let mut values = changes.iter().filter_map(|change| change.value.as_ref());
            values.any(|value| value.bytes.starts_with(word.as_bytes()))
        };
        if has("held") {
            self.is_released.subscribe().wait_for(|it| *it).await.expect("an open channel");
        }
        let latency = self.state().write_latency;
        sleep(latency).await;
        if has("bad") {
            return Err(StoreError::Permanent("rejected".into()));
        }
        if has("busy") {
            return Err(StoreError::Transient("busy".into()));
        }
        self.values.write(changes).await
    }

    /// Ignores `limit`, as Redis may.
    async fn scan(&self, prefix: &[u8], from: Option<&[u8]>, _: usize) -> Result<Page, StoreError> {
        self.values.scan(prefix, from, 1_000).await
    }

    fn fences_writes(&self) -> bool {
        self.state().fences_writes
    }

    async fn settle_writes(&self) -> Result<(), StoreError> {
        let Some(change) = self.state().delayed.take() else { return Ok(()) };
        sleep(Duration::from_secs(10)).await;
        self.values.write(&[change]).await
    }

    fn write_scope(&self) -> Option<String> {
        self.state().scope.clone()
    }

    fn reads_in_task(&self) -> bool {
        true
    }
}
