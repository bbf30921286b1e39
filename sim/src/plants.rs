//! `weft-sim plants`: injects each bug in turn and verifies that the invariant checkers detect it.

use std::process::ExitCode;

use weft::sim::campaign;
use weft::sim::{Bug, Plant, application, causal, random_run, regions, restarts, strong};

use crate::operations;
use crate::output::{self, EXIT_CHECK_FAILED};
use crate::strong::bug_name;

/// Number of seeds within which each bug of meshes or causal namespaces must be detected.
const SEEDS: u64 = 32;
/// Number of seeds within which each gateway bug must be detected.
const REGION_SEEDS: u64 = 1_000;
/// Number of seeds within which each of [`STRONG_BUGS`] must be detected.
const STRONG_SEEDS: u64 = 200;
/// Number of seeds for `replaces-lapsed`, which needs a snapshot, a partition and a fast clock, for
/// `adopted-confirmed`, which needs a peer that joins during a wait for acknowledgements, and for
/// `shares-after-repeat`, which needs a load between the repeats of two peers.
const RARE_SEEDS: u64 = 200;
/// The bugs of strong mode that random runs expose. Scripted tests detect these and all others.
const STRONG_BUGS: [Bug; 8] = [
    Bug::UnconfirmedReads,
    Bug::EarlyAcknowledgement,
    Bug::NoDeduplication,
    Bug::UnconditionalExpiry,
    Bug::LateLockDeadline,
    Bug::SkipsInvalidationWait,
    Bug::IgnoresRivals,
    Bug::IgnoresWitnesses,
];

/// Seeds that exposed a bug late in its search, and are therefore tried first. A change to the
/// simulator can outdate them, which only costs time.
const KNOWN_SEEDS: &[(&str, u64)] = &[
    ("horizon-optimistic", 5),
    ("addresses-kept", 5),
    ("marks-confirmed", 7),
    ("adopted-confirmed", 93),
    ("expiry-off", 8),
    ("saved-is-trusted", 7),
    ("seen-not-shown", 12),
    ("seen-united", 5),
    ("position-early", 12),
    ("missing-ignored", 11),
    ("hasty", 290),
    ("transit-refused", 85),
    ("ignores-receipts", 5),
    ("counts-overwrites", 10),
    ("counts-overwrites (regions)", 19),
    ("shares-deadline (regions)", 21),
    ("replaces-lapsed", 126),
    ("shares-after-repeat", 31),
    ("unconfirmed-reads", 7),
    ("early-acknowledgement", 14),
    ("no-deduplication", 17),
    ("late-lock-deadline", 84),
];

pub(crate) fn run() -> anyhow::Result<ExitCode> {
    let mut missed = 0;
    let mut search = |name: &str, count: u64, passes: &dyn Fn(u64) -> bool| {
        let known = KNOWN_SEEDS.iter().filter(|&&(bug, seed)| bug == name && seed < count);
        let found = known.map(|&(_, seed)| seed).chain(0..count).find(|&seed| !passes(seed));
        missed += usize::from(found.is_none());
        output::write(&match found {
            Some(seed) => format!("{name:<24} found within {count} seeds, by seed {seed}\n"),
            None => format!("{name:<24} NOT FOUND within {count} seeds\n"),
        })
    };
    for bug in Plant::ALL.into_iter().filter(|bug| !bug.is_scripted()) {
        let count = if bug == Plant::AdoptedConfirmed { RARE_SEEDS } else { SEEDS };
        search(bug.name(), count, &|seed| campaign::play(seed, Some(bug)).findings.is_empty())?;
    }
    // Random runs expose two bugs too rarely, so the tests in `src/sim/regions` script them.
    let is_scripted = |bug: &regions::Planted| bug.unasked || bug.fresh_early;
    for (name, bug) in regions::PLANTS.into_iter().filter(|(_, bug)| !is_scripted(bug)) {
        let passes = |seed| regions::play(seed, bug, regions::Size::Small).is_empty();
        search(name, REGION_SEEDS, &passes)?;
    }
    for &(name, bug) in causal::BUGS {
        search(name, SEEDS, &|seed| random_run::play_causal(seed, Some(bug)).findings.is_empty())?;
        search(&format!("{name} (regions)"), SEEDS, &|seed| {
            regions::play_causal(seed, Some(bug), regions::Size::Small).findings.is_empty()
        })?;
    }
    for &(name, bug) in restarts::BUGS {
        let count = if bug == restarts::RestartBug::ReplacesLapsed { RARE_SEEDS } else { SEEDS };
        search(name, count, &|seed| restarts::play(seed, Some(bug)).is_empty())?;
    }
    for &(name, bug) in application::BUGS {
        let is_rare = bug == application::StalenessBug::SharesAfterRepeat;
        let count = if is_rare { RARE_SEEDS } else { SEEDS };
        search(name, count, &|seed| application::play(seed, Some(bug)).is_empty())?;
    }
    for &(name, bug) in operations::BUGS {
        search(name, SEEDS, &|seed| operations::passes(seed, bug))?;
    }
    for bug in STRONG_BUGS {
        let passes = |seed| strong::play(seed, Some(bug)).findings.is_empty();
        search(&bug_name(bug), STRONG_SEEDS, &passes)?;
    }
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::from(EXIT_CHECK_FAILED) })
}
