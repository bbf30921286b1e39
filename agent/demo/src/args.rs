//! Arguments of `weft demo` and their limits.

use std::path::PathBuf;

use clap::builder::RangedU64ValueParser;

use crate::format::count;

const PEERS_MIN: u64 = 2;
/// Each peer is a process, so with more the results would measure the host rather than the mesh.
const PEERS_MAX: u64 = 32;
/// Leaves time for a kill and a restart, with traffic before and after.
const SECONDS_MIN: u64 = 5;
const SECONDS_MAX: u64 = 600;
const KILL_EVERY_SECONDS_MAX: u64 = 3_600;
const RATE_MAX: u64 = 100_000;
/// Keys are formatted with ten digits, and this limits the store to 80 MB.
const KEYS_MAX: u64 = 10_000_000;
/// Beyond this exponent, nearly every access is to the same key.
const ZIPF_MAX: f64 = 5.0;
/// Maximum number of writes in a run. All are checked, and each takes 24 bytes of memory plus 8
/// bytes of disk per peer.
const WRITES_MAX: u64 = 10_000_000;

/// The end of the long help.
pub const HELP: &str = "\
Report:
  lost         invalidations that a running peer needed and never applied
  unsent       invalidations that had reached no other peer when their publisher was killed
  before join  invalidations that the restarted peer did not need, because its cache was empty
  stale        cached values that differ from the database
  duplicates   invalidations applied more than once
  wrong        applied invalidations that match nothing published
  unwatched    invalidations that the demo was too slow to record
  flushes      times a peer cleared entries because it could not recover invalidations
  settled      time from the last write until every peer had caught up
  latency      time from publishing an invalidation to applying it; in optimised builds

The report omits the rarer counts when they are 0, and the one flush of the restarted peer. A run \
passes if lost, stale, wrong and unwatched are 0 and it settles within 10 s. In JSON, `ok` is then \
true, unsent is `untold`, `stale_untold` is always 0, and latencies are representative only if \
`optimised` is true.

Examples:
  weft demo
  weft demo --dashboard
  weft demo --peers 3 --seconds 5 --rate 500
  weft demo --output json | jq .ok";

/// The format of the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text
    Table,
    /// Machine-readable JSON
    Json,
}

/// Run a local mesh, kill a peer, and check for lost invalidations.
///
/// Starts several processes on 127.0.0.1, each with its own cache of one shared database file. Each
/// process reads keys, and writes them in batches, with the cache's default settings. Partway
/// through, one process is killed with SIGKILL and restarted. At the end, the demo compares the
/// invalidations published with those applied, and every cached value with the database.
///
/// Exits 1 if an invalidation was lost or misapplied, any cached value is stale, or the check could
/// not be completed. Invalidations that the killed process had not yet sent are reported
/// separately. They leave nothing stale, because the other peers invalidate the keys of its
/// unfinished write.
///
/// With --dashboard, the peers instead run until Ctrl-C and nothing is checked. The demo prints a
/// link to the live dashboard, and kills and restarts one peer after another. The fleet also has
/// Redis servers, a link to a second region and, in builds with strong mode, a Raft group.
///
/// The demo removes its processes and files on exit.
#[derive(Clone, Debug, clap::Args)]
pub struct DemoArgs {
    /// Number of peer processes; 2 to 32
    #[arg(long, default_value_t = 5, value_name = "N",
          value_parser = RangedU64ValueParser::<usize>::new().range(PEERS_MIN..=PEERS_MAX))]
    pub peers: usize,
    /// Duration of the workload in seconds; 5 to 600
    #[arg(long, default_value_t = 20, value_name = "SECONDS",
          value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    pub seconds: u64,
    /// Writes per second on each peer; 200 with --dashboard
    ///
    /// At most 100,000. The product of peers, seconds and rate must not exceed 10 million.
    #[arg(long, default_value_t = 2_000, default_value_if("dashboard", "true", "200"),
          value_name = "N",
          value_parser = RangedU64ValueParser::<u32>::new().range(1..=RATE_MAX))]
    pub rate: u32,
    /// Number of distinct keys; at most 10 million
    #[arg(long, default_value_t = 100_000, value_name = "N", conflicts_with = "trace",
          value_parser = RangedU64ValueParser::<u32>::new().range(1..=KEYS_MAX))]
    pub keys: u32,
    /// Zipf exponent of key popularity, from 0 (uniform) to 5
    #[arg(long, default_value_t = 0.99, value_name = "SKEW", conflicts_with = "trace",
          value_parser = parse_skew)]
    pub zipf: f64,
    /// Replay keys from a trace of little-endian 32-bit integers, optionally compressed (.zst)
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
    /// Output format of the result
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    /// Random seed for key selection
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub seed: u64,
    /// Run until Ctrl-C, and print a link to the live dashboard
    ///
    /// The peers have the caches users, products and carts. The key user:42 changes often, which
    /// makes it good to trace. The Redis servers have no password. Excludes --seconds and
    /// --trace.
    ///
    /// With --output json, each line has an `event`: `ready` (with `url`, `agent`, `redis` and
    /// `pids`), `killed` (`peer`, `pid`, `restart_in_ms`) or `restarted` (`peer`, `pid`).
    #[arg(long, conflicts_with_all = ["seconds", "trace"])]
    pub dashboard: bool,
    /// Seconds between kills, for half of which the peer stays down; 0 kills none
    #[arg(long, default_value_t = 40, value_name = "SECONDS", requires = "dashboard",
          value_parser = clap::value_parser!(u64).range(..=KILL_EVERY_SECONDS_MAX))]
    pub kill_every: u64,
    /// TCP port of the dashboard on 127.0.0.1; 0 chooses a free one
    #[arg(long, default_value_t = 0, value_name = "PORT", requires = "dashboard")]
    pub port: u16,
}

