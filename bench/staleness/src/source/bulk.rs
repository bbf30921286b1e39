//! The agents' memory, and the trigger's cost, when one statement updates a whole table.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;

use super::setting::Setting;
use super::stats::verdict;
use crate::wait;

const PEAK_MIB_MAX: f64 = 64.0;
/// One row in this many is cached.
const SAMPLE_INTERVAL: usize = 1_000;

/// Stops each server after its update, so that its writes do not slow the next one.
pub(super) async fn measure(settings: Vec<Setting>, agent: &Path, rows: i32) -> Result<String> {
    let mut text = format!(
        "| Update of {} million rows | Time, s | Then until invalidated, s \
         | Agent's memory before, MiB | Peak, MiB | Target | Met |\n\
         | --- | ---: | ---: | ---: | ---: | --- | --- |\n",
        f64::from(rows) / 1e6,
    );
    for mut setting in settings {
        setting.create_heap("bulk", rows).await?;
        setting.follow(agent, "bulk").await?;
        writeln!(text, "| {} | {} |", setting.name, update(&setting, rows).await?)?;
    }
    Ok(text)
}

/// Returns the cells of the setting's row.
async fn update(setting: &Setting, rows: i32) -> Result<String> {
    let followers = setting.followers.as_ref();
    let before = followers.map_or(Ok(0.0), |it| it.memory_mib("VmRSS:"))?;
    let start = Instant::now();
    let mut transaction = setting.pool.begin().await?;
    sqlx::query("UPDATE bulk SET version = version + 1").execute(&mut *transaction).await?;
    // Only now, so that a flush before the commit cannot pass for its invalidation.
    let sample = (0..rows).step_by(SAMPLE_INTERVAL);
    let keys = followers.map_or(Ok(Vec::new()), |it| it.warm(sample))?;
    transaction.commit().await?;
    let (seconds, committed) = (start.elapsed().as_secs_f64(), Instant::now());
    let Some(followers) = followers else { return Ok(format!("{seconds:.1} |  |  |  |  | ")) };

    let is_empty = async || Ok(keys.iter().all(|key| followers.cache.get(key).is_none()));
    wait::until("the update has invalidated the cache", is_empty).await?;
    let delay = committed.elapsed().as_secs_f64();
    followers.catch_up().await?;
    // The kernel updates the peak lazily, so it can fall when pages are reclaimed.
    let peak = followers.memory_mib("VmHWM:")?.max(before);
    let met = verdict(peak <= PEAK_MIB_MAX);
    Ok(format!("{seconds:.1} | {delay:.1} | {before:.1} | {peak:.1} | {PEAK_MIB_MAX} MiB | {met}"))
}
