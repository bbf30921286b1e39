//! An embedded store in a local directory, built on `fjall`.
//!
//! Engine calls may wait for the disk, so they run on tokio's blocking threads. After one failed
//! disk write the engine refuses all further writes, so the next write reopens it. Reads use the
//! failed engine until then.

mod engine;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Instant;
use std::{fmt, fs};

use tokio::sync::{Mutex, Semaphore, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use self::engine::{Engine, KEY_BYTES_MAX, SweepCursor, VALUE_BYTES_MAX, classify};
use crate::requests::{self, Request};
use crate::store::{Change, Page, Store, StoreError, Stored};

/// Reads that may wait for the disk at the same time.
const READS_MAX: usize = 16;

/// Reads wait while the engine reopens. The next attempt is delayed by this multiple of the time
/// that the last one took, so that failing writes leave most of the time to reads.
const REOPEN_PAUSE_FACTOR: u32 = 4;

/// A file that is written and removed to test whether the directory is writable.
const PROBE_FILE: &str = "weft-write-probe";

/// An embedded store in a local directory, which one process can open at a time.
///
/// A completed write survives a crash of the process. It reaches the disk some time later, so a
/// crash of the host can lose it. Keys are 1 to 65,535 bytes long. The handle is cheap to clone.
///
/// While the disk is full, writes fail with [`StoreError::Transient`] and reads continue. The store
/// recovers by itself when it can write again.
///
/// Reads wait while the store reopens after a full disk. An index of expiry times keeps sweeps
/// from reading live values. A store without the index gets one in its first sweep.
#[derive(Clone)]
pub struct FileStore {
    shared: Arc<Shared>,
    reads: Arc<Semaphore>,
    /// A fair lock that the blocking thread holds, so a cancelled write keeps its place.
    writer: Arc<Mutex<Writer>>,
}

struct Shared {
    folder: PathBuf,
    /// `None` after a failed attempt to reopen.
    engine: RwLock<Option<Engine>>,
}

#[derive(Default)]
struct Writer {
    must_reopen: bool,
    next_reopen: Option<Instant>,
    cursor: SweepCursor,
}

impl FileStore {
    /// Opens the store in `folder`, creating it if the directory is missing or empty.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Permanent`] if the directory is unusable or holds other data, and
    /// [`StoreError::Transient`] if the store is already open or the disk fails.
    pub fn open(folder: impl AsRef<Path>) -> Result<Self, StoreError> {
        // Reopening must not depend on the working directory.
        let folder = std::path::absolute(folder).map_err(classify)?;
        let engine = RwLock::new(Some(Engine::open(&folder)?));
        let (shared, reads) = (Shared { folder, engine }, Semaphore::new(READS_MAX));
        Ok(Self { shared: Arc::new(shared), reads: Arc::new(reads), writer: Arc::default() })
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&Engine) -> fjall::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let permit = Arc::clone(&self.reads).acquire_owned().await;
        let shared = Arc::clone(&self.shared);
        let attempt = move || {
            let _permit = permit;
            Ok(shared.with_engine(&read).ok_or(read))
        };
        match blocking(attempt).await? {
            Ok(result) => result.map_err(classify),
            // The engine is closed. Only the writer may reopen it.
            Err(read) => self.change(move |engine, _| Ok(read(engine))).await?.map_err(classify),
        }
    }

    /// Runs `change` as the only writer, after reopening the engine if it has failed.
    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&Engine, &mut SweepCursor) -> fjall::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let mut writer = Arc::clone(&self.writer).lock_owned().await;
        if let Some(at) = writer.next_reopen.filter(|_| writer.must_reopen) {
            sleep(at.saturating_duration_since(Instant::now())).await;
        }
        let shared = Arc::clone(&self.shared);
        let (caller, _waiting) = oneshot::channel::<()>();
        let request = Request::begin();
        blocking(move || {
            // The wait for a blocking thread can outlast the caller's timeout.
            if caller.is_closed() {
                return Err(StoreError::Transient("the call was cancelled".into()));
            }
            if writer.must_reopen {
                shared.reopen(&mut writer).inspect_err(|_| request.refused())?;
            }
            // This stays set if the engine panics.
            writer.must_reopen = true;
            let result = shared.with_engine(|engine| change(engine, &mut writer.cursor));
            let result = result.expect("invariant: a closed engine was reopened above");
            writer.must_reopen =
                matches!(result, Err(fjall::Error::Io(_) | fjall::Error::Poisoned));
            result.map_err(|error| match error {
                // The journal may hold the batch, whatever the cause was.
                fjall::Error::Io(error) => StoreError::Transient(error.into()),
                error => classify(error),
            })
        })
        .await
    }
}

