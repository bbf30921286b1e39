//! The demo's final report, as text or JSON.
//!
//! Combines the ledger's [`Verdict`] with the parent's measurements. The JSON object is a stable
//! interface: fields are added but never renamed, and `schema` increases if one changes meaning.

use std::fmt::{self, Write};

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::format::{count, nanos};
use crate::journal::Verdict;

/// Version of the JSON object.
const SCHEMA: u32 = 1;

/// Percentiles of the latency from publishing a record to applying it, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Latency {
    pub(crate) p50: f64,
    pub(crate) p99: f64,
    pub(crate) p999: f64,
    pub(crate) max: f64,
}

impl Latency {
    /// Returns `None` if the histogram is empty.
    pub(crate) fn from_histogram(histogram: &Histogram<u64>) -> Option<Self> {
        let percentile = |quantile| micros(histogram.value_at_quantile(quantile));
        (!histogram.is_empty()).then(|| Self {
            p50: percentile(0.5),
            p99: percentile(0.99),
            p999: percentile(0.999),
            max: micros(histogram.max()),
        })
    }
}

/// Converts nanoseconds to microseconds. No precision is lost, because latencies are far below 2^53
/// ns.
fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1e3
}

/// The results of one process.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct ProcessOutcome {
    pub(crate) name: String,
    pub(crate) pid: u32,
    pub(crate) killed: bool,
    pub(crate) restarted: bool,
    pub(crate) published: u64,
    pub(crate) applied: u64,
    pub(crate) lost: u64,
    pub(crate) before_join: u64,
    pub(crate) duplicates: u64,
    pub(crate) flushes: u64,
    pub(crate) checked: Option<u64>,
    pub(crate) stale: u64,
    pub(crate) latency_us: Option<Latency>,
}

/// The results of a demo run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Outcome {
    pub(crate) schema: u32,
    /// Whether the run completed and every guarantee held.
    pub(crate) ok: bool,
    pub(crate) interrupted: bool,
    pub(crate) peers: usize,
    pub(crate) rate: u32,
    pub(crate) seed: u64,
    /// Duration of the workload.
    pub(crate) seconds: f64,
    /// Time from the stop command until every live peer had caught up, or `None` if they did not.
    pub(crate) settled_after_seconds: Option<f64>,
    pub(crate) published: u64,
    pub(crate) lost: u64,
    /// Number of records that the killed peer had not sent to any survivor.
    pub(crate) untold: u64,
    /// Always 0, because `stale` counts every stale value. Released scripts may read it.
    pub(crate) stale_untold: u64,
    pub(crate) before_join: u64,
    pub(crate) duplicates: u64,
    pub(crate) wrong: u64,
    pub(crate) unwatched: u64,
    pub(crate) flushes: u64,
    pub(crate) checked: u64,
    pub(crate) stale: u64,
    /// Whether the build is optimised. If not, the latencies say nothing about Weft's.
    pub(crate) optimised: bool,
    pub(crate) latency_us: Option<Latency>,
    pub(crate) lives: Vec<ProcessOutcome>,
    /// A sample of the lost records, for debugging.
    pub(crate) lost_examples: Vec<String>,
}

/// Parameters and measurements of a run that the ledger does not record.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RunInfo {
    pub(crate) peers: usize,
    pub(crate) rate: u32,
    pub(crate) seed: u64,
    pub(crate) seconds: f64,
    pub(crate) settled_after_seconds: Option<f64>,
    pub(crate) interrupted: bool,
    pub(crate) optimised: bool,
}

impl Outcome {
    /// Combines the ledger's verdict with the peers' reports. `processes` must be in the ledger's
    /// order, with the fields that the ledger does not track already set.
    pub(crate) fn new(
        run_info: RunInfo,
        verdict: &Verdict,
        mut processes: Vec<ProcessOutcome>,
    ) -> Self {
        for (outcome, process) in processes.iter_mut().zip(&verdict.lives) {
            outcome.published = process.published;
            outcome.applied = process.applied;
            outcome.lost = process.missing;
            outcome.before_join = process.before_join;
            outcome.duplicates = process.duplicates;
            outcome.flushes = process.flushes;
        }
        let mut outcome = Self {
            schema: SCHEMA,
            ok: false,
            interrupted: run_info.interrupted,
            peers: run_info.peers,
            rate: run_info.rate,
            seed: run_info.seed,
            seconds: run_info.seconds,
            settled_after_seconds: run_info.settled_after_seconds,
            published: verdict.published,
            lost: verdict.lost,
            untold: verdict.untold,
            stale_untold: 0,
            before_join: processes.iter().map(|process| process.before_join).sum(),
            duplicates: verdict.duplicates(),
            wrong: verdict.wrong(),
            unwatched: verdict.lagged(),
            flushes: processes.iter().map(|process| process.flushes).sum(),
            checked: processes.iter().filter_map(|process| process.checked).sum(),
            stale: processes.iter().map(|process| process.stale).sum(),
            optimised: run_info.optimised,
            latency_us: None,
            lives: processes,
            lost_examples: verdict
                .examples
                .iter()
                .map(|(name, origin, seq)| {
                    format!(
                        "{name} is missing invalidation {seq} from {:016x}/{}",
                        origin.peer, origin.boot
                    )
                })
                .collect(),
        };
        outcome.ok = !outcome.interrupted
            && outcome.settled_after_seconds.is_some()
            && [outcome.lost, outcome.wrong, outcome.unwatched, outcome.stale] == [0; 4];
        outcome
    }

