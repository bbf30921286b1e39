//! The delay from sending `COMMIT` to a cache miss, and to a bare client's notification.
//!
//! The writer, the listener and the reader each have a thread. Commit `n` changes row `n`.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use sqlx::postgres::PgListener;
use sqlx::{Connection as _, PgConnection};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::agent::Agent;
use super::setting::Setting;
use super::stats::{percentile, verdict};
use crate::wait::TIMEOUT;

const COMMIT_INTERVAL: Duration = Duration::from_millis(1);
/// Commits per second below which the writer did not keep its schedule.
const RATE_MIN: f64 = 990.0;

pub(super) async fn measure(setting: &Setting, commits: i32) -> Result<String> {
    setting.create_table("delay", commits).await?;
    let agent = Agent::start(setting, "delay").await?;
    let keys = agent.warm(0..commits)?;
    let (subscribed, is_subscribed) = oneshot::channel();
    let (missed, notified, sent) = tokio::try_join!(
        read(&agent, &keys),
        on_thread(listen(setting.url.clone(), commits, subscribed)),
        async {
            is_subscribed.await.context("cannot listen")?;
            on_thread(write(setting.url.clone(), commits)).await
        },
    )?;

    let rate = f64::from(commits - 1) / (sent[sent.len() - 1] - sent[0]).as_secs_f64();
    let [[weft_p50, weft_p99], [bare_p50, bare_p99]] = [missed, notified].map(|times| {
        let delays = times.iter().zip(&sent).map(|(end, start)| *end - *start);
        let mut millis = Vec::from_iter(delays.map(|delay| delay.as_secs_f64() * 1e3));
        [50, 99].map(|percent| percentile(&mut millis, percent))
    });
    let target = 1.5 * bare_p50 + 1.0;
    Ok(format!(
        "| Delay at {rate:.0} commits/s | p50, ms | p99, ms | Target for p50 | Met |\n\
         | --- | ---: | ---: | --- | --- |\n\
         | Bare `LISTEN` client | {bare_p50:.2} | {bare_p99:.2} |  |  |\n\
         | Miss in a remote cache | {weft_p50:.2} | {weft_p99:.2} | at most {target:.2} | {} |\n",
        if rate < RATE_MIN { "Rate not reached" } else { verdict(weft_p50, target) },
    ))
}

/// Returns when each `COMMIT` was sent.
async fn write(url: String, commits: i32) -> Result<Vec<Instant>> {
    let mut connection = PgConnection::connect(&url).await?;
    // Waiting for the disk would add to both delays, loosen the target and limit the rate.
    sqlx::query("SET synchronous_commit = off").execute(&mut connection).await?;
    let (mut times, mut due) = (Vec::new(), Instant::now());
    for row in 0..commits {
        // Tokio's timers round to a millisecond.
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        due += COMMIT_INTERVAL;
        let mut transaction = connection.begin().await?;
        let update = sqlx::query("UPDATE delay SET version = 1 WHERE id = $1");
        update.bind(row).execute(&mut *transaction).await?;
        times.push(Instant::now());
        transaction.commit().await?;
    }
    Ok(times)
}

/// Returns when each of the trigger's notifications arrived.
async fn listen(
    url: String,
    commits: i32,
    subscribed: oneshot::Sender<()>,
) -> Result<Vec<Instant>> {
    let mut listener = PgListener::connect(&url).await?;
    let trigger = "SELECT tgname::text FROM pg_trigger WHERE tgrelid = 'delay'::regclass";
    let channel: String = sqlx::query_scalar(trigger).fetch_one(&mut listener).await?;
    listener.eager_reconnect(false);
    listener.listen(&channel).await?;
    subscribed.send(()).ok();
    let mut times = Vec::new();
    for row in 0..commits {
        let received = timeout(TIMEOUT, listener.try_recv()).await??.context("disconnected")?;
        times.push(Instant::now());
        ensure!(received.payload().contains(&row.to_string()), "{received:?} is not row {row}");
    }
    Ok(times)
}

/// Returns when each key first missed. It reads after each batch, as spinning would take a core.
async fn read(agent: &Agent, keys: &[String]) -> Result<Vec<Instant>> {
    // No commit changes this row.
    let unchanged = agent.warm([i32::MAX].into_iter())?;
    let (mut times, mut batches) = (Vec::new(), agent.mesh.watch_batches());
    for key in keys {
        while agent.cache.get(key).is_some() {
            let batch = timeout(TIMEOUT, batches.next()).await.ok().flatten();
            batch.with_context(|| format!("row {key} was not invalidated"))?;
        }
        times.push(Instant::now());
    }
    ensure!(agent.cache.get(&unchanged[0]).is_some(), "a flush made the delays meaningless");
    Ok(times)
}

async fn on_thread(
    task: impl Future<Output = Result<Vec<Instant>>> + Send + 'static,
) -> Result<Vec<Instant>> {
    let run = || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(task);
    tokio::task::spawn_blocking(run).await?
}
