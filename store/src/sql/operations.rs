//! The [`Store`](crate::Store) implementation that all the SQL databases share.

use std::collections::HashMap;
use std::time::Duration;

use crate::store::{Page, Stored};

/// A scan page ends with the row that reaches this size.
pub(super) const PAGE_BYTES_MAX: i64 = 4 << 20;

/// The most rows that one statement of a sweep deletes, which keeps its locks short.
pub(super) const SWEEP_ROWS_MAX: u64 = 1_000;

/// A selected row: the key, value, codec, and remaining time to live in milliseconds.
pub(super) type Row = (Vec<u8>, Vec<u8>, String, Option<i64>);

/// The time to live of the marker row. No stored row has it, and it counts as expired.
const MARKER_TTL_MS: i64 = -i64::MAX;

/// Selects a marker [`Row`] if the server is read-only. In a union, it costs a read no round trip.
pub(super) fn select_marker(if_read_only: &str) -> String {
    format!("SELECT '', '', '', {MARKER_TTL_MS} {if_read_only}")
}

pub(super) fn has_marker(rows: &[Row]) -> bool {
    rows.iter().any(|(.., ttl_ms)| *ttl_ms == Some(MARKER_TTL_MS))
}

fn is_live((.., ttl_ms): &Row) -> bool {
    ttl_ms.is_none_or(|ms| ms > 0)
}

fn entry((key, bytes, codec, ttl_ms): Row) -> (Vec<u8>, Stored) {
    let ttl = ttl_ms.map(|ms| Duration::from_millis(u64::try_from(ms).unwrap_or(0)));
    (key, Stored { bytes, codec, ttl })
}

/// Matches `rows`, which are in any order, to the requested keys.
pub(super) fn in_order(keys: &[&[u8]], rows: Vec<Row>) -> Vec<Option<Stored>> {
    let rows: HashMap<_, _> = rows.into_iter().filter(is_live).map(entry).collect();
    keys.iter().map(|key| rows.get(*key).cloned()).collect()
}

/// Builds a scan page. The last page of a scan is empty.
pub(super) fn page(rows: Vec<Row>) -> Page {
    let next = rows.last().map(|(key, ..)| key.clone());
    Page { entries: rows.into_iter().filter(is_live).map(entry).collect(), next }
}