    /// Serialises the outcome as one JSON object.
    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("invariant: the outcome serialises")
    }

    fn headline(&self) -> String {
        let killed = self.lives.iter().filter(|process| process.killed).count();
        match () {
            () if self.interrupted => "INTERRUPTED: partial results, not checked".into(),
            () if self.ok && killed > 0 => {
                "PASS: no invalidations lost, although a peer was killed while publishing".into()
            }
            () if self.ok => "PASS: no invalidations lost".into(),
            () if self.unwatched > 0 => {
                "INCONCLUSIVE: the demo could not record every invalidation; lower --rate".into()
            }
            () if self.lost > 0 => format!("FAIL: {} invalidations were lost", count(self.lost)),
            () if self.stale > 0 => format!("FAIL: {} cached values are stale", count(self.stale)),
            () if self.wrong > 0 => {
                format!("FAIL: {} invalidations were misapplied", count(self.wrong))
            }
            () => "FAIL: the peers did not converge in time".into(),
        }
    }

    fn write_processes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = |process: &ProcessOutcome| match (process.killed, process.restarted) {
            (true, _) => format!("{} (killed)", process.name),
            (false, true) => format!("{} (restarted)", process.name),
            (false, false) => process.name.clone(),
        };
        let width = self.lives.iter().map(|process| label(process).len()).max().unwrap_or(0);
        let mut write_row = |[name, published, applied, lost, p50, p99]: [&str; 6]| {
            write!(f, "  {name:width$}  {published:>11}  {applied:>11}  {lost:>7}")?;
            if self.optimised {
                write!(f, "  {p50:>8}  {p99:>8}")?;
            }
            f.write_char('\n')
        };
        write_row(["peer", "published", "applied", "lost", "p50", "p99"])?;
        for process in &self.lives {
            let format_latency = |pick: fn(&Latency) -> f64| {
                process.latency_us.as_ref().map_or_else(|| "-".into(), |l| from_micros(pick(l)))
            };
            // A killed process is not required to apply any records.
            let lost =
                if process.killed || self.interrupted { "-".into() } else { count(process.lost) };
            let (p50, p99) = (format_latency(|l| l.p50), format_latency(|l| l.p99));
            let (published, applied) = (count(process.published), count(process.applied));
            write_row([&label(process), &published, &applied, &lost, &p50, &p99])?;
        }
        Ok(())
    }
}

