//! `weft-bench brokers`: Weft over Redis, NATS and Kafka.
//!
//! Measures recovery from a broker outage, throughput compared with plain Pub/Sub, and delivery
//! between two regions while the broker and gateways are killed. Every peer is a process.

mod check;
mod faults;
mod mock_kafka;
pub(crate) mod peer;
mod results;
mod service;

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use clap::{ValueEnum, value_parser};

use self::faults::{MESH_PEERS, Plan};
use self::results::{Faults, Outcome, Results, Throughput};
use self::service::Broker;
use crate::cluster::{self, RunSpec};
use crate::progress::Progress;
use crate::report::{self, Measurements};
use crate::target::RatioRange;
use crate::task::System;
use crate::{Output, summary};

/// Options of the broker benchmarks.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Comma-separated benchmarks to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Benchmark::value_variants().to_vec())]
    only: Vec<Benchmark>,
    /// Comma-separated brokers [default: redis and nats, and all four for regions].
    #[arg(long, value_enum, value_delimiter = ',')]
    brokers: Vec<Broker>,
    /// How long the broker of the mesh is down, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 20, value_parser = value_parser!(u64).range(1..=600))]
    outage: u64,
    /// How long the broker between the regions is down, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = value_parser!(u64).range(1..=600))]
    region_outage: u64,
    /// Records per second in the mesh, over all five peers.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(5..=100_000))]
    rate: u64,
    /// Records per second in the regions, over all four publishers.
    #[arg(long, value_name = "RATE", default_value_t = 2_000, value_parser = value_parser!(u64).range(4..=100_000))]
    region_rate: u64,
    /// How long the peers keep publishing after the last fault, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = value_parser!(u64).range(1..=600))]
    tail: u64,
    /// Number of records in a run at full speed.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1..))]
    records: u32,
    /// Number of runs at full speed per system; results are medians.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Time to wait for records, in seconds. Records still missing after it count as lost.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = value_parser!(u64).range(1..=600))]
    timeout: u64,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Benchmark {
    /// Five peers lose their broker and catch up.
    Outage,
    /// Weft and plain Pub/Sub at full speed, on Redis and NATS.
    Throughput,
    /// Two regions lose the broker between them, and then a gateway each.
    Regions,
}

impl Options {
    fn brokers(&self, benchmark: Benchmark) -> &[Broker] {
        match (&self.brokers[..], benchmark) {
            ([], Benchmark::Regions) => Broker::value_variants(),
            ([], _) => &[Broker::Redis, Broker::Nats],
            (given, _) => given,
        }
    }

    fn measure(
        &self,
        benchmark: Benchmark,
        broker: Broker,
        directory: &Path,
    ) -> anyhow::Result<Outcome> {
        if let Some(skipped) = broker.unavailable() {
            return Ok(Outcome::Skipped { skipped });
        }
        let [tail, timeout] = [self.tail, self.timeout].map(Duration::from_secs);
        let run = |scenario: fn(&Plan<'_>) -> _, rate, outage_seconds| {
            let outage = Duration::from_secs(outage_seconds);
            let result: anyhow::Result<_> =
                scenario(&Plan { broker, rate, outage, tail, timeout, directory });
            result.map(|(delivery, repair)| Faults { rate, outage_seconds, delivery, repair })
        };
        match (benchmark, broker) {
            (Benchmark::Outage, _) => {
                run(faults::mesh_outage, self.rate, self.outage).map(Outcome::Outage)
            }
            (Benchmark::Regions, _) => {
                run(faults::region_faults, self.region_rate, self.region_outage)
                    .map(Outcome::Regions)
            }
            (Benchmark::Throughput, Broker::Redis) => {
                self.throughput([System::WeftRedis, System::Redis], directory)
            }
            (Benchmark::Throughput, Broker::Nats) => {
                self.throughput([System::WeftNats, System::Nats], directory)
            }
            (Benchmark::Throughput, _) => Ok(Outcome::Skipped {
                skipped: "no baseline to compare throughput with".to_owned(),
            }),
        }
    }

    /// Runs the cluster benchmark on Weft and on its baseline in turn.
    fn throughput(&self, systems: [System; 2], directory: &Path) -> anyhow::Result<Outcome> {
        let spec = RunSpec {
            peers: MESH_PEERS,
            publishers: 1,
            records: self.records as usize,
            rate: 0,
            keys_per_call: 1,
            send_interval: None,
            seed: 1,
            timeout: Duration::from_secs(self.timeout),
        };
        let mut runs = [Vec::new(), Vec::new()];
        for _ in 0..self.rounds {
            for (system, runs) in systems.into_iter().zip(&mut runs) {
                let outcome =
                    cluster::run(&spec, system, directory, None).context(system.name())?;
                runs.push(outcome.measurements);
            }
        }
        let ratio = report::throughput_ratio(&runs[0], &runs[1]);
        let range = RatioRange::of(&runs[0], &runs[1], |run| run.records_per_second);
        let [weft, plain] = runs.map(|runs| Measurements::median(&runs).unwrap_or_default());
        let result = Throughput { rounds: self.rounds, weft, plain, ratio, range };
        Ok(Outcome::Throughput(Box::new(result)))
    }
}

/// Runs the benchmarks and prints each result. Returns `false` if records were lost.
pub(crate) fn run(options: &Options) -> anyhow::Result<bool> {
    let directory = tempfile::Builder::new().prefix("weft-bench-").tempdir()?;
    let steps = options.only.iter().map(|&benchmark| options.brokers(benchmark).len()).sum();
    let mut progress = Progress::new(steps);
    let mut is_complete = true;
    for &benchmark in &options.only {
        for &broker in options.brokers(benchmark) {
            let step = format!("{benchmark:?} over {}", broker.title());
            progress.step(&step);
            let outcome = options.measure(benchmark, broker, directory.path()).context(step)?;
            is_complete &= outcome.is_complete();
            progress.clear();
            summary::print(&Results { broker, outcome }, options.output)?;
        }
    }
    Ok(is_complete)
}
