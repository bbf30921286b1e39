//! Waiting for a PostgreSQL source, with a change to a row that nothing else uses.

use anyhow::Result;
use sqlx::PgPool;
use weft::Cache;

use crate::database::execute;
use crate::wait;

/// Waits until the follower of `table` has published all earlier commits, and its first flush.
pub(crate) async fn catch_up(primary: &PgPool, table: &str, cache: &Cache<()>) -> Result<()> {
    wait::until("the source invalidates single rows", async || {
        let row: i32 = sqlx::query_scalar("SELECT -txid_current()::int").fetch_one(primary).await?;
        let (changed, unchanged) = (row.to_string(), format!("{row} unchanged"));
        for key in [&unchanged, &changed] {
            cache.reserve(key).fill(());
        }
        let sql = format!("INSERT INTO {table} VALUES ({row}); DELETE FROM {table} WHERE id < 0");
        execute(primary, sql).await?;
        wait::until("the marker arrives", async || Ok(cache.get(&changed).is_none())).await?;
        // A flush removes both keys, and does not show how far the follower has come.
        Ok(cache.get(&unchanged).is_some())
    })
    .await
}
