//! Statements for MySQL, MariaDB and SQLite, which bind keys as parameter lists instead of arrays.

use sqlx::{Database, Encode, QueryBuilder, Type};

use super::batch::CHANGES_MAX;

/// The most key bytes in one read. Fits the smallest default `max_allowed_packet`, which is 1 MiB.
pub(super) const READ_BYTES_MAX: usize = 512 << 10;

/// The most keys in one list. Above about 3,500, MySQL exceeds its default
/// `range_optimizer_max_mem_size` and scans the whole table, which a deletion then also locks.
const LIST_KEYS_MAX: usize = 1_000;

/// An upper bound on what a row adds to a MySQL packet besides its data.
pub(super) const ROW_OVERHEAD: usize = 128;

pub(super) fn push_list<'a, D: Database>(query: &mut QueryBuilder<D>, keys: &[&'a [u8]])
where
    &'a [u8]: Encode<'a, D> + Type<D>,
{
    let mut list = query.push("(").separated(", ");
    for key in keys {
        list.push_bind(*key);
    }
    list.push_unseparated(")");
}

/// Splits `items` into the non-empty runs that each fit in one statement of `bytes_max`.
pub(super) fn split<T>(items: &[T], bytes_max: usize, size: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let (mut runs, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (index, item) in items.iter().enumerate() {
        let size = size(item) + ROW_OVERHEAD;
        if index > start && (bytes + size > bytes_max || index - start == CHANGES_MAX) {
            runs.push(&items[start..index]);
            (start, bytes) = (index, 0);
        }
        bytes += size;
    }
    runs.extend((start < items.len()).then(|| &items[start..]));
    runs
}

/// Splits `keys` into the non-empty lists that each fit in one statement of `bytes_max`.
pub(super) fn split_keys<'a>(keys: &'a [&'a [u8]], bytes_max: usize) -> Vec<&'a [&'a [u8]]> {
    keys.chunks(LIST_KEYS_MAX).flat_map(|keys| split(keys, bytes_max, |key| key.len())).collect()
}

/// Adds the shared statements to the store of one database.
///
/// The calling module provides the SQL fragments `NOW`, `ON_CONFLICT` and `IF_READ_ONLY`, the
/// function `delete_from` and the method `probe_table_lock`.
macro_rules! impl_statements {
    ($database:ty, $connection:ty) => {
        const _: () = {
            use sqlx::{AssertSqlSafe, Pool, QueryBuilder};

            use super::batch::NewRow;
            use super::operations::{Row, SWEEP_ROWS_MAX, select_marker};
            use super::param_lists::{READ_BYTES_MAX, push_list, split_keys};

            impl SqlStore<Pool<$database>> {
                async fn select_keys(
                    &self,
                    connection: &mut $connection,
                    keys: &[&[u8]],
                ) -> sqlx::Result<Vec<Row>> {
                    let mut rows = Vec::new();
                    for keys in split_keys(keys, READ_BYTES_MAX) {
                        let mut select = QueryBuilder::<$database>::new(format!(
                            "SELECT id, value, codec, expires_at - {NOW} FROM {} WHERE id IN ",
                            self.table
                        ));
                        push_list(&mut select, keys);
                        select.push(" UNION ALL ").push(select_marker(IF_READ_ONLY));
                        let select = select.build_query_as::<Row>();
                        rows.extend(select.fetch_all(&mut *connection).await?);
                    }
                    Ok(rows)
                }

                fn delete(&self, keys: &[&[u8]]) -> QueryBuilder<$database> {
                    let mut delete = QueryBuilder::new(delete_from(&self.table) + " WHERE id IN ");
                    push_list(&mut delete, keys);
                    delete
                }

                fn upsert(&self, rows: &[NewRow<'_>]) -> QueryBuilder<$database> {
                    let mut upsert = QueryBuilder::new(format!(
                        "INSERT INTO {} (id, value, codec, expires_at) ",
                        self.table
                    ));
                    upsert.push_values(rows, |mut values, row| {
                        values.push_bind(row.id).push_bind(row.value).push_bind(row.codec);
                        values.push(format_args!("{NOW} + ")).push_bind_unseparated(row.ttl_ms);
                    });
                    upsert.push(ON_CONFLICT);
                    upsert
                }

                /// Deletes one batch of expired rows, and returns how many it found.
                ///
                /// Deleting by key locks rows in the same order as a write does.
                async fn delete_expired(&self, connection: &mut $connection) -> sqlx::Result<u64> {
                    if self.sessions.is_stalled() {
                        self.probe_table_lock(connection).await?;
                    }
                    let select = AssertSqlSafe(format!(
                        "SELECT id FROM {} WHERE expires_at <= {NOW} \
                         ORDER BY expires_at LIMIT {SWEEP_ROWS_MAX}",
                        self.table
                    ));
                    let expired: Vec<Vec<u8>> =
                        sqlx::query_scalar(select).fetch_all(&mut *connection).await?;
                    let keys: Vec<&[u8]> = expired.iter().map(Vec::as_slice).collect();
                    let mut deleted = 0;
                    for keys in split_keys(&keys, READ_BYTES_MAX) {
                        let mut delete = self.delete(keys);
                        // The key may have been written since it was selected.
                        delete.push(format_args!(" AND expires_at <= {NOW}"));
                        deleted += delete.build().execute(&mut *connection).await?.rows_affected();
                    }
                    // Without progress, the next batch could be the same rows again.
                    Ok(if deleted == 0 { 0 } else { keys.len() as u64 })
                }
            }
        };
    };
}

pub(super) use impl_statements;
