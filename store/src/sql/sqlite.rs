//! The SQLite store.

use std::future::{Ready, ready};
use std::sync::Arc;

use sqlx::{AssertSqlSafe, Connection as _, Executor as _, Sqlite, SqliteConnection, SqlitePool};

use super::batch::Batch;
use super::operations::impl_store;
use super::param_lists::impl_statements;
use super::session::{Session, Sessions, Setup, commit};
use super::table::{Index, Layout, check_name, warn_of_missing_index};
use super::{SqlStore, TableError};

/// The database's clock, in milliseconds since the Unix epoch.
const NOW: &str = "CAST(unixepoch('subsec') * 1000 AS INTEGER)";

const ROW_BYTES: &str = "length(id) + length(value)";

/// A file has no failover.
const IF_READ_ONLY: &str = "WHERE 0";

const ON_CONFLICT: &str = " ON CONFLICT (id) DO UPDATE \
    SET value = excluded.value, codec = excluded.codec, expires_at = excluded.expires_at";

impl_store!(Sqlite);
impl_statements!(Sqlite, SqliteConnection);

impl SqlStore<SqlitePool> {
    /// Opens a store in `table`, creating the table if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns a [`TableError`] if the name is invalid, if it belongs to a view or to a table that
    /// does not have the store's columns and primary key, or if the database returns an error.
    pub async fn sqlite(pool: SqlitePool, table: &str) -> Result<Self, TableError> {
        check_name(table)?;
        let mut setup = Setup::acquire(&pool).await?;
        let connection = setup.connection();
        let (schema, name) = table.split_once('.').map_or((None, table), |(a, b)| (Some(a), b));
        let mut layout = inspect(connection, schema, name).await?;
        if layout.columns.is_empty() {
            let create = format!(
                "CREATE TABLE IF NOT EXISTS {table} (id BLOB PRIMARY KEY, value BLOB NOT NULL, \
                 codec TEXT NOT NULL, expires_at INTEGER)"
            );
            connection.execute(AssertSqlSafe(create)).await?;
            layout = inspect(connection, schema, name).await?;
        }
        layout.verify(table, ["blob", "blob", "text", "integer"])?;
        if !layout.has_expiry_index() {
            let create =
                format!("CREATE INDEX IF NOT EXISTS {table}_expires_at ON {name} (expires_at)");
            if connection.execute(AssertSqlSafe(create)).await.is_err() {
                warn_of_missing_index(table);
            }
        }
        let options = pool.connect_options();
        // In-memory databases have no file, and different ones can have the same name.
        let file = options.get_filename().canonicalize().ok();
        let scope = file.map(|file| format!("sqlite {} {}", file.display(), table.to_lowercase()));
        let sessions = Arc::new(Sessions::new(&pool, scope));
        Ok(Self { pool, table: table.to_owned(), sessions })
    }

    /// Does nothing: SQLite's busy timeout ends every wait for a lock.
    fn probe_table_lock(&self, _connection: &mut SqliteConnection) -> Ready<sqlx::Result<()>> {
        ready(Ok(()))
    }

    async fn commit_batch(
        &self,
        session: &mut Session<'_, Sqlite>,
        batch: &Batch<'_>,
    ) -> sqlx::Result<()> {
        let deleted = batch.deleted_keys();
        let written: Vec<_> = batch.rows.iter().copied().filter(|row| !row.is_deletion).collect();
        let mut transaction = session.connection.begin_with("BEGIN IMMEDIATE").await?;
        let statements = async {
            if !deleted.is_empty() {
                self.delete(&deleted).build().execute(&mut *transaction).await?;
            }
            if !written.is_empty() {
                self.upsert(&written).build().execute(&mut *transaction).await?;
            }
            sqlx::Result::Ok(())
        };
        if let Err(error) = statements.await {
            // SQLite rolls back by itself after some errors, and sqlx would then consider the
            // transaction open forever. This gives it one to roll back, or fails harmlessly.
            let _ = transaction.execute("BEGIN").await;
            return Err(error);
        }
        session.commit_window = Some(batch.timeout);
        commit(transaction.commit()).await
    }
}

fn delete_from(table: &str) -> String {
    format!("DELETE FROM {table}")
}

/// Returns a layout without columns if the table does not exist.
async fn inspect(
    connection: &mut SqliteConnection,
    schema: Option<&str>,
    name: &str,
) -> sqlx::Result<Layout> {
    let columns = r#"SELECT name, type, NOT "notnull" FROM pragma_table_xinfo(?1, ?2)"#;
    let indexes = r#"SELECT (SELECT coalesce(group_concat(name), '')
        FROM pragma_index_info(list.name, ?2)), origin = 'pk', "unique"
        FROM pragma_index_list(?1, ?2) AS list"#;
    let columns =
        sqlx::query_as(columns).bind(name).bind(schema).fetch_all(&mut *connection).await?;
    let indexes = sqlx::query_as(indexes).bind(name).bind(schema).fetch_all(connection).await?;
    let index = |(columns, is_primary, is_unique)| Index { columns, is_primary, is_unique };
    Ok(Layout { columns, indexes: indexes.into_iter().map(index).collect() })
}
