//! `weft-sim plants`: injects each bug in turn and verifies that the invariant checkers detect it.

use std::process::ExitCode;

use weft::sim::campaign;
use weft::sim::{Bug, Plant, causal, random_run, regions, strong};

use crate::SeedArgs;
use crate::output::{self, EXIT_CHECK_FAILED};
use crate::strong::bug_name;

/// Number of seeds within which each bug of meshes or causal namespaces must be detected.
const SEEDS: u64 = 32;
/// Number of seeds within which each gateway bug must be detected.
const REGION_SEEDS: u64 = 1_000;
/// Number of seeds within which each of [`STRONG_BUGS`] must be detected.
const STRONG_SEEDS: u64 = 200;
/// The bugs of strong mode that random runs expose. Scripted tests detect these and all others.
const STRONG_BUGS: [Bug; 6] = [
    Bug::UnconfirmedReads,
    Bug::EarlyAcknowledgement,
    Bug::NoDeduplication,
    Bug::UnconditionalExpiry,
    Bug::LateLockDeadline,
    Bug::SkipsInvalidationWait,
];

pub(crate) fn run() -> anyhow::Result<ExitCode> {
    let first_seeds =
        |seeds| SeedArgs { seeds, from: Some(0), minutes: None, threads: None }.seeds(true);
    let mut missed = 0;
    let mut report = |name: &str, count: u64, detected: bool| {
        missed += usize::from(!detected);
        let result = if detected { "found" } else { "NOT FOUND" };
        output::write(&format!("{name:<24} {result} within {count} seeds\n"))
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
    for &(name, bug) in causal::BUGS {
        let in_mesh = |seed| random_run::play_causal(seed, Some(bug));
        let in_regions = |seed| regions::play_causal(seed, Some(bug), regions::Size::Small);
        let detected = !first_seeds(SEEDS)?.play(|seed| in_mesh(seed).findings.is_empty())
            && !first_seeds(SEEDS)?.play(|seed| in_regions(seed).findings.is_empty());
        report(name, SEEDS, detected)?;
    }
    for bug in STRONG_BUGS {
        let detected = !first_seeds(STRONG_SEEDS)?
            .play(|seed| strong::play(seed, Some(bug)).findings.is_empty());
        report(&bug_name(bug), STRONG_SEEDS, detected)?;
    }
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::from(EXIT_CHECK_FAILED) })
}
