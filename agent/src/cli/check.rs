//! `weft check`: readiness probe.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::Args;

use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{self, EXIT_CODES_HELP, Failure, NEGATIVE};
use super::output::printable;
use crate::http::types::HealthDocument;

/// Check whether an agent is ready.
///
/// Lists each readiness condition, with the reason if it is not met. Exits 1 if the agent is not
/// ready. Also warns if the agent is isolated or cannot save snapshots, which does not affect the
/// exit code. To keep an isolated agent from becoming ready, start it with --min-members.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft check && echo ready
  weft check --output json

{EXIT_CODES_HELP}"
))]
pub(super) struct CheckArgs {
    /// Also require a healthy strong group: every voter works and is up to date, so that one can be
    /// restarted
    #[cfg(feature = "strong")]
    #[arg(long)]
    strong: bool,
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
    let ok = response.read::<HealthDocument>()?.ok;
    response.print(args.client.output, render)?;
    Ok(if ok { ExitCode::SUCCESS } else { exit::code(NEGATIVE) })
}

fn render(health: &HealthDocument) -> String {
    let mut out = String::from(if health.ok { "ready\n" } else { "not ready\n" });
    let gates =
        health.gates.iter().map(|gate| (&*gate.name, gate.reason.as_deref().unwrap_or("ok")));
    let warnings = health.warnings.iter().map(|warning| ("warning", warning.as_str()));
    for (name, text) in gates.chain(warnings) {
        writeln!(out, "  {name:<10} {}", printable(text))
            .expect("invariant: writing to a String cannot fail");
    }
    out
}
