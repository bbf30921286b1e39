//! `weft-bench cache`: compares Weft's cache with other caches on identical workloads in one
//! process.
//!
//! Results go to stdout as tables or one JSON object, and progress goes to stderr. SVG charts are
//! optional. Start with [`workload`] and [`types`] (workloads), [`contender`] (caches) and
//! [`contender::slice`] (benchmark loops), then [`speed`], [`memory`] and [`hit_ratio`]
//! (measurements), and [`results`] and [`targets`] (reporting).
//!
//! Contenders are shuffled within each round, and compared round by round ([`paired`]). Resident
//! entries are counted, not assumed. A run is rejected only if two copies of Weft disagree, never
//! because of how Weft compares with others.

mod allocator;
mod background;
mod chart;
mod contender;
mod hash;
mod hit_ratio;
mod idle;
mod memory;
mod paired;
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
pub(crate) use self::memory::{CHILD_COMMAND, MemoryRound};

/// Odd, so that the median is the result of an actual round.
const ROUNDS_DEFAULT: u16 = 81;
const ROUNDS_QUICK: u16 = 5;
/// Short, so that the slices of one round meet the same conditions.
const SLICE_MS_DEFAULT: u64 = 10;
const SLICE_MS_QUICK: u64 = 5;
/// The size at which other caches usually publish their results.
const KEYS_DEFAULT: u32 = 1_000_000;
const KEYS_QUICK: u32 = 100_000;
/// Length to which `--quick` truncates each trace.
const ACCESSES_QUICK: usize = 60_000;

/// Options of the cache benchmark.
///
/// Fields of the JSON output (Weft's own row is `weft`, and its second run `weft-copy`):
///   SCENARIO          {contender: {"mops": {threads: millions of operations per second}, "p50_ns",
///                     "p99_ns", "p999_ns", "hit_ratio", "resident", "capacity", ...}}
///   default_memory    {contender: resident bytes: "bytes_per_entry" among 10,000, "empty_bytes" of
///                     one cache, "small_caches_bytes" of a hundred caches of a hundred entries}
///   bytes_per_entry   {contender: bytes}
///   own_costs         "cache_us": creating a cache; "tag_us", "prefix_us": an invalidation that
///                     matches no entry; "million_us": invalidating a million entries by tag, by
///                     prefix and by pattern; "write_p99_us": a write without an intent;
///                     "growth_pause_us": the longest insertion into a growing table
///   hit_ratio         {"TRACE@SIZE%": {contender: hits per access, "optimum": best possible}}
///   hit_ratio_mean    mean hit ratio for each size
///   hit_ratio_detail  hit ratios with each contender's final entry count
///   ratios            comparisons, with 95 % confidence intervals, and performance targets
///   setting           benchmark parameters
///
/// The run fails, after printing its results, if the two copies of Weft differ by more than 5 %.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Options {
    /// Comma-separated scenarios to run [default: all; hit_ratio only with --traces].
    #[arg(long, value_enum, value_delimiter = ',', value_name = "NAME")]
    only: Vec<Scenario>,
    /// Number of rounds; results are medians [default: 81].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: Option<u16>,
    /// Duration of each timed run of one cache, and of its warm-up, in milliseconds [default: 10].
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
    /// Finish in about a minute, with too few rounds and keys to draw conclusions or reject the
    /// run.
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

/// Throughput scenarios with default settings and an application's value type.
const DEFAULT_SCENARIOS: [Scenario; 5] = [
    Scenario::DefaultHit1k,
    Scenario::DefaultHit10k,
    Scenario::DefaultReadThrough,
    Scenario::DefaultReload,
    Scenario::DefaultMixed,
];
/// Throughput scenarios for caches with expiry and single-flight loads.
const LOADING_SCENARIOS: [Scenario; 4] =
    [Scenario::TtlHit1k, Scenario::TtlHit10k, Scenario::TtlHit10kDefault, Scenario::LoadMiss];
