//! `weft-sim restarts`: checks that one troubled replica harms no other.

use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use clap::Args;
use weft::sim::campaign::FailedSeed;
use weft::sim::restarts::{self, BUGS, RestartBug};

use crate::output::{self, EXIT_CHECK_FAILED};
use crate::{SeedArgs, named_bug, print_failures};

#[derive(Debug, Args)]
pub(crate) struct RestartsArgs {
    #[command(flatten)]
    runs: SeedArgs,
    /// Inject the named bug into all replicas, and stop when it is detected
    #[arg(long, value_name = "NAME", value_parser = |text: &str| named_bug(BUGS, text))]
    plant: Option<(&'static str, RestartBug)>,
}

pub(crate) fn run(args: &RestartsArgs) -> anyhow::Result<ExitCode> {
    let (name, bug) = args.plant.unzip();
    let results = Mutex::new((0, Vec::new()));
    args.runs.seeds(bug.is_some())?.play(|seed| {
        let findings = restarts::play(seed, bug);
        let (runs, failed) = &mut *results.lock().unwrap_or_else(PoisonError::into_inner);
        let passed = findings.is_empty();
        *runs += 1;
        failed.extend((!passed).then_some(FailedSeed { seed, findings }));
        passed
    });
    let (runs, mut failed) = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_by_key(|failed| failed.seed);
    let options = name.map_or_else(String::new, |name| format!(" --plant {name}"));
    print_failures(&failed, "restarts ", &options);
    output::write(&format!("{runs} runs, {} failed\n", failed.len()))?;
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_CHECK_FAILED) })
}