fn from_micros(micros: f64) -> String {
    // Latencies are positive and below an hour, so the cast cannot overflow.
    nanos((micros * 1e3).round() as u64)
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{}\n", self.headline())?;
        self.write_processes(f)?;
        f.write_char('\n')?;
        let mut write_row = |name: &str, value: String, meaning: &str| {
            writeln!(f, "{}", format!("  {name:12}{value:>11}  {meaning}").trim_end())
        };
        let (peers, seconds) = (self.peers, self.seconds);
        let published = format!("invalidations by {peers} peers in {seconds:.1} s");
        write_row("published", count(self.published), &published)?;
        // The other counts would include records that are still in flight.
        if self.interrupted {
            return Ok(());
        }
        write_row("lost", count(self.lost), "never applied by a running peer that needed them")?;
        write_row(
            "before join",
            count(self.before_join),
            "not needed by the restarted peer's empty cache",
        )?;
        let checked = format!("of {} cached values differ from the database", count(self.checked));
        write_row("stale", count(self.stale), &checked)?;
        // A restarted peer flushes its empty cache once.
        let restarts = self.lives.iter().filter(|process| process.restarted).count() as u64;
        let flushes = if self.flushes > restarts { self.flushes } else { 0 };
        for (name, value, meaning) in [
            ("unsent", self.untold, "still in the killed peer when it died"),
            ("duplicates", self.duplicates, "invalidations applied more than once"),
            ("wrong", self.wrong, "applied invalidations that match nothing published"),
            ("unwatched", self.unwatched, "invalidations that the demo was too slow to record"),
            ("flushes", flushes, "caches cleared as a precaution, once by the restart"),
        ] {
            if value > 0 {
                write_row(name, count(value), meaning)?;
            }
        }
        if let Some(settled) = self.settled_after_seconds {
            let value = format!("{settled:.2} s");
            write_row("settled", value, "from the last write until every peer had caught up")?;
        }
        if !self.optimised {
            writeln!(
                f,
                "  latency     needs an optimised build: cargo run --release -p weft-demo"
            )?;
        } else if let Some(Latency { p50, p99, p999, max }) = self.latency_us {
            let [p50, p99, p999, max] = [p50, p99, p999, max].map(from_micros);
            writeln!(f, "  latency     p50 {p50}, p99 {p99}, p99.9 {p999}, max {max}")?;
        }
        for example in &self.lost_examples {
            writeln!(f, "  {example}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::{Ledger, Observed, Origin, Owed, Published};

    fn process_outcome(name: &str, killed: bool, restarted: bool) -> ProcessOutcome {
        ProcessOutcome {
            name: name.into(),
            pid: 1,
            killed,
            restarted,
            published: 0,
            applied: 0,
            lost: 0,
            before_join: 0,
            duplicates: 0,
            flushes: 0,
            checked: Some(500),
            stale: 0,
            latency_us: Some(Latency { p50: 70.0, p99: 410.0, p999: 1_300.0, max: 2_000.0 }),
        }
    }

    fn run_info() -> RunInfo {
        let settled_after_seconds = Some(0.1);
        RunInfo {
            peers: 2,
            rate: 50,
            seed: 1,
            seconds: 8.0,
            settled_after_seconds,
            interrupted: false,
            optimised: true,
        }
    }

    /// Returns the outcome of a run in which the second of two peers was killed and restarted, and
    /// the first is missing `missing` of its records.
    fn outcome(run_info: RunInfo, missing: u64) -> Outcome {
        let origin = Origin { peer: 2, boot: 9 };
        let mut ledger = Ledger::default();
        let ids = [Owed::Everything, Owed::Everything, Owed::FromJoin].map(|o| ledger.add("p", o));
        ledger.killed(ids[1]);
        for hash in 1..=1_000 {
            ledger.published(ids[2], origin, Published { hash, called_at: 1 });
        }
        let hashes = (1..=1_000 - missing).collect();
        ledger.observed(ids[0], Observed::Applied { origin, first_seq: 1, at: 2, hashes });
        let processes =
            [("peer-1", false, false), ("peer-2", true, false), ("peer-2", false, true)];
        let processes =
            processes.map(|(name, killed, restarted)| process_outcome(name, killed, restarted));
        let mut outcome = Outcome::new(run_info, &ledger.verdict(), processes.to_vec());
        outcome.latency_us = outcome.lives[0].latency_us;
        outcome
    }

    #[test]
    fn passing_run_renders_as_text() {
        let expected = "
PASS: no invalidations lost, although a peer was killed while publishing

  peer                  published      applied     lost       p50       p99
  peer-1                        0        1,000        0   70.0 us    410 us
  peer-2 (killed)               0            0        -   70.0 us    410 us
  peer-2 (restarted)        1,000            0        0   70.0 us    410 us

  published         1,000  invalidations by 2 peers in 8.0 s
  lost                  0  never applied by a running peer that needed them
  before join           0  not needed by the restarted peer's empty cache
  stale                 0  of 1,500 cached values differ from the database
  settled          0.10 s  from the last write until every peer had caught up
  latency     p50 70.0 us, p99 410 us, p99.9 1.30 ms, max 2.00 ms
";
        assert_eq!(outcome(run_info(), 0).to_string(), expected);
    }

    #[test]
    fn unoptimised_run_shows_no_latency() {
        let outcome = outcome(RunInfo { optimised: false, ..run_info() }, 0);
        let text = outcome.to_string();
        assert!(!text.contains(" us") && !text.contains("p99"), "{text}");
        assert!(text.ends_with("an optimised build: cargo run --release -p weft-demo\n"), "{text}");
        assert!(outcome.to_json().contains(r#""optimised": false"#));
    }

    #[test]
    fn interrupted_run_reports_no_losses() {
        let text = outcome(RunInfo { interrupted: true, ..run_info() }, 3).to_string();
        assert!(text.ends_with("by 2 peers in 8.0 s\n") && !text.contains(" 3 "), "{text}");
    }

    #[test]
    fn unusual_counts_get_a_row() {
        let unusual = Outcome { untold: 7, duplicates: 8, flushes: 2, ..outcome(run_info(), 0) };
        let text = unusual.to_string();
        let words = Vec::from_iter(text.split_whitespace()).join(" ");
        for row in ["unsent 7", "duplicates 8", "flushes 2"] {
            assert!(words.contains(row), "{text}");
        }
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
    }

    #[test]
    fn failing_run_lists_lost_records() {
        let outcome = outcome(run_info(), 3);
        assert!(!outcome.ok);
        let text = outcome.to_string();
        assert!(text.starts_with("\nFAIL: 3 invalidations were lost\n"), "{text}");
        assert!(text.contains("p is missing invalidation 998 from 0000000000000002/9"), "{text}");
    }

    #[test]
    fn interrupted_or_unsettled_run_is_not_ok() {
        assert!(outcome(run_info(), 0).ok);
        assert!(!outcome(RunInfo { interrupted: true, ..run_info() }, 0).ok);
        assert!(!outcome(RunInfo { settled_after_seconds: None, ..run_info() }, 0).ok);
    }

    #[test]
    fn outcome_serialises_as_one_json_object() {
        let json = outcome(run_info(), 3).to_json();
        let value: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(value["schema"], 1);
        assert_eq!((&value["lost"], &value["ok"]), (&3.into(), &false.into()));
        assert_eq!(value["latency_us"]["p999"], 1_300.0);
        assert_eq!(value["lives"][2]["restarted"], true);
    }
}