/// Other throughput scenarios with string keys.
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
    if !options.quick {
        targets::check_copies(&results)?;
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
        footprints: Vec::new(),
        memory: Vec::new(),
        costs: None,
        idle_percent: None,
        hits: Vec::new(),
        targets: Vec::new(),
    };
    // This comes first, while no thread is still freeing the caches of another scenario.
    if options.is_selected(Scenario::IdleTtl) {
        let period = if options.quick { config.slice } else { idle::PERIOD };
        let mut progress = Progress::new(1);
        progress.step(Scenario::IdleTtl.name());
        results.idle_percent = Some(idle::measure(options.keys(), period)?);
    }
    if options.is_selected(Scenario::DefaultMemory) {
        let progress = RefCell::new(Progress::new(contender::loading::<u64>().len()));
        let step = |label: &str| progress.borrow_mut().step(&format!("default_memory {label}"));
        let rounds = config.rounds.min(memory::ROUNDS_MAX);
        results.footprints = memory::measure_defaults(options.seed, rounds, &step)?;
    }
    // Measure memory before the throughput scenarios allocate.
    if options.is_selected(Scenario::BytesPerEntry) {
        let progress = RefCell::new(Progress::new(10));
        let step = |label: &str| progress.borrow_mut().step(&format!("bytes_per_entry {label}"));
        results.memory = memory::measure(options.seed, options.keys(), &step)?;
    }
    if options.is_selected(Scenario::OwnCosts) {
        let rounds = config.rounds.min(weft_ops::ROUNDS_MAX);
        let progress = RefCell::new(Progress::new(5 * rounds));
        let step = |label: &str| progress.borrow_mut().step(&format!("own_costs {label}"));
        results.costs = Some(weft_ops::measure((rounds, options.keys()), &step)?);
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

/// Runs the selected throughput scenarios.
fn measure_speed(
    options: &Options,
    config: &RunConfig,
    results: &mut Results,
) -> anyhow::Result<()> {
    let selected = |scenarios: &[Scenario]| -> Vec<Scenario> {
        scenarios.iter().copied().filter(|&scenario| options.is_selected(scenario)).collect()
    };
    let text = [selected(&LOADING_SCENARIOS), selected(&STRING_KEY_SCENARIOS)].concat();
    let (structs, numbers) =
        (selected(&[Scenario::Mixed80Struct]), selected(&INTEGER_KEY_SCENARIOS));
    let defaults = selected(&DEFAULT_SCENARIOS);
    let scenario_count = defaults.len() + text.len() + structs.len() + numbers.len();
    if scenario_count == 0 {
        return Ok(());
    }
    let progress = RefCell::new(Progress::new(scenario_count * config.rounds));
    let step = |label: &str| progress.borrow_mut().step(label);
    for scenario in defaults {
        let count = options.keys().min(speed::MANY_ENTRIES);
        let keys = workload::text_keys(options.seed, count);
        let dataset = Dataset { keys, values: workload::users(count) };
        let rows = speed::measure(scenario, contender::loading(), &dataset, config, &step)?;
        results.speed.push((scenario, rows));
    }
    let text_keys = || workload::text_keys(options.seed, options.keys());
    for scenario in structs {
        let dataset = Dataset { keys: text_keys(), values: workload::users(options.keys()) };
        let rows = speed::measure(scenario, contender::for_structs(), &dataset, config, &step)?;
        results.speed.push((scenario, rows));
    }
    let dataset = Dataset { keys: text_keys(), values: workload::blocks(options.keys()) };
    for scenario in text {
        let specs = match scenario {
            Scenario::TtlCost => contender::weft_variants(),
            _ if LOADING_SCENARIOS.contains(&scenario) => contender::loading(),
            _ => contender::all(),
        };
        results.speed.push((scenario, speed::measure(scenario, specs, &dataset, config, &step)?));
    }
    let keys = workload::number_keys(options.seed, options.keys());
    let dataset = Dataset { keys, values: dataset.values };
    for scenario in numbers {
        let rows = speed::measure(scenario, contender::all(), &dataset, config, &step)?;
        results.speed.push((scenario, rows));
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
