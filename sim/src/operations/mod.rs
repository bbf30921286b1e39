//! `weft-sim operations`: runs real meshes, gateways and a sink through an operator's day.
//!
//! Two regions serve reads and writes while peers join, leave, crash and restart. After each event,
//! the fleet must converge with nothing lost, and with one importer per region and one sink runner.

mod checker;
pub(crate) mod churn;
mod fleet;
mod process;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use clap::{Args, ValueEnum};
use weft::sim::Sim;
use weft::sim::regions::ElectionBug;

use self::fleet::Fleet;
use crate::{SeedArgs, named_bug, play_seeds};

/// The number of events in one run.
const EVENTS: usize = 4;

/// The bugs that can be injected, by their `--plant` names.
pub(crate) const BUGS: &[(&str, ElectionBug)] =
    &[("elects-all", ElectionBug::ElectsAll), ("waits-for-down", ElectionBug::WaitsForDown)];

/// Something that an operator does, or that happens to one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Event {
    /// A peer with a new name joins, writes and leaves
    Visit,
    /// Each peer of a region leaves and starts again
    RollingRestart,
    /// A peer restarts without its snapshot
    WipedRestart,
    /// A peer restarts from a snapshot that was taken at the start
    OldRestart,
    /// A region's importer crashes, and returns after the failover
    ImporterCrash,
    /// The sink's runner leaves while its target is down
    BacklogExit,
    /// A peer starts, invalidates and leaves without waiting until it is ready
    HastyVisit,
    /// The whole region of the sink stops while its target is down
    BacklogShutdown,
}

#[derive(Debug, Args)]
pub(crate) struct OperationsArgs {
    #[command(flatten)]
    runs: SeedArgs,
    /// Inject the named bug into all gateways, and stop when it is detected
    #[arg(long, value_name = "NAME", value_parser = |text: &str| named_bug(BUGS, text))]
    plant: Option<(&'static str, ElectionBug)>,
    /// Run only this event
    #[arg(long, value_enum)]
    event: Option<Event>,
}

pub(crate) fn run(args: &OperationsArgs) -> anyhow::Result<ExitCode> {
    let (name, bug) = args.plant.unzip();
    let event = args.event.and_then(|event| event.to_possible_value());
    let mut options = name.map_or_else(String::new, |name| format!(" --plant {name}"));
    options.extend(event.map(|event| format!(" --event {}", event.get_name())));
    let seeds = args.runs.seeds(bug.is_some())?;
    play_seeds(&seeds, ("operations ", &options), |seed| play(seed, bug, args.event))
}

/// Returns whether a random run with `bug` passes.
pub(crate) fn passes(seed: u64, bug: ElectionBug) -> bool {
    play(seed, Some(bug), None).is_empty()
}

/// Runs one seed, and returns its first finding, if any.
fn play(seed: u64, bug: Option<ElectionBug>, only: Option<Event>) -> Vec<String> {
    let run = || {
        let mut fleet = Fleet::start(Sim::new(seed), seed, bug)?;
        (0..if only.is_some() { 1 } else { EVENTS }).try_for_each(|_| {
            let event = only.unwrap_or_else(|| *fleet.rng.pick(Event::value_variants()));
            fleet.undergo(event).map_err(|finding| format!("after {event:?}: {finding}"))
        })
    };
    // The panic hook has printed the message.
    let result = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err("panicked".to_owned()));
    result.err().into_iter().collect()
}
