//! The delay from sending a durable `COMMIT` to a miss in a remote cache.
//!
//! The writer and the reader each have a thread. Commit `n` of a round changes row `n`.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use sqlx::{Connection as _, PgConnection};
use tokio::time::timeout;

use super::followers::Followers;
use super::setting::Setting;
use super::stats::{percentile, verdict};
use crate::wait::TIMEOUT;

const COMMITS_PER_SECOND: i32 = 1_000;
/// Commits per second below which the writer did not keep its schedule.
const RATE_MIN: f64 = 990.0;
/// The target for log mode's median, as a multiple of notify mode's.
const RATIO_MAX: f64 = 1.5;

pub(super) async fn measure(settings: &[Setting], rounds: usize, seconds: i32) -> Result<String> {
    let commits = seconds * COMMITS_PER_SECOND;
    let mut results = vec![(Vec::new(), Vec::new()); settings.len()];
    for _ in 0..rounds {
        for (setting, (millis, rates)) in settings.iter().zip(&mut results) {
            let writing = on_thread(write(setting.url.clone(), commits));
            let (ends, (sent, _)) = if let Some(followers) = &setting.followers {
                let keys = followers.warm(0..commits)?;
                let both = async { tokio::try_join!(read(followers, &keys), writing) };
                let (times, flushes) = followers.count_flushes(both).await?;
                ensure!(flushes == 0, "{}: a flush made the delays meaningless", setting.name);
                times
            } else {
                writing.await.map(|times| (times.1.clone(), times))?
            };
            let delays = ends.iter().zip(&sent).map(|(end, start)| *end - *start);
            millis.extend(delays.map(|delay| delay.as_secs_f64() * 1e3));
            rates.push(f64::from(commits - 1) / (sent[sent.len() - 1] - sent[0]).as_secs_f64());
        }
    }

    let mut text = String::from(
        "| Delay from `COMMIT` | Commits/s | p50, ms | p99, ms | Target for p50 | Met |\n\
         | --- | ---: | ---: | ---: | --- | --- |\n",
    );
    let (target, mut is_on_schedule) = (RATIO_MAX * percentile(&mut results[1].0, 50), true);
    for (at, (millis, rates)) in results.iter_mut().enumerate() {
        let ([p50, p99], rate) = ([50, 99].map(|it| percentile(millis, it)), percentile(rates, 50));
        is_on_schedule &= rate >= RATE_MIN;
        let met = if is_on_schedule { verdict(p50 <= target) } else { "Rate not reached" };
        let goal = if at == 2 { &format!("at most {target:.2} | {met}") } else { " | " };
        let (name, end) =
            (settings[at].name, if at == 0 { "its response" } else { "a remote miss" });
        writeln!(text, "| {name}, to {end} | {rate:.0} | {p50:.2} | {p99:.2} | {goal} |")?;
    }
    Ok(text)
}

/// Returns when each `COMMIT` was sent, and when its response arrived.
async fn write(url: String, commits: i32) -> Result<(Vec<Instant>, Vec<Instant>)> {
    let mut connection = PgConnection::connect(&url).await?;
    let (mut sent, mut answered, mut due) = (Vec::new(), Vec::new(), Instant::now());
    for row in 0..commits {
        // Tokio's timers round to a millisecond.
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        due += Duration::from_secs(1) / COMMITS_PER_SECOND.unsigned_abs();
        let mut transaction = connection.begin().await?;
        let update = sqlx::query("UPDATE items SET version = version + 1 WHERE id = $1");
        update.bind(row).execute(&mut *transaction).await?;
        sent.push(Instant::now());
        transaction.commit().await?;
        answered.push(Instant::now());
    }
    Ok((sent, answered))
}

/// Returns when each key first missed. It reads after each batch, as spinning would take a core.
async fn read(followers: &Followers, keys: &[String]) -> Result<Vec<Instant>> {
    let (mut times, mut batches) = (Vec::new(), followers.mesh.watch_batches());
    for key in keys {
        while followers.cache.get(key).is_some() {
            let batch = timeout(TIMEOUT, batches.next()).await.ok().flatten();
            batch.with_context(|| format!("row {key} was not invalidated"))?;
        }
        times.push(Instant::now());
    }
    Ok(times)
}

async fn on_thread<T: Send + 'static>(
    task: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let run = || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(task);
    tokio::task::spawn_blocking(run).await?
}
