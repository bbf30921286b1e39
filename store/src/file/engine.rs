//! The on-disk format of the file store, and blocking access to it.
//!
//! The keyspace `values` maps each key to a row: its expiry time in Unix milliseconds (8 bytes,
//! little-endian), the length of the codec name (1 byte), that name, and the value.
//!
//! The keyspace `expiry` indexes the rows that expire, so that a sweep reads only those. An index
//! key is the expiry time (big-endian) followed by the row's key, whose last bytes overflow into
//! the index value if it is too long. [`VERSION_KEY`] is set once the index is complete. Stores
//! from before the index existed are indexed by their first sweep.

use std::fs;
use std::io::{self, ErrorKind};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fjall::{Database, Keyspace, KeyspaceCreateOptions, OwnedWriteBatch};

use crate::store::{Change, PAGE_BYTES_MAX, Page, StoreError, Stored};

/// The longest key that the engine accepts.
pub(super) const KEY_BYTES_MAX: usize = 65_535;

/// The longest value that fits into the engine's 32-bit lengths together with a row header.
pub(super) const VALUE_BYTES_MAX: usize = u32::MAX as usize - 512;

const VALUES: &str = "values";
const EXPIRY: &str = "expiry";

/// The expiry time of a row that never expires.
const NEVER: u64 = u64::MAX;

/// Sorts after all index keys, because rows that never expire are not indexed.
const VERSION_KEY: [u8; 8] = NEVER.to_be_bytes();
const VERSION: &[u8] = b"weft file store 1";

/// Rows that one step of a sweep handles. Writes wait for a step, so it is short.
const SWEEP_STEP: usize = 1_000;

/// Rows that are checked before an unversioned database is accepted as a file store.
const SAMPLE_ROWS: usize = 1_000;

/// Names that file systems and tools leave in an otherwise empty directory.
const IGNORED_NAMES: [&str; 4] = ["lost+found", ".gitkeep", ".keep", ".DS_Store"];

/// An open database.
pub(super) struct Engine {
    database: Database,
    values: Keyspace,
    expiry: Keyspace,
}

/// The progress of sweeping. It is valid until the engine is reopened.
#[derive(Default)]
pub(super) struct SweepCursor {
    /// No index entry expires before this time. Starting here skips earlier sweeps' tombstones.
    expired_before: u64,
    /// The last key of an unversioned store that has been indexed.
    indexed: Option<Vec<u8>>,
}

/// A decoded row.
struct Row<'a> {
    expires_at: u64,
    codec: &'a str,
    bytes: &'a [u8],
}

impl<'a> Row<'a> {
    fn new(value: &'a Stored, now: u64) -> Self {
        let ttl = value.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(NEVER));
        let expires_at = ttl.map_or(NEVER, |ttl| now.saturating_add(ttl));
        let codec = &value.codec[..value.codec.floor_char_boundary(u8::MAX.into())];
        Self { expires_at, codec, bytes: &value.bytes }
    }

    fn decode(row: &'a [u8]) -> Option<Self> {
        let (expires_at, rest) = row.split_first_chunk()?;
        let (&len, rest) = rest.split_first()?;
        let (codec, bytes) = rest.split_at_checked(len.into())?;
        let codec = str::from_utf8(codec).ok()?;
        Some(Self { expires_at: u64::from_le_bytes(*expires_at), codec, bytes })
    }

    fn encode(&self) -> Vec<u8> {
        let len = u8::try_from(self.codec.len()).unwrap_or(u8::MAX);
        [&self.expires_at.to_le_bytes()[..], &[len], self.codec.as_bytes(), self.bytes].concat()
    }

    /// Returns the value with its remaining time to live, unless it has expired.
    fn stored(&self, now: u64) -> Option<Stored> {
        let remaining = match self.expires_at {
            NEVER => None,
            at => {
                Some(Duration::from_millis(at.checked_sub(now).filter(|remaining| *remaining > 0)?))
            }
        };
        Some(Stored { bytes: self.bytes.to_vec(), codec: self.codec.to_owned(), ttl: remaining })
    }

    /// Long text also decodes as a row, but has a long codec name and an absurd expiry time.
    fn is_plausible(&self) -> bool {
        self.codec.len() <= 32 || self.expires_at == NEVER || self.expires_at < 1 << 48
    }
}

