//! `weft op`: how far a write has come in other regions.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use weft::Stage;

use super::client::{Client, ClientArgs};
use super::exit::{EXIT_CODES_HELP, Failure, NO, code};
use super::output::printable;
use super::table::{Align, Table};
use crate::config::duration::parse_timeout;
use crate::http::types::{OperationAnswer, OperationRequest, WaitRequest};

/// How long an agent may take to answer, beside the time that it waits for other regions.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Show how far a write has come in other regions, or wait for it; exit 1 if the time is up.
///
/// A write is sent in its own region, exported when a gateway there has it, imported when a gateway of the other region has published it,
/// and applied when each live peer there has. Any agent of the writer's region answers. When the time is up only the waiting ends.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  id=$(weft invalidate -n users 42 --wait sent -o json | jq -r .operation.id)
  weft op \"$id\"
  weft op \"$id\" --wait applied --quorum 2
  weft set -n carts 7 milk && weft op --wait applied --wait-in us

{EXIT_CODES_HELP}"
))]
pub(super) struct OpArgs {
    /// The operation; without one, all that the agent has published
    id: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// What a command waits for in other regions.
#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct WaitArgs {
    /// Wait until it is sent, exported, imported or applied in other regions
    #[arg(long, value_name = "STAGE")]
    wait: Option<Stage>,
    /// Wait for these regions only, with commas between them
    #[arg(long, value_name = "REGIONS", value_delimiter = ',', requires = "wait")]
    wait_in: Vec<String>,
    /// Any so many regions are enough
    #[arg(long, value_name = "N", requires = "wait")]
    quorum: Option<usize>,
    /// How long to wait [default: 5s, with --wait 30s; then 60s at most]
    #[arg(long, env = "WEFT_TIMEOUT", value_name = "DURATION", value_parser = parse_timeout, help_heading = "Agent")]
    timeout: Option<Duration>,
}

impl WaitArgs {
    /// For requests that wait for no region.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout.filter(|_| self.wait.is_none()).unwrap_or(ANSWER_TIMEOUT)
    }

    pub(super) fn request(&self) -> Option<WaitRequest> {
        let patience = self.timeout.unwrap_or(WAIT_TIMEOUT).as_millis();
        Some(WaitRequest {
            stage: self.wait?,
            regions: self.wait_in.clone(),
            namespace: None,
            quorum: self.quorum,
            timeout_ms: Some(u64::try_from(patience).unwrap_or(u64::MAX)),
        })
    }

    /// One that waits for longer than the agent does.
    pub(super) fn client(&self, args: &ClientArgs) -> Result<Client, Failure> {
        let waits = self.wait.map_or(Duration::ZERO, |_| self.timeout.unwrap_or(WAIT_TIMEOUT));
        Client::new(args, self.timeout().saturating_add(waits))
    }
}

pub(super) fn run(args: &OpArgs) -> Result<ExitCode, Failure> {
    let id = args.id.clone();
    let request = OperationRequest { id, wait: args.wait.request() };
    let answer = args.wait.client(&args.client)?.post("/v1/operations", &request)?;
    answer.print(args.client.output, table)?;
    Ok(if answer.read::<OperationAnswer>()?.is_late() { code(NO) } else { ExitCode::SUCCESS })
}

pub(super) fn table(operation: &OperationAnswer) -> String {
    let mut table = Table::new(["REGION", "STAGE", "NOT YET AT"].map(|head| (head, Align::Left)));
    for (region, progress) in &operation.regions {
        let down = progress.down.iter().map(|peer| format!("{peer} (down)"));
        let missing: Vec<_> = progress.laggards.iter().cloned().chain(down).collect();
        table.row([region.clone(), progress.stage.to_string(), printable(&missing.join(", "))]);
    }
    let late = if operation.is_late() { "the time is up; it goes on its way\n" } else { "" };
    format!("operation {}\n{}{late}", operation.id, table.render())
}
