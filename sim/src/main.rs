//! `weft-sim`: the command-line driver of the deterministic simulator.
//!
//! Results go to stdout; progress and diagnostics go to stderr.

mod application;
mod causal;
mod chart;
mod operations;
mod output;
mod plants;
mod regions;
mod restarts;
mod scale;
mod strong;

use std::fmt::Write as _;
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::builder::RangedU64ValueParser;
use clap::{Parser, Subcommand};
use serde::Serialize;
use weft::sim::campaign::{self, CampaignResults, FailedSeed, Seeds};
use weft::sim::random_run::Plan;
use weft::sim::{Pair, Plant};

use crate::output::{EXIT_CHECK_FAILED, EXIT_ERROR, Format};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulate Weft meshes under random faults and check their invariants.
///
/// Each run is derived from one seed and uses virtual time, so it can be replayed exactly.
#[derive(Debug, Parser)]
#[command(
    name = "weft-sim",
    version,
    max_term_width = 100,
    after_long_help = "\
Examples:
  weft-sim                                   Run 100 random seeds
  weft-sim --seeds 100000 --output json      Run 100,000 seeds and print JSON
  weft-sim --seeds 1 --from 4711             Replay seed 4711
  weft-sim --plant fence-off --seeds 32      Inject a bug; exit 1 if it is detected
  weft-sim plants                            Inject each bug in turn; exit 1 if one is missed
  weft-sim regions --seeds 1000              Simulate regions joined by gateways
  weft-sim causal --seeds 1000               Check vector clocks against true causality
  weft-sim application --seeds 1000          Compare the caches of services with their database
  weft-sim restarts --seeds 1000             Restart replicas empty, stale or misconfigured
  weft-sim operations --seeds 100            Deploy, restart and stop real meshes and gateways
  weft-sim churn --small --lifetimes 500     Check that a fleet does not age
  weft-sim strong --seeds 1000               Simulate strong mode
  weft-sim scale --peers 5,50,500            Measure cost by mesh size

Exit codes:
  0    All checks passed
  1    A check failed
  2    Invalid command line
  4    The simulation could not start, or its output could not be written",
    args_conflicts_with_subcommands = true
)]
struct Args {
    #[command(subcommand)]
    other: Option<Command>,
    #[command(flatten)]
    runs: SeedArgs,
    /// Inject the named bug into all peers, and stop when it is detected
    #[arg(long, value_name = "MECHANISM", value_parser = plant)]
    plant: Option<Plant>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

/// Selection of the seeds to run.
#[derive(Debug, clap::Args)]
struct SeedArgs {
    /// Number of consecutive seeds to run
    #[arg(long, default_value_t = 100, value_name = "N",
          value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// First seed (random by default)
    #[arg(long, value_name = "SEED")]
    from: Option<u64>,
    /// Time limit, after which no new run starts
    #[arg(long, value_name = "MINUTES", value_parser = clap::value_parser!(u64).range(1..))]
    minutes: Option<u64>,
    /// Number of parallel runs (one per core by default)
    #[arg(long, value_name = "N",
          value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_024))]
    threads: Option<usize>,
}

impl SeedArgs {
    fn seeds(&self, until_failure: bool) -> anyhow::Result<Seeds> {
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Seeds {
            from: self.from.map_or_else(random_seed, Ok)?,
            count: self.seeds,
            most: self.minutes.map(|minutes| Duration::from_secs(60 * minutes)),
            threads: self.threads.unwrap_or_else(cores),
            until_failure,
        })
    }
}

/// Alternatives to the default random runs.
#[derive(Debug, Subcommand)]
enum Command {
    /// Measure the cost of meshes of several sizes, idle and under load
    Scale(scale::ScaleArgs),
    /// Simulate two to four regions joined by gateways; exit 1 if an invariant is violated
    Regions(regions::RegionsArgs),
    /// Simulate a causal namespace; exit 1 if a clock is wrong or a write is lost
    Causal(causal::CausalArgs),
    /// Simulate services that cache a database; exit 1 if a value is stale for too long
    Application(application::ApplicationArgs),
    /// Restart one replica at a time under other faults; exit 1 if another loses a value
    Restarts(restarts::RestartsArgs),
    /// Join, restart and stop peers with gateways and a sink; exit 1 if anything is lost
    Operations(operations::OperationsArgs),
    /// Replace the processes of a fleet many times; exit 1 if its costs grow or anything is lost
    Churn(operations::churn::ChurnArgs),
    /// Simulate strong mode; exit 1 if a history is not linearizable or another check fails
    Strong(strong::StrongArgs),
    /// Inject each bug in turn, in meshes, regions and strong mode; exit 1 if one goes undetected
    Plants,
    /// Deliver single records to one peer for profiling (see scripts/receiver-cost.sh)
    Receive {
        /// Number of records to deliver
        #[arg(long, default_value_t = 10_000, value_name = "N")]
        records: u32,
    },
    /// Load new keys into a full cache for profiling, like the program of scripts/miss-cost.sh
    #[command(hide = true)]
    Miss {
        /// Number of keys to load
        #[arg(long, default_value_t = 10_000, value_name = "N")]
        misses: u32,
    },
}