impl Engine {
    /// Opens or creates the database in `folder`, unless the directory holds other data.
    pub(super) fn open(folder: &Path) -> Result<Self, StoreError> {
        let foreign = |reason: String| {
            let error = format!(
                "{} is not a Weft file store: {reason}; use an empty directory",
                folder.display()
            );
            StoreError::Permanent(error.into())
        };
        if let Some(name) = find_foreign_file(folder).map_err(classify)? {
            return Err(foreign(format!("it contains {name:?}")));
        }
        let database = Database::builder(folder).open().map_err(|error| match error {
            fjall::Error::InvalidVersion(_) => foreign("its `version` file is unknown".into()),
            fjall::Error::Locked => {
                let error = format!("{} is already open in a process", folder.display());
                StoreError::Transient(error.into())
            }
            error => classify(error),
        })?;
        if let Some(reason) = find_foreign_data(&database).map_err(classify)? {
            return Err(foreign(reason));
        }
        let keyspace = |name| database.keyspace(name, KeyspaceCreateOptions::default);
        let is_new = !database.keyspace_exists(VALUES);
        let values = keyspace(VALUES).map_err(classify)?;
        let expiry = keyspace(EXPIRY).map_err(classify)?;
        if is_new {
            expiry.insert(VERSION_KEY, VERSION).map_err(classify)?;
        }
        Ok(Self { database, values, expiry })
    }

    pub(super) fn get_many(&self, keys: &[Vec<u8>]) -> fjall::Result<Vec<Option<Stored>>> {
        let now = now_ms();
        let get = |key: &Vec<u8>| match key.len() {
            1..=KEY_BYTES_MAX => {
                Ok(self.values.get(key)?.and_then(|row| Row::decode(&row)?.stored(now)))
            }
            _ => Ok(None),
        };
        keys.iter().map(get).collect()
    }

    pub(super) fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> fjall::Result<Page> {
        let (now, mut page, mut bytes) = (now_ms(), Page::default(), 0);
        if from.unwrap_or(prefix).len() > KEY_BYTES_MAX {
            return Ok(page);
        }
        let start = from.map_or(Included(prefix), Excluded);
        for entry in self.values.range::<&[u8], _>((start, Unbounded)).take(limit.max(1)) {
            let (key, row) = entry.into_inner()?;
            if !key.starts_with(prefix) {
                return Ok(Page { next: None, ..page });
            }
            bytes += key.len() + row.len();
            if bytes > PAGE_BYTES_MAX && page.next.is_some() {
                break;
            }
            page.next = Some(key.to_vec());
            let stored = Row::decode(&row).and_then(|row| row.stored(now));
            page.entries.extend(stored.map(|stored| (key.to_vec(), stored)));
        }
        Ok(page)
    }

    pub(super) fn write(&self, changes: &[Change], cursor: &mut SweepCursor) -> fjall::Result<()> {
        let (now, mut batch) = (now_ms(), self.database.batch());
        for Change { key, value } in changes {
            let row = value.as_ref().map(|value| Row::new(value, now));
            let (old, new) = (self.expiry_of(key)?, row.as_ref().map_or(NEVER, |it| it.expires_at));
            if old != NEVER && old != new {
                batch.remove(&self.expiry, index_entry(old, key).0);
            }
            self.index(&mut batch, key, new, cursor);
            match row {
                Some(row) => batch.insert(&self.values, key.as_slice(), row.encode()),
                None => batch.remove(&self.values, key.as_slice()),
            }
        }
        batch.commit()
    }

    /// Runs one step of a sweep, and returns the number of rows that it has examined.
    pub(super) fn sweep_step(&self, cursor: &mut SweepCursor) -> fjall::Result<usize> {
        if !self.expiry.contains_key(VERSION_KEY)? {
            // The step that completes the index examines nothing, but does not end the sweep.
            return Ok(self.index_step(cursor)?.max(1));
        }
        let (now, mut batch) = (now_ms(), self.database.batch());
        if cursor.expired_before > now {
            return Ok(0);
        }
        let due = cursor.expired_before.to_be_bytes()..now.saturating_add(1).to_be_bytes();
        let (mut examined, mut last) = (0, now);
        for entry in self.expiry.range(due).take(SWEEP_STEP) {
            let (index_key, overflow) = entry.into_inner()?;
            examined += 1;
            if let Some((expires_at, key)) = index_key.split_first_chunk() {
                let key = [key, &overflow].concat();
                last = u64::from_be_bytes(*expires_at);
                // A version without the index may have overwritten the row.
                if self.expiry_of(&key)? == last {
                    batch.remove(&self.values, key);
                }
            }
            batch.remove(&self.expiry, index_key);
        }
        batch.commit()?;
        cursor.expired_before = last;
        Ok(examined)
    }

    /// Indexes the next rows of an unversioned store, and returns their number.
    fn index_step(&self, cursor: &mut SweepCursor) -> fjall::Result<usize> {
        let (mut batch, mut examined, mut last) = (self.database.batch(), 0, None);
        let start: Bound<Vec<u8>> = cursor.indexed.clone().map_or(Unbounded, Excluded);
        for entry in self.values.range((start, Unbounded)).take(SWEEP_STEP) {
            let (key, row) = entry.into_inner()?;
            let expires_at = Row::decode(&row).map_or(NEVER, |row| row.expires_at);
            self.index(&mut batch, &key, expires_at, cursor);
            (examined, last) = (examined + 1, Some(key.to_vec()));
        }
        if last.is_none() {
            batch.insert(&self.expiry, VERSION_KEY, VERSION);
        }
        batch.commit()?;
        cursor.indexed = last;
        Ok(examined)
    }

