//! `weft-bench cache`: compares Weft's cache with other caches on identical workloads in one
//! process.
//!
//! Results go to stdout as tables or one JSON object, and progress goes to stderr. SVG charts are
//! optional. Start with [`workload`] and [`types`] (workloads), [`contender`] (caches) and
//! [`contender::slice`] (benchmark loops), then [`speed`], [`memory`] and [`hit_ratio`]
//! (measurements), and [`results`] and [`targets`] (reporting).
//!
//! Contenders are interleaved within each round, and results are medians over rounds. Resident
//! entries are counted, not assumed. No measurement is repeated or discarded because of its result.

mod allocator;
mod background;
mod chart;
mod contender;
mod hash;
mod hit_ratio;
mod memory;
mod policy;
mod results;
mod row;
mod scenario;
mod speed;
mod targets;
mod trace;
mod types;
mod weft_ops;
mod workload;

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::bail;

use self::background::BackgroundLoad;
use self::results::{Results, RunSettings};
use self::scenario::Scenario;
use self::speed::{Dataset, RunConfig};
use crate::progress::Progress;
use crate::{Output, machine};

pub(crate) use self::allocator::CountingAllocator;

/// Odd, so that the median is the result of an actual round.
const ROUNDS_DEFAULT: u16 = 5;
const ROUNDS_QUICK: u16 = 1;
/// Much longer than a batch of operations (microseconds) or a scheduler time slice (milliseconds).
const SLICE_MS_DEFAULT: u64 = 400;
const SLICE_MS_QUICK: u64 = 50;
/// The size at which other caches usually publish their results.
const KEYS_DEFAULT: u32 = 1_000_000;
const KEYS_QUICK: u32 = 100_000;
/// Length to which `--quick` truncates each trace.
const ACCESSES_QUICK: usize = 60_000;

/// Options of the cache benchmark.
///
/// Fields of the JSON output (Weft's own row is `weft`):
///   SCENARIO          {contender: {"mops": {threads: millions of operations per second}, "p50_ns",
///                     "p99_ns", "p999_ns", "hit_ratio", "resident", "capacity", ...}}
///   bytes_per_entry   {contender: bytes}
///   own_costs         "cache_us": creating a cache; "tag_us", "prefix_us": an invalidation that
///                     matches no entry; "million_us": invalidating a million entries by tag, by
///                     prefix and by pattern; "write_p99_us": a write in a mesh
///   hit_ratio         {"TRACE@SIZE%": {contender: hits per access, "optimum": best possible}}
///   hit_ratio_mean    mean hit ratio for each size
///   hit_ratio_detail  hit ratios with each contender's final entry count
///   ratios            performance targets and their measured values
///   setting           benchmark parameters
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Options {
    /// Comma-separated scenarios to run [default: all; hit_ratio only with --traces].
    #[arg(long, value_enum, value_delimiter = ',', value_name = "NAME")]
    only: Vec<Scenario>,
    /// Number of rounds; results are medians [default: 5].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: Option<u16>,
    /// Duration of each timed run of one cache, in milliseconds [default: 400].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    slice_ms: Option<u64>,
    /// Number of distinct keys [default: 1000000].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1_000..100_000_000))]
    keys: Option<u32>,
    /// Comma-separated thread counts.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 2], value_parser = clap::value_parser!(u16).range(1..1_000))]
    threads: Vec<u16>,
    /// Directory of access traces named NAME.u32.zst: zstd streams with one little-endian u32 per
    /// access.
    #[arg(long, value_name = "DIR")]
    traces: Option<PathBuf>,
    /// Comma-separated cache capacities for hit_ratio, as percentages of a trace's distinct keys.
    #[arg(long, value_delimiter = ',', default_values_t = [1.0, 10.0], value_parser = percent)]
    sizes: Vec<f64>,
    /// Random seed for the keys and the access order.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    /// Write an SVG chart for each scenario to this directory.
    #[arg(long, value_name = "DIR")]
    plot: Option<PathBuf>,
    /// Finish in about a minute: one short round, fewer keys and truncated traces.
    #[arg(long)]
    quick: bool,
}

fn percent(text: &str) -> Result<f64, String> {
    let percent: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    if percent > 0.0 && percent <= 100.0 {
        return Ok(percent);
    }
    Err("the size must be greater than 0 and at most 100 percent".to_owned())
}

/// Throughput scenarios with string keys.
const STRING_KEY_SCENARIOS: [Scenario; 7] = [
    Scenario::HotBorrow,
    Scenario::HotClone,
    Scenario::ZipfResident,
    Scenario::Mixed95,
    Scenario::Mixed80,
    Scenario::Storm,
    Scenario::TtlCost,
];
/// Throughput scenarios with integer keys.
const INTEGER_KEY_SCENARIOS: [Scenario; 3] =
    [Scenario::HotBorrowU64, Scenario::HotCloneU64, Scenario::ZipfResidentU64];

impl Options {
    fn is_selected(&self, scenario: Scenario) -> bool {
        self.only.contains(&scenario)
            || self.only.is_empty() && (scenario != Scenario::HitRatio || self.traces.is_some())
    }

    fn keys(&self) -> usize {
        let default = if self.quick { KEYS_QUICK } else { KEYS_DEFAULT };
        self.keys.unwrap_or(default) as usize
    }

