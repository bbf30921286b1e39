//! `weft-bench replicated`: performance of replicated namespaces.
//!
//! Measures write throughput against invalidation throughput, the rate at which a joining replica
//! copies values, read latency against a cache read, and memory per entry. All peers are threads of
//! this process on loopback; each Redis server is a separate process.

mod redis;

use std::hint::black_box;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::Parser;
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::task::JoinSet;
use weft::{Mesh, Raw, Replicated};

use crate::Output;
use crate::summary::{self, Summary};

/// Options of the replicated namespace benchmark.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// Number of values to write.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    entries: u64,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=60_000))]
    bytes: u16,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// Number of peers other than the writer.
const OTHER_PEERS: usize = 4;
/// Number of concurrent writer tasks.
const WRITERS: u64 = 1_024;
/// Number of keys that the latency measurements cycle through.
const HOT_KEYS: u64 = 1_000;
/// Reads per round.
const READS: u64 = 5_000_000;
/// Writes per tick when measuring write latency.
const WRITE_BURST: u64 = 20;
const WRITE_INTERVAL: Duration = Duration::from_millis(2);
const WRITE_DURATION: Duration = Duration::from_secs(5);
/// Size limit of the replicated namespace.
const LIMIT_BYTES: usize = 8 << 30;

#[derive(Debug, Serialize)]
struct Results {
    entries: u64,
    value_bytes: u16,
    /// Invalidation rate, measured until all other peers have applied them.
    invalidations_per_second: f64,
    /// Write rate, measured in the same way.
    writes_per_second: f64,
    /// Write rate of Redis with the same number of replicas and one client that pipelines 1,000
    /// commands. `None` if Redis is not installed.
    redis_writes_per_second: Option<f64>,
    /// Rate at which a joining replica copied values.
    copied_per_second: f64,
    /// p99 write latency at 10,000 writes per second, before and while a replica joins.
    write_p99_us: f64,
    copying_write_p99_us: f64,
    /// Read latency of the replicated namespace, and of a cache for comparison.
    read_ns: f64,
    cache_read_ns: f64,
    /// Memory per entry, excluding the key and the value.
    entry_bytes: f64,
}

impl Summary for Results {
    fn title(&self) -> String {
        format!("{} values of {} bytes", self.entries, self.value_bytes)
    }

    fn rows(&self) -> Vec<(&'static str, f64, &'static str)> {
        let redis = self.redis_writes_per_second.unwrap_or(f64::NAN);
        vec![
            ("invalidations applied by 4 other peers", self.invalidations_per_second, "/s"),
            ("writes applied by 4 other replicas", self.writes_per_second, "/s"),
            ("Redis writes with 4 replicas", redis, "/s"),
            ("values copied by a joining replica", self.copied_per_second, "/s"),
            ("write p99 at 10,000 writes/s", self.write_p99_us, "us"),
            ("write p99 while a replica joins", self.copying_write_p99_us, "us"),
            ("replicated read", self.read_ns, "ns"),
            ("cache read", self.cache_read_ns, "ns"),
            ("memory overhead per entry", self.entry_bytes, "bytes"),
        ]
    }
}

async fn join(name: &str, seed: Option<&Mesh>) -> anyhow::Result<Mesh> {
    let mut builder = Mesh::builder("bench-held").name(name).bind(([127, 0, 0, 1], 0).into());
    if let Some(seed) = seed {
        builder = builder.seed(seed.status().addr.to_string());
    }
    let mesh = builder.start().await?;
    if seed.is_some() {
        mesh.wait_for(|status| status.members_alive > 1)
            .await
            .context("the mesh shut down before the peer joined")?;
    }
    Ok(mesh)
}

/// Opens the replicated namespace and waits until it is synchronised.
async fn open_replica(mesh: &Mesh) -> anyhow::Result<Replicated<Vec<u8>>> {
    Ok(mesh.replicated("carts", Raw).limit_bytes(LIMIT_BYTES).open().await?)
}

fn key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// Calls `write` for `0..count` from concurrent tasks. Returns the calls per second, measured until
/// all other peers have applied them.
async fn rate<F>(
    mesh: &Mesh,
    count: u64,
    write: impl Fn(u64) -> F + Clone + Send + 'static,
) -> anyhow::Result<f64>
where
    F: Future<Output = anyhow::Result<()>> + Send,
{
    let (start, next) = (Instant::now(), Arc::new(AtomicU64::new(0)));
    let mut writers = Vec::new();
    for _ in 0..WRITERS {
        let (next, write) = (Arc::clone(&next), write.clone());
        writers.push(tokio::spawn(async move {
            loop {
                let number = next.fetch_add(1, Relaxed);
                if number >= count {
                    return anyhow::Ok(());
                }
                write(number).await?;
            }
        }));
    }
    for writer in writers {
        writer.await??;
    }
    mesh.acked(OTHER_PEERS).await?;
    Ok(count as f64 / start.elapsed().as_secs_f64())
}

