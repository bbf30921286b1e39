//! `weft-sim plants`: injects each bug in turn and verifies that the invariant checkers detect it.

use std::process::ExitCode;

use weft::sim::campaign;
use weft::sim::{Plant, regions};

use crate::SeedArgs;
use crate::output::{self, BROKEN};

/// Number of seeds within which each mesh bug must be detected.
const SEEDS: u64 = 32;
/// Number of seeds within which each gateway bug must be detected.
const REGION_SEEDS: u64 = 1_000;

pub(crate) fn run() -> anyhow::Result<ExitCode> {
    let first = |seeds| SeedArgs { seeds, from: Some(0), minutes: None, threads: None }.seeds(true);
    let mut missed = 0;
    let mut report = |name: &str, count: u64, is_found: bool| {
        missed += usize::from(!is_found);
        let result = if is_found { "found" } else { "NOT FOUND" };
        output::write(&format!("{name:<20} {result} within {count} seeds\n"))
    };
    for plant in Plant::ALL.into_iter().filter(|plant| !plant.is_scripted()) {
        let results = campaign::run(&first(SEEDS)?, Some(plant), |_| {});
        report(plant.name(), SEEDS, !results.failed.is_empty())?;
    }
    for (name, planted) in regions::PLANTS {
        let is_found = !first(REGION_SEEDS)?
            .play(|seed| regions::play(seed, planted, regions::Size::Small).is_empty());
        report(name, REGION_SEEDS, is_found)?;
    }
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::from(BROKEN) })
}
