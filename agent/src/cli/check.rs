//! `weft check`: readiness probe, with optional thresholds.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::Args;

use super::client::{ApiResponse, Client, ClientArgs, TimeoutArgs};
use super::exit::{self, EXIT_CODES_HELP, Failure, NEGATIVE};
use super::output::printable;
use super::thresholds::ThresholdArgs;
use crate::http::types::HealthDocument;

/// The width of the column of names. Only the names of thresholds are longer.
const NAME_WIDTH_MIN: usize = 10;

/// Check an agent's readiness, and optionally its mesh's health.
///
/// Lists each readiness condition, with the reason if it is not met. Exits 1 if the agent is not
/// ready. Also warns if the agent is isolated or cannot save snapshots, which does not affect the
/// exit code. To keep an isolated agent from becoming ready, start it with --min-members.
///
/// An agent stays ready when other peers fail. For monitoring, add thresholds: the exit code is then
/// also 1 if one of them is not met.
///
/// In JSON, each threshold is a gate with the name of its flag. Those other than --healthy need the
/// agent's bearer token if it has one.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft check && echo ready
  weft check --output json
  weft check --healthy
  weft check --min-members 5 --max-staleness 5s --max-missing 1000

{EXIT_CODES_HELP}"
))]
pub(super) struct CheckArgs {
    /// Also require a healthy strong group: every voter works and is up to date, so that one can be
    /// restarted
    #[cfg(feature = "strong")]
    #[arg(long)]
    strong: bool,
    #[command(flatten)]
    thresholds: ThresholdArgs,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

pub(super) fn run(args: &CheckArgs) -> Result<ExitCode, Failure> {
    let client = Client::new(&args.client, args.timeout.timeout)?;
    let response = client.get_any("/readyz")?;
    #[cfg(feature = "strong")]
    let response =
        if args.strong { super::strong::status::add_gate(&client, response)? } else { response };
    let mut health: HealthDocument = response.read()?;
    let is_ready = health.ok;
    let thresholds = args.thresholds.evaluate(&client)?;
    let response = if thresholds.is_empty() {
        response
    } else {
        health.ok &= thresholds.iter().all(|gate| gate.open);
        health.gates.extend(thresholds);
        let document = serde_json::to_value(&health).expect("invariant: response types serialise");
        ApiResponse { document, ..response }
    };
    response.print(args.client.output, |health| render(health, is_ready))?;
    Ok(if health.ok { ExitCode::SUCCESS } else { exit::code(NEGATIVE) })
}

fn render(health: &HealthDocument, is_ready: bool) -> String {
    let mut out = String::from(match (is_ready, health.ok) {
        (true, true) => "ready\n",
        (true, false) => "ready, but a threshold is not met\n",
        (false, _) => "not ready\n",
    });
    let width = health.gates.iter().map(|gate| gate.name.len()).fold(NAME_WIDTH_MIN, usize::max);
    let gates =
        health.gates.iter().map(|gate| (&*gate.name, gate.reason.as_deref().unwrap_or("ok")));
    let warnings = health.warnings.iter().map(|warning| ("warning", warning.as_str()));
    for (name, text) in gates.chain(warnings) {
        writeln!(out, "  {name:<width$} {}", printable(text))
            .expect("invariant: writing to a String cannot fail");
    }
    out
}
