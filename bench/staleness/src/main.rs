//! Counts the values that faults leave stale. Run it with `scripts/bench-local.sh staleness`.
//!
//! A [`trial`] subjects one [`system`] to one of the [`faults`]. Readers in Rust run in this
//! process. The others and the [`writer`] are each a [`process`] behind a [`channel`]. [`source`] is
//! a second benchmark with the same dependencies.

mod channel;
mod database;
mod faults;
mod follower;
mod marker;
mod network;
mod process;
mod report;
mod source;
mod system;
mod trial;
mod wait;
mod writer;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Parser, ValueEnum};
use futures_util::stream::{FuturesUnordered, TryStreamExt as _};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Barrier, Mutex};

use crate::faults::{FAULTS, Fault, SOLE_ACKNOWLEDGER};
use crate::report::Outcome;
use crate::system::System;
use crate::trial::{Scale, Setting, Trial};

/// How long readers keep reading after a fault. Weft invalidates a cancelled write for 36 s, and
/// its repeats add up to 6.5 s, so this includes every query that they cause.
const OBSERVATION: Duration = Duration::from_secs(45);
/// Outlasts the repeats of a trial's start, which could otherwise remove a stale value.
const SETTLING: Duration = Duration::from_secs(7);
const FULL: Scale = Scale { changed_rows: 20, fault_duration: Duration::from_secs(30) };
const QUICK: Scale = Scale { changed_rows: 3, fault_duration: Duration::from_secs(3) };

const EXIT_FAILED: u8 = 4;
const EXIT_INTERRUPTED: u8 = 130;

/// Count the values that faults leave stale in Weft, in moka with Redis Pub/Sub, and in Redis.
///
/// Starts a PostgreSQL primary, a delayed standby and Redis on loopback, and removes them at the
/// end. Exits 1 if Weft leaves a value stale after a fault that it covers. Exits 4 if the
/// benchmark cannot run.
#[derive(Parser)]
#[command(bin_name = "scripts/bench-local.sh staleness")]
struct Args {
    /// Use fewer rows and shorter faults, and stop early, which omits the later queries
    #[arg(long)]
    quick: bool,
    /// Measure only these systems, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    systems: Vec<System>,
    /// Only kill a Rust writer whose intents reach no peer except an agent run from this binary
    #[arg(long, value_name = "WEFT", conflicts_with = "systems")]
    acknowledger: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    output: Format,
    /// Run the benchmark of scripts/bench-source.sh instead, with this agent
    #[arg(long, hide = true)]
    source: Option<PathBuf>,
    /// Run a trial's writer, with this configuration
    #[arg(long, hide = true)]
    writer: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    Table,
    Json,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let run =
        || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run(&args));
    // The servers report a failure to start by panicking.
    let Ok(result) = std::panic::catch_unwind(run) else { return EXIT_FAILED.into() };
    result.unwrap_or_else(|error| {
        eprintln!("staleness: {error:#}");
        EXIT_FAILED.into()
    })
}

async fn run(args: &Args) -> Result<ExitCode> {
    if let Some(config) = &args.writer {
        return writer::serve(config).await.map(|()| ExitCode::SUCCESS);
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let benchmark = async {
        match &args.source {
            Some(agent) => source::run(agent, args.quick).await.map(|()| ExitCode::SUCCESS),
            None => compare(args).await,
        }
    };
    // Dropping the benchmark stops its processes and removes their files.
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
        result = benchmark => return result,
    }
    Ok(EXIT_INTERRUPTED.into())
}

async fn compare(args: &Args) -> Result<ExitCode> {
    let agent = args.acknowledger.as_ref().map(std::path::absolute).transpose()?;
    let (faults, systems): (&[Fault], &[System]) = match &agent {
        Some(path) => {
            ensure!(
                path.is_file(),
                "{} is not a file; run scripts/compat.sh build",
                path.display()
            );
            (&[SOLE_ACKNOWLEDGER], &[System::Rust])
        }
        None if args.systems.is_empty() => (FAULTS, System::value_variants()),
        None => (FAULTS, &args.systems),
    };
    eprintln!("staleness: starting PostgreSQL and Redis");
    let setting = Setting::start(if args.quick { QUICK } else { FULL }, agent)?;

    // Trials wait concurrently, but those that share a database inject their faults in turn.
    let turn = Mutex::new(());
    let measure = async |number, fault: &Fault, system: System, started: &Barrier| {
        let mut trial = Trial::start(&setting, number, system, fault.is_lasting).await?;
        // A follower cannot create its slot while another trial's fault keeps a transaction open.
        started.wait().await;
        tokio::time::sleep(SETTLING).await;
        {
            let _turn = if fault.is_lasting { None } else { Some(turn.lock().await) };
            eprintln!("staleness: {}: {}", fault.name, system.name());
            (fault.inject)(&mut trial).await?;
        }
        let must_be_fresh = fault.covered_by.contains(&system);
        let at_least = if args.quick { Duration::ZERO } else { OBSERVATION };
        let at_most = if must_be_fresh { OBSERVATION } else { at_least };
        let counts = trial.observe(at_least, at_most).await?;
        anyhow::Ok(Outcome { fault: fault.name, system: system.name(), must_be_fresh, counts })
    };
    // One thread relays the packets of all trials, so the lasting faults run after the others.
    // Python and Node.js also run apart, because each of their trials has four or eight processes.
    let (in_rust, others): (Vec<System>, _) = systems.iter().partition(|it| it.is_in_rust());
    let groups = others.chunks(1).chain([&in_rust[..]]);
    let mut outcomes = Vec::new();
    for group in groups.filter(|group| !group.is_empty()) {
        for batch in faults.chunk_by(|a, b| a.is_lasting == b.is_lasting) {
            let pairs =
                batch.iter().flat_map(|fault| group.iter().map(move |system| (fault, *system)));
            let started = Barrier::new(batch.len() * group.len());
            let trials = (outcomes.len()..).zip(pairs).map(async |(number, (fault, system))| {
                let outcome = measure(number, fault, system, &started).await;
                outcome.with_context(|| format!("{}: {}", fault.name, system.name()))
            });
            // Unordered, because after a failed start the earlier trials wait for ever.
            outcomes.extend(FuturesUnordered::from_iter(trials).try_collect::<Vec<_>>().await?);
        }
    }
    outcomes.sort_by_key(|outcome| {
        let fault = faults.iter().position(|fault| fault.name == outcome.fault);
        (fault, systems.iter().position(|system| system.name() == outcome.system))
    });
    match args.output {
        Format::Table => report::print_table(&outcomes)?,
        Format::Json => report::print_json(&outcomes)?,
    }
    Ok(if outcomes.iter().any(Outcome::has_failed) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
