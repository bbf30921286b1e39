//! Runner for the asynchronous benchmarks whose result is a flat list of measurements.

use std::time::Duration;

use serde::Serialize;

use crate::Output;
use crate::machine::{self, Machine};

/// The result of a benchmark. Its serialised fields are the JSON output.
pub(crate) trait Summary: Serialize {
    /// Returns the first line of the table.
    fn title(&self) -> String;

    /// Returns the label, value and unit of each row of the table.
    fn rows(&self) -> Vec<(&'static str, f64, &'static str)>;
}

#[derive(Serialize)]
struct Document<S> {
    #[serde(flatten)]
    summary: S,
    machine: Machine,
    commit: Option<String>,
}

/// Runs `benchmark` on a multi-threaded runtime and prints its result with the machine and commit.
pub(crate) fn run<S: Summary>(
    benchmark: impl Future<Output = anyhow::Result<S>>,
    output: Output,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let summary = runtime.block_on(benchmark)?;
    runtime.shutdown_timeout(Duration::from_secs(1));
    let (machine, commit) = (machine::describe(), machine::commit());
    if output == Output::Json {
        println!("{}", serde_json::to_string(&Document { summary, machine, commit })?);
        return Ok(());
    }
    println!("{}", summary.title());
    for (label, value, unit) in summary.rows() {
        println!("{label:<42} {value:>12.0} {unit}");
    }
    let Machine { cores, cpu, kernel } = machine;
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("{cores} cores, {cpu}, Linux {kernel}, commit {commit}");
    Ok(())
}
