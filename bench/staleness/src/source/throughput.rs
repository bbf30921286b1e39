//! Durable commits per second in `pgbench`, on equal tables with and without the trigger.

use std::fmt::Write as _;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::time::Instant;

use anyhow::{Context as _, Result};
use weft_test_support::postgres::program;

use super::agent::Agent;
use super::setting::{Setting, output_of};
use super::stats::percentile;
use crate::marker;

const CLIENTS: [i32; 2] = [1, 32];
/// Clients share no rows, because waiting for row locks would hide the commit lock of `NOTIFY`.
const ROWS_PER_CLIENT: i32 = 3_000;
const SYNC_SAMPLES: usize = 500;
const WAL_PAGE_BYTES: usize = 8_192;

pub(super) async fn measure(setting: &Setting, rounds: usize) -> Result<String> {
    for table in ["plain", "followed"] {
        setting.create_table(table, CLIENTS[1] * ROWS_PER_CLIENT).await?;
    }
    let agent = Agent::start(setting, "followed").await?;
    let mut text = String::from(
        "| `pgbench` clients | Commits/s without the trigger | With it | Ratio | Range |\n\
         | ---: | ---: | ---: | ---: | ---: |\n",
    );
    for clients in CLIENTS {
        let (mut without, mut with) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            without.push(pgbench(setting, "plain", clients).await?);
            with.push(pgbench(setting, "followed", clients).await?);
            marker::catch_up(&setting.pool, "followed", &agent.cache).await?;
        }
        let mut ratios = Vec::from_iter(with.iter().zip(&without).map(|(a, b)| a / b));
        let [min, max] = [0, 100].map(|percent| percentile(&mut ratios, percent));
        let [without, with] = [without, with].map(|mut rates| percentile(&mut rates, 50));
        let ratio = with / without;
        writeln!(
            text,
            "| {clients} | {without:.0} | {with:.0} | {ratio:.2} | {min:.2} to {max:.2} |"
        )?;
    }
    let settings = "SELECT split_part(version(), ' ', 2), current_setting('fsync')";
    let (version, fsync): (String, String) =
        sqlx::query_as(settings).fetch_one(&setting.pool).await?;
    Ok(format!(
        "{text}\nPostgreSQL {version} with `fsync = {fsync}`, on a disk whose median commit latency \
         is {:.2} ms.\n",
        sync_millis(setting)?,
    ))
}

/// Returns the commits per second.
async fn pgbench(setting: &Setting, table: &str, clients: i32) -> Result<f64> {
    let script = format!(
        "\\set id :client_id * {ROWS_PER_CLIENT} + random(0, {ROWS_PER_CLIENT} - 1)
        UPDATE {table} SET version = version + 1 WHERE id = :id;\n"
    );
    let path = setting.server.directory().join("update.sql");
    fs::write(&path, script)?;
    // Under root, pgbench runs as another user.
    fs::set_permissions(&path, Permissions::from_mode(0o644))?;
    let mut command = program("pgbench");
    command.args(["--no-vacuum", "--protocol=prepared", "--time=4", "--random-seed=1", "--file"]);
    command.arg(path).arg(format!("--client={clients}")).arg(&setting.url);
    let output = output_of(command).await?;
    let rate = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
    Ok(rate.with_context(|| format!("pgbench printed no rate: {output}"))?.parse()?)
}

/// Returns the median time to overwrite a page and sync it, as a commit does.
fn sync_millis(setting: &Setting) -> Result<f64> {
    let file = File::create(setting.server.directory().join("page"))?;
    let mut millis = Vec::new();
    for _ in 0..SYNC_SAMPLES {
        let start = Instant::now();
        file.write_all_at(&[1; WAL_PAGE_BYTES], 0)?;
        file.sync_data()?;
        millis.push(start.elapsed().as_secs_f64() * 1e3);
    }
    Ok(percentile(&mut millis, 50))
}