/// Returns the first key after all that start with `prefix`, if there is one.
pub(super) fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// Implements `Store` for one database. A generic implementation would need a dozen `sqlx` bounds.
///
/// The calling module provides the SQL fragments `NOW`, `ROW_BYTES` and `IF_READ_ONLY`, and the
/// methods `select_keys`, `commit_batch`, `delete_expired` and `probe_table_lock`.
macro_rules! impl_store {
    ($database:ty) => {
        const _: () = {
            use sqlx::{AssertSqlSafe, Database, Executor, Pool, QueryBuilder};

            use super::batch::{Batch, KEY_BYTES_MAX};
            use super::operations::{
                PAGE_BYTES_MAX, SWEEP_ROWS_MAX, end_of, has_marker, in_order, page, select_marker,
            };
            use super::session::{CALL_TIMEOUT, within};
            use crate::requests;
            use crate::store::{Change, Page, Store, StoreError, Stored};

            impl SqlStore<Pool<$database>> {
                async fn is_read_only(
                    connection: &mut <$database as Database>::Connection,
                ) -> sqlx::Result<bool> {
                    let select = AssertSqlSafe(select_marker(IF_READ_ONLY));
                    Ok(!Executor::fetch_all(connection, select).await?.is_empty())
                }

                async fn has_moved(&self) -> bool {
                    let is_writable = |pool: Pool<$database>| async move {
                        let Ok(mut setup) = Setup::acquire(&pool).await else { return false };
                        matches!(Self::is_read_only(setup.connection()).await, Ok(false))
                    };
                    self.sessions.failover.has_moved(&self.pool, is_writable).await
                }

                async fn select_page(
                    &self,
                    connection: &mut <$database as Database>::Connection,
                    prefix: &[u8],
                    from: Option<&[u8]>,
                    limit: i64,
                ) -> sqlx::Result<Page> {
                    let select = |columns: &str, rows: i64| {
                        let start = format!("SELECT {columns} FROM {} WHERE ", self.table);
                        let mut select = QueryBuilder::<$database>::new(start);
                        match from {
                            Some(from) => select.push("id > ").push_bind(from),
                            None => select.push("id >= ").push_bind(prefix),
                        };
                        if let Some(end) = end_of(prefix) {
                            select.push(" AND id < ").push_bind(end);
                        }
                        select.push(" ORDER BY id LIMIT ").push_bind(rows);
                        select
                    };
                    // MySQL reads a value to measure it, so the sample starts small and grows.
                    let mut sample = limit.min(16);
                    let rows = loop {
                        let mut query = select(ROW_BYTES, sample);
                        let sizes = query.build_query_scalar::<i64>().fetch_all(&mut *connection);
                        let (mut rows, mut bytes) = (0, 0);
                        for size in sizes.await? {
                            if bytes < PAGE_BYTES_MAX {
                                (rows, bytes) = (rows + 1, bytes + size);
                            }
                        }
                        if rows < sample || sample == limit {
                            break rows;
                        }
                        sample = limit.min(sample * 8);
                    };
                    let columns = format!("id, value, codec, expires_at - {NOW}");
                    Ok(page(
                        select(&columns, rows.max(1))
                            .build_query_as()
                            .fetch_all(connection)
                            .await?,
                    ))
                }
            }

            impl Store for SqlStore<Pool<$database>> {
                async fn get_many(
                    &self,
                    keys: &[&[u8]],
                ) -> Result<Vec<Option<Stored>>, StoreError> {
                    let storable: Vec<&[u8]> =
                        keys.iter().copied().filter(|key| key.len() <= KEY_BYTES_MAX).collect();
                    if storable.is_empty() {
                        return Ok(vec![None; keys.len()]);
                    }
                    loop {
                        let mut session = self.sessions.for_read(&self.pool).await?;
                        let read = async {
                            if self.sessions.is_stalled() {
                                self.probe_table_lock(&mut session.connection).await?;
                            }
                            self.select_keys(&mut session.connection, &storable).await
                        };
                        let rows = within(CALL_TIMEOUT, read).await;
                        if !(rows.as_deref().is_ok_and(has_marker) && self.has_moved().await) {
                            return Ok(in_order(keys, session.finish(rows)?));
                        }
                        session.leave_server();
                    }
                }

                async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
                    if changes.is_empty() {
                        return Ok(());
                    }
                    requests::counted_by::<Self>();
                    let batch = Batch::new(changes)?;
                    let mut session = self.sessions.for_write(&self.pool).await?;
                    let commit = self.commit_batch(&mut session, &batch);
                    let result = within(CALL_TIMEOUT + batch.timeout, commit).await;
                    session.finish(result)
                }

                async fn scan(
                    &self,
                    prefix: &[u8],
                    from: Option<&[u8]>,
                    limit: usize,
                ) -> Result<Page, StoreError> {
                    let limit = i64::try_from(limit.max(1)).unwrap_or(i64::MAX);
                    loop {
                        let mut session = self.sessions.for_read(&self.pool).await?;
                        let read = async {
                            if self.sessions.is_stalled() {
                                self.probe_table_lock(&mut session.connection).await?;
                            }
                            let connection = &mut session.connection;
                            let page = self.select_page(connection, prefix, from, limit).await?;
                            Ok((page, Self::is_read_only(connection).await?))
                        };
                        let page = within(CALL_TIMEOUT, read).await;
                        if !(matches!(page, Ok((_, true))) && self.has_moved().await) {
                            return session.finish(page).map(|(page, _)| page);
                        }
                        session.leave_server();
                    }
                }

                async fn sweep(&self) -> Result<(), StoreError> {
                    loop {
                        let batch = async {
                            let mut session = self.sessions.for_write(&self.pool).await?;
                            let delete = self.delete_expired(&mut session.connection);
                            let expired = within(CALL_TIMEOUT, delete).await;
                            session.finish(expired)
                        };
                        if self.sessions.yielding::<$database>(batch).await? < SWEEP_ROWS_MAX {
                            return Ok(());
                        }
                    }
                }

                // `COMMIT_DELAY` is sent only after the statements were answered. A delayed statement
                // therefore never commits, and a delayed `COMMIT_DELAY` holds its locks on all the keys.
                fn fences_writes(&self) -> bool {
                    true
                }

                async fn settle_writes(&self) -> Result<(), StoreError> {
                    self.sessions.settle().await;
                    Ok(())
                }

                fn write_scope(&self) -> Option<String> {
                    self.sessions.scope.clone()
                }

                fn reads_in_task(&self) -> bool {
                    true
                }
            }
        };
    };
}

pub(super) use impl_store;
