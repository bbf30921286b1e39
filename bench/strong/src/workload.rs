//! The measurements of one round, which are the same for both systems.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use weft_proto::rng::{Rng, mix};

use crate::group::Group;
use crate::report::{Sample, Target, median};
use crate::system::{Client, System};

const CLIENTS: usize = 64;
const VALUE_BYTES: usize = 256;
/// How long a holder keeps the lock after the other client has asked for it. etcd notices an early
/// release only at its next watch synchronisation, up to 100 ms later, so both cases are measured.
const SHORT_HOLD: Duration = Duration::from_millis(10);
const LONG_HOLD: Duration = Duration::from_millis(150);
/// After the leader is killed, a new write starts this often. The result therefore does not depend
/// on how long a system takes to give up on an earlier one.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// The unit of the CPU times in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// The numbers of operations in one round.
pub(crate) struct Sizes {
    concurrent: usize,
    sequential: usize,
    handovers: usize,
}

impl Sizes {
    pub(crate) const FULL: Self = Self { concurrent: 20_000, sequential: 1_000, handovers: 25 };
    pub(crate) const QUICK: Self = Self { concurrent: 1_000, sequential: 50, handovers: 5 };
}

/// A key that does not have the value whose write was acknowledged.
#[derive(Debug)]
pub(crate) struct MissingData(pub(crate) String);

impl std::fmt::Display for MissingData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} does not have the value that was written", self.0)
    }
}

impl std::error::Error for MissingData {}

#[derive(Clone, Copy)]
enum Operation {
    Put,
    /// Reads a key, and compares its value with the one that this round wrote.
    Get,
}

struct Timing {
    per_second: f64,
    p50_ms: f64,
    /// The load generator's CPU time, in percent of the elapsed time.
    cpu_percent: f64,
}

/// Runs every workload against the leader, kills it, and checks all values on a survivor.
pub(crate) async fn run_round<S: System>(
    group: &mut Group<S>,
    round: u32,
    sizes: &Sizes,
) -> Result<Vec<Sample>> {
    let leader = group.leader().await?;
    let all = 0..sizes.concurrent + sizes.sequential;
    let (many, few) = (0..sizes.concurrent, sizes.concurrent..all.end);
    let run = async |operation, clients, keys| {
        drive(group.clients(leader, clients).await?, operation, round, keys).await
    };
    let puts = run(Operation::Put, CLIENTS, many.clone()).await?;
    let put = run(Operation::Put, 1, few.clone()).await?;
    let reads = run(Operation::Get, CLIENTS, many).await?;
    let read = run(Operation::Get, 1, few).await?;
    let early = handover_ms(group, leader, SHORT_HOLD, sizes.handovers).await?;
    let late = handover_ms(group, leader, LONG_HOLD, sizes.handovers).await?;

    let leader = group.leader().await?;
    let survivor = (leader + 1) % group.members.len();
    group.kill(leader)?;
    let outage = time_until_write(group, survivor).await?;
    drive(group.clients(survivor, CLIENTS).await?, Operation::Get, round, all).await?;
    group.restart(leader)?;
    // The recovery must not overlap with the other system's turn.
    group.leader().await?;

    let handover = Target::RatioAndValueAtMost(1.0, 50.0);
    Ok(vec![
        Sample("puts/s, 64 clients", puts.per_second, Target::RatioAtLeast(1.0)),
        Sample("put p50, one client, ms", put.p50_ms, Target::RatioAtMost(2.0)),
        Sample("linearizable reads/s, 64 clients", reads.per_second, Target::RatioAtLeast(2.0)),
        Sample("read p50, one client, ms", read.p50_ms, Target::RatioAtMost(1.0)),
        Sample("lock handover p50 after a 10 ms wait, ms", early, handover),
        Sample("lock handover p50 after a 150 ms wait, ms", late, handover),
        Sample("writes resume after killing the leader, ms", outage, Target::ValueAtMost(3_000.0)),
        Sample("load generator during puts, % of a core", puts.cpu_percent, Target::None),
        Sample("load generator during reads, % of a core", reads.cpu_percent, Target::None),
    ])
}

