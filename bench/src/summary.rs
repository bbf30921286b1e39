//! Runner and output of the benchmarks whose result is a flat list of measurements.

use std::time::Duration;

use serde::Serialize;

use crate::Output;
use crate::machine::{self, Machine};
use crate::target::{self, Target};

/// The result of a benchmark. Its serialised fields are the JSON output.
pub(crate) trait Summary: Serialize {
    /// Returns the first line of the table.
    fn title(&self) -> String;

    /// Returns the label, value and unit of each row of the table.
    fn rows(&self) -> Vec<(&'static str, f64, &'static str)>;

    /// Evaluates the benchmark's performance targets.
    fn targets(&self) -> Vec<Target> {
        Vec::new()
    }
}

#[derive(Serialize)]
struct Document<'a, S> {
    #[serde(flatten)]
    summary: &'a S,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ratios: Vec<Target>,
    machine: Machine,
    commit: Option<String>,
}

/// Runs `benchmark` on a multi-threaded runtime, which is shut down on return.
pub(crate) fn block_on<T>(benchmark: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let result = runtime.block_on(benchmark);
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

/// Prints a result with the machine, the commit and the performance targets.
pub(crate) fn print(summary: &impl Summary, output: Output) -> anyhow::Result<()> {
    let (machine, commit, ratios) = (machine::describe(), machine::commit(), summary.targets());
    if output == Output::Json {
        println!("{}", serde_json::to_string(&Document { summary, ratios, machine, commit })?);
        return Ok(());
    }
    println!("{}", summary.title());
    for (label, value, unit) in summary.rows() {
        let digits = usize::from(value < 100.0);
        println!("{label:<42} {value:>12.digits$} {unit}");
    }
    let Machine { cores, cpu, kernel } = machine;
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("{cores} cores, {cpu}, Linux {kernel}, commit {commit}");
    print!("{}", target::table(&ratios));
    Ok(())
}
