//! `weft-bench reads`: compares reads from a Weft cache with reads from a Redis server on loopback.
//!
//! Both hold every key, are read in uniformly random order, and return an owned copy of the value.
//! Weft's cache belongs to a peer of an encrypted mesh and is read by one thread, as Redis executes
//! commands on one thread. Redis is measured with one request at a time, which gives its lowest
//! latency, and with pipelines, which give its highest throughput.

use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use clap::Parser;
use hdrhistogram::Histogram;
use serde::Serialize;
use weft::Cache;

use crate::bar_chart::{self, Bar, COMPETITOR_COLOUR, WEFT_COLOUR};
use crate::keys::{self, Key, NAMESPACE, SplitMix};
use crate::progress::Progress;
use crate::redis_client::{self, Client};
use crate::server::Server;
use crate::stats::{self, median};
use crate::summary::{self, Summary};
use crate::{Output, local_mesh, values};

/// Number of peers other than the reader.
const OTHER_PEERS: usize = 4;
/// Cache capacity per key. Without headroom, unevenly filled shards would evict some keys.
const CAPACITY_PER_KEY: usize = 2;
/// Reads per Redis pipeline, and per clock reading when measuring Weft's throughput.
const BATCH_READS: usize = 1_000;
/// With two pipelining connections, the server has work while one client parses its responses.
const PIPELINE_CONNECTIONS: u64 = 2;
const KEY_SEED: u64 = 1;

/// Options of the read benchmark.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// Number of distinct keys.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1_000..))]
    keys: u32,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=60_000))]
    bytes: u16,
    /// Number of rounds; results are medians.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each timed run, in milliseconds.
    #[arg(long, default_value_t = 800, value_parser = clap::value_parser!(u64).range(1..))]
    slice_ms: u64,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    /// Write an SVG chart of the throughput to this file.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

/// One system's results for one round, or the medians of several rounds.
#[derive(Clone, Copy, Debug, Serialize)]
struct Reads {
    ops_per_second: f64,
    /// Includes the overhead of the timer. A pipelined read takes as long as its whole pipeline.
    p99_ns: f64,
}

impl Reads {
    fn median(rounds: &[Self]) -> Option<Self> {
        Some(Self {
            ops_per_second: median(rounds.iter().map(|round| round.ops_per_second))?,
            p99_ns: median(rounds.iter().map(|round| round.p99_ns))?,
        })
    }
}

#[derive(Debug, Serialize)]
struct Results {
    keys: u32,
    value_bytes: u16,
    rounds: u16,
    weft: Reads,
    /// Both are `None` if Redis is not installed.
    redis: Option<Reads>,
    redis_pipelined: Option<Reads>,
}

impl Summary for Results {
    fn title(&self) -> String {
        let Self { keys, value_bytes, rounds, .. } = self;
        format!(
            "random reads of {keys} values of {value_bytes} bytes, medians of {rounds} rounds\n\
             one Weft thread; one Redis connection, or {PIPELINE_CONNECTIONS} with pipelines of \
             {BATCH_READS}"
        )
    }

    fn rows(&self) -> Vec<(&'static str, f64, &'static str)> {
        let Reads { ops_per_second: weft, p99_ns: weft_p99 } = self.weft;
        let mut rows = vec![("Weft reads", weft, "/s"), ("Weft p99", weft_p99, "ns")];
        if let Some((redis, pipelined)) = self.redis.zip(self.redis_pipelined) {
            rows.extend([
                ("Redis reads", redis.ops_per_second, "/s"),
                ("Redis p99", redis.p99_ns, "ns"),
                ("pipelined Redis reads", pipelined.ops_per_second, "/s"),
                ("pipelined Redis p99, whole pipeline", pipelined.p99_ns, "ns"),
                ("reads: Weft / Redis", weft / redis.ops_per_second, "times"),
                ("reads: Weft / pipelined Redis", weft / pipelined.ops_per_second, "times"),
                ("p99: Redis / Weft", redis.p99_ns / weft_p99, "times"),
            ]);
        }
        rows
    }
}

/// Runs the benchmark and prints the results.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let results = summary::block_on(async {
        let (mesh, others) = local_mesh::start(OTHER_PEERS).await?;
        let capacity = options.keys as usize * CAPACITY_PER_KEY;
        // The values in Redis do not expire either.
        let builder = mesh.cache_builder(NAMESPACE).time_to_live(Duration::MAX);
        let cache = builder.capacity(capacity).build()?;
        // Blocking is harmless here, because each peer runs on its own thread.
        let results = measure(options, &cache);
        for mesh in others.into_iter().chain([mesh]) {
            mesh.leave().await;
        }
        results
    })?;
    summary::print(&results, options.output)?;
    options.plot.as_deref().map_or(Ok(()), |path| plot(&results, path))
}