/// Writes 10,000 values per second until `done`. Returns the p99 latency in microseconds, measured
/// from each write's scheduled time.
async fn write_p99<T>(
    values: &Replicated<Vec<u8>>,
    value: &[u8],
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
                number = (number + 1) % HOT_KEYS;
                let (values, value) = (values.clone(), value.to_vec());
                writes.spawn(async move {
                    values.set(key(number), &value).await?;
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

/// Returns the nanoseconds per read in the fastest of five rounds.
fn read_time(mut read: impl FnMut(u64)) -> f64 {
    let round = |read: &mut dyn FnMut(u64)| {
        let start = Instant::now();
        (0..READS).for_each(|number| read(number % HOT_KEYS));
        start.elapsed().as_secs_f64() * 1e9 / READS as f64
    };
    (0..5).map(|_| round(&mut read)).fold(f64::MAX, f64::min)
}

async fn measure(options: &Options) -> anyhow::Result<Results> {
    let first = join("first", None).await?;
    let mut others = Vec::new();
    for number in 0..OTHER_PEERS {
        others.push(join(&format!("other-{number}"), Some(&first)).await?);
    }
    let values = open_replica(&first).await?;
    let mut replicas = Vec::new();
    for other in &others {
        replicas.push(open_replica(other).await?);
    }
    let users = Arc::new(first.cache::<Arc<[u8]>>("users")?);
    let entries = options.entries;
    let cache = Arc::clone(&users);
    let invalidations_per_second = rate(&first, entries, move |number| {
        let cache = Arc::clone(&cache);
        async move { Ok(cache.invalidate(key(number)).await?) }
    })
    .await?;
    let (writes, value) = (values.clone(), vec![7; options.bytes.into()]);
    let writes_per_second = rate(&first, entries, move |number| {
        let (values, value) = (writes.clone(), value.clone());
        async move { Ok(values.set(key(number), &value).await?) }
    })
    .await?;
    if let Some(incomplete) = replicas.iter().find(|replica| replica.len() as u64 != entries) {
        bail!("a replica has only {} of {entries} values", incomplete.len());
    }
    // Measure before dropping any replica, because its memory could be reused or released during
    // the measurement.
    let payload_bytes = f64::from(options.bytes) + size_of::<u64>() as f64;
    let entry_bytes = replica_bytes(&first).await? / entries as f64 - payload_bytes;
    // The remaining measurements keep only one of the other peers.
    drop(replicas);
    for other in others.drain(1..) {
        other.leave().await;
    }
    let value = vec![7; options.bytes.into()];
    let redis =
        tokio::task::spawn_blocking(move || redis::writes_per_second(entries, &value, OTHER_PEERS));
    let redis_writes_per_second = redis.await??;
    let third = join("third", Some(&first)).await?;
    let start = Instant::now();
    let replica = open_replica(&third).await?;
    let copied_per_second = entries as f64 / start.elapsed().as_secs_f64();
    if replica.len() as u64 != entries {
        bail!("the joining replica copied only {} of {entries} values", replica.len());
    }
    let value: Arc<[u8]> = vec![7; options.bytes.into()].into();
    for number in 0..HOT_KEYS {
        users.reserve(key(number)).fill(Arc::clone(&value));
    }
    // Cloning a `Vec` allocates, unlike cloning the cache's `Arc`, so borrow the replicated value.
    let cache_read_ns = read_time(|number| drop(black_box(users.get(key(number)))));
    let read_ns = read_time(|number| drop(black_box(values.with(key(number), Vec::len))));
    let value = vec![7; options.bytes.into()];
    let (write_p99_us, ()) = write_p99(&values, &value, tokio::time::sleep(WRITE_DURATION)).await?;
    drop(replica);
    third.leave().await;
    let fourth = join("fourth", Some(&first)).await?;
    let (copying_write_p99_us, replica) = write_p99(&values, &value, open_replica(&fourth)).await?;
    drop(replica?);
    for mesh in others.into_iter().chain([fourth, first]) {
        mesh.leave().await;
    }
    Ok(Results {
        entries,
        value_bytes: options.bytes,
        invalidations_per_second,
        writes_per_second,
        redis_writes_per_second,
        copied_per_second,
        write_p99_us,
        copying_write_p99_us,
        read_ns,
        cache_read_ns,
        entry_bytes,
    })
}

/// Runs the benchmark and prints the results.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    summary::run(measure(options), options.output)
}
