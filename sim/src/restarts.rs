//! `weft-sim restarts`: checks that one troubled replica harms no other.

use std::process::ExitCode;

use clap::Args;
use weft::sim::restarts::{self, BUGS, RestartBug};

use crate::{SeedArgs, named_bug, play_seeds};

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
    let options = name.map_or_else(String::new, |name| format!(" --plant {name}"));
    let seeds = args.runs.seeds(bug.is_some())?;
    play_seeds(&seeds, ("restarts ", &options), |seed| restarts::play(seed, bug))
}
