//! Waiting for a PostgreSQL source, with a change to a row that nothing else uses.

use std::time::Duration;

use anyhow::Result;
use sqlx::PgPool;
use weft::{Cache, Mesh};

use crate::database::{Table, execute};
use crate::wait;

/// Short, because a benchmark reports how long a marker takes.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Creates a cache from which only the source removes entries.
pub(crate) fn cache(mesh: &Mesh, namespace: &str) -> Result<Cache<i32>> {
    let builder = mesh.cache_builder(namespace);
    Ok(builder.repeat_after(Duration::ZERO).time_to_live(Duration::MAX).build()?)
}

/// Waits until the follower of `table` has published all earlier commits, and its first flush.
/// Returns the marker's key.
pub(crate) async fn catch_up(primary: &PgPool, table: &str, cache: &Cache<i32>) -> Result<String> {
    let mut changed = String::new();
    wait::until("the source invalidates single rows", async || {
        let row: i32 = sqlx::query_scalar("SELECT -txid_current()::int").fetch_one(primary).await?;
        changed = row.to_string();
        let unchanged = format!("{row} unchanged");
        for key in [&unchanged, &changed] {
            cache.reserve(key).fill(0);
        }
        let sql = format!("INSERT INTO {table} VALUES ({row}); DELETE FROM {table} WHERE id < 0");
        execute(primary, sql).await?;
        wait_for_miss(cache, &changed).await?;
        // A flush removes both keys, and does not show how far the follower has come.
        Ok(cache.get(&unchanged).is_some())
    })
    .await?;
    Ok(changed)
}

/// Waits until the follower has also repeated all of that for the standby, which this pauses.
pub(crate) async fn wait_for_repeats(table: &Table, cache: &Cache<i32>) -> Result<()> {
    table.pause_standby().await?;
    let key = catch_up(&table.primary, &table.name, cache).await?;
    cache.reserve(&key).fill(0);
    table.resume_standby().await?;
    wait_for_miss(cache, &key).await
}

async fn wait_for_miss(cache: &Cache<i32>, key: &str) -> Result<()> {
    wait::every(POLL_INTERVAL, "the marker arrives", async || Ok(cache.get(key).is_none())).await
}
