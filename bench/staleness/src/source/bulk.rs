//! The agent's memory, and the trigger's cost, when one statement updates a whole table.

use std::time::Instant;

use anyhow::Result;

use super::agent::Agent;
use super::setting::Setting;
use super::stats::verdict;
use crate::database::execute;
use crate::{marker, wait};

const EXTRA_MIB_MAX: f64 = 64.0;
/// One row in this many is cached.
const SAMPLE_INTERVAL: usize = 1_000;

pub(super) async fn measure(setting: &Setting, rows: i32) -> Result<String> {
    let update = "UPDATE bulk SET version = version + 1";
    setting.create_heap("bulk", rows).await?;
    let start = Instant::now();
    execute(&setting.pool, update.into()).await?;
    let without = start.elapsed().as_secs_f64();
    execute(&setting.pool, "DROP TABLE bulk".into()).await?;

    setting.create_heap("bulk", rows).await?;
    let agent = Agent::start(setting, "bulk").await?;
    let before = agent.memory_mib("VmRSS:")?;
    let start = Instant::now();
    let mut transaction = setting.pool.begin().await?;
    sqlx::query(update).execute(&mut *transaction).await?;
    // Only now, so that a flush before the commit cannot pass for its invalidation.
    let keys = agent.warm((0..rows).step_by(SAMPLE_INTERVAL))?;
    transaction.commit().await?;
    let with = start.elapsed().as_secs_f64();
    let is_empty = async || Ok(keys.iter().all(|key| agent.cache.get(key).is_none()));
    wait::until("the update has invalidated the cache", is_empty).await?;
    marker::catch_up(&setting.pool, "bulk", &agent.cache).await?;
    // The kernel updates the peak lazily, so it can fall when pages are reclaimed.
    let extra = agent.memory_mib("VmHWM:")?.max(before) - before;

    Ok(format!(
        "| Update of {} million rows | Result | Target | Met |\n\
         | --- | ---: | --- | --- |\n\
         | Agent's extra peak memory, MiB | {extra:.1} | at most {EXTRA_MIB_MAX} | {} |\n\
         | Time without the trigger, s | {without:.1} |  |  |\n\
         | Time with the trigger, s | {with:.1} |  |  |",
        f64::from(rows) / 1e6,
        verdict(extra, EXTRA_MIB_MAX),
    ))
}
