//! `weft strong status`, and the condition that `weft check --strong` adds.

use std::process::ExitCode;

use clap::Args;

use super::group::check;
use crate::cli::client::{ApiResponse, Client, ConnectionArgs};
use crate::cli::exit::{self, EXIT_CODES_HELP, Failure, NEGATIVE};
use crate::cli::output::printable;
use crate::cli::table::{Align, Table};
use crate::http::types::strong::{ErrorCode, GroupStatus};
use crate::http::types::{Gate, HealthDocument};

const PATH: &str = "/v1/strong/status";

/// Show the voters, the leader and the size of the state.
///
/// Also lists each fault with its remedy. Exits 1 if the group has no working majority.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft strong status
  weft strong status --output json

{EXIT_CODES_HELP}"
))]
pub(super) struct StatusArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn run(args: &StatusArgs) -> Result<ExitCode, Failure> {
    let response = check(args.connection.client()?.get_any(PATH)?)?;
    let is_available = response.read::<GroupStatus>()?.available;
    response.print(args.connection.client.output, render)?;
    Ok(if is_available { ExitCode::SUCCESS } else { exit::code(NEGATIVE) })
}

/// Adds the group's health to the agent's response to a readiness check.
pub(in crate::cli) fn add_gate(
    client: &Client,
    readiness: ApiResponse,
) -> Result<ApiResponse, Failure> {
    let response = client.get_any(PATH)?;
    let is_negative = [ErrorCode::NotConfigured, ErrorCode::Unavailable]
        .iter()
        .any(|code| response.document["code"] == code.label());
    let gate = match check(response) {
        Ok(response) => {
            let GroupStatus { healthy, problems, .. } = response.read()?;
            let reason = if problems.is_empty() {
                "the group is not healthy; see `weft strong status`".to_owned()
            } else {
                problems.join("; ")
            };
            Gate::new("strong", healthy, &reason)
        }
        Err(failure) if is_negative => Gate::new("strong", false, &failure.message),
        Err(failure) => return Err(failure),
    };
    let mut health: HealthDocument = readiness.read()?;
    health.ok &= gate.open;
    health.gates.push(gate);
    let document = serde_json::to_value(health).expect("invariant: response types serialise");
    Ok(ApiResponse { document, ..readiness })
}

fn render(status: &GroupStatus) -> String {
    let GroupStatus { term, revision, keys, bytes, sessions, lock_requests, .. } = status;
    let state = match (status.healthy, status.available) {
        (true, _) => "healthy",
        (false, true) => "degraded: requests succeed, but do not restart another voter",
        (false, false) => "unavailable: requests fail",
    };
    let facts = [
        ("state", state.to_owned()),
        ("group", status.group.as_deref().unwrap_or("not formed").to_owned()),
        ("leader", format!("{} (term {term})", status.leader.as_deref().unwrap_or("none"))),
        ("revision", revision.to_string()),
        ("keys", keys.to_string()),
        ("bytes", bytes.to_string()),
        ("sessions", sessions.to_string()),
        ("locks", format!("{lock_requests} held or awaited")),
    ];
    let problems = status.problems.iter().map(|problem| ("problem", problem.clone()));
    let lines = facts.into_iter().chain(problems);
    let summary: String =
        lines.map(|(name, text)| format!("{name:<10}{}\n", printable(&text))).collect();

    let mut table = Table::new([
        ("NAME", Align::Left),
        ("ROLE", Align::Left),
        ("VOTES", Align::Left),
        ("APPLIED", Align::Right),
        ("ID", Align::Left),
    ]);
    for voter in &status.voters {
        table.row([
            voter.name.clone(),
            voter.role.clone(),
            if voter.voter { "yes" } else { "no" }.to_owned(),
            voter
                .applied
                .filter(|&index| index > 0)
                .map(|index| index.to_string())
                .unwrap_or_default(),
            voter.id.clone().unwrap_or_default(),
        ]);
    }
    format!("{summary}\n{}", table.render())
}
