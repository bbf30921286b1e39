//! `weft-sim strong`: simulates strong mode under faults, and checks its histories and locks.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use clap::Args;
use weft::sim::Bug;
use weft::sim::campaign::FailedSeed;
use weft::sim::strong::{Outcome, Plan, play};

use crate::output::{self, EXIT_CHECK_FAILED};
use crate::{SeedArgs, print_failures};

#[derive(Debug, Args)]
pub(crate) struct StrongArgs {
    #[command(flatten)]
    runs: SeedArgs,
    /// Inject the named bug into all peers, and stop when it is detected
    #[arg(long, visible_alias = "plant", value_name = "NAME", value_parser = bug)]
    bug: Option<Bug>,
}

/// Returns the name of a bug on the command line, such as `no-pre-vote`.
pub(crate) fn bug_name(bug: Bug) -> String {
    let mut name = String::new();
    for letter in format!("{bug:?}").chars() {
        name.extend((letter.is_ascii_uppercase() && !name.is_empty()).then_some('-'));
        name.push(letter.to_ascii_lowercase());
    }
    name
}

fn bug(text: &str) -> Result<Bug, String> {
    Bug::ALL.iter().copied().find(|&bug| bug_name(bug) == text).ok_or_else(|| {
        let names: Vec<_> = Bug::ALL.iter().copied().map(bug_name).collect();
        format!("unknown bug {text:?}; expected one of {}", names.join(", "))
    })
}

pub(crate) fn run(args: &StrongArgs) -> anyhow::Result<ExitCode> {
    let seeds = args.runs.seeds(args.bug.is_some())?;
    if seeds.count == 1 {
        // A failed write to stderr cannot be reported.
        drop(write!(std::io::stderr(), "{}", Plan::new(seeds.from)));
    }
    let results = Mutex::new((0, Outcome::default(), Vec::new()));
    seeds.play(|seed| {
        let outcome = play(seed, args.bug);
        let (runs, total, failed) = &mut *results.lock().unwrap_or_else(PoisonError::into_inner);
        *runs += 1;
        total.add(&outcome);
        let passed = outcome.findings.is_empty();
        failed.extend((!passed).then_some(FailedSeed { seed, findings: outcome.findings }));
        passed
    });
    let (runs, total, mut failed) = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_by_key(|failed| failed.seed);
    let options = args.bug.map_or_else(String::new, |bug| format!(" --bug {}", bug_name(bug)));
    print_failures(&failed, "strong ", &options);
    output::write(&table(runs, &total, failed.len()))?;
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_CHECK_FAILED) })
}

fn table(runs: u64, total: &Outcome, failed: usize) -> String {
    let rows = [
        ("runs", runs.to_string()),
        ("steps", total.steps.to_string()),
        ("completed calls", total.completed.to_string()),
        ("unavailable calls", total.unavailable.to_string()),
        ("indeterminate calls", total.indeterminate.to_string()),
        ("locks granted", total.grants.to_string()),
        ("locks lost", total.locks_lost.to_string()),
        ("voter changes", total.voter_changes.to_string()),
        ("snapshots installed", total.snapshots.to_string()),
        ("trace", format!("{:016x}", total.trace)),
        ("failed seeds", failed.to_string()),
    ];
    let mut text = String::new();
    for (name, value) in rows {
        writeln!(text, "{name:<20} {value:>16}").ok();
    }
    text
}