    fn run_config(&self) -> RunConfig {
        let rounds = if self.quick { ROUNDS_QUICK } else { ROUNDS_DEFAULT };
        let slice = if self.quick { SLICE_MS_QUICK } else { SLICE_MS_DEFAULT };
        let mut threads: Vec<usize> = self.threads.iter().copied().map(usize::from).collect();
        threads.sort_unstable();
        threads.dedup();
        RunConfig {
            rounds: usize::from(self.rounds.unwrap_or(rounds)),
            slice: Duration::from_millis(self.slice_ms.unwrap_or(slice)),
            threads,
            seed: self.seed,
        }
    }
}

/// Runs the benchmark and prints the results. Always returns `true` on success, because this
/// benchmark cannot lose records.
pub(crate) fn run(options: &Options) -> anyhow::Result<bool> {
    // Fail on an invalid directory before spending time on measurements.
    if let Some(directory) = &options.plot {
        chart::prepare(directory)?;
    }
    let traces = traces(options)?;
    let results = measure(options, &traces)?;
    match options.output {
        Output::Table => print!("{}", results.table()),
        Output::Json => println!("{}", results.json()?),
    }
    if let Some(directory) = &options.plot {
        chart::write(&results, directory)?;
    }
    Ok(true)
}

/// Loads the access traces, or none if the hit ratio scenario is not selected.
fn traces(options: &Options) -> anyhow::Result<Vec<trace::Trace>> {
    if !options.is_selected(Scenario::HitRatio) {
        return Ok(Vec::new());
    }
    let Some(directory) = &options.traces else {
        bail!("hit_ratio requires --traces DIR, a directory of NAME.u32.zst files");
    };
    trace::load_all(directory, options.quick.then_some(ACCESSES_QUICK))
}

fn measure(options: &Options, traces: &[trace::Trace]) -> anyhow::Result<Results> {
    let config = options.run_config();
    let background = BackgroundLoad::start();
    let mut results = Results {
        setting: setting(options, &config),
        speed: Vec::new(),
        memory: Vec::new(),
        costs: None,
        hits: Vec::new(),
        targets: Vec::new(),
    };
    // Measure memory first, before other scenarios allocate.
    if options.is_selected(Scenario::BytesPerEntry) {
        let progress = RefCell::new(Progress::new(10));
        let step = |label: &str| progress.borrow_mut().step(&format!("bytes_per_entry {label}"));
        results.memory = memory::measure(options.seed, options.keys(), &step)?;
    }
    if options.is_selected(Scenario::OwnCosts) {
        let progress = RefCell::new(Progress::new(5 * config.rounds));
        let step = |label: &str| progress.borrow_mut().step(&format!("own_costs {label}"));
        results.costs = Some(weft_ops::measure(&config, &step)?);
    }
    measure_speed(options, &config, &mut results)?;
    if options.is_selected(Scenario::HitRatio) {
        results.hits = hit_ratios(options, traces)?;
    }
    results.setting.others_cpu_share = background.and_then(|background| background.share());
    results.targets = targets::check(&results);
    Ok(results)
}

fn setting(options: &Options, config: &RunConfig) -> RunSettings {
    RunSettings {
        command: machine::command(),
        commit: machine::commit(),
        machine: machine::describe(),
        rounds: config.rounds,
        slice_ms: u64::try_from(config.slice.as_millis()).unwrap_or(u64::MAX),
        keys: options.keys(),
        key_bytes: types::TEXT_BYTES,
        value_bytes: types::BLOCK_BYTES,
        timer_ns: contender::slice::timer_nanos(),
        others_cpu_share: None,
        contenders: contender::legend().into_iter().collect(),
    }
}

/// Runs the selected throughput scenarios. The step count is an upper bound, so the progress bar
/// may end early.
fn measure_speed(
    options: &Options,
    config: &RunConfig,
    results: &mut Results,
) -> anyhow::Result<()> {
    let selected = |scenarios: &[Scenario]| -> Vec<Scenario> {
        scenarios.iter().copied().filter(|&scenario| options.is_selected(scenario)).collect()
    };
    let (text, numbers) = (selected(&STRING_KEY_SCENARIOS), selected(&INTEGER_KEY_SCENARIOS));
    let contenders = contender::legend().len();
    let scenario_count = text.len() + numbers.len();
    if scenario_count == 0 {
        return Ok(());
    }
    let progress = RefCell::new(Progress::new(scenario_count * contenders * (config.rounds + 1)));
    let step = |label: &str| progress.borrow_mut().step(label);
    let values = workload::blocks(options.keys());
    let mut dataset = Dataset { keys: Vec::new(), values };
    if !text.is_empty() {
        dataset.keys = workload::text_keys(options.seed, options.keys());
    }
    for scenario in text {
        results.speed.push((scenario, speed::measure(scenario, &dataset, config, &step)?));
    }
    let keys = workload::number_keys(options.seed, options.keys());
    let dataset = Dataset { keys, values: dataset.values };
    for scenario in numbers {
        results.speed.push((scenario, speed::measure(scenario, &dataset, config, &step)?));
    }
    Ok(())
}

fn hit_ratios(
    options: &Options,
    traces: &[trace::Trace],
) -> anyhow::Result<Vec<hit_ratio::ReplayResult>> {
    let rows = contender::legend().len() - 1;
    let progress = Mutex::new(Progress::new(traces.len() * options.sizes.len() * rows));
    let step = |label: &str| {
        if let Ok(mut progress) = progress.lock() {
            progress.step(&format!("hit_ratio {label}"));
        }
    };
    hit_ratio::measure(traces, &options.sizes, &step)
}
