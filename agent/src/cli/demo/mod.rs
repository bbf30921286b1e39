//! `weft demo`: runs a local mesh of real processes, kills one, and checks for lost invalidations.
//!
//! The parent process starts the peers (`fleet`), runs the scenario (`script`) and checks their
//! journals ([`crate::journal`]) instead of trusting the mesh's own metrics. The peers ([`peer`])
//! embed the mesh like any application. Progress goes to stderr and the result to stdout. All
//! processes and files are removed on exit.

mod application;
mod fleet;
mod keys;
pub(super) mod peer;
mod screen;
mod script;
mod store;
mod text;
mod verdict;
mod zipf;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use clap::builder::RangedU64ValueParser;
use tokio::signal::unix::{SignalKind, signal};

use self::script::Script;
use super::exit::{self, EXIT_CODES_HELP, Failure};
use super::output::{self, Format};

/// All records of a run are compared: 16 bytes each in memory, and 8 on disk for each peer.
const RECORDS_MAX: u64 = 10_000_000;

const PEERS_MIN: u64 = 2;
/// Each is a process; more tell the machine's story and not the mesh's.
const PEERS_MAX: u64 = 32;
/// Time for a kill, a restart and something to happen before and after.
const SECONDS_MIN: u64 = 5;
const SECONDS_MAX: u64 = 600;
const RATE_MAX: u64 = 100_000;
/// Spelt with ten digits; a store of 80 MB at most.
const KEYS_MAX: u64 = 10_000_000;
/// From here on nearly every access is to one key.
const ZIPF_MAX: f64 = 5.0;

/// Run a local mesh, kill a peer, and check that no invalidations are lost.
///
/// Starts several processes on 127.0.0.1, each with its own cache of one shared database file. Each
/// process reads and writes keys, and every write publishes an invalidation. Partway through, one
/// process is killed with SIGKILL and restarted. At the end, the demo compares the invalidations
/// published with those applied, and every cached value with the database.
///
/// Exits 1 if an invalidation was lost or misapplied, a cached value is stale, or the check could
/// not be completed. Invalidations that the killed process had not yet sent are reported separately
/// and do not fail the run.
#[derive(Clone, Debug, clap::Args)]
#[command(after_long_help = format!(
    "Examples:
  weft demo
  weft demo --peers 3 --seconds 5 --rate 500
  weft demo --output json | jq .ok

{EXIT_CODES_HELP}"
))]
pub(super) struct DemoArgs {
    /// Number of peer processes; 2 to 32
    #[arg(long, default_value_t = 5, value_name = "N",
          value_parser = RangedU64ValueParser::<usize>::new().range(PEERS_MIN..=PEERS_MAX))]
    pub(super) peers: usize,
    /// Duration of the workload in seconds; 5 to 600
    #[arg(long, default_value_t = 20, value_name = "SECONDS",
          value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    pub(super) seconds: u64,
    /// Writes (and so invalidations) per second on each peer
    #[arg(long, default_value_t = 2_000, value_name = "N",
          value_parser = RangedU64ValueParser::<u32>::new().range(1..=RATE_MAX))]
    pub(super) rate: u32,
    /// Number of distinct keys
    #[arg(long, default_value_t = 100_000, value_name = "N", conflicts_with = "trace",
          value_parser = RangedU64ValueParser::<u32>::new().range(1..=KEYS_MAX))]
    pub(super) keys: u32,
    /// Zipf exponent of key popularity, from 0 (uniform) to 5
    #[arg(long, default_value_t = 0.99, value_name = "SKEW", conflicts_with = "trace",
          value_parser = skew)]
    pub(super) zipf: f64,
    /// Replay keys from a trace of little-endian 32-bit integers, optionally compressed (.zst)
    #[arg(long, value_name = "FILE")]
    pub(super) trace: Option<PathBuf>,
    /// Output format of the result
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub(super) output: Format,
    /// Random seed for key selection
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(super) seed: u64,
}

fn skew(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(skew) if (0.0..=ZIPF_MAX).contains(&skew) => Ok(skew),
        _ => Err(format!("{text:?} is not a number from 0 to {ZIPF_MAX}")),
    }
}