fn parse_skew(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(skew) if (0.0..=ZIPF_MAX).contains(&skew) => Ok(skew),
        _ => Err(format!("{text:?} is not a number from 0 to {ZIPF_MAX}")),
    }
}

impl DemoArgs {
    /// Checks that the run is small enough.
    ///
    /// # Errors
    ///
    /// Returns a message for the user if it is not.
    pub fn check(&self) -> Result<(), String> {
        if self.writes() <= WRITES_MAX {
            return Ok(());
        }
        Err(format!(
            "{} peers at {}/s for {} s would make {} writes, but the demo can check at most {}; \
             lower --rate or --seconds",
            self.peers,
            count(self.rate.into()),
            self.seconds,
            count(self.writes()),
            count(WRITES_MAX),
        ))
    }

    /// Returns an upper bound on the number of writes in the run.
    pub(crate) fn writes(&self) -> u64 {
        self.peers as u64 * self.seconds * u64::from(self.rate)
    }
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
    fn clap_definition_is_consistent() {
        Demo::command().debug_assert();
    }

    #[test]
    fn defaults_are_within_the_write_limit() {
        let args = parse("").unwrap();
        assert_eq!((args.peers, args.seconds, args.rate, args.keys), (5, 20, 2_000, 100_000));
        assert_eq!((args.zipf, args.seed, args.output), (0.99, 1, Format::Table));
        assert_eq!(args.check(), Ok(()));
    }

    #[test]
    fn all_arguments_parse() {
        let args =
            parse("--peers 3 --seconds 9 --rate 50 --keys 7 --zipf 0 --output json --seed 4");
        let args = args.unwrap();
        assert_eq!((args.peers, args.seconds, args.rate, args.keys), (3, 9, 50, 7));
        assert_eq!((args.zipf, args.seed, args.output), (0.0, 4, Format::Json));
        assert_eq!(parse("-o json").unwrap().output, Format::Json);
        assert_eq!(parse("--trace a.u32.zst").unwrap().trace, Some("a.u32.zst".into()));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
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
            "--dashboard --seconds 9",
            "--dashboard --trace t",
            "--kill-every 9",
            "--port 7980",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn too_many_writes_are_rejected() {
        let args = parse("--peers 32 --seconds 600 --rate 100000").unwrap();
        assert!(args.check().unwrap_err().contains("lower --rate or --seconds"));
    }
}
