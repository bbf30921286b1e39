//! An embedded store in a local directory, built on `fjall`.
//!
//! Engine calls may wait for the disk, so they run on tokio's blocking threads.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::store::{Change, Page, Store, StoreError, Stored};

/// Calls that may wait for the disk at a time.
const CALLS_MAX: usize = 16;

/// The longest key that the engine takes.
const KEY_BYTES_MAX: usize = 65_535;

/// Keys that a sweep looks at under one call.
const SWEEP_STEP: usize = 10_000;

/// An embedded store in a local directory, which one process can open at a time.
///
/// A completed write survives a crash of the process. It reaches the disk some time later, so a
/// crash of the host can lose it. Keys are 1 to 65,535 bytes long. The handle is cheap to clone.
#[derive(Clone)]
pub struct FileStore {
    database: Database,
    values: Keyspace,
    places: Arc<Semaphore>,
    /// Held while anything is written: a sweep looks before it removes.
    writes: Arc<Mutex<()>>,
}

impl FileStore {
    /// Opens the store in `folder`, creating it if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the directory is unusable or another process has it open.
    pub fn open(folder: impl AsRef<Path>) -> Result<Self, StoreError> {
        let database = Database::builder(folder).open().map_err(failed)?;
        let values = database.keyspace("values", KeyspaceCreateOptions::default).map_err(failed)?;
        let places = Arc::new(Semaphore::new(CALLS_MAX));
        Ok(Self { database, values, places, writes: Arc::default() })
    }

    fn writing(&self) -> MutexGuard<'_, ()> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has a thread for that ask the engine.
    async fn call<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&Self) -> Result<T, fjall::Error> + Send + 'static,
    ) -> Result<T, StoreError> {
        let place = Arc::clone(&self.places).acquire_owned().await;
        let this = self.clone();
        let asked = spawn_blocking(move || {
            let _place = place;
            ask(&this)
        });
        asked.await.map_err(|error| StoreError::Transient(error.into()))?.map_err(failed)
    }
}

fn failed(error: fjall::Error) -> StoreError {
    match error {
        fjall::Error::Io(_) => StoreError::Transient(error.into()),
        _ => StoreError::Permanent(error.into()),
    }
}

/// Milliseconds of the calendar: other clocks begin anew with the host.
fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// When the value is over, in eight bytes; how long the codec's name is, in one; that name; the value.
fn write_row(value: &Stored) -> Vec<u8> {
    let ttl = value.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    let until = ttl.map_or(u64::MAX, |ttl| now_ms().saturating_add(ttl));
    let name = &value.codec.as_bytes()[..value.codec.len().min(255)];
    let len = u8::try_from(name.len()).unwrap_or(u8::MAX);
    [&until.to_le_bytes()[..], &[len], name, &value.bytes].concat()
}

/// What a row says, unless it is over. One that can't be read is none.
fn read_row(row: &[u8], now: u64) -> Option<Stored> {
    let (until, rest) = row.split_first_chunk()?;
    let (&len, rest) = rest.split_first()?;
    let (codec, bytes) = rest.split_at_checked(len.into())?;
    let codec = String::from_utf8(codec.to_vec()).ok()?;
    let left = match u64::from_le_bytes(*until) {
        u64::MAX => None,
        until => Some(until.checked_sub(now).filter(|left| *left > 0)?),
    };
    Some(Stored { bytes: bytes.to_vec(), codec, ttl: left.map(Duration::from_millis) })
}

impl Store for FileStore {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        let keys: Vec<Vec<u8>> = keys.iter().map(|key| key.to_vec()).collect();
        let get = move |this: &Self| {
            let get = |key: &Vec<u8>| match key.len() {
                1..=KEY_BYTES_MAX => this.values.get(key),
                _ => Ok(None),
            };
            let (now, rows) = (now_ms(), keys.iter().map(get));
            rows.map(|row| Ok(row?.and_then(|row| read_row(&row, now)))).collect()
        };
        self.call(get).await
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        let mut batch = self.database.batch();
        for Change { key, value } in changes {
            if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
                let len = key.len();
                let refused =
                    format!("key is {len} bytes long; it must be 1 to {KEY_BYTES_MAX} bytes");
                return Err(StoreError::Permanent(refused.into()));
            }
            match value {
                Some(value) => batch.insert(&self.values, key.as_slice(), write_row(value)),
                None => batch.remove(&self.values, key.as_slice()),
            }
        }
        let commit = |this: &Self| {
            let _writing = this.writing();
            batch.commit()
        };
        self.call(commit).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        // What comes right after a key.
        let from = from.map_or_else(|| prefix.to_vec(), |from| [from, &[0]].concat());
        let prefix = prefix.to_vec();
        let scan = move |this: &Self| {
            let (now, mut page) = (now_ms(), Page::default());
            for row in this.values.range(from..).take(limit.max(1)) {
                let (key, row) = row.into_inner()?;
                if !key.starts_with(&prefix) {
                    return Ok(Page { next: None, ..page });
                }
                page.next = Some(key.to_vec());
                page.entries.extend(read_row(&row, now).map(|stored| (key.to_vec(), stored)));
            }
            Ok(page)
        };
        self.call(scan).await
    }

    async fn sweep(&self) -> Result<(), StoreError> {
        let mut from = Some(Vec::new());
        while let Some(start) = from {
            let step = move |this: &Self| {
                let (now, mut last) = (now_ms(), None);
                for row in this.values.range(start..).take(SWEEP_STEP) {
                    let (key, row) = row.into_inner()?;
                    if read_row(&row, now).is_none() {
                        let _writing = this.writing();
                        let is_over = |row: fjall::Slice| read_row(&row, now).is_none();
                        if this.values.get(&key)?.is_some_and(is_over) {
                            this.values.remove(key.clone())?;
                        }
                    }
                    last = Some([&key[..], &[0]].concat());
                }
                Ok(last)
            };
            from = self.call(step).await?;
        }
        Ok(())
    }
}

impl std::fmt::Debug for FileStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileStore").finish_non_exhaustive()
    }
}
