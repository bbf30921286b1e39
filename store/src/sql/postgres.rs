//! The PostgreSQL store.

use std::sync::Arc;

use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection, PgPool, Postgres};

use super::batch::Batch;
use super::operations::{Row, SWEEP_ROWS_MAX, impl_store, select_marker};
use super::session::{Session, Sessions, Setup, commit};
use super::table::{Index, Layout, check_name, warn_of_missing_index};
use super::{SqlStore, TableError};

/// The database's clock, in milliseconds since the Unix epoch.
const NOW: &str = "(extract(epoch from clock_timestamp()) * 1000)::bigint";

/// Like [`NOW`], but constant during a statement, so that an index can be searched for it.
const STATEMENT_START: &str = "(extract(epoch from statement_timestamp()) * 1000)::bigint";

const ROW_BYTES: &str = "length(id)::bigint + length(value)";

const IF_READ_ONLY: &str = "WHERE current_setting('transaction_read_only') = 'on'";

impl_store!(Postgres);

impl SqlStore<PgPool> {
    /// Opens a store in `table`, creating the table if it does not exist.
    ///
    /// The name may include a schema, and is otherwise resolved once through the search path. An
    /// existing table needs only the `SELECT`, `INSERT`, `UPDATE` and `DELETE` privileges.
    ///
    /// # Errors
    ///
    /// Returns a [`TableError`] if the name is invalid, if it belongs to a view or to a table that
    /// does not have the store's columns and primary key, or if the database returns an error.
    pub async fn postgres(pool: PgPool, table: &str) -> Result<Self, TableError> {
        check_name(table)?;
        let mut setup = Setup::acquire(&pool).await?;
        let connection = setup.connection();
        let qualified = match resolve(connection, table).await? {
            Some(qualified) => qualified,
            None => {
                // Creation fails if another process gets there first.
                let created = create(connection, table).await;
                let missing = created.err().unwrap_or(sqlx::Error::RowNotFound);
                resolve(connection, table).await?.ok_or(missing)?
            }
        };
        let layout = inspect(connection, &qualified).await?;
        layout.verify(table, ["bytea", "bytea", "text", "bigint"])?;
        if !layout.has_expiry_index() {
            warn_of_missing_index(table);
        }
        let options = pool.connect_options();
        let (host, port, socket) = (options.get_host(), options.get_port(), options.get_socket());
        let database = options.get_database().unwrap_or_else(|| options.get_username());
        let scope = format!("postgres {host}:{port} {socket:?} {database} {qualified}");
        let sessions = Arc::new(Sessions::new(&pool, Some(scope)));
        Ok(Self { pool, table: qualified, sessions })
    }

    async fn select_keys(
        &self,
        connection: &mut PgConnection,
        keys: &[&[u8]],
    ) -> sqlx::Result<Vec<Row>> {
        let (table, marker) = (&self.table, select_marker(IF_READ_ONLY));
        let select = format!(
            "SELECT id, value, codec, expires_at - {NOW} FROM {table} WHERE id = ANY($1) \
             UNION ALL {marker}"
        );
        sqlx::query_as(AssertSqlSafe(select)).bind(keys).fetch_all(connection).await
    }

    /// Fails if the table stays locked.
    ///
    /// A backend that waits for a lock does not notice that its client has gone, so abandoned reads
    /// would otherwise use up the server's connections.
    async fn probe_table_lock(&self, connection: &mut PgConnection) -> sqlx::Result<()> {
        let table = &self.table;
        let probe =
            format!("SELECT set_config('lock_timeout', '1s', true); SELECT FROM {table} LIMIT 0");
        connection.execute(AssertSqlSafe(probe)).await.map(drop)
    }