fn measure(options: &Options, cache: &Cache<Vec<u8>>) -> anyhow::Result<Results> {
    let keys: Vec<Key> = keys::generate(KEY_SEED, options.keys as usize);
    let values = values::generate(keys.len(), options.bytes);
    for (key, value) in keys.iter().zip(&values) {
        ensure!(cache.reserve(key).fill(value.clone()), "the cache rejected a fill during setup");
    }
    let directory = tempfile::tempdir()?;
    let server = redis_client::is_installed().then(|| fill_redis(directory.path(), &keys, &values));
    let server = server.transpose()?;
    let (mut weft, mut redis, mut pipelined) = (Vec::new(), Vec::new(), Vec::new());
    let mut progress = Progress::new(options.rounds.into());
    for round in 1..=options.rounds {
        progress.step(&format!("reads, round {round}"));
        let duration = Duration::from_millis(options.slice_ms);
        let slice = Slice { keys: &keys, duration, seed: u64::from(round) * PIPELINE_CONNECTIONS };
        weft.push(slice.weft(cache)?);
        if let Some(server) = &server {
            redis.push(slice.redis(server, 1, 1)?);
            pipelined.push(slice.redis(server, PIPELINE_CONNECTIONS, BATCH_READS)?);
        }
    }
    Ok(Results {
        keys: options.keys,
        value_bytes: options.bytes,
        rounds: options.rounds,
        weft: Reads::median(&weft).context("no read round ran")?,
        redis: Reads::median(&redis),
        redis_pipelined: Reads::median(&pipelined),
    })
}

/// Starts a Redis server that holds `values`.
fn fill_redis(directory: &Path, keys: &[Key], values: &[Vec<u8>]) -> anyhow::Result<Server> {
    let server = redis_client::start_server(directory)?;
    let mut client = Client::connect(&server)?;
    for (keys, values) in keys.chunks(BATCH_READS).zip(values.chunks(BATCH_READS)) {
        let mut commands = Vec::new();
        for (key, value) in keys.iter().zip(values) {
            redis_client::encode(&mut commands, &[b"SET", key, value]);
        }
        client.send(&commands)?;
        keys.iter().try_for_each(|_| client.read_line().map(drop))?;
    }
    Ok(server)
}

/// The workload of one timed run. A miss fails the run.
struct Slice<'a> {
    keys: &'a [Key],
    duration: Duration,
    /// Seed of the first reader's key order. Further readers use the following seeds.
    seed: u64,
}

impl Slice<'_> {
    fn weft(&self, cache: &Cache<Vec<u8>>) -> anyhow::Result<Reads> {
        let mut random = SplitMix(self.seed);
        let mut read = || {
            black_box(cache.get(self.pick(&mut random)).context("the cache lost a value")?);
            Ok(())
        };
        // Reading the clock costs about as much as a hit, so throughput is measured separately.
        let (batches_per_second, _) = self.repeat(|| (0..BATCH_READS).try_for_each(|_| read()))?;
        let (_, latency_ns) = self.repeat(read)?;
        Ok(Reads {
            ops_per_second: batches_per_second * BATCH_READS as f64,
            p99_ns: stats::quantiles(&latency_ns, 1.0).p99,
        })
    }

    /// Reads on `connections` threads, each sending `depth` requests before reading the responses.
    fn redis(&self, server: &Server, connections: u64, depth: usize) -> anyhow::Result<Reads> {
        let read = |index: u64| {
            let mut client = Client::connect(server)?;
            let (mut random, mut commands) = (SplitMix(self.seed + index), Vec::new());
            self.repeat(|| {
                commands.clear();
                for _ in 0..depth {
                    redis_client::encode(&mut commands, &[b"GET", self.pick(&mut random)]);
                }
                client.send(&commands)?;
                (0..depth).try_for_each(|_| client.read_value().map(|value| drop(black_box(value))))
            })
        };
        let (mut ops_per_second, mut latency_ns) = (0.0, stats::histogram());
        thread::scope(|scope| {
            let readers: Vec<_> =
                (0..connections).map(|index| scope.spawn(move || read(index))).collect();
            for reader in readers {
                let (pipelines_per_second, latencies) =
                    reader.join().map_err(|_| anyhow!("a Redis reader panicked"))??;
                ops_per_second += pipelines_per_second * depth as f64;
                latency_ns.add(latencies)?;
            }
            anyhow::Ok(())
        })?;
        Ok(Reads { ops_per_second, p99_ns: stats::quantiles(&latency_ns, 1.0).p99 })
    }

    fn pick(&self, random: &mut SplitMix) -> &Key {
        // Multiplying and shifting avoids a division, which would be a visible part of a hit.
        &self.keys[(((random.next() >> 32) * self.keys.len() as u64) >> 32) as usize]
    }

    /// Repeats `call` for the duration. Returns the calls per second and their latencies.
    fn repeat(
        &self,
        mut call: impl FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<(f64, Histogram<u64>)> {
        let mut latency_ns = stats::histogram();
        let start = Instant::now();
        loop {
            let before = Instant::now();
            call()?;
            let after = Instant::now();
            latency_ns.saturating_record(u64::try_from((after - before).as_nanos())?);
            if after - start >= self.duration {
                return Ok((latency_ns.len() as f64 / (after - start).as_secs_f64(), latency_ns));
            }
        }
    }
}

fn plot(results: &Results, path: &Path) -> anyhow::Result<()> {
    let systems = [
        ("weft", Some(results.weft), WEFT_COLOUR),
        ("redis", results.redis, COMPETITOR_COLOUR),
        ("redis, pipelined", results.redis_pipelined, COMPETITOR_COLOUR),
    ];
    let bars = systems.into_iter().filter_map(|(name, reads, colour)| {
        Some(Bar { name: name.into(), value: reads?.ops_per_second / 1e3, colour })
    });
    let title =
        format!("random reads of {}-byte values: thousands of reads/s", results.value_bytes);
    bar_chart::save(path, &title, bars.collect())
}
