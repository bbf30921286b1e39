//! The redb database of a voter.
//!
//! | Table | Key | Value, in postcard |
//! | --- | --- | --- |
//! | `header` | `version`, `writes`, `identity` or `hard_state` | `u32`, `u64`, `Identity`, `HardState` |
//! | `header` | `timeline` or `lineage`, which are optional | A [local](Row::local) `Row` |
//! | `log` | The entry's index | `LogEntry` |
//! | `rows` | `RowKey`, in postcard | `Row` |

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::panic::{AssertUnwindSafe, catch_unwind};

use redb::{
    Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, StorageBackend,
    TableDefinition, WriteTransaction,
};
use serde::de::DeserializeOwned;

use super::error::Cause;
use crate::disk::{DiskWrite, LogEntry, Stored};
use crate::row::Row;
use crate::txn::Key;
use crate::{encode, lineage, timeline};

/// The format version of a directory.
pub(super) const VERSION: u32 = 1;
/// The voter reads its state only once, so the cache needs to hold little more than the recent log
/// and the branch pages of the rows.
const CACHE_BYTES: usize = 32 << 20;

pub(super) const HEADER: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("header");
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
/// The header fields of the local rows. Among the others, `fc357ba` would take them for values.
static LOCAL_ROWS: [(&str, Key); 2] = [("timeline", timeline::KEY), ("lineage", lineage::KEY)];

#[derive(Debug)]
pub(super) struct Tables {
    /// `None` after a failed write, since later writes may depend on it.
    database: Option<Database>,
    writes: u64,
}

impl Tables {
    /// Creates the tables in empty storage.
    pub(super) fn create(storage: impl StorageBackend) -> Result<(), Cause> {
        contain(|| {
            let database = open_database(storage)?;
            let txn = begin(&database)?;
            txn.open_table(HEADER)?.insert("version", &encode(&VERSION)[..])?;
            txn.open_table(LOG)?;
            txn.open_table(ROWS)?;
            txn.commit()?;
            Ok(database.close()?)
        })
    }

    /// Verifies every checksum, and reads the whole content.
    pub(super) fn open(storage: impl StorageBackend) -> Result<(Self, Stored), Cause> {
        contain(|| {
            let database = open_database(storage)?;
            Ok(match read_header(&database, "version")? {
                Some(VERSION) => {
                    let writes = read_header(&database, "writes")?.unwrap_or(0);
                    let stored = load(&database)?;
                    Ok((Self { database: Some(database), writes }, stored))
                }
                Some(version) => Err(Cause::UnknownVersion(version)),
                None => Err(Cause::corrupt("the database has no format version")),
            })
        })?
    }

    /// Returns the number of writes since the tables were created.
    pub(super) const fn writes(&self) -> u64 {
        self.writes
    }

    pub(super) fn write(&mut self, write: &DiskWrite) -> Result<(), Cause> {
        let database = self.database.take().ok_or(Cause::Closed)?;
        let number = self.writes + 1;
        self.database = Some(contain(move || {
            let txn = begin(&database)?;
            apply(&txn, write, number)?;
            txn.commit()?;
            Ok(database)
        })?);
        self.writes = number;
        Ok(())
    }
}

