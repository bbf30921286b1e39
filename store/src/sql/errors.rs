//! Classification of database errors by whether a retry can succeed.

use sqlx::error::{DatabaseError, ErrorKind};

use crate::store::StoreError;

/// The category of an error, which determines whether and where to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// The same call fails until its input, the schema or the configuration changes.
    Permanent,
    /// The same call can succeed later.
    Transient,
    /// The connection is unusable. The same call can succeed on another one.
    Connection,
    /// The server no longer takes writes, as after a failover. Its address may lead to a new one.
    Demoted,
}

impl Class {
    pub(super) fn from_error(error: &sqlx::Error) -> Self {
        match error {
            sqlx::Error::Io(_)
            | sqlx::Error::Protocol(_)
            | sqlx::Error::WorkerCrashed
            | sqlx::Error::BeginFailed => Self::Connection,
            sqlx::Error::PoolTimedOut => Self::Transient,
            sqlx::Error::Database(error) => classify_database(&**error),
            // Includes `Tls`, which reports configuration errors. A broken handshake is `Io`.
            _ => Self::Permanent,
        }
    }
}

pub(super) fn to_store_error(error: sqlx::Error) -> StoreError {
    match Class::from_error(&error) {
        Class::Permanent => StoreError::Permanent(error.into()),
        _ => StoreError::Transient(error.into()),
    }
}

/// Returns `true` if an error of `COMMIT` proves that it has had no effect: a deferred constraint,
/// a serialization failure, a deadlock, or SQLite's `BUSY`. Others, such as a shutdown, do not.
pub(super) fn is_rejected_commit(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|error| {
        error.kind() != ErrorKind::Other
            || matches!(error.code().as_deref(), Some("40001" | "40P01" | "5"))
    })
}

fn classify_database(error: &dyn DatabaseError) -> Class {
    let code = error.code().unwrap_or_default();
    #[cfg(feature = "mysql")]
    if let Some(error) = error.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>() {
        return classify_mysql(error.number());
    }
    #[cfg(feature = "sqlite")]
    if error.try_downcast_ref::<sqlx::sqlite::SqliteError>().is_some() {
        return code.parse().map_or(Class::Permanent, classify_sqlite);
    }
    classify_postgres(&code, error.message())
}

/// Classifies an SQLSTATE from appendix A of the PostgreSQL manual.
fn classify_postgres(state: &str, message: &str) -> Class {
    match state {
        "25006" => Class::Demoted,
        // A failed or timed-out transaction, or prepared statements that the server has lost.
        "25P02" | "25P03" | "25P04" | "26000" | "42P05" => Class::Connection,
        "0A000" if message.contains("cached plan") => Class::Connection,
        // A deferred constraint, or a dropped database.
        "40002" | "57P04" => Class::Permanent,
        // An object in use, a lock timeout, an I/O error, or a snapshot that is too old.
        "55006" | "55P03" | "58000" | "58030" | "72000" => Class::Transient,
        _ => match state.get(..2) {
            Some("08") => Class::Connection,
            // A rollback, insufficient resources, or a cancellation or shutdown.
            Some("40" | "53" | "57") => Class::Transient,
            _ => Class::Permanent,
        },
    }
}

/// Classifies a MySQL or MariaDB error number. Their SQLSTATEs are too coarse: most are `HY000`.
#[cfg(feature = "mysql")]
const fn classify_mysql(number: u16) -> Class {
    match number {
        // A read-only table, server or engine, or a Galera node outside the primary component.
        1036 | 1047 | 1290 | 1792 | 1836 | 1874 => Class::Demoted,
        // A shutdown, a network error, or a connection that was killed or timed out.
        1043 | 1053 | 1077..=1080 | 1152 | 1154..=1161 | 1184 | 1927 | 3032 | 3169 | 4031 => {
            Class::Connection
        }
        // Prepared statements that the server has lost.
        1243 | 1615 => Class::Connection,
        // Disk errors, or no space or memory.
        3 | 5 | 1015 | 1021 | 1024 | 1026 | 1030 | 1037 | 1041 | 1114 | 1135 => Class::Transient,
        // Limits on connections, requests, prepared statements and transactions.
        1040 | 1203 | 1226 | 1461 | 1637 => Class::Transient,
        // Lock timeouts, deadlocks, conflicts and failed commits.
        1020 | 1180 | 1181 | 1205 | 1206 | 1213 | 1297 | 1412 | 3100 | 3101 => Class::Transient,
        // A statement that was cancelled or timed out.
        1317 | 1969 | 3024 => Class::Transient,
        _ => Class::Permanent,
    }
}

/// Classifies an extended SQLite result code, whose low byte is the primary code.
#[cfg(feature = "sqlite")]
const fn classify_sqlite(code: u32) -> Class {
    match (code, code & 0xFF) {
        // READONLY_DBMOVED: the file was replaced.
        (1032, _) => Class::Demoted,
        // READONLY_RECOVERY, ABORT_ROLLBACK, READONLY_CANTLOCK.
        (264 | 516 | 520, _) => Class::Transient,
        // BUSY, LOCKED, NOMEM, INTERRUPT, IOERR, FULL, CANTOPEN, PROTOCOL, SCHEMA.
        (_, 5 | 6 | 7 | 9 | 10 | 13 | 14 | 15 | 17) => Class::Transient,
        _ => Class::Permanent,
    }
}