impl Shared {
    fn with_engine<T>(&self, access: impl FnOnce(&Engine) -> T) -> Option<T> {
        self.engine.read().unwrap_or_else(PoisonError::into_inner).as_ref().map(access)
    }

    fn reopen(&self, writer: &mut Writer) -> Result<(), StoreError> {
        // Keep a failed engine for reads while a new one could not write, or even open.
        if self.with_engine(|_| ()).is_some() {
            let probe = self.folder.join(PROBE_FILE);
            let written = fs::write(&probe, [1; 4096]);
            let removed = fs::remove_file(probe);
            written.and(removed).map_err(|error| StoreError::Transient(error.into()))?;
        }
        // Do not replace a store that was removed or unmounted with an empty one.
        fs::metadata(self.folder.join("version")).map_err(classify)?;
        let start = Instant::now();
        let mut engine = self.engine.write().unwrap_or_else(PoisonError::into_inner);
        // The old engine must release its lock on the directory first.
        *engine = None;
        let opened = Engine::open(&self.folder);
        writer.next_reopen = Some(Instant::now() + start.elapsed() * REOPEN_PAUSE_FACTOR);
        *engine = Some(opened?);
        (writer.must_reopen, writer.cursor) = (false, SweepCursor::default());
        Ok(())
    }
}

async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    spawn_blocking(call).await.map_err(|error| StoreError::Transient(error.into()))?
}

fn check(Change { key, value }: &Change) -> Result<(), StoreError> {
    let error = match (key.len(), value.as_ref().map_or(0, |value| value.bytes.len())) {
        (1..=KEY_BYTES_MAX, ..=VALUE_BYTES_MAX) => return Ok(()),
        (1..=KEY_BYTES_MAX, len) => {
            format!("value is {len} bytes long; the limit is {VALUE_BYTES_MAX} bytes")
        }
        (len, _) => format!("key is {len} bytes long; it must be 1 to {KEY_BYTES_MAX} bytes"),
    };
    Err(StoreError::Permanent(error.into()))
}

impl Store for FileStore {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        let keys: Vec<Vec<u8>> = keys.iter().map(|key| key.to_vec()).collect();
        self.read(move |engine| engine.get_many(&keys)).await
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        requests::counted_by::<Self>();
        changes.iter().try_for_each(check)?;
        let changes = changes.to_vec();
        self.change(move |engine, cursor| engine.write(&changes, cursor)).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let (prefix, from) = (prefix.to_vec(), from.map(<[u8]>::to_vec));
        self.read(move |engine| engine.scan(&prefix, from.as_deref(), limit)).await
    }

    async fn sweep(&self) -> Result<(), StoreError> {
        while self.change(Engine::sweep_step).await? > 0 {}
        Ok(())
    }

    fn fences_writes(&self) -> bool {
        true
    }

    /// Reopening decides whether a failed write has reached the journal.
    async fn settle_writes(&self) -> Result<(), StoreError> {
        self.change(|_, _| Ok(())).await
    }

    fn write_scope(&self) -> Option<String> {
        Some(format!("file:{}", self.shared.folder.display()))
    }

    fn reads_in_task(&self) -> bool {
        true
    }
}

impl fmt::Debug for FileStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileStore").field("folder", &self.shared.folder).finish_non_exhaustive()
    }
}
