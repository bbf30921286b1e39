//! `weft-bench replicated`: performance of replicated namespaces.
//!
//! [`rounds`] compares write throughput with Redis, and [`costs`] measures a full namespace once.
//! Values are random and Weft's traffic is encrypted, while Redis's is not. Weft's peers are
//! threads of one process on loopback; each Redis server is a separate process.

mod costs;
mod redis;
mod replicas;
mod rounds;
mod workload;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use serde::Serialize;

use self::costs::Costs;
use self::rounds::WriteRates;
use crate::Output;
use crate::bar_chart::{self, Bar, COMPETITOR_COLOUR, WEFT_COLOUR};
use crate::summary::{self, Summary};
use crate::target::Target;

pub(crate) use self::rounds::{CHILD_COMMAND, WriteRound};

/// Keeps a default run of twenty write measurements to about three minutes on two cores.
const WRITES_DEFAULT_MAX: usize = 500_000;
/// Minimum throughput of causal writes, relative to plain ones.
const CAUSAL_RATIO_MIN: f64 = 0.5;
/// Maximum bytes per entry, excluding the key and the value.
const ENTRY_BYTES_MAX: f64 = 120.0;
/// Maximum time by which a replicated read may exceed a cache hit.
const READ_EXTRA_NS_MAX: f64 = 10.0;

/// Options of the replicated namespace benchmark.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// Number of values in the namespace when measuring memory, copying and latency.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    entries: u64,
    /// Number of values written per system and round [default: --entries, at most 500000].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    writes: Option<u32>,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=60_000))]
    bytes: u16,
    /// Number of write rounds; results are medians.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of the write latency measurement, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Run only the write rounds.
    #[arg(long)]
    writes_only: bool,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    /// Write an SVG chart of the write throughput to this file.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
struct Results {
    entries: usize,
    value_bytes: u16,
    rounds: usize,
    /// Values written per system and round.
    writes: usize,
    #[serde(flatten)]
    rates: WriteRates,
    /// `None` with `--writes-only`.
    #[serde(flatten)]
    costs: Option<Costs>,
}

impl Summary for Results {
    fn title(&self) -> String {
        let Self { entries, value_bytes, rounds, writes, .. } = self;
        let title = format!(
            "random values of {value_bytes} bytes; Weft is encrypted, while Redis is not\n\
             write rates are medians of {rounds} rounds of {writes} writes"
        );
        match self.costs {
            Some(_) => format!("{title}; other rows use {entries} values"),
            None => title,
        }
    }

    fn rows(&self) -> Vec<(&'static str, f64, &'static str)> {
        let rates = &self.rates;
        let mut rows = vec![
            ("batched writes applied by 4 other replicas", rates.batched_writes_per_second, "/s"),
            ("single writes applied by 4 other replicas", rates.writes_per_second, "/s"),
            ("causal writes applied by 4 other replicas", rates.causal_writes_per_second, "/s"),
        ];
        let redis = rates.redis_writes_per_second;
        rows.extend(redis.map(|rate| ("pipelined Redis writes with 4 replicas", rate, "/s")));
        if let Some(costs) = &self.costs {
            rows.extend([
                ("invalidations applied by 4 other peers", costs.invalidations_per_second, "/s"),
                ("values copied by a joining replica", costs.copied_per_second, "/s"),
                ("write p99 at 10,000 writes/s", costs.write_p99_us, "us"),
                ("write p99 while a replica joins", costs.copying_write_p99_us, "us"),
                ("replicated read", costs.read_ns, "ns"),
                ("cache read", costs.cache_read_ns, "ns"),
                ("memory overhead per entry", costs.entry_bytes, "bytes"),
            ]);
        }
        rows
    }

    fn targets(&self) -> Vec<Target> {
        let mut targets = Vec::new();
        if let Some(redis) = self.rates.redis_writes_per_second {
            let batched = self.rates.batched_writes_per_second / redis;
            let single = self.rates.writes_per_second / redis;
            targets.extend([
                Target::reported("writes in batches: weft / redis", batched)
                    .with_range(self.rates.batched_range),
                Target::reported("writes awaited singly: weft / redis", single)
                    .with_range(self.rates.single_range),
            ]);
        }
        let causal = self.rates.causal_writes_per_second / self.rates.writes_per_second;
        targets.push(
            Target::at_least("single writes: causal / plain", CAUSAL_RATIO_MIN, causal)
                .with_range(self.rates.causal_range),
        );
        if let Some(costs) = &self.costs {
            let (bytes, extra_ns) = (costs.entry_bytes, costs.read_ns - costs.cache_read_ns);
            targets.extend([
                Target::at_most("bytes per entry beyond key and value", ENTRY_BYTES_MAX, bytes),
                Target::at_most("ns per read beyond a cache hit", READ_EXTRA_NS_MAX, extra_ns),
            ]);
        }
        targets
    }
}

/// Runs the benchmark and prints the results.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let (entries, value_bytes) = (usize::try_from(options.entries)?, options.bytes);
    let writes = options.writes.map_or_else(|| entries.min(WRITES_DEFAULT_MAX), |n| n as usize);
    let rounds = usize::from(options.rounds);
    // The memory measurement needs an unused heap, so it comes first.
    let costs = costs::measure(entries, value_bytes, Duration::from_secs(options.seconds));
    let costs = (!options.writes_only).then(|| summary::block_on(costs)).transpose()?;
    let rates = rounds::measure(rounds, writes, value_bytes)?;
    let results = Results { entries, value_bytes, rounds, writes, rates, costs };
    summary::print(&results, options.output)?;
    options.plot.as_deref().map_or(Ok(()), |path| plot(&results, path))
}

fn plot(results: &Results, path: &Path) -> anyhow::Result<()> {
    let Results { value_bytes, rates, .. } = results;
    let bar = |name: &str, rate: f64, colour| Bar { name: name.into(), value: rate / 1e3, colour };
    let mut bars = vec![
        bar("weft, batched", rates.batched_writes_per_second, WEFT_COLOUR),
        bar("weft, single", rates.writes_per_second, WEFT_COLOUR),
    ];
    let redis = rates.redis_writes_per_second;
    bars.extend(redis.map(|rate| bar("redis, pipelined", rate, COMPETITOR_COLOUR)));
    let title =
        format!("random {value_bytes}-byte values, 4 other replicas: thousands of writes/s");
    bar_chart::save(path, &title, bars)
}
