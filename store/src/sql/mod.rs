//! A store in an SQL table. Database-specific code is in the submodules.
//!
//! The columns are `id`, `value`, `codec` and `expires_at` (milliseconds since the Unix epoch, on
//! the database's clock).

#[cfg(any(feature = "mysql", feature = "sqlite"))]
mod listed;
#[cfg(feature = "postgres")]
mod postgres;

use thiserror::Error;

use crate::store::{Change, StoreError, Stored};

/// The longest key that all databases can have an index over, in bytes.
const KEY_BYTES_MAX: usize = 2_000;

/// The most changes in one statement: databases bound how much they take.
const CHANGES_MAX: usize = 5_000;

/// A store in a PostgreSQL, MySQL, MariaDB or SQLite table.
///
/// `P` is a `sqlx` pool: `PgPool`, `MySqlPool` or `SqlitePool`. The columns are `id`, `value`,
/// `codec` and `expires_at` (milliseconds since the Unix epoch, on the database's clock). Keys are
/// limited to 2,000 bytes, and one write to 5,000 changes.
///
/// Give the store a table of its own: it deletes the rows that it considers expired.
#[derive(Clone, Debug)]
pub struct SqlStore<P> {
    pool: P,
    table: String,
}

/// An error from opening or creating the table of an [`SqlStore`].
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TableError {
    /// The table name is empty or would need quoting.
    #[error("invalid table name {0:?}: use only ASCII letters, digits, `_` and `.`")]
    Name(String),
    /// The database is unreachable or returned an error.
    #[error("failed to open or create the table: {0}")]
    Database(#[from] sqlx::Error),
}

fn check_name(table: &str) -> Result<String, TableError> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.".contains(c);
    if table.is_empty() || !table.chars().all(is_plain) {
        return Err(TableError::Name(table.to_owned()));
    }
    Ok(table.to_owned())
}

fn check_changes(changes: &[Change]) -> Result<(), StoreError> {
    let refused = |why: String| Err(StoreError::Permanent(why.into()));
    if changes.len() > CHANGES_MAX {
        let count = changes.len();
        return refused(format!(
            "too many changes in one write: {count}; the limit is {CHANGES_MAX}"
        ));
    }
    match changes.iter().map(|change| change.key.len()).max() {
        Some(len) if len > KEY_BYTES_MAX => {
            refused(format!("key of {len} bytes is too long; the limit is {KEY_BYTES_MAX} bytes"))
        }
        _ => Ok(()),
    }
}

/// Columns of the values, and the keys that have none any more. In the order of keys, so that no two writes wait for each
/// other.
#[derive(Default)]
struct Split<'a> {
    gone: Vec<&'a [u8]>,
    ids: Vec<&'a [u8]>,
    values: Vec<&'a [u8]>,
    codecs: Vec<&'a str>,
    ttls: Vec<Option<i64>>,
}

impl<'a> Split<'a> {
    fn new(changes: &'a [Change]) -> Self {
        let mut sorted: Vec<&Change> = changes.iter().collect();
        sorted.sort_unstable_by_key(|change| &change.key);
        let mut split = Self::default();
        for Change { key, value } in sorted {
            let Some(Stored { bytes, codec, ttl }) = value else {
                split.gone.push(key);
                continue;
            };
            split.ids.push(key);
            split.values.push(bytes);
            split.codecs.push(codec);
            // A thousand years, so that a sum can't overflow.
            let ms = |ms: u128| i64::try_from(ms.clamp(1, 1 << 45)).unwrap_or(1 << 45);
            split.ttls.push(ttl.map(|ttl| ms(ttl.as_millis())));
        }
        split
    }
}

/// A row, as databases return it: key, value, codec, and how many milliseconds are left.
type Row = (Vec<u8>, Vec<u8>, String, Option<i64>);

fn entry((key, bytes, codec, left): Row) -> (Vec<u8>, Stored) {
    let ms = |left: i64| std::time::Duration::from_millis(u64::try_from(left).unwrap_or(0));
    (key, Stored { bytes, codec, ttl: left.map(ms) })
}

/// Puts rows, which come in any order, to the keys that were asked for.
fn in_order(keys: &[&[u8]], rows: Vec<Row>) -> Vec<Option<Stored>> {
    let rows: std::collections::HashMap<_, _> = rows.into_iter().map(entry).collect();
    keys.iter().map(|key| rows.get(*key).cloned()).collect()
}

/// What a scan has found. The last page is empty.
fn page(rows: Vec<Row>) -> crate::store::Page {
    let next = rows.last().map(|(key, ..)| key.clone());
    let is_there = |(.., left): &Row| left.is_none_or(|left| left > 0);
    crate::store::Page { entries: rows.into_iter().filter(is_there).map(entry).collect(), next }
}

/// The first key after all that begin with `prefix`; none where there can be no such key.
fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// States of a statement that can succeed when it is made again: the connection is gone, there are too many, others
/// held a lock, the server is going or coming, or it can only be read now.
const TRANSIENT: [&str; 8] = ["08", "40", "53", "55", "57", "58", "25006", "HYT"];

fn failed(error: sqlx::Error) -> StoreError {
    let is_transient = match &error {
        sqlx::Error::Io(_)
        | sqlx::Error::Tls(_)
        | sqlx::Error::Protocol(_)
        | sqlx::Error::PoolTimedOut
        | sqlx::Error::WorkerCrashed
        | sqlx::Error::BeginFailed => true,
        sqlx::Error::Database(error) => {
            let code = error.code().unwrap_or_default();
            is_busy(&**error) || TRANSIENT.iter().any(|state| code.starts_with(state))
        }
        _ => false,
    };
    if is_transient {
        StoreError::Transient(error.into())
    } else {
        StoreError::Permanent(error.into())
    }
}

/// What states don't tell.
fn is_busy(error: &dyn sqlx::error::DatabaseError) -> bool {
    #[cfg(feature = "mysql")]
    if let Some(error) = error.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>() {
        // Too many connections, a shutdown, a lock's timeout, a deadlock, read-only.
        return [1040, 1053, 1205, 1213, 1290, 1792].contains(&error.number());
    }
    #[cfg(feature = "sqlite")]
    if let Some(error) = error.try_downcast_ref::<sqlx::sqlite::SqliteError>() {
        // The low byte: busy, locked, an error of the disk, and full.
        let code =
            sqlx::error::DatabaseError::code(error).and_then(|code| code.parse::<u32>().ok());
        return code.is_some_and(|code| [5, 6, 10, 13].contains(&(code & 0xFF)));
    }
    let _ = error;
    false
}
