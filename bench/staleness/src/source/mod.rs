//! Measures a `[[source]]` in agent processes. Run it with `scripts/bench-source.sh`.
//!
//! Each part compares the modes, and prints its results as Markdown.

mod bulk;
mod delay;
mod followers;
mod program;
mod setting;
mod standby;
mod stats;
mod throughput;

use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;

use self::setting::{MODES, Setting};
use crate::database::execute;

struct Scale {
    rounds: usize,
    /// The duration of one round of one mode.
    round_seconds: i32,
    pause: Duration,
    bulk_rows: i32,
}

const FULL: Scale =
    Scale { rounds: 5, round_seconds: 3, pause: Duration::from_secs(30), bulk_rows: 5_000_000 };
const QUICK: Scale =
    Scale { rounds: 1, round_seconds: 1, pause: Duration::from_secs(3), bulk_rows: 50_000 };

pub(crate) async fn run(agent: &Path, is_quick: bool) -> Result<()> {
    let Scale { rounds, round_seconds, pause, bulk_rows } = if is_quick { QUICK } else { FULL };
    eprintln!("source: paused standby");
    let standby = standby::measure(agent, pause).await?;
    let settings = try_join_all(MODES.map(async |(name, mode)| {
        let mut setting = Setting::start(name, mode).await?;
        setting.create_heap("items", throughput::ROWS).await?;
        execute(&setting.pool, "ALTER TABLE items ADD PRIMARY KEY (id)".into()).await?;
        setting.follow(agent, "items").await?;
        anyhow::Ok(setting)
    }))
    .await?;
    eprintln!("source: delay");
    let delay = delay::measure(&settings, rounds, round_seconds).await?;
    eprintln!("source: pgbench");
    let throughput = throughput::measure(&settings, rounds, round_seconds).await?;
    writeln!(io::stdout(), "{throughput}\n{delay}\n{standby}")?;
    // Last, because it leaves the disk busy.
    eprintln!("source: bulk update");
    write!(io::stdout(), "{}", bulk::measure(settings, agent, bulk_rows).await?)?;
    Ok(())
}