/// Turns a panic into an error, because redb can panic on a damaged file.
fn contain<T>(work: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, Cause> {
    // `work` owns the database, so no state outlives a panic.
    let result = catch_unwind(AssertUnwindSafe(work));
    Ok(result.map_err(|_| Cause::corrupt("an internal check of the database failed"))??)
}

fn open_database(storage: impl StorageBackend) -> Result<Database, redb::Error> {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
    Ok(builder.create_with_backend(storage)?)
}

fn begin(database: &Database) -> Result<WriteTransaction, redb::Error> {
    let mut txn = database.begin_write()?;
    // With one phase, redb takes damage to the last commit for a crash, and silently undoes it.
    txn.set_two_phase_commit(true);
    Ok(txn)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, redb::Error> {
    postcard::from_bytes(bytes)
        .map_err(|error| redb::Error::Corrupted(format!("a record is malformed: {error}")))
}

fn read_header<T: DeserializeOwned>(
    database: &Database,
    field: &str,
) -> Result<Option<T>, redb::Error> {
    let header = database.begin_read()?.open_table(HEADER)?;
    header.get(field)?.map(|bytes| decode(bytes.value())).transpose()
}

fn load(database: &Database) -> Result<Stored, redb::Error> {
    let txn = database.begin_read()?;
    let (table, mut entries) = (txn.open_table(ROWS)?, Vec::new());
    let mut rows =
        Vec::with_capacity(usize::try_from(table.len()?).unwrap_or(0) + LOCAL_ROWS.len());
    for (field, _) in &LOCAL_ROWS {
        rows.extend(read_header(database, field)?.map(|row: Row| (row.key(), row)));
    }
    for record in table.iter()? {
        let row: Row = decode(record?.1.value())?;
        rows.push((row.key(), row));
    }
    // Inserting rows in order would leave the nodes half empty, and a stable sort needs a buffer.
    rows.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    let rows = BTreeMap::from_iter(rows);
    for record in txn.open_table(LOG)?.iter()? {
        entries.push(decode(record?.1.value())?);
    }
    let identity = read_header(database, "identity")?;
    let hard_state = read_header(database, "hard_state")?.unwrap_or_default();
    Ok(Stored { identity, hard_state, rows, entries })
}

/// Does to the tables what [`Stored::apply`] does in memory. It opens only the tables that change.
fn apply(txn: &WriteTransaction, write: &DiskWrite, number: u64) -> Result<(), redb::Error> {
    let DiskWrite { identity, hard_state, snapshot, entries, checkpoint } = write;
    let mut header = txn.open_table(HEADER)?;
    header.insert("writes", &encode(&number)[..])?;
    if let Some(identity) = identity {
        header.insert("identity", &encode(identity)[..])?;
    }
    if let Some(hard_state) = hard_state {
        header.insert("hard_state", &encode(hard_state)[..])?;
    }
    if let Some(rows) = snapshot {
        txn.delete_table(LOG)?;
        txn.open_table(LOG)?;
        txn.delete_table(ROWS)?;
        for (field, _) in &LOCAL_ROWS {
            header.remove(field)?;
        }
        insert_rows(&mut header, &mut txn.open_table(ROWS)?, rows)?;
    }
    append(txn, entries)?;
    if let Some(checkpoint) = checkpoint {
        let mut rows = txn.open_table(ROWS)?;
        insert_rows(&mut header, &mut rows, &checkpoint.changed)?;
        for key in &checkpoint.removed {
            rows.remove(&encode(key)[..])?;
        }
        txn.open_table(LOG)?.retain_in(..=checkpoint.index, |_, _| false)?;
    }
    Ok(())
}

fn append(txn: &WriteTransaction, entries: &[LogEntry]) -> Result<(), redb::Error> {
    let Some(first) = entries.first() else { return Ok(()) };
    let mut log = txn.open_table(LOG)?;
    log.retain_in(first.index.., |_, _| false)?;
    // A cursor fills each page once, whereas `insert` rebuilds the last page for every entry.
    let mut end = log.upper_bound_mut(Unbounded::<u64>)?;
    for entry in entries {
        end.insert_before(entry.index, &encode(entry)[..])?;
    }
    Ok(end.close()?)
}

fn insert_rows(
    header: &mut redb::Table<'_, &'static str, &'static [u8]>,
    table: &mut redb::Table<'_, &'static [u8], &'static [u8]>,
    rows: &[Row],
) -> Result<(), redb::Error> {
    for row in rows {
        let local = LOCAL_ROWS.iter().find(|it| matches!(row, Row::Value(key, _) if *key == it.1));
        if let Some((field, _)) = local {
            header.insert(field, &encode(row)[..])?;
        } else {
            table.insert(&encode(&row.key())[..], &encode(row)[..])?;
        }
    }
    Ok(())
}
