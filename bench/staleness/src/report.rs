//! The results, as a table or as one line of JSON per trial.

use std::io::{self, Write as _};

use serde::Serialize;

use crate::trial::Counts;

/// The result of one trial.
#[derive(Serialize)]
pub(crate) struct Outcome {
    pub(crate) fault: &'static str,
    pub(crate) system: &'static str,
    pub(crate) must_be_fresh: bool,
    #[serde(flatten)]
    pub(crate) counts: Counts,
}

impl Outcome {
    pub(crate) const fn has_failed(&self) -> bool {
        self.must_be_fresh && self.counts.stale > 0
    }
}

pub(crate) fn print_table(outcomes: &[Outcome]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    for group in outcomes.chunk_by(|a, b| a.fault == b.fault) {
        let failed = if group[0].counts.failed_reads.is_some() { "  failed reads" } else { "" };
        writeln!(out, "\n{:36}  left stale  fresh after   queries{failed}", group[0].fault)?;
        for outcome in group {
            let Counts { stale, values, fresh_after_seconds, queries, failed_reads } =
                outcome.counts;
            let stale = format!("{stale} of {values}");
            let fresh =
                fresh_after_seconds.map(|seconds| format!("{seconds} s")).unwrap_or_default();
            let failed = failed_reads.map(|count| format!("{count:>14}")).unwrap_or_default();
            let verdict = if outcome.has_failed() { "  FAIL" } else { "" };
            let system = outcome.system;
            writeln!(out, "  {system:34}{stale:>12}{fresh:>13}{queries:>10}{failed}{verdict}")?;
        }
    }
    Ok(())
}

pub(crate) fn print_json(outcomes: &[Outcome]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    outcomes.iter().try_for_each(|outcome| writeln!(out, "{}", serde_json::to_string(outcome)?))
}
