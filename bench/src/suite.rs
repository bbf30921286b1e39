//! `weft-bench cluster`: runs every system at every rate for several rounds.
//!
//! Prints one [`Report`] per rate as soon as it is complete, and optionally writes a plot. Systems
//! are interleaved within each round, so changes in machine load affect all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum as _;
use clap::builder::ArgPredicate;
use hdrhistogram::Histogram;

use crate::baseline::{self, Baseline};
use crate::chart::{self, Line, Panel};
use crate::cluster::{self, RunSpec};
use crate::keys::KEYS_PER_CALL_MAX;
use crate::network::{LinkConfig, Network};
use crate::progress::Progress;
use crate::report::{self, Compared, Measurements, Report};
use crate::task::System;
use crate::{Output, machine, server, stats};

/// Records in a full-speed run: enough to make startup and shutdown negligible.
const RECORDS_DEFAULT: usize = 1_000_000;
const RECORDS_QUICK: usize = 200_000;
/// Duration of a rate-limited run. Gives 5,000 records and 20,000 latency samples at the lowest
/// rate.
const SECONDS_DEFAULT: u64 = 5;
const SECONDS_QUICK: u64 = 2;
/// Odd, so that the median is the result of an actual run.
const ROUNDS_DEFAULT: usize = 5;
/// Duration of each of the two baseline measurements in a round.
const BASELINE_DURATION: Duration = Duration::from_secs(1);
/// The longest simulated one-way delay; no run could finish with more.
const DELAY_MAX: Duration = Duration::from_secs(3_600);

/// Options of the cluster benchmark.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Total number of processes, including publishers. The others are receivers.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(2..))]
    peers: u16,
    /// Number of publishing processes.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    publishers: u16,
    /// Comma-separated rates in records per second; 0 means full speed. With --network the default
    /// is 1000, because higher rates would measure the simulated network itself.
    #[arg(long, value_delimiter = ',', default_values_t = [1_000, 10_000, 0],
          default_value_if("network", ArgPredicate::IsPresent, "1000"))]
    rate: Vec<u64>,
    /// Number of keys in each call. With more than one, Weft uses invalidate_keys, and NATS and
    /// Redis get the same keys in one message. Every key counts as a record.
    #[arg(long, value_name = "COUNT", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=i64::from(KEYS_PER_CALL_MAX)))]
    keys_per_call: u16,
    /// Least interval between Weft's packets, such as 4ms [default: none].
    #[arg(long, value_name = "TIME", value_parser = delay)]
    send_interval: Option<Duration>,
    /// Run each process, including servers, on its own simulated host with this one-way delay, such
    /// as 250us or 2ms. Requires root.
    #[arg(long, value_name = "TIME", value_parser = delay)]
    network: Option<Duration>,
    /// Packet loss between regions, in percent.
    #[arg(long, value_name = "PERCENT", default_value_t = 0.0, requires = "network")]
    loss: f64,
    /// Bandwidth between regions, in Mbit/s [default: unlimited].
    #[arg(long, value_name = "MBIT", requires = "network", value_parser = clap::value_parser!(u32).range(1..))]
    bandwidth: Option<u32>,
    /// Number of records per run, each with a distinct key. Also applies to rate-limited runs
    /// unless --seconds is given [default: 1000000 at full speed, otherwise rate times --seconds].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    records: Option<u32>,
    /// Duration of a rate-limited run, in seconds [default: 5].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Number of runs per system and rate; results are medians [default: 5].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: Option<u16>,
    /// Comma-separated systems to measure.
    ///
    /// Each round runs the selected systems in the order listed below. For weft-regions and
    /// nats-regions, --network delays and drops only the packets between the regions. The
    /// performance targets apply to weft-sealed, because every mesh between hosts is encrypted.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [System::Weft, System::WeftSealed, System::Nats, System::Redis])]
    systems: Vec<System>,
    /// Random seed for the keys.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    /// Write an SVG plot of the latency distributions to this file.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// Run one round with fewer records.
    #[arg(long)]
    quick: bool,
    /// Time limit per run, in seconds. Records still missing after it count as lost.
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..))]
    timeout: u64,
}

impl Options {
    fn rounds(&self) -> usize {
        self.rounds.map_or(if self.quick { 1 } else { ROUNDS_DEFAULT }, usize::from)
    }

