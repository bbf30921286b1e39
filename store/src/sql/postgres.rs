//! The PostgreSQL store. Each operation is a single statement.

use sqlx::{AssertSqlSafe, PgPool};

use super::{Split, SqlStore, TableError, check_changes, check_name, end_of, failed, in_order};
use crate::store::{Change, Page, Store, StoreError, Stored};

/// The database's clock, in milliseconds since 1970.
const NOW: &str = "(extract(epoch from clock_timestamp()) * 1000)::bigint";

impl SqlStore<PgPool> {
    /// Opens a store in `table`, creating the table if it does not exist.
    ///
    /// The columns of an existing table are not checked, so it must be one that this store created.
    ///
    /// # Errors
    ///
    /// Returns a [`TableError`] if the name is invalid or the database returns an error.
    pub async fn postgres(pool: PgPool, table: &str) -> Result<Self, TableError> {
        let table = check_name(table)?;
        let exists = "SELECT to_regclass($1) IS NOT NULL";
        if !sqlx::query_scalar(exists).bind(&table).fetch_one(&pool).await? {
            // Others may begin at the same moment: one makes it.
            let mut alone = pool.begin().await?;
            let lock = "SELECT pg_advisory_xact_lock(hashtext($1))";
            sqlx::query(lock).bind(&table).execute(&mut *alone).await?;
            if !sqlx::query_scalar(exists).bind(&table).fetch_one(&mut *alone).await? {
                let make = format!(
                    "CREATE TABLE {table} (id bytea PRIMARY KEY, value bytea NOT NULL, \
                     codec text NOT NULL, expires_at bigint)"
                );
                sqlx::query(AssertSqlSafe(make)).execute(&mut *alone).await?;
                // For sweeps.
                let index =
                    format!("CREATE INDEX ON {table} (expires_at) WHERE expires_at IS NOT NULL");
                sqlx::query(AssertSqlSafe(index)).execute(&mut *alone).await?;
            }
            alone.commit().await?;
        }
        Ok(Self { pool, table })
    }
}

impl Store for SqlStore<PgPool> {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        let sql = format!(
            "SELECT id, value, codec, expires_at - {NOW} FROM {} \
             WHERE id = ANY($1) AND (expires_at IS NULL OR expires_at > {NOW})",
            self.table
        );
        let rows = sqlx::query_as(AssertSqlSafe(sql)).bind(keys).fetch_all(&self.pool).await;
        Ok(in_order(keys, rows.map_err(failed)?))
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        check_changes(changes)?;
        let Split { gone, ids, values, codecs, ttls } = Split::new(changes);
        let table = &self.table;
        let sql = format!(
            "WITH gone AS (DELETE FROM {table} WHERE id = ANY($1)) \
             INSERT INTO {table} (id, value, codec, expires_at) \
             SELECT id, value, codec, {NOW} + ttl \
             FROM unnest($2::bytea[], $3::bytea[], $4::text[], $5::bigint[]) AS new (id, value, codec, ttl) \
             ON CONFLICT (id) DO UPDATE \
             SET value = excluded.value, codec = excluded.codec, expires_at = excluded.expires_at"
        );
        let write = sqlx::query(AssertSqlSafe(sql)).bind(gone).bind(ids).bind(values);
        write.bind(codecs).bind(ttls).execute(&self.pool).await.map_err(failed)?;
        Ok(())
    }

    async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let limit = i64::try_from(limit.max(1)).unwrap_or(i64::MAX);
        let sql = format!(
            "SELECT id, value, codec, expires_at - {NOW} FROM {} \
             WHERE id >= $1 AND ($2::bytea IS NULL OR id > $2) AND ($3::bytea IS NULL OR id < $3) \
             ORDER BY id LIMIT $4",
            self.table
        );
        let scan = sqlx::query_as(AssertSqlSafe(sql)).bind(prefix).bind(from);
        let rows = scan.bind(end_of(prefix)).bind(limit).fetch_all(&self.pool).await;
        Ok(super::page(rows.map_err(failed)?))
    }

    async fn sweep(&self) -> Result<(), StoreError> {
        let sql = format!("DELETE FROM {} WHERE expires_at <= {NOW}", self.table);
        sqlx::query(AssertSqlSafe(sql)).execute(&self.pool).await.map_err(failed)?;
        Ok(())
    }
}