    async fn commit_batch(
        &self,
        session: &mut Session<'_, Postgres>,
        batch: &Batch<'_>,
    ) -> sqlx::Result<()> {
        let (table, rows, timeout) = (&self.table, &batch.rows, batch.timeout.as_secs());
        // Shorter timeouts that the application has set stay in force.
        let begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; \
             SELECT set_config(name, '{timeout}s', true) \
             FROM unnest(ARRAY['lock_timeout', 'idle_in_transaction_session_timeout']) AS name \
             WHERE current_setting(name)::interval NOT BETWEEN '1ms' AND '{timeout}s'"
        );
        let mut transaction = session.connection.begin_with(AssertSqlSafe(begin)).await?;
        // One statement locks all the keys in order. A deletion (a TTL of 0) locks its row or
        // inserts a placeholder, because `DELETE` alone would not wait for an uncommitted insert.
        let upsert = format!(
            "INSERT INTO {table} (id, value, codec, expires_at) \
             SELECT id, value, codec, CASE ttl WHEN 0 THEN 0 ELSE {NOW} + ttl END \
             FROM unnest($1::bytea[], $2::bytea[], $3::text[], $4::bigint[]) \
             AS new (id, value, codec, ttl) \
             ON CONFLICT (id) DO UPDATE \
             SET value = excluded.value, codec = excluded.codec, expires_at = excluded.expires_at \
             WHERE excluded.expires_at IS DISTINCT FROM 0"
        );
        let upsert = sqlx::query(AssertSqlSafe(upsert))
            .bind(rows.iter().map(|row| row.id).collect::<Vec<_>>())
            .bind(rows.iter().map(|row| row.value).collect::<Vec<_>>())
            .bind(rows.iter().map(|row| row.codec).collect::<Vec<_>>())
            .bind(rows.iter().map(|row| row.ttl_ms).collect::<Vec<_>>());
        upsert.execute(&mut *transaction).await?;
        let deleted = batch.deleted_keys();
        if !deleted.is_empty() {
            let delete = AssertSqlSafe(format!("DELETE FROM {table} WHERE id = ANY($1)"));
            sqlx::query(delete).bind(deleted).execute(&mut *transaction).await?;
        }
        session.commit_window = Some(batch.timeout);
        commit(transaction.commit()).await
    }

    /// Deletes one batch of expired rows, skipping those that a write has locked.
    async fn delete_expired(&self, connection: &mut PgConnection) -> sqlx::Result<u64> {
        let table = &self.table;
        let delete = format!(
            "SET LOCAL lock_timeout = '5s'; \
             DELETE FROM {table} WHERE id = ANY(ARRAY( \
             SELECT id FROM {table} WHERE expires_at <= {STATEMENT_START} \
             ORDER BY expires_at LIMIT {SWEEP_ROWS_MAX} FOR UPDATE SKIP LOCKED))"
        );
        Ok(connection.execute(AssertSqlSafe(delete)).await?.rows_affected())
    }
}

/// Returns the quoted, schema-qualified name of `table`, if it exists.
async fn resolve(connection: &mut PgConnection, table: &str) -> sqlx::Result<Option<String>> {
    let select = "SELECT format('%I.%I', nspname, relname) \
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass($1)";
    sqlx::query_scalar(select).bind(table).fetch_optional(connection).await
}

async fn create(connection: &mut PgConnection, table: &str) -> sqlx::Result<()> {
    // The statements of one query run in one transaction.
    let create = format!(
        "SELECT pg_advisory_xact_lock(hashtext('{table}')); \
         CREATE TABLE {table} (id bytea PRIMARY KEY, value bytea NOT NULL, codec text NOT NULL, \
         expires_at bigint); \
         CREATE INDEX ON {table} (expires_at) WHERE expires_at IS NOT NULL"
    );
    connection.execute(AssertSqlSafe(create)).await.map(drop)
}

async fn inspect(connection: &mut PgConnection, table: &str) -> sqlx::Result<Layout> {
    let columns = "SELECT attname::text, format_type(atttypid, atttypmod), NOT attnotnull \
        FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped \
        ORDER BY attnum";
    let indexes = "SELECT array_to_string(ARRAY(SELECT pg_get_indexdef(indexrelid, n, true) \
        FROM generate_series(1, indnkeyatts) n), ','), indisprimary, indisunique \
        FROM pg_index WHERE indrelid = to_regclass($1)";
    let columns = sqlx::query_as(columns).bind(table).fetch_all(&mut *connection).await?;
    let indexes = sqlx::query_as(indexes).bind(table).fetch_all(connection).await?;
    let index = |(columns, is_primary, is_unique)| Index { columns, is_primary, is_unique };
    Ok(Layout { columns, indexes: indexes.into_iter().map(index).collect() })
}