    fn index(&self, batch: &mut OwnedWriteBatch, key: &[u8], at: u64, cursor: &mut SweepCursor) {
        if at != NEVER {
            let (index_key, overflow) = index_entry(at, key);
            batch.insert(&self.expiry, index_key, overflow);
            // The wall clock may have moved back since the last sweep.
            cursor.expired_before = cursor.expired_before.min(at);
        }
    }

    fn expiry_of(&self, key: &[u8]) -> fjall::Result<u64> {
        let row = self.values.get(key)?;
        Ok(row.and_then(|row| Some(Row::decode(&row)?.expires_at)).unwrap_or(NEVER))
    }
}

/// Converts an engine or I/O error. Errors of the disk are transient; damaged data, a wrong path
/// and missing permissions are not.
pub(super) fn classify(error: impl Into<fjall::Error>) -> StoreError {
    match error.into() {
        fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error)) => {
            match error.kind() {
                ErrorKind::AlreadyExists
                | ErrorKind::InvalidData
                | ErrorKind::InvalidFilename
                | ErrorKind::InvalidInput
                | ErrorKind::IsADirectory
                | ErrorKind::NotADirectory
                | ErrorKind::PermissionDenied
                | ErrorKind::UnexpectedEof
                | ErrorKind::Unsupported => StoreError::Permanent(error.into()),
                _ => StoreError::Transient(error.into()),
            }
        }
        fjall::Error::Poisoned => {
            StoreError::Transient("an earlier disk write failed; the store will reopen".into())
        }
        error @ fjall::Error::Locked => StoreError::Transient(error.into()),
        error => StoreError::Permanent(error.into()),
    }
}

/// Returns the name of a file that shows that `folder` is neither empty nor a database.
fn find_foreign_file(folder: &Path) -> io::Result<Option<String>> {
    // The engine validates this file before it changes anything.
    if !folder.try_exists()? || folder.join("version").try_exists()? {
        return Ok(None);
    }
    let mut empty_journal = None;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_empty = match entry.file_type()?.is_dir() {
            true => name == "keyspaces" && fs::read_dir(entry.path())?.next().is_none(),
            false => entry.metadata()?.len() == 0,
        };
        // A creation that failed for lack of space leaves these three behind, all empty.
        match &name[..] {
            "0.jnl" if is_empty => empty_journal = Some(entry.path()),
            "lock" | "keyspaces" if is_empty => {}
            name if IGNORED_NAMES.contains(&name) => {}
            _ => return Ok(Some(name)),
        }
    }
    if let Some(journal) = empty_journal {
        // The engine cannot create a database over it. The lock excludes a concurrent creation.
        let lock = fs::File::create(folder.join("lock"))?;
        lock.try_lock()?;
        if fs::metadata(&journal)?.len() == 0 {
            fs::remove_file(journal)?;
        }
    }
    Ok(None)
}

/// Returns the reason why `database` belongs to another program, if it does.
fn find_foreign_data(database: &Database) -> fjall::Result<Option<String>> {
    let mut names = database.list_keyspace_names().into_iter();
    if let Some(name) = names.find(|name| ![VALUES, EXPIRY].contains(&&name[..])) {
        return Ok(Some(format!("it has the keyspace {:?}", &name[..])));
    }
    let open = |name| {
        let open = || database.keyspace(name, KeyspaceCreateOptions::default);
        database.keyspace_exists(name).then(open).transpose()
    };
    let (values, expiry) = (open(VALUES)?, open(EXPIRY)?);
    if let Some(expiry) = expiry {
        match expiry.get(VERSION_KEY)? {
            Some(version) if *version == *VERSION => return Ok(None),
            None if values.is_some() => {}
            _ => return Ok(Some("its format version is unknown".into())),
        }
    }
    for entry in values.iter().flat_map(Keyspace::iter).take(SAMPLE_ROWS) {
        if !Row::decode(&entry.value()?).is_some_and(|row| row.is_plausible()) {
            return Ok(Some("its values have another format".into()));
        }
    }
    Ok(None)
}

/// Returns the key and value of a row's index entry.
fn index_entry(expires_at: u64, key: &[u8]) -> (Vec<u8>, &[u8]) {
    let (head, overflow) = key.split_at(key.len().min(KEY_BYTES_MAX - size_of::<u64>()));
    ([&expires_at.to_be_bytes(), head].concat(), overflow)
}

/// Expiry uses the wall clock, because the monotonic clock restarts with the host.
fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}
