//! Durable commits per second in `pgbench`, and whether the followers keep up with them.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use weft_test_support::postgres::program;

use super::program::{output_of, share};
use super::setting::Setting;
use super::stats::{percentile, verdict};

const CLIENTS_MAX: i32 = 32;
/// Clients share no rows, because waiting for row locks would hide the commit lock of `NOTIFY`.
const ROWS_PER_CLIENT: i32 = 3_000;
pub(super) const ROWS: i32 = CLIENTS_MAX * ROWS_PER_CLIENT;
/// Whether the disk is slow, the clients, and log mode's target as a multiple of notify mode's.
const CASES: [(bool, i32, Option<f64>); 4] = [
    (false, 1, None),
    (false, CLIENTS_MAX, Some(1.8)),
    (true, 1, None),
    (true, CLIENTS_MAX, Some(8.0)),
];
const SYNC_SAMPLES: usize = 500;
const WAL_PAGE_BYTES: usize = 8_192;

/// The results of one mode in all rounds of a case.
#[derive(Clone, Default)]
struct Runs {
    rates: Vec<f64>,
    flushes: usize,
    /// The longest time from the end of a run until a further commit reached the cache.
    backlog_millis: u128,
}

pub(super) async fn measure(settings: &[Setting], rounds: usize, seconds: i32) -> Result<String> {
    let mut text = String::from(
        "| `pgbench` | Commits/s | Range | Share of no source | Times notify mode | Flushes \
         | Last commit arrives, ms | Target | Met |\n\
         | --- | ---: | ---: | ---: | ---: | ---: | ---: | --- | --- |\n",
    );
    for (is_slow, clients, target) in CASES {
        let mut results = vec![Runs::default(); settings.len()];
        for _ in 0..rounds {
            for (setting, runs) in settings.iter().zip(&mut results) {
                setting.set_slow(is_slow)?;
                run(setting, clients, seconds, runs).await?;
                setting.set_slow(false)?;
            }
        }
        let medians = Vec::from_iter(results.iter_mut().map(|it| percentile(&mut it.rates, 50)));
        ensure!(
            !is_slow || clients > 1 || medians.iter().all(|&rate| rate < 1e3),
            "a commit took under 1 ms, so PostgreSQL ignores the preloaded fdatasync; set TMPDIR \
             to a directory that is mounted without noexec"
        );
        let disk = if is_slow { "1 ms commits" } else { "local disk" };
        let noun = if clients == 1 { "client" } else { "clients" };
        for (at, Runs { rates, flushes, backlog_millis }) in results.iter_mut().enumerate() {
            let (name, rate) = (settings[at].name, medians[at]);
            let [min, max] = [0, 100].map(|percent| percentile(rates, percent));
            let (share, times) = (rate / medians[0], rate / medians[1]);
            let followed = format!("{share:.2} | {times:.1} | {flushes} | {backlog_millis}");
            let followed = if at == 0 { " |  |  | " } else { &followed };
            let goal = target.filter(|_| at == 2).map_or_else(
                || " | ".to_owned(),
                |target| format!("{target} times | {}", verdict(times >= target && *flushes == 0)),
            );
            writeln!(
                text,
                "| {name}, {clients} {noun}, {disk} | {rate:.0} | {min:.0} to {max:.0} \
                 | {followed} | {goal} |"
            )?;
        }
    }
    let query = "SELECT split_part(version(), ' ', 2), current_setting('fsync')";
    let (version, fsync): (String, String) =
        sqlx::query_as(query).fetch_one(&settings[0].pool).await?;
    Ok(format!(
        "{text}\nPostgreSQL {version} with `fsync = {fsync}`, on a disk whose median commit \
         latency is {:.2} ms.\n",
        sync_millis(&settings[0])?,
    ))
}

async fn run(setting: &Setting, clients: i32, seconds: i32, runs: &mut Runs) -> Result<()> {
    let writing = pgbench(setting, clients, seconds);
    let Some(followers) = &setting.followers else {
        runs.rates.push(writing.await?);
        return Ok(());
    };
    let arriving = async {
        let (rate, end) = (writing.await?, Instant::now());
        followers.catch_up().await.map(|()| (rate, end.elapsed()))
    };
    let ((rate, backlog), flushes) = followers.count_flushes(arriving).await?;
    runs.rates.push(rate);
    runs.flushes += flushes;
    runs.backlog_millis = runs.backlog_millis.max(backlog.as_millis());
    Ok(())
}

/// Returns the commits per second.
async fn pgbench(setting: &Setting, clients: i32, seconds: i32) -> Result<f64> {
    let script = format!(
        "\\set id :client_id * {ROWS_PER_CLIENT} + random(0, {ROWS_PER_CLIENT} - 1)
        UPDATE items SET version = version + 1 WHERE id = :id;\n"
    );
    let path = setting.directory().join("update.sql");
    fs::write(&path, script)?;
    share(&path)?;
    let mut command = program("pgbench");
    command.args(["--no-vacuum", "--protocol=prepared", "--random-seed=1", "--file"]).arg(path);
    command.args([format!("--client={clients}"), format!("--time={seconds}")]).arg(&setting.url);
    let output = output_of(command).await?;
    let rate = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
    Ok(rate.with_context(|| format!("pgbench printed no rate: {output}"))?.parse()?)
}

/// Returns the median time to overwrite a page and sync it, as a commit does.
fn sync_millis(setting: &Setting) -> Result<f64> {
    let file = File::create(setting.directory().join("page"))?;
    let mut millis = Vec::new();
    for _ in 0..SYNC_SAMPLES {
        let start = Instant::now();
        file.write_all_at(&[1; WAL_PAGE_BYTES], 0)?;
        file.sync_data()?;
        millis.push(start.elapsed().as_secs_f64() * 1e3);
    }
    Ok(percentile(&mut millis, 50))
}
