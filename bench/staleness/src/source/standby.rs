//! Stale values and loads when the reader's standby pauses its replay.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use weft::key;

use super::followers::Followers;
use super::stats::verdict;
use crate::database::{Servers, Table};
use crate::marker;
use crate::trial::READ_INTERVAL;

/// Each name and `mode`, and whether the source has `standbys`. The last shows the pause's effect.
const CASES: [(&str, &str, bool); 3] = [
    ("Notify mode with `standbys`", "notify", true),
    ("Log mode with `standbys`", "log", true),
    ("Log mode without them", "log", false),
];
const CHANGED_ROWS: i32 = 100;
/// How long the reader continues after the standby has caught up.
const OBSERVATION: Duration = Duration::from_secs(5);
const LOADS_PER_ROW_MAX: f64 = 2.0;

pub(super) async fn measure(agent: &Path, pause: Duration) -> Result<String> {
    let servers = Servers::start()?;
    let (database, mut cases) = (&servers.shared, Vec::new());
    for (at, (_, mode, has_standby)) in CASES.into_iter().enumerate() {
        let table = database.create_table(&format!("case_{at}"), CHANGED_ROWS).await?;
        table.read_from_standby().await?;
        let standbys = Vec::from_iter(has_standby.then_some(&database.standby_url));
        let settings =
            format!("url = '{}'\nmode = '{mode}'\nstandbys = {standbys:?}", database.primary_url);
        let followers = Followers::start(agent, &database.primary, &table.name, &settings).await?;
        cases.push((table, followers, has_standby));
    }
    for (table, followers, has_standby) in &cases {
        followers.catch_up().await?;
        if *has_standby {
            marker::wait_for_repeats(table, &followers.cache).await?;
        }
        read_for(table, followers, Duration::ZERO).await?;
        table.take_queries();
    }

    // The cases share the standby, and so the pause.
    cases[0].0.pause_standby().await?;
    try_join_all(cases.iter().map(async |(table, followers, _)| {
        table.update_directly().await?;
        followers.catch_up().await?;
        read_for(table, followers, pause).await
    }))
    .await?;
    cases[0].0.resume_standby().await?;
    let stale = try_join_all(cases.iter().map(async |(table, followers, _)| {
        table.wait_for_commits().await?;
        read_for(table, followers, OBSERVATION).await
    }))
    .await?;

    let mut text = format!(
        "| Standby paused for {pause:?} | Stale values of {CHANGED_ROWS} | Loads per changed row \
         | Target | Met |\n| --- | ---: | ---: | --- | --- |\n"
    );
    for (((name, ..), (table, _, has_standby)), stale) in CASES.iter().zip(&cases).zip(stale) {
        ensure!(stale == 0 || !has_standby, "{name}: {stale} values stayed stale");
        let loads = f64::from(u32::try_from(table.take_queries())?) / f64::from(CHANGED_ROWS);
        let goal = format!("{LOADS_PER_ROW_MAX} loads | {}", verdict(loads <= LOADS_PER_ROW_MAX));
        let goal = if *has_standby { &goal } else { " | " };
        writeln!(text, "| {name} | {stale} | {loads:.2} | {goal} |")?;
    }
    Ok(text)
}

/// Keeps reading every row for `duration`. Returns how many of the last values were stale.
async fn read_for(table: &Table, followers: &Followers, duration: Duration) -> Result<usize> {
    let (expected, start) = (table.versions().await?, Instant::now());
    loop {
        let is_last = start.elapsed() >= duration;
        let read = async |row| followers.cache.read_through(key(row), || table.load(row)).await;
        let values = try_join_all(table.rows().map(read)).await?;
        if is_last {
            return Ok(values.iter().zip(&expected).filter(|(a, b)| a != b).count());
        }
        tokio::time::sleep(READ_INTERVAL).await;
    }
}
