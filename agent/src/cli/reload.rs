//! `weft reload`: makes an agent reread its configuration.

use std::process::ExitCode;

use clap::Args;

use super::client::{ConnectionArgs, PostError, check_response};
use super::exit::{CONFIG, EXIT_CODES_HELP, Failure};
use super::output::{self, printable};
use crate::http::types::{EmptyRequest, ErrorBody, ReloadResponse};

/// The HTTP status with which the agent rejects its new configuration.
const UNPROCESSABLE: u16 = 422;

/// Make an agent reread its configuration, as SIGHUP does.
///
/// Applies the log filter, the seeds, the health thresholds and a new bearer token. Lists any other
/// changed settings, which need a restart. The agent's flags and environment still override its
/// file. If the configuration is invalid, nothing changes and the exit code is 78.
///
/// A peer that is embedded in a service refuses the request.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft reload
  weft reload --output json

{EXIT_CODES_HELP}"
))]
pub(super) struct ReloadArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn run(args: &ReloadArgs) -> Result<ExitCode, Failure> {
    let response = args.connection.client()?.post_any("/v1/reload", &EmptyRequest {});
    let response = response
        .map_err(|(PostError::NotSent(failure) | PostError::MaybeSent(failure))| failure)?;
    if response.status == UNPROCESSABLE {
        return Err(Failure::new(CONFIG, printable(&response.read::<ErrorBody>()?.error)));
    }
    let response = check_response(response)?;
    for warning in response.read::<ReloadResponse>()?.warnings {
        output::warn(&warning);
    }
    response.print(args.connection.client.output, render)?;
    Ok(ExitCode::SUCCESS)
}

fn render(response: &ReloadResponse) -> String {
    let lines = [("applied", &response.applied), ("restart required", &response.restart_required)];
    let lines = lines.into_iter().filter(|(_, settings)| !settings.is_empty());
    let lines: Vec<String> = lines
        .map(|(title, settings)| format!("{title}: {}\n", printable(&settings.join(", "))))
        .collect();
    if lines.is_empty() { "no changes\n".to_owned() } else { lines.concat() }
}