    fn records(&self, rate: u64) -> usize {
        let given = self.records.map(|records| records as usize);
        if rate == 0 {
            return given.unwrap_or(if self.quick { RECORDS_QUICK } else { RECORDS_DEFAULT });
        }
        let default = if self.quick { SECONDS_QUICK } else { SECONDS_DEFAULT };
        let paced = |seconds| usize::try_from(rate.saturating_mul(seconds)).unwrap_or(usize::MAX);
        match (self.seconds, given) {
            (Some(seconds), _) => paced(seconds),
            (None, Some(records)) => records,
            (None, None) => paced(default),
        }
    }

    fn spec(&self, rate: u64) -> RunSpec {
        RunSpec {
            peers: usize::from(self.peers),
            publishers: usize::from(self.publishers),
            records: self.records(rate),
            rate,
            keys_per_call: usize::from(self.keys_per_call),
            send_interval: self.send_interval,
            seed: self.seed,
            timeout: Duration::from_secs(self.timeout),
        }
    }
}

fn delay(text: &str) -> Result<Duration, String> {
    // A plain number would mean seconds, which is never the intended delay.
    if !text.ends_with(char::is_alphabetic) {
        return Err("expected a duration with a unit, such as 250us or 2ms".to_owned());
    }
    weft::text::duration::parse(text, DELAY_MAX)
}

/// One system's results over all rounds.
struct Rounds {
    measurements: Vec<Measurements>,
    latency_ns: Histogram<u64>,
}

