//! `weft-bench cache`: compares Weft's cache with other caches on identical workloads in one
//! process.
//!
//! Results go to stdout as tables or one JSON object, and progress goes to stderr. SVG charts are
//! optional. Start with [`workload`] and [`types`] (workloads), [`contender`] (caches) and
//! [`mod@slice`] (benchmark loops), then [`speed`], [`memory`] and [`hit_ratio`] (measurements),
//! and [`results`] and [`targets`] (reporting).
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
mod scenario;
mod slice;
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

use self::background::Others;
use self::results::{Results, Setting};
use self::scenario::Part;
use self::speed::{Effort, Material};
use crate::progress::Progress;
use crate::{Output, machine};

pub(crate) use self::allocator::Counting;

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
///                     prefix and by pattern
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
    only: Vec<Part>,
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
const WITH_TEXT: [Part; 7] = [
    Part::HotBorrow,
    Part::HotClone,
    Part::ZipfResident,
    Part::Mixed95,
    Part::Mixed80,
    Part::Storm,
    Part::TtlCost,
];
/// Throughput scenarios with integer keys.
const WITH_NUMBERS: [Part; 3] = [Part::HotBorrowU64, Part::HotCloneU64, Part::ZipfResidentU64];

impl Options {
    fn runs(&self, part: Part) -> bool {
        self.only.contains(&part)
            || self.only.is_empty() && (part != Part::HitRatio || self.traces.is_some())
    }

    fn keys(&self) -> usize {
        let default = if self.quick { KEYS_QUICK } else { KEYS_DEFAULT };
        self.keys.unwrap_or(default) as usize
    }

    fn effort(&self) -> Effort {
        let rounds = if self.quick { ROUNDS_QUICK } else { ROUNDS_DEFAULT };
        let slice = if self.quick { SLICE_MS_QUICK } else { SLICE_MS_DEFAULT };
        let mut threads: Vec<usize> = self.threads.iter().copied().map(usize::from).collect();
        threads.sort_unstable();
        threads.dedup();
        Effort {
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
    if let Some(folder) = &options.plot {
        chart::prepare(folder)?;
    }
    let traces = traces(options)?;
    let results = measure(options, &traces)?;
    match options.output {
        Output::Table => print!("{}", results.table()),
        Output::Json => println!("{}", results.json()?),
    }
    if let Some(folder) = &options.plot {
        chart::write(&results, folder)?;
    }
    Ok(true)
}

/// Loads the access traces, or none if the hit ratio scenario is not selected.
fn traces(options: &Options) -> anyhow::Result<Vec<trace::Trace>> {
    if !options.runs(Part::HitRatio) {
        return Ok(Vec::new());
    }
    let Some(folder) = &options.traces else {
        bail!("hit_ratio requires --traces DIR, a directory of NAME.u32.zst files");
    };
    trace::load_all(folder, options.quick.then_some(ACCESSES_QUICK))
}

fn measure(options: &Options, traces: &[trace::Trace]) -> anyhow::Result<Results> {
    let effort = options.effort();
    let others = Others::watch();
    let mut results = Results {
        setting: setting(options, &effort),
        speed: Vec::new(),
        bytes: Vec::new(),
        own: None,
        hits: Vec::new(),
        targets: Vec::new(),
    };
    // Measure memory first, before other scenarios allocate.
    if options.runs(Part::BytesPerEntry) {
        let progress = RefCell::new(Progress::new(10));
        let step = |what: &str| progress.borrow_mut().step(&format!("bytes_per_entry {what}"));
        results.bytes = memory::measure(options.seed, options.keys(), &step)?;
    }
    if options.runs(Part::OwnCosts) {
        let progress = RefCell::new(Progress::new(4 * effort.rounds));
        let step = |what: &str| progress.borrow_mut().step(&format!("own_costs {what}"));
        results.own = Some(weft_ops::measure(&effort, &step)?);
    }
    speed_parts(options, &effort, &mut results)?;
    if options.runs(Part::HitRatio) {
        results.hits = hit_ratios(options, traces)?;
    }
    results.setting.others_cpu_share = others.and_then(|others| others.share());
    results.targets = targets::check(&results);
    Ok(results)
}

fn setting(options: &Options, effort: &Effort) -> Setting {
    Setting {
        command: machine::command(),
        commit: machine::commit(),
        machine: machine::describe(),
        rounds: effort.rounds,
        slice_ms: u64::try_from(effort.slice.as_millis()).unwrap_or(u64::MAX),
        keys: options.keys(),
        key_bytes: types::TEXT_BYTES,
        value_bytes: types::BLOCK_BYTES,
        timer_ns: slice::timer_nanos(),
        others_cpu_share: None,
        contenders: contender::legend().into_iter().collect(),
    }
}

/// Runs the selected throughput scenarios. The step count is an upper bound, so the progress bar
/// may end early.
fn speed_parts(options: &Options, effort: &Effort, results: &mut Results) -> anyhow::Result<()> {
    let wanted = |parts: &[Part]| -> Vec<Part> {
        parts.iter().copied().filter(|&part| options.runs(part)).collect()
    };
    let (text, numbers) = (wanted(&WITH_TEXT), wanted(&WITH_NUMBERS));
    let contenders = contender::legend().len();
    let parts = text.len() + numbers.len();
    if parts == 0 {
        return Ok(());
    }
    let progress = RefCell::new(Progress::new(parts * contenders * (effort.rounds + 1)));
    let step = |what: &str| progress.borrow_mut().step(what);
    let values = workload::blocks(options.keys());
    let mut material = Material { keys: Vec::new(), values };
    if !text.is_empty() {
        material.keys = workload::text_keys(options.seed, options.keys());
    }
    for part in text {
        results.speed.push((part, speed::measure(part, &material, effort, &step)?));
    }
    let keys = workload::number_keys(options.seed, options.keys());
    let material = Material { keys, values: material.values };
    for part in numbers {
        results.speed.push((part, speed::measure(part, &material, effort, &step)?));
    }
    Ok(())
}

fn hit_ratios(
    options: &Options,
    traces: &[trace::Trace],
) -> anyhow::Result<Vec<hit_ratio::Replayed>> {
    let rows = contender::legend().len() - 1;
    let progress = Mutex::new(Progress::new(traces.len() * options.sizes.len() * rows));
    let step = |what: &str| {
        if let Ok(mut progress) = progress.lock() {
            progress.step(&format!("hit_ratio {what}"));
        }
    };
    hit_ratio::measure(traces, &options.sizes, &step)
}
