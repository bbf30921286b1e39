//! The MySQL and MariaDB store.

use std::collections::BTreeMap;
use std::sync::Arc;

use sqlx::mysql::{MySqlDatabaseError, MySqlRow};
use sqlx::{AssertSqlSafe, Executor as _, MySql, MySqlConnection, MySqlPool, Row as _};

use super::batch::{Batch, NewRow};
use super::operations::impl_store;
use super::param_lists::{ROW_OVERHEAD, impl_statements, split, split_keys};
use super::session::{Session, Sessions, Setup, commit};
use super::table::{Index, Layout, check_name, warn_of_missing_index};
use super::{SqlStore, TableError};
use crate::requests::Request;

/// The database's clock, in milliseconds since the Unix epoch.
const NOW: &str = "CAST(UNIX_TIMESTAMP(NOW(3)) * 1000 AS SIGNED)";

const ROW_BYTES: &str = "CAST(LENGTH(id) + LENGTH(value) AS SIGNED)";

/// Compares text, so that it works whether the server reports `read_only` as a number or a name.
const IF_READ_ONLY: &str =
    "FROM DUAL WHERE CONCAT(@@read_only) NOT IN ('0', 'OFF') OR @@innodb_read_only";

const ON_CONFLICT: &str = " ON DUPLICATE KEY UPDATE \
    value = VALUES(value), codec = VALUES(codec), expires_at = VALUES(expires_at)";

/// The settings that limit a transaction's wait for its client, a row's lock and a table's lock.
const TIMEOUTS: [&str; 3] = ["wait_timeout", "innodb_lock_wait_timeout", "lock_wait_timeout"];

/// An upper bound on the part of a packet that does not depend on its rows.
const STATEMENT_OVERHEAD: usize = 512;

/// InnoDB's gap locks can deadlock even writes that lock their keys in order.
const DEADLOCK_RETRIES_MAX: usize = 5;

const ER_NO_SUCH_TABLE: u16 = 1146;
const ER_LOCK_DEADLOCK: u16 = 1213;

impl_store!(MySql);
impl_statements!(MySql, MySqlConnection);

impl SqlStore<MySqlPool> {
    /// Opens a store in `table`, creating the table if it does not exist.
    ///
    /// An existing table needs only the `SELECT`, `INSERT`, `UPDATE` and `DELETE` privileges.
    ///
    /// # Errors
    ///
    /// Returns a [`TableError`] if the name is invalid, if it belongs to a view or to a table that
    /// does not have the store's columns and primary key, or if the database returns an error.
    pub async fn mysql(pool: MySqlPool, table: &str) -> Result<Self, TableError> {
        check_name(table)?;
        let mut setup = Setup::acquire(&pool).await?;
        let connection = setup.connection();
        let layout = match inspect(connection, table).await {
            Err(error) if has_number(&error, ER_NO_SUCH_TABLE) => {
                let create = format!(
                    "CREATE TABLE IF NOT EXISTS {table} (id VARBINARY(2000) PRIMARY KEY, \
                     value LONGBLOB NOT NULL, codec VARCHAR(32) CHARACTER SET utf8mb4 NOT NULL, \
                     expires_at BIGINT, INDEX (expires_at))"
                );
                connection.execute(AssertSqlSafe(create)).await?;
                inspect(connection, table).await?
            }
            inspected => inspected?,
        };
        layout.verify(table, ["varbinary(2000)", "longblob", "varchar(32)", "bigint"])?;
        if !layout.has_expiry_index() {
            warn_of_missing_index(table);
        }
        let options = pool.connect_options();
        let (host, port, socket) = (options.get_host(), options.get_port(), options.get_socket());
        let default = (options.get_database().unwrap_or_default(), table);
        let (database, name) = table.split_once('.').unwrap_or(default);
        let scope = format!("mysql {host}:{port} {socket:?} {database} {name}");
        let mut sessions = Sessions::new(&pool, Some(scope));
        sessions.can_roll_back = is_innodb(connection, table).await.unwrap_or(false);
        Ok(Self { pool, table: table.to_owned(), sessions: Arc::new(sessions) })
    }

    /// Fails if the table stays locked.
    ///
    /// MySQL keeps waiting for the lock after the client has gone, so abandoned reads would
    /// otherwise use up its connections. MariaDB ends such a wait, and ignores the hint.
    async fn probe_table_lock(&self, connection: &mut MySqlConnection) -> sqlx::Result<()> {
        let table = &self.table;
        let probe = format!("SELECT /*+ SET_VAR(lock_wait_timeout = 1) */ 1 FROM {table} LIMIT 0");
        connection.execute(AssertSqlSafe(probe)).await.map(drop)
    }

    async fn commit_batch(
        &self,
        session: &mut Session<'_, MySql>,
        batch: &Batch<'_>,
    ) -> sqlx::Result<()> {
        for _ in 0..DEADLOCK_RETRIES_MAX {
            match self.try_commit(session, batch).await {
                Err(error) if has_number(&error, ER_LOCK_DEADLOCK) => {}
                result => return result,
            }
        }
        self.try_commit(session, batch).await
    }

