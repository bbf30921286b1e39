//! Costs of a full replicated namespace: memory, copying to a new replica, and read and write
//! latency.
//!
//! Memory is measured as growth of the resident set, so this must run before anything else in the
//! process has freed memory that a replica could reuse.

use std::hint::black_box;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::task::JoinSet;
use weft::{Cache, Mesh};

use super::replicas::{Mode, Replica, Replicas, open_replica};
use super::workload::{KEY_BYTES, key};
use crate::local_mesh::join;
use crate::stats::median;
use crate::values;

/// Number of keys that the latency measurements cycle through.
const HOT_KEYS: usize = 1_000;
/// Reads per round and entry, so that small runs are short. Gives five million reads by default.
const READS_PER_ENTRY: usize = 5;
const READ_ROUNDS: usize = 5;
/// Writes per tick when measuring write latency.
const WRITE_BURST: u64 = 20;
const WRITE_INTERVAL: Duration = Duration::from_millis(2);

/// The measurements that are taken once per run.
#[derive(Debug, Serialize)]
pub(super) struct Costs {
    /// Invalidation rate, measured until all other peers have applied them.
    pub(super) invalidations_per_second: f64,
    /// Rate at which a joining replica copied values.
    pub(super) copied_per_second: f64,
    /// p99 write latency at 10,000 writes per second, before and while a replica joins.
    pub(super) write_p99_us: f64,
    pub(super) copying_write_p99_us: f64,
    /// Read latency of the replicated namespace, and of a cache for comparison.
    pub(super) read_ns: f64,
    pub(super) cache_read_ns: f64,
    /// Memory per entry, excluding the key and the value.
    pub(super) entry_bytes: f64,
}

/// Fills a namespace with `entries` values of `bytes` bytes and measures it. Write latency without
/// a joining replica is sampled for `write_duration`.
pub(super) async fn measure(
    entries: usize,
    bytes: u16,
    write_duration: Duration,
) -> anyhow::Result<Costs> {
    let values: Arc<[Vec<u8>]> = values::generate(entries, bytes).into();
    let group = Replicas::start(Mode::Single).await?;
    // A baseline for replicated values, which neither expire nor have repeats.
    let builder = group.mesh.cache_builder::<Arc<[u8]>>("users").time_to_live(Duration::MAX);
    let users = Arc::new(builder.repeat_after(Duration::ZERO).build()?);
    let invalidations_per_second = group.invalidate(&users, entries).await?;
    group.write(Mode::Batched, &values).await?;
    // Measure before dropping any replica, because its memory could be reused or released during
    // the measurement.
    let payload_bytes = f64::from(bytes) + KEY_BYTES as f64;
    let entry_bytes = replica_bytes(&group.mesh).await? / entries as f64 - payload_bytes;
    // The remaining measurements keep only one of the other peers, without its replica.
    let Replicas { mesh: first, writer, others } = group;
    let mut others: Vec<Mesh> = others.into_iter().map(|(mesh, _)| mesh).collect();
    for other in others.drain(1..) {
        other.leave().await;
    }
    let third = join("third", Some(&first)).await?;
    let start = Instant::now();
    let replica = open_replica(&third).await?;
    let copied_per_second = entries as f64 / start.elapsed().as_secs_f64();
    let copied = replica.len();
    ensure!(copied == entries, "the joining replica copied only {copied} of {entries} values");
    let (read_ns, cache_read_ns) = read_times(&writer, &users, &values)?;
    let (write_p99_us, ()) =
        write_p99(&writer, &values, tokio::time::sleep(write_duration)).await?;
    drop(replica);
    third.leave().await;
    let fourth = join("fourth", Some(&first)).await?;
    let (copying_write_p99_us, replica) =
        write_p99(&writer, &values, open_replica(&fourth)).await?;
    drop(replica?);
    for mesh in others.into_iter().chain([fourth, first]) {
        mesh.leave().await;
    }
    Ok(Costs {
        invalidations_per_second,
        copied_per_second,
        write_p99_us,
        copying_write_p99_us,
        read_ns,
        cache_read_ns,
        entry_bytes,
    })
}

/// Writes 10,000 values per second until `done`. Returns the p99 latency in microseconds, measured
/// from each write's scheduled time.
async fn write_p99<T>(
    replica: &Replica,
    values: &[Vec<u8>],
    done: impl Future<Output = T>,
) -> anyhow::Result<(f64, T)> {
    let mut done = pin!(done);
    let mut latencies = Histogram::<u64>::new(3)?;
    let (mut writes, mut ticks) = (JoinSet::new(), tokio::time::interval(WRITE_INTERVAL));
    let mut number = 0;
    let done = loop {
        tokio::select! {
            done = &mut done => break done,
            time = writes.join_next(), if !writes.is_empty() => {
                let time: anyhow::Result<Duration> = time.context("no write is in flight")??;
                latencies.record(u64::try_from(time?.as_micros())?)?;
            }
            due = ticks.tick() => for _ in 0..WRITE_BURST {
                number += 1;
                let (replica, value) = (replica.clone(), values[number % values.len()].clone());
                writes.spawn(async move {
                    replica.set(key(number % HOT_KEYS), &value).await?;
                    Ok(due.elapsed())
                });
            },
        }
    };
    Ok((latencies.value_at_quantile(0.99) as f64, done))
}

/// Returns the resident set size of this process in bytes.
fn resident_bytes() -> anyhow::Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line
        .and_then(|line| line.split_whitespace().next())
        .context("cannot read VmRSS from the process status")?;
    Ok(kib.parse::<f64>()? * 1024.0)
}

/// Returns the memory that one additional replica uses for the values.
async fn replica_bytes(seed: &Mesh) -> anyhow::Result<f64> {
    let mesh = join("weighed", Some(seed)).await?;
    let before = resident_bytes()?;
    let _replica = open_replica(&mesh).await?;
    let bytes = resident_bytes()? - before;
    mesh.leave().await;
    Ok(bytes)
}

/// Returns the nanoseconds per read of `replica` and of `cache`, as medians of interleaved rounds.
fn read_times(
    replica: &Replica,
    cache: &Cache<Arc<[u8]>>,
    values: &[Vec<u8>],
) -> anyhow::Result<(f64, f64)> {
    for (number, value) in values.iter().enumerate().take(HOT_KEYS) {
        let is_filled = cache.reserve(key(number)).fill(value.as_slice().into());
        ensure!(is_filled, "the cache rejected a fill during setup");
    }
    let reads = values.len() * READS_PER_ENTRY;
    let round = |read: &dyn Fn(usize)| {
        let start = Instant::now();
        (0..reads).for_each(|number| read(number % HOT_KEYS));
        start.elapsed().as_secs_f64() * 1e9 / reads as f64
    };
    let (mut replicated, mut cached) = (Vec::new(), Vec::new());
    for _ in 0..READ_ROUNDS {
        // Cloning a `Vec` allocates, unlike cloning the cache's `Arc`, so borrow the replicated
        // value.
        replicated.push(round(&|number| drop(black_box(replica.with(key(number), Vec::len)))));
        cached.push(round(&|number| drop(black_box(cache.get(key(number))))));
    }
    median(replicated).zip(median(cached)).context("no read round ran")
}