/// Performs `operation` once on each of `keys`, which the clients share equally.
async fn drive(
    clients: Vec<impl Client>,
    operation: Operation,
    round: u32,
    keys: Range<usize>,
) -> Result<Timing> {
    let (step, mut tasks) = (clients.len(), JoinSet::new());
    // The tasks start at the first `await`, so preparing their values is not measured.
    for (offset, client) in clients.into_iter().enumerate() {
        let own = keys.clone().skip(offset).step_by(step);
        let pairs = own.map(|key| (format!("key-{key:08}"), value(round, key))).collect();
        tasks.spawn(run_client(client, operation, pairs));
    }
    let (cpu_before, start) = (cpu_time()?, Instant::now());
    let mut latencies = Vec::new();
    while let Some(result) = tasks.join_next().await {
        latencies.extend(result??);
    }
    let elapsed = start.elapsed();
    Ok(Timing {
        per_second: keys.len() as f64 / elapsed.as_secs_f64(),
        p50_ms: median(&latencies),
        cpu_percent: 100.0 * (cpu_time()? - cpu_before).div_duration_f64(elapsed),
    })
}

/// Returns the latency of each operation in milliseconds.
async fn run_client(
    mut client: impl Client,
    operation: Operation,
    pairs: Vec<(String, String)>,
) -> Result<Vec<f64>> {
    let mut latencies = Vec::with_capacity(pairs.len());
    for (key, value) in pairs {
        let start = Instant::now();
        match operation {
            Operation::Put => client.put(&key, &value).await?,
            Operation::Get => ensure!(client.get(&key).await? == Some(value), MissingData(key)),
        }
        latencies.push(milliseconds(start.elapsed()));
    }
    Ok(latencies)
}

/// Returns the median time from the start of a release until the waiting client has the lock.
async fn handover_ms<S: System>(
    group: &Group<S>,
    leader: usize,
    hold: Duration,
    count: usize,
) -> Result<f64> {
    let (mut holder, mut waiter) = (group.client(leader).await?, group.client(leader).await?);
    holder.lock().await?;
    let mut times = Vec::new();
    for _ in 0..count {
        let release = async {
            sleep(hold).await;
            let start = Instant::now();
            holder.unlock().await.map(|()| start)
        };
        let acquire = async { waiter.lock().await.map(|()| Instant::now()) };
        let (released, granted) = tokio::try_join!(release, acquire)?;
        let time = granted.checked_duration_since(released).context("the lock had two holders")?;
        times.push(milliseconds(time));
        std::mem::swap(&mut holder, &mut waiter);
    }
    holder.unlock().await?;
    Ok(median(&times))
}

/// Returns the milliseconds until a write through the server `index` succeeds.
async fn time_until_write<S: System>(group: &Group<S>, index: usize) -> Result<f64> {
    let (start, mut attempts) = (Instant::now(), JoinSet::new());
    while start.elapsed() < FAILOVER_TIMEOUT {
        let mut client = group.client(index).await?;
        attempts.spawn(timeout(ATTEMPT_TIMEOUT, async move {
            client.put("probe", "failover").await.map(|()| start.elapsed())
        }));
        sleep(RETRY_INTERVAL).await;
        while let Some(attempt) = attempts.try_join_next() {
            if let Ok(Ok(time)) = attempt? {
                return Ok(milliseconds(time));
            }
        }
    }
    anyhow::bail!("writes did not resume within {FAILOVER_TIMEOUT:?} of killing the leader")
}

/// Returns random letters, which differ for each key and round so that they compress poorly.
fn value(round: u32, key: usize) -> String {
    let mut rng = Rng::new(mix(u64::from(round) << 32 | key as u64));
    let letters = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    (0..VALUE_BYTES).map(|_| char::from(letters[rng.below(letters.len())])).collect()
}

/// Returns the user and system time of this process.
fn cpu_time() -> Result<Duration> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(") ").context("/proc/self/stat is malformed")?;
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<u32>);
    Ok(CLOCK_TICK * ticks.sum::<Result<u32, _>>()?)
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