impl DemoArgs {
    /// Records that will be published at most.
    fn records(&self) -> u64 {
        self.peers as u64 * self.seconds * u64::from(self.rate)
    }
}

/// Runs the demo. Must not be called inside a tokio runtime.
///
/// The exit code is 0 if all that the mesh promises was kept, 1 if not, and 130 after an interrupt.
///
/// # Errors
/// When the arguments ask for too much, or the demo itself could not be carried out: no trace, no process,
/// no directory.
pub(super) fn run(args: DemoArgs) -> Result<ExitCode, Failure> {
    if args.records() > RECORDS_MAX {
        let refused = format!(
            "{} peers at {}/s for {} s would publish {} invalidations, but the demo can check at \
             most {}; lower --rate or --seconds",
            args.peers,
            text::count(args.rate.into()),
            args.seconds,
            text::count(args.records()),
            text::count(RECORDS_MAX),
        );
        return Err(Failure::new(exit::USAGE, refused));
    }
    let format = args.output;
    let outcome = Script::new(args, watch_signals()?)?.play()?;
    output::put(&match format {
        Format::Table => outcome.to_string(),
        Format::Json => outcome.to_json() + "\n",
    })?;
    Ok(match () {
        () if outcome.interrupted => exit::code(exit::INTERRUPTED),
        () if outcome.ok => ExitCode::SUCCESS,
        () => exit::code(exit::NO),
    })
}

/// A flag that the first SIGINT, SIGTERM or SIGHUP sets; the second ends this process at once, and
/// the peers, which notice, clean up after it.
fn watch_signals() -> anyhow::Result<Arc<AtomicBool>> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = {
        let _inside = runtime.enter();
        (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        )
    };
    let flag = Arc::clone(&interrupted);
    thread::Builder::new().name("signals".into()).spawn(move || {
        runtime.block_on(async {
            loop {
                tokio::select! {
                    _ = signals.0.recv() => {}
                    _ = signals.1.recv() => {}
                    _ = signals.2.recv() => {}
                }
                // Relaxed: the flag carries no other data.
                if flag.swap(true, Ordering::Relaxed) {
                    std::process::exit(exit::INTERRUPTED.into());
                }
            }
        });
    })?;
    Ok(interrupted)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[derive(Parser)]
    struct Demo {
        #[command(flatten)]
        args: DemoArgs,
    }

    fn parse(line: &str) -> Result<DemoArgs, String> {
        let words = std::iter::once("demo").chain(line.split_whitespace());
        Demo::try_parse_from(words).map(|demo| demo.args).map_err(|error| error.to_string())
    }

    #[test]
    fn the_definition_is_consistent() {
        Demo::command().debug_assert();
    }

    #[test]
    fn defaults_show_the_product_in_half_a_minute() {
        let args = parse("").unwrap();
        assert_eq!((args.peers, args.seconds, args.rate, args.keys), (5, 20, 2_000, 100_000));
        assert_eq!((args.zipf, args.seed, args.output), (0.99, 1, Format::Table));
        assert!(args.records() <= RECORDS_MAX);
    }

    #[test]
    fn all_arguments_are_taken() {
        let args =
            parse("--peers 3 --seconds 9 --rate 50 --keys 7 --zipf 0 --output json --seed 4");
        let args = args.unwrap();
        assert_eq!((args.peers, args.seconds, args.rate, args.keys), (3, 9, 50, 7));
        assert_eq!((args.zipf, args.seed, args.output), (0.0, 4, Format::Json));
        assert_eq!(parse("-o json").unwrap().output, Format::Json);
        assert_eq!(parse("--trace a.u32.zst").unwrap().trace, Some("a.u32.zst".into()));
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for line in [
            "--peers 1",
            "--peers 33",
            "--seconds 4",
            "--rate 0",
            "--keys 0",
            "--zipf -1",
            "--zipf many",
            "--zipf nan",
            "--trace t --keys 5",
            "--output xml",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn too_many_records_are_a_usage_error() {
        let args = parse("--peers 32 --seconds 600 --rate 100000").unwrap();
        assert_eq!(run(args).unwrap_err().code, exit::USAGE);
    }
}
