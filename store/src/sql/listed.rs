//! The MySQL, MariaDB and SQLite stores, which bind keys as parameter lists instead of arrays.

use sqlx::{Database, Encode, QueryBuilder, Type};

use super::{
    Row, Split, SqlStore, TableError, check_changes, check_name, end_of, failed, in_order,
};
use crate::store::{Change, Page, Store, StoreError, Stored};

fn push_list<'a, D: Database>(query: &mut QueryBuilder<D>, keys: &[&'a [u8]])
where
    &'a [u8]: Encode<'a, D> + Type<D>,
{
    let mut list = query.push("(").separated(", ");
    for key in keys {
        list.push_bind(*key);
    }
    list.push_unseparated(")");
}

/// The store over one kind of pool: its constructor, the types of its columns, how an index is made if not with these, its clock in milliseconds since 1970, and what
/// follows values that are there already.
macro_rules! store {
    ($new:ident, $pool:ty, $database:ty, $columns:literal, $index:literal, $now:literal, $or_else:literal) => {
        impl SqlStore<$pool> {
            /// Opens a store in `table`, creating the table if it does not exist.
            ///
            /// The columns of an existing table are not checked, so it must be one that this store
            /// created.
            ///
            /// # Errors
            ///
            /// Returns a [`TableError`] if the name is invalid or the database returns an error.
            pub async fn $new(pool: $pool, table: &str) -> Result<Self, TableError> {
                let table = check_name(table)?;
                let make = format!(concat!("CREATE TABLE IF NOT EXISTS {} ", $columns), table);
                sqlx::query(sqlx::AssertSqlSafe(make)).execute(&pool).await?;
                // For sweeps.
                let (index, plain) = ($index, table.rsplit('.').next().unwrap_or_default());
                if !index.is_empty() {
                    let index = format!("{index} {table}_expires_at ON {plain} (expires_at)");
                    sqlx::query(sqlx::AssertSqlSafe(index)).execute(&pool).await?;
                }
                Ok(Self { pool, table })
            }

            fn select(&self) -> QueryBuilder<$database> {
                let columns = concat!("SELECT id, value, codec, expires_at - ", $now, " FROM ");
                QueryBuilder::new(format!("{columns}{} WHERE ", self.table))
            }

            fn delete(&self, keys: &[&[u8]]) -> QueryBuilder<$database> {
                let mut delete =
                    QueryBuilder::new(format!("DELETE FROM {} WHERE id IN ", self.table));
                push_list(&mut delete, keys);
                delete
            }

            fn insert(
                &self,
                ids: &[&[u8]],
                values: Vec<&[u8]>,
                codecs: Vec<&str>,
                ttls: Vec<Option<i64>>,
            ) -> QueryBuilder<$database> {
                let into = format!("INSERT INTO {} (id, value, codec, expires_at) ", self.table);
                let mut insert = QueryBuilder::new(into);
                let rows = ids.iter().zip(values).zip(codecs.into_iter().zip(ttls));
                insert.push_values(rows, |mut row, ((id, value), (codec, ttl))| {
                    row.push_bind(*id).push_bind(value).push_bind(codec);
                    row.push(concat!($now, " + ")).push_bind_unseparated(ttl);
                });
                insert.push($or_else);
                insert
            }
        }

        impl Store for SqlStore<$pool> {
            async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
                if keys.is_empty() {
                    return Ok(Vec::new());
                }
                let mut select = self.select();
                select.push(concat!("(expires_at IS NULL OR expires_at > ", $now, ") AND id IN "));
                push_list(&mut select, keys);
                let rows = select.build_query_as::<Row>().fetch_all(&self.pool).await;
                Ok(in_order(keys, rows.map_err(failed)?))
            }

            async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
                check_changes(changes)?;
                let Split { gone, ids, values, codecs, ttls } = Split::new(changes);
                match (gone.is_empty(), ids.is_empty()) {
                    (true, true) => {}
                    (true, false) => {
                        let mut insert = self.insert(&ids, values, codecs, ttls);
                        insert.build().execute(&self.pool).await.map_err(failed)?;
                    }
                    (false, true) => {
                        self.delete(&gone).build().execute(&self.pool).await.map_err(failed)?;
                    }
                    (false, false) => {
                        let mut insert = self.insert(&ids, values, codecs, ttls);
                        let mut both = self.pool.begin().await.map_err(failed)?;
                        self.delete(&gone).build().execute(&mut *both).await.map_err(failed)?;
                        insert.build().execute(&mut *both).await.map_err(failed)?;
                        both.commit().await.map_err(failed)?;
                    }
                }
                Ok(())
            }

            async fn scan(
                &self,
                prefix: &[u8],
                from: Option<&[u8]>,
                limit: usize,
            ) -> Result<Page, StoreError> {
                let mut select = self.select();
                match from {
                    Some(from) => select.push("id > ").push_bind(from),
                    None => select.push("id >= ").push_bind(prefix),
                };
                if let Some(end) = end_of(prefix) {
                    select.push(" AND id < ").push_bind(end);
                }
                let limit = i64::try_from(limit.max(1)).unwrap_or(i64::MAX);
                select.push(" ORDER BY id LIMIT ").push_bind(limit);
                let rows = select.build_query_as::<Row>().fetch_all(&self.pool).await;
                Ok(super::page(rows.map_err(failed)?))
            }

            async fn sweep(&self) -> Result<(), StoreError> {
                let sql = format!(concat!("DELETE FROM {} WHERE expires_at <= ", $now), self.table);
                let sweep = sqlx::query(sqlx::AssertSqlSafe(sql));
                sweep.execute(&self.pool).await.map_err(failed)?;
                Ok(())
            }
        }
    };
}

#[cfg(feature = "mysql")]
store!(
    mysql,
    sqlx::MySqlPool,
    sqlx::MySql,
    "(id VARBINARY(2000) PRIMARY KEY, value LONGBLOB NOT NULL, codec VARCHAR(32) CHARACTER SET utf8mb4 NOT NULL, expires_at BIGINT, INDEX (expires_at))",
    "",
    "CAST(UNIX_TIMESTAMP(NOW(3)) * 1000 AS SIGNED)",
    " ON DUPLICATE KEY UPDATE value = VALUES(value), codec = VALUES(codec), expires_at = VALUES(expires_at)"
);

#[cfg(feature = "sqlite")]
store!(
    sqlite,
    sqlx::SqlitePool,
    sqlx::Sqlite,
    "(id BLOB PRIMARY KEY, value BLOB NOT NULL, codec TEXT NOT NULL, expires_at INTEGER)",
    "CREATE INDEX IF NOT EXISTS",
    "CAST(unixepoch('subsec') * 1000 AS INTEGER)",
    " ON CONFLICT (id) DO UPDATE SET value = excluded.value, codec = excluded.codec, expires_at = excluded.expires_at"
);
