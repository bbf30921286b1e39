//! A store in an SQL table. Database-specific code is in the submodules.
//!
//! The columns are `id`, `value`, `codec` and `expires_at` (milliseconds since the Unix epoch, on
//! the database's clock).

mod batch;
mod errors;
mod failover;
#[cfg(feature = "mysql")]
mod mysql;
mod operations;
#[cfg(any(feature = "mysql", feature = "sqlite"))]
mod param_lists;
#[cfg(feature = "postgres")]
mod postgres;
mod session;
#[cfg(feature = "sqlite")]
mod sqlite;
mod table;

use std::sync::Arc;

use thiserror::Error;

/// A store in a PostgreSQL, MySQL, MariaDB or SQLite table.
///
/// `P` is a `sqlx` pool: `PgPool`, `MySqlPool` or `SqlitePool`. The columns are `id`, `value`,
/// `codec` and `expires_at` (milliseconds since the Unix epoch, on the database's clock). Keys are
/// limited to 2,000 bytes, and one write to 5,000 changes and 1 GB. In MySQL and MariaDB, each
/// value must also fit in `max_allowed_packet`.
///
/// Each write is one transaction. Writes use at most three quarters of the pool, so that blocked
/// writes leave connections for reads. The store closes connections that have gone silent or that
/// lead to a demoted server, and the pool replaces them. To tell that from a replica that the pool
/// is meant for, reads from a read-only server briefly open one connection outside the pool, at
/// intervals that grow to ten seconds.
///
/// A read is one statement, or a few for thousands of keys. A write takes three or four round
/// trips. In PostgreSQL, and in MySQL writes that also set keys, a deletion first upserts a
/// placeholder row to lock its key, which insert triggers can see. Both servers end a write
/// that waits more than five seconds for a lock or for its client, plus one second per MiB.
///
/// Expired rows are deleted once a minute, 1,000 at a time. A sweep abandons a batch after five
/// seconds if other calls had to wait for a connection.
#[derive(Clone, Debug)]
pub struct SqlStore<P> {
    pool: P,
    table: String,
    sessions: Arc<session::Sessions>,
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
    /// The name belongs to a view, or to a table with other columns or keys. Nothing was changed.
    #[error(
        "{table} is not a Weft store: {reason}; pass an unused name, and the store creates its own \
         table"
    )]
    #[non_exhaustive]
    Layout {
        /// The name that was passed to the constructor.
        table: String,
        /// How the table differs from a store's.
        reason: String,
    },
}
