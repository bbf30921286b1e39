//! `weft-sim causal`: checks a causal namespace against true causality, in a mesh or in regions.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use clap::Args;
use weft::sim::campaign::FailedSeed;
use weft::sim::causal::{BUGS, CausalBug, Outcome};
use weft::sim::random_run;
use weft::sim::regions::{self, Size};

use crate::output::{self, EXIT_CHECK_FAILED};
use crate::{SeedArgs, named_bug, print_failures};

#[derive(Debug, Args)]
pub(crate) struct CausalArgs {
    #[command(flatten)]
    runs: SeedArgs,
    /// Simulate regions joined by gateways instead of one mesh
    #[arg(long)]
    regions: bool,
    /// Use short runs of small regions without packet loss
    #[arg(long, requires = "regions")]
    small: bool,
    /// Inject the named bug into all replicas, and stop when it is detected
    #[arg(long, value_name = "NAME", value_parser = |text: &str| named_bug(BUGS, text))]
    plant: Option<(&'static str, CausalBug)>,
}

pub(crate) fn run(args: &CausalArgs) -> anyhow::Result<ExitCode> {
    let (name, bug) = args.plant.unzip();
    let (command, size) = match (args.regions, args.small) {
        (false, _) => ("causal ", None),
        (true, false) => ("causal --regions ", Some(Size::Whole)),
        (true, true) => ("causal --regions --small ", Some(Size::Small)),
    };
    let results = Mutex::new((0, Outcome::default(), Vec::new()));
    args.runs.seeds(bug.is_some())?.play(|seed| {
        let outcome = match size {
            Some(size) => regions::play_causal(seed, bug, size),
            None => random_run::play_causal(seed, bug),
        };
        let (runs, total, failed) = &mut *results.lock().unwrap_or_else(PoisonError::into_inner);
        *runs += 1;
        total.add(&outcome);
        let passed = outcome.findings.is_empty();
        failed.extend((!passed).then_some(FailedSeed { seed, findings: outcome.findings }));
        passed
    });
    let (runs, total, mut failed) = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_by_key(|failed| failed.seed);
    let options = name.map_or_else(String::new, |name| format!(" --plant {name}"));
    print_failures(&failed, command, &options);
    let mut text = String::new();
    for (name, value) in [
        ("runs", runs),
        ("completed calls", total.completed),
        ("reads", total.reads),
        ("reads with siblings", total.reads_with_siblings),
        ("full clocks", total.full_clocks),
        ("restored replicas", total.restores),
        ("failed seeds", failed.len() as u64),
    ] {
        writeln!(text, "{name:<20} {value:>16}").ok();
    }
    output::write(&text)?;
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_CHECK_FAILED) })
}