/// Runs the benchmark and prints the reports. Returns `false` if records were lost.
pub(crate) fn run(options: &Options) -> anyhow::Result<bool> {
    anyhow::ensure!(
        options.publishers < options.peers,
        "--publishers must be less than --peers, so that at least one process receives"
    );
    let systems: BTreeSet<System> = options.systems.iter().copied().collect();
    let skipped: BTreeMap<System, String> =
        systems.iter().filter_map(|&system| Some((system, server::unavailable(system)?))).collect();
    let hosts = usize::from(options.peers) + 2;
    let link = LinkConfig { loss: options.loss / 100.0, megabits: options.bandwidth };
    let network = options.network.map(|delay| Network::new(hosts, delay, link));
    let network = network.transpose()?;
    let directory = tempfile::Builder::new().prefix("weft-bench-").tempdir()?;
    let measured = systems.len() - skipped.len();
    let steps = options.rate.len() * options.rounds() * (measured + 1);
    let mut progress = Progress::new(steps);
    let mut complete = true;
    let mut panels = Vec::new();
    for &rate in &options.rate {
        let spec = options.spec(rate);
        let mut rounds: BTreeMap<System, Rounds> = BTreeMap::new();
        let mut baselines = Vec::new();
        for round in 1..=options.rounds() {
            let step = |label: &str| format!("{} round {round}: {label}", title(rate));
            progress.step(&step("floor"));
            let receivers = spec.peers - spec.publishers;
            baselines.push(baseline::measure(receivers, BASELINE_DURATION, network.as_ref())?);
            for &system in systems.iter().filter(|system| !skipped.contains_key(system)) {
                progress.step(&step(system.name()));
                let outcome = cluster::run(&spec, system, directory.path(), network.as_ref())
                    .with_context(|| format!("{} at {}", system.name(), title(rate)))?;
                let rounds = rounds.entry(system).or_insert_with(|| Rounds {
                    measurements: Vec::new(),
                    latency_ns: stats::histogram(),
                });
                rounds.measurements.push(outcome.measurements);
                rounds.latency_ns.add(&outcome.latency_ns)?;
            }
        }
        let mut report = build_report(options, rate, &rounds, &skipped, &baselines);
        report.network = network.as_ref().map(Network::take_delay_stats);
        report.ratios = report.targets(options.network);
        progress.clear();
        match options.output {
            Output::Table => println!("{}", report.table()),
            Output::Json => println!("{}", serde_json::to_string(&report)?),
        }
        complete &= report.is_complete();
        panels.push(panel(rate, rounds));
    }
    if let Some(path) = &options.plot {
        fs::write(path, chart::svg(&panels))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(complete)
}

fn title(rate: u64) -> String {
    if rate == 0 { "full speed".to_owned() } else { format!("{rate} records/s") }
}

fn panel(rate: u64, rounds: BTreeMap<System, Rounds>) -> Panel {
    let lines = rounds
        .into_iter()
        .map(|(system, rounds)| Line {
            name: system.name().to_owned(),
            latency_ns: rounds.latency_ns,
        })
        .collect();
    Panel { title: format!("publish-to-apply latency, {}", title(rate)), lines }
}

fn build_report(
    options: &Options,
    rate: u64,
    rounds: &BTreeMap<System, Rounds>,
    skipped: &BTreeMap<System, String>,
    baselines: &[Baseline],
) -> Report {
    let measurements =
        |system| rounds.get(&system).and_then(|r: &Rounds| Measurements::median(&r.measurements));
    let mut peers_compared = BTreeMap::new();
    let others = System::value_variants().iter().copied().filter(|system| *system != System::Weft);
    for system in others {
        if let Some(measurements) = measurements(system) {
            peers_compared.insert(system.name(), Compared::Measured(Box::new(measurements)));
        } else if let Some(reason) = skipped.get(&system) {
            let skipped = reason.clone();
            peers_compared.insert(system.name(), Compared::Skipped { skipped });
        }
    }
    let encrypted = rounds.get(&System::WeftSealed).zip(rounds.get(&System::Weft));
    let acked = rounds.get(&System::WeftAcked).zip(rounds.get(&System::Weft));
    Report {
        rate,
        keys_per_call: (options.keys_per_call > 1).then_some(options.keys_per_call),
        send_interval_us: options.send_interval.map(|interval| interval.as_micros()),
        rounds: options.rounds(),
        sealed_share: encrypted.and_then(|(system, base)| {
            report::throughput_ratio(&system.measurements, &base.measurements)
        }),
        acked_share: acked.and_then(|(system, base)| {
            report::acked_latency_ratio(&system.measurements, &base.measurements)
        }),
        weft: measurements(System::Weft),
        peers_compared,
        runs: rounds
            .iter()
            .map(|(system, all)| (system.name(), all.measurements.clone()))
            .collect(),
        floor: Baseline::median(baselines),
        network: None,
        ratios: Vec::new(),
        machine: machine::describe(),
        commit: machine::commit(),
        command: machine::command(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        options: Options,
    }

    fn options(args: &[&str]) -> Options {
        let args = ["bench"].iter().chain(args);
        Cli::try_parse_from(args).expect("flags should parse").options
    }

    #[test]
    fn defaults_measure_all_rates_and_systems() {
        let options = options(&[]);
        assert_eq!(options.rate, [1_000, 10_000, 0]);
        assert_eq!(
            options.systems,
            [System::Weft, System::WeftSealed, System::Nats, System::Redis]
        );
        assert_eq!((options.rounds(), options.peers, options.publishers), (5, 5, 1));
        let records = [1_000, 10_000, 0].map(|rate| options.records(rate));
        assert_eq!(records, [5_000, 50_000, 1_000_000]);
    }

    #[test]
    fn flags_determine_record_count() {
        let quick = options(&["--quick", "--rate", "100,0"]);
        assert_eq!((quick.rounds(), quick.records(100), quick.records(0)), (1, 200, 200_000));
        let given = options(&["--records", "70", "--rounds", "2", "--quick"]);
        assert_eq!((given.rounds(), given.records(100), given.records(0)), (2, 70, 70));
        let both = options(&["--records", "70", "--seconds", "3"]);
        assert_eq!((both.records(100), both.records(0)), (300, 70));
    }

    #[test]
    fn network_flag_lowers_default_rate() {
        let slow = options(&["--network", "250us"]);
        assert_eq!(
            (slow.network, &slow.rate[..]),
            (Some(Duration::from_micros(250)), &[1_000][..])
        );
        let given = options(&["--network", "2ms", "--rate", "10,20"]);
        assert_eq!(
            (given.network, &given.rate[..]),
            (Some(Duration::from_millis(2)), &[10, 20][..])
        );
        assert!(delay("250").is_err() && delay("us").is_err());
    }

    #[test]
    fn report_lists_skipped_systems() {
        let skipped = BTreeMap::from([(System::Nats, "not installed".to_owned())]);
        let report = build_report(&options(&["--quick"]), 0, &BTreeMap::new(), &skipped, &[]);
        let value = serde_json::to_value(report).expect("report should serialise");
        assert_eq!(value["peers_compared"]["nats"]["skipped"], "not installed");
        assert_eq!(value["peers_compared"].get("redis"), None);
    }
}
