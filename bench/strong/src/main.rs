//! Compares strong mode with etcd. Run it through `scripts/bench-strong.sh`.
//!
//! Three voters and three etcd members share this machine's cores and one disk, and both sync every
//! write. One thread generates the load, which goes to the leader. Agents encrypt the traffic
//! between them and check a bearer token; etcd does neither.

mod agent;
mod etcd;
mod group;
mod hits;
mod protobuf;
mod report;
mod system;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use clap::{Parser, ValueEnum};
use tokio::signal::unix::{SignalKind, signal};

use crate::agent::Weft;
use crate::etcd::Etcd;
use crate::group::Group;
use crate::report::Row;
use crate::workload::{MissingData, Sizes, run_round};

/// Compare three Weft voters with three etcd members
#[derive(Parser)]
#[command(name = "scripts/bench-strong.sh", bin_name = "scripts/bench-strong.sh")]
struct Options {
    /// Run one round with fewer requests
    #[arg(long)]
    quick: bool,
    /// Number of rounds [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    output: Output,
    /// Directory for the servers' temporary data, on the disk to measure
    #[arg(long, env = "WEFT_BENCH_DIR")]
    dir: PathBuf,
    /// The `weft` binary
    #[arg(long, env = "WEFT_BINARY")]
    binary: PathBuf,
}

#[derive(Clone, Copy, ValueEnum)]
enum Output {
    Table,
    Json,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let options = Options::parse();
    match run(&options).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench-strong: {error:#}");
            ExitCode::from(if error.is::<MissingData>() { 1 } else { 4 })
        }
    }
}

async fn run(options: &Options) -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Dropping the measurement stops the servers.
    let rows = tokio::select! {
        rows = measure(options) => rows?,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    };
    match options.output {
        Output::Table => report::print_table(&rows),
        Output::Json => {
            let report = serde_json::json!({ "version": 1, "quick": options.quick, "rows": rows });
            println!("{report:#}");
        }
    }
    Ok(())
}

async fn measure(options: &Options) -> Result<Vec<Row>> {
    let (sizes, rounds) = if options.quick { (Sizes::QUICK, 1) } else { (Sizes::FULL, 3) };
    let rounds = options.rounds.unwrap_or(rounds);
    if options.quick {
        eprintln!("bench-strong: --quick is a smoke test: its runs are too short to judge targets");
    }
    // Each group binds its ports before the next one looks for free ones.
    let mut weft = Group::start(Weft::new(options.binary.clone())?, &options.dir)?;
    weft.leader().await.context("Weft")?;
    let mut etcd = Group::start(Etcd, &options.dir)?;
    etcd.leader().await.context("etcd")?;

    let (mut weft_rounds, mut etcd_rounds) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        eprintln!("bench-strong: round {} of {rounds}", round + 1);
        // The systems take turns to go first, so that drift favours neither.
        for is_weft in [round % 2 == 0, round % 2 == 1] {
            if is_weft {
                weft_rounds.push(run_round(&mut weft, round, &sizes).await.context("Weft")?);
            } else {
                etcd_rounds.push(run_round(&mut etcd, round, &sizes).await.context("etcd")?);
            }
        }
    }
    drop(etcd);
    let mut rows = report::rows(&weft_rounds, &etcd_rounds);
    // A lease affects writes and elections, so it is taken last.
    rows.push(hits::measure(&weft, rounds, options.quick).await.context("leased reads")?);
    Ok(rows)
}
