//! `weft-sim plants`: injects each bug in turn and verifies that the invariant checkers detect it.

use std::process::ExitCode;

use weft::sim::campaign;
use weft::sim::{Plant, regions};

use crate::SeedArgs;
use crate::output::{self, EXIT_CHECK_FAILED};

/// Number of seeds within which each mesh bug must be detected.
const SEEDS: u64 = 32;
/// Number of seeds within which each gateway bug must be detected.
const REGION_SEEDS: u64 = 1_000;

pub(crate) fn run() -> anyhow::Result<ExitCode> {
    let first_seeds =
        |seeds| SeedArgs { seeds, from: Some(0), minutes: None, threads: None }.seeds(true);
    let mut missed = 0;
    let mut report = |name: &str, count: u64, detected: bool| {
        missed += usize::from(!detected);
        let result = if detected { "found" } else { "NOT FOUND" };
        output::write(&format!("{name:<20} {result} within {count} seeds\n"))
    };
    for bug in Plant::ALL.into_iter().filter(|bug| !bug.is_scripted()) {
        let results = campaign::run(&first_seeds(SEEDS)?, Some(bug), |_| {});
        report(bug.name(), SEEDS, !results.failed.is_empty())?;
    }
    for (name, bug) in regions::PLANTS {
        let detected = !first_seeds(REGION_SEEDS)?
            .play(|seed| regions::play(seed, bug, regions::Size::Small).is_empty());
        report(name, REGION_SEEDS, detected)?;
    }
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::from(EXIT_CHECK_FAILED) })
}