fn plant(text: &str) -> Result<Plant, String> {
    Plant::ALL.into_iter().find(|plant| plant.name() == text).ok_or_else(|| {
        let names: Vec<&str> = Plant::ALL.iter().map(|plant| plant.name()).collect();
        format!("unknown bug {text:?}; expected one of {}", names.join(", "))
    })
}

/// Looks up the argument of `--plant` among `bugs`.
fn named_bug<T: Copy>(bugs: &[(&'static str, T)], text: &str) -> Result<(&'static str, T), String> {
    bugs.iter().copied().find(|(name, _)| *name == text).ok_or_else(|| {
        let names: Vec<_> = bugs.iter().map(|(name, _)| *name).collect();
        format!("unknown bug {text:?}; expected one of {}", names.join(", "))
    })
}

/// The output of `--output json`.
#[derive(Debug, Serialize)]
struct Document {
    runs: u64,
    virtual_hours: f64,
    steps: u64,
    published: u64,
    restored: u64,
    lost: u64,
    flushes: u64,
    flushes_of_joiners: u64,
    bound_violations: u64,
    tokens_broken: u64,
    stale_fills: u64,
    horizon_lag_p99_ms: u128,
    failed_seeds: Vec<u64>,
}

impl Document {
    fn new(results: &CampaignResults) -> Self {
        Self {
            runs: results.runs,
            virtual_hours: hours(results.virtual_time),
            steps: results.steps,
            published: results.published,
            restored: results.restored,
            lost: results.lost,
            flushes: results.flushes[1],
            flushes_of_joiners: results.flushes[0],
            bound_violations: results.bound_violations,
            tokens_broken: results.tokens_broken,
            stale_fills: results.stale_fills,
            horizon_lag_p99_ms: results.horizon_lag_p99().as_millis(),
            failed_seeds: results.failed.iter().map(|failed| failed.seed).collect(),
        }
    }
}

/// Converts to hours, rounded to three decimal places.
fn hours(time: Duration) -> f64 {
    (time.as_secs_f64() / 3.6).round() / 1_000.0
}

fn main() -> ExitCode {
    let args = weft::text::list::normalize_flags(std::env::args_os(), &["--peers"]);
    run(&Args::parse_from(args)).unwrap_or_else(|error| {
        // A failed write to stderr cannot be reported.
        drop(writeln!(std::io::stderr(), "weft-sim: {error:#}"));
        ExitCode::from(EXIT_ERROR)
    })
}

fn run(args: &Args) -> anyhow::Result<ExitCode> {
    match &args.other {
        Some(Command::Scale(args)) => return scale::run(args),
        Some(Command::Regions(args)) => return regions::run(args),
        Some(Command::Causal(args)) => return causal::run(args),
        Some(Command::Application(args)) => return application::run(args),
        Some(Command::Restarts(args)) => return restarts::run(args),
        Some(Command::Operations(args)) => return operations::run(args),
        Some(Command::Churn(args)) => return operations::churn::run(args),
        Some(Command::Strong(args)) => return strong::run(args),
        Some(Command::Plants) => return plants::run(),
        Some(Command::Receive { records }) => {
            let mut pair = Pair::new();
            for _ in 0..*records {
                pair.publish();
                pair.receive();
            }
            return Ok(ExitCode::SUCCESS);
        }
        Some(Command::Miss { misses }) => {
            return weft_bench_miss::run(*misses).map(|()| ExitCode::SUCCESS);
        }
        None => {}
    }
    let seeds = args.runs.seeds(args.plant.is_some())?;
    let last_progress = Mutex::new(Instant::now());
    let is_terminal = std::io::stderr().is_terminal();
    let results = campaign::run(&seeds, args.plant, |results| {
        let Ok(mut last) = last_progress.try_lock() else { return };
        if is_terminal && last.elapsed() > Duration::from_millis(200) {
            *last = Instant::now();
            let (runs, failed) = (results.runs, results.failed.len());
            // Progress is best-effort, and a failed write to stderr cannot be reported.
            drop(write!(std::io::stderr(), "\r{runs} of {} runs, {failed} failed", seeds.count));
        }
    });
    if is_terminal {
        drop(writeln!(std::io::stderr(), "\r{} of {} runs{:20}", results.runs, seeds.count, ""));
    }
    if seeds.count == 1 {
        print_plan(seeds.from);
    }
    let plant_flag =
        args.plant.map_or_else(String::new, |plant| format!(" --plant {}", plant.name()));
    print_failures(&results.failed, "", &plant_flag);
    let text = match args.output {
        Format::Table => table(&results),
        Format::Json => serde_json::to_string(&Document::new(&results))? + "\n",
    };
    output::write(&text)?;
    Ok(if results.failed.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(EXIT_CHECK_FAILED)
    })
}

/// Runs `play` for each seed, and prints the findings with the command that replays them.
fn play_seeds(
    seeds: &Seeds,
    (command, options): (&str, &str),
    play: impl Fn(u64) -> Vec<String> + Sync,
) -> anyhow::Result<ExitCode> {
    let results = Mutex::new((0, Vec::new()));
    seeds.play(|seed| {
        let findings = play(seed);
        let (runs, failed) = &mut *results.lock().unwrap_or_else(PoisonError::into_inner);
        let passed = findings.is_empty();
        *runs += 1;
        failed.extend((!passed).then_some(FailedSeed { seed, findings }));
        passed
    });
    let (runs, mut failed) = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_by_key(|failed| failed.seed);
    print_failures(&failed, command, options);
    output::write(&format!("{runs} runs, {} failed\n", failed.len()))?;
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_CHECK_FAILED) })
}