    /// Runs one transaction. MySQL has no settings local to a transaction, so the session's
    /// timeouts are restored afterwards. An abandoned session closes its connection instead.
    async fn try_commit(
        &self,
        session: &mut Session<'_, MySql>,
        batch: &Batch<'_>,
    ) -> sqlx::Result<()> {
        let timeout = batch.timeout.as_secs();
        // MySQL rejects the result of `LEAST` as a decimal without the cast.
        let shorten =
            TIMEOUTS.map(|name| format!("{name} = CAST(LEAST(@@{name}, {timeout}) AS UNSIGNED)"));
        // `BEGIN` is last, so that an error leaves no transaction open in the application's pool.
        let begin = format!(
            "SELECT @@{}, @@max_allowed_packet; SET SESSION {}; BEGIN",
            TIMEOUTS.join(", @@"),
            shorten.join(", ")
        );
        let settings = session.connection.fetch_all(AssertSqlSafe(begin)).await?;
        let settings = settings.first().ok_or(sqlx::Error::RowNotFound)?;
        let setting = |index: usize| settings.try_get_unchecked::<u32, _>(index);
        let packet_max = setting(TIMEOUTS.len())? as usize;
        let mut previous = Vec::new();
        for (index, name) in TIMEOUTS.iter().enumerate() {
            previous.push(format!("{name} = {}", setting(index)?));
        }
        let restore = format!("SET SESSION {}", previous.join(", "));

        if !self.sessions.can_roll_back {
            Request::begin();
        }
        let mut result = self.send_batch(&mut session.connection, batch, packet_max).await;
        if result.is_ok() {
            session.commit_window = Some(batch.timeout);
            let statement = AssertSqlSafe(format!("COMMIT; {restore}"));
            result = commit(async { session.connection.execute(statement).await.map(drop) }).await;
        }
        if result.is_err() {
            // If this fails, the connection is broken, and the first error is the better one.
            let _ = session.connection.execute(AssertSqlSafe(format!("ROLLBACK; {restore}"))).await;
        }
        result
    }

    /// Sends the batch in statements that fit in `packet_max`. A larger one aborts the connection.
    async fn send_batch(
        &self,
        connection: &mut MySqlConnection,
        batch: &Batch<'_>,
        packet_max: usize,
    ) -> sqlx::Result<()> {
        let bytes_max = packet_max.saturating_sub(STATEMENT_OVERHEAD);
        let largest = batch.rows.iter().map(NewRow::bytes).max().unwrap_or(0);
        if largest + ROW_OVERHEAD > bytes_max {
            return Err(sqlx::Error::InvalidArgument(format!(
                "row of {largest} bytes is too large for the server's max_allowed_packet of \
                 {packet_max} bytes; raise that setting"
            )));
        }
        let deleted = batch.deleted_keys();
        // In a mixed write, deleted keys get a placeholder first, so that all locks are in order.
        if deleted.len() < batch.rows.len() {
            for rows in split(&batch.rows, bytes_max, NewRow::bytes) {
                self.upsert(rows).build().execute(&mut *connection).await?;
            }
        }
        for keys in split_keys(&deleted, bytes_max) {
            self.delete(keys).build().execute(&mut *connection).await?;
        }
        Ok(())
    }
}

/// Without the hint, the optimizer may scan and lock a whole table. Only this form takes hints.
fn delete_from(table: &str) -> String {
    format!("DELETE {table} FROM {table} FORCE INDEX (PRIMARY)")
}

fn has_number(error: &sqlx::Error, number: u16) -> bool {
    let error = error.as_database_error().and_then(|e| e.try_downcast_ref::<MySqlDatabaseError>());
    error.is_some_and(|error| error.number() == number)
}

async fn is_innodb(connection: &mut MySqlConnection, table: &str) -> sqlx::Result<bool> {
    let row = connection.fetch_one(AssertSqlSafe(format!("SHOW CREATE TABLE {table}"))).await?;
    Ok(row.try_get_unchecked::<String, _>(1)?.contains("\n) ENGINE=InnoDB"))
}

/// Uses `SHOW`, which unlike `information_schema` resolves names exactly as other statements do.
async fn inspect(connection: &mut MySqlConnection, table: &str) -> sqlx::Result<Layout> {
    let text = |row: &MySqlRow, column: &str| {
        row.try_get_unchecked::<Option<String>, _>(column).map(Option::unwrap_or_default)
    };
    let mut columns = Vec::new();
    for row in connection.fetch_all(AssertSqlSafe(format!("SHOW COLUMNS FROM {table}"))).await? {
        // MariaDB reports a display width, and MySQL 8 does not.
        let kind = text(&row, "Type")?.replace("bigint(20)", "bigint");
        columns.push((text(&row, "Field")?, kind, text(&row, "Null")? == "YES"));
    }
    let mut indexes = BTreeMap::<String, Index>::new();
    for row in connection.fetch_all(AssertSqlSafe(format!("SHOW INDEX FROM {table}"))).await? {
        let name = text(&row, "Key_name")?;
        let (is_primary, is_unique) = (name == "PRIMARY", text(&row, "Non_unique")? == "0");
        // An index on a prefix of `id` gets the prefix length appended, and so does not match.
        let columns = text(&row, "Column_name")? + text(&row, "Sub_part")?.as_str();
        indexes
            .entry(name)
            .and_modify(|index| index.columns = format!("{},{columns}", index.columns))
            .or_insert(Index { columns, is_primary, is_unique });
    }
    Ok(Layout { columns, indexes: indexes.into_values().collect() })
}
