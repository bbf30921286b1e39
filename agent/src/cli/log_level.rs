//! `weft log-level`: shows or changes the log filter of a running agent.

use std::process::ExitCode;

use clap::Args;

use super::client::ConnectionArgs;
use super::exit::{EXIT_CODES_HELP, Failure};
use super::output::printable;
use crate::config::parse_log_filter;
use crate::http::types::{LogLevelRequest, LogLevelResponse};

const PATH: &str = "/v1/log-level";

/// Show or change an agent's log filter.
///
/// The change lasts until the agent restarts or reloads its configuration, so `weft reload`
/// restores the configured filter.
///
/// A peer that is embedded in a service refuses the request.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft log-level
  weft log-level debug
  weft log-level info,weft::run=debug

{EXIT_CODES_HELP}"
))]
pub(super) struct LogLevelArgs {
    /// New level (off, error, warn, info, debug, trace) or TARGET=LEVEL,...
    #[arg(value_name = "FILTER", value_parser = parse_log_filter)]
    filter: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn run(args: &LogLevelArgs) -> Result<ExitCode, Failure> {
    let client = args.connection.client()?;
    let response = match args.filter.clone() {
        Some(filter) => client.post(PATH, &LogLevelRequest { filter })?,
        None => client.get(PATH)?,
    };
    response.print(args.connection.client.output, |body: &LogLevelResponse| {
        format!("{}\n", printable(&body.filter))
    })?;
    Ok(ExitCode::SUCCESS)
}