/// Returns a random seed below 2^32, which is short enough to read out or retype.
fn random_seed() -> anyhow::Result<u64> {
    let mut bytes = [0; 4];
    getrandom::fill(&mut bytes).map_err(|error| {
        anyhow::anyhow!("cannot generate a random seed: {error}; pass one with --from")
    })?;
    Ok(u32::from_le_bytes(bytes).into())
}

/// Prints the mesh size and fault schedule of a seed to stderr.
fn print_plan(seed: u64) {
    let plan = Plan::new(seed);
    let mut text = String::new();
    let multicast = if plan.multicast { "multicast" } else { "no multicast" };
    writeln!(text, "{} peers, {} keys, {multicast}", plan.peers, plan.keys).ok();
    for fault in &plan.faults {
        let (from, to) = (fault.from.as_secs_f64(), fault.to.as_secs_f64());
        writeln!(text, "{from:9.4} s to {to:9.4} s into the workload: {:?}", fault.kind).ok();
    }
    // A failed write to stderr cannot be reported.
    drop(std::io::stderr().write_all(text.as_bytes()));
}

/// Prints each failed seed's findings and the command that replays it. `command` is a subcommand
/// followed by a space, or empty.
fn print_failures(failed: &[FailedSeed], command: &str, options: &str) {
    let mut text = String::new();
    for FailedSeed { seed, findings } in failed {
        for finding in findings {
            writeln!(text, "seed {seed}: {finding}").ok();
        }
        writeln!(text, "replay: weft-sim {command}--seeds 1 --from {seed}{options}").ok();
    }
    // A failed write to stderr cannot be reported.
    drop(std::io::stderr().write_all(text.as_bytes()));
}

fn table(results: &CampaignResults) -> String {
    let rows = [
        ("runs", results.runs.to_string()),
        ("virtual hours", format!("{:.3}", hours(results.virtual_time))),
        ("steps", results.steps.to_string()),
        ("published", results.published.to_string()),
        ("restored", results.restored.to_string()),
        ("lost", results.lost.to_string()),
        ("flushes", results.flushes[1].to_string()),
        ("flushes on joining", results.flushes[0].to_string()),
        ("bound violations", results.bound_violations.to_string()),
        ("tokens broken", results.tokens_broken.to_string()),
        ("stale fills", results.stale_fills.to_string()),
        ("horizon lag, p99", format!("{} ms", results.horizon_lag_p99().as_millis())),
        ("longest healing", format!("{:.2} s", results.healed_after_most.as_secs_f64())),
        ("failed seeds", results.failed.len().to_string()),
    ];
    let mut text = String::new();
    for (name, value) in rows {
        writeln!(text, "{name:<20} {value:>16}").ok();
    }
    text
}
