//! Measures a `[[source]]` in an agent process. Run it with `scripts/bench-source.sh`.
//!
//! Each part has its own tables and agent, and prints its results as Markdown.

mod agent;
mod bulk;
mod delay;
mod setting;
mod stats;
mod throughput;

use std::io::{self, Write as _};
use std::path::Path;

use anyhow::Result;

use self::setting::Setting;

pub(crate) async fn run(agent: &Path, is_quick: bool) -> Result<()> {
    let (commits, rounds, rows) =
        if is_quick { (1_000, 1, 50_000) } else { (20_000, 5, 5_000_000) };
    let setting = Setting::start(agent).await?;
    eprintln!("source: delay");
    writeln!(io::stdout(), "{}", delay::measure(&setting, commits).await?)?;
    eprintln!("source: pgbench");
    writeln!(io::stdout(), "{}", throughput::measure(&setting, rounds).await?)?;
    // Last, because it leaves the disk busy.
    eprintln!("source: bulk update");
    writeln!(io::stdout(), "{}", bulk::measure(&setting, rows).await?)?;
    Ok(())
}
