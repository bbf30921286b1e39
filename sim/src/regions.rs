//! `weft-sim regions`: simulates two to four regions whose gateways and links fail at random.

use std::process::ExitCode;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

use clap::Args;
use weft::sim::campaign::FailedSeed;
use weft::sim::regions::{PLANTS, Planted, Size, play, play_over_broker};

use crate::output::{self, EXIT_CHECK_FAILED};
use crate::{SeedArgs, print_failures};

#[derive(Debug, Args)]
pub(crate) struct RegionsArgs {
    #[command(flatten)]
    runs: SeedArgs,
    /// Use short runs of small regions without packet loss
    #[arg(long)]
    small: bool,
    /// Run the links over a broker that loses, repeats and reorders messages
    #[arg(long)]
    broker: bool,
    /// Inject the named bug into all gateways, and stop when it is detected
    #[arg(long, value_name = "MECHANISM", value_parser = plant)]
    plant: Option<(&'static str, Planted)>,
}

fn plant(text: &str) -> Result<(&'static str, Planted), String> {
    let found = PLANTS.into_iter().find(|(name, _)| *name == text);
    found.ok_or_else(|| {
        format!("unknown bug {text:?}; expected one of {}", PLANTS.map(|(name, _)| name).join(", "))
    })
}

pub(crate) fn run(args: &RegionsArgs) -> anyhow::Result<ExitCode> {
    let seeds = args.runs.seeds(args.plant.is_some())?;
    let (name, bug) = args.plant.unwrap_or_default();
    let (completed, failed) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    seeds.play(|seed| {
        let size = if args.small { Size::Small } else { Size::Whole };
        let findings = if args.broker {
            play_over_broker(seed, bug, None, size)
        } else {
            play(seed, bug, size)
        };
        completed.fetch_add(1, Relaxed);
        let passed = findings.is_empty();
        if !passed {
            let mut failed = failed.lock().unwrap_or_else(PoisonError::into_inner);
            failed.push(FailedSeed { seed, findings });
        }
        passed
    });
    let mut failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_by_key(|failed| failed.seed);
    let options = if name.is_empty() { String::new() } else { format!(" --plant {name}") };
    let small = if args.small { "--small " } else { "" };
    let broker = if args.broker { "--broker " } else { "" };
    print_failures(&failed, &format!("regions {small}{broker}"), &options);
    let completed = completed.into_inner();
    output::write(&format!("{completed} multi-region runs, {} failed\n", failed.len()))?;
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_CHECK_FAILED) })
}
