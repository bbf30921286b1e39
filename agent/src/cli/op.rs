//! `weft op`: tracks a write across regions. Also defines the `--wait` flags.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use weft::Stage;

use super::client::{Client, ClientArgs, list};
use super::exit::{EXIT_CODES_HELP, Failure, NEGATIVE, code};
use super::output::printable;
use super::table::{Align, Table};
use crate::config::duration::parse_timeout;
use crate::http::types::{OperationRequest, OperationResponse, WaitRequest};

/// Default time for the agent to respond, excluding the time it waits for other regions.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Show or wait for the progress of a write in other regions.
///
/// A write passes four stages: sent (published in its own region), exported (received by a gateway
/// there), imported (published by a gateway of the other region) and applied (by every live peer
/// there). Any agent in the writer's region can answer. Exits 1 if --wait times out; the write
/// continues to propagate.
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
    /// Operation ID [default: everything the agent has published so far]
    id: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Flags for waiting until a write reaches other regions.
#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct WaitArgs {
    /// Wait for a stage in other regions: sent, exported, imported or applied
    #[arg(long, value_name = "STAGE")]
    wait: Option<Stage>,
    /// Wait only for these regions (comma-separated)
    #[arg(long, value_name = "REGIONS", requires = "wait")]
    wait_in: Vec<String>,
    /// Stop waiting once this many regions reach the stage
    #[arg(long, value_name = "N", requires = "wait")]
    quorum: Option<usize>,
    /// Timeout; at most 60s with --wait [default: 5s, or 30s with --wait]
    #[arg(long, env = "WEFT_TIMEOUT", value_name = "DURATION", value_parser = parse_timeout, help_heading = "Agent")]
    timeout: Option<Duration>,
}

impl WaitArgs {
    /// Returns the time available for acknowledgements from the agent's own region.
    pub(super) fn ack_timeout(&self) -> Duration {
        self.timeout.unwrap_or(RESPONSE_TIMEOUT)
    }

    /// Returns the timeout of a request that does not wait for other regions.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout.filter(|_| self.wait.is_none()).unwrap_or(RESPONSE_TIMEOUT)
    }

    pub(super) fn request(&self) -> Result<Option<WaitRequest>, Failure> {
        let Some(stage) = self.wait else { return Ok(None) };
        let timeout_ms = self.timeout.unwrap_or(WAIT_TIMEOUT).as_millis();
        Ok(Some(WaitRequest {
            stage,
            regions: list("--wait-in", &self.wait_in)?,
            namespace: None,
            quorum: self.quorum,
            timeout_ms: Some(u64::try_from(timeout_ms).unwrap_or(u64::MAX)),
        }))
    }

    /// Returns a client whose timeout exceeds the time the agent waits for other regions.
    pub(super) fn client(&self, args: &ClientArgs) -> Result<Client, Failure> {
        let wait_time = self.wait.map_or(Duration::ZERO, |_| self.timeout.unwrap_or(WAIT_TIMEOUT));
        Client::new(args, self.timeout().saturating_add(wait_time))
    }
}

pub(super) fn run(args: &OpArgs) -> Result<ExitCode, Failure> {
    let id = args.id.clone();
    let request = OperationRequest { id, wait: args.wait.request()? };
    let response = args.wait.client(&args.client)?.post("/v1/operations", &request)?;
    response.print(args.client.output, table)?;
    Ok(if response.read::<OperationResponse>()?.timed_out() {
        code(NEGATIVE)
    } else {
        ExitCode::SUCCESS
    })
}

pub(super) fn table(operation: &OperationResponse) -> String {
    let mut table = Table::new(["REGION", "STAGE", "NOT YET AT"].map(|title| (title, Align::Left)));
    for (region, progress) in &operation.regions {
        let down = progress.down.iter().map(|peer| format!("{peer} (down)"));
        let missing: Vec<_> = progress.laggards.iter().cloned().chain(down).collect();
        table.row([region.clone(), progress.stage.to_string(), printable(&missing.join(", "))]);
    }
    let timeout_notice =
        if operation.timed_out() { "timed out; the write is still propagating\n" } else { "" };
    format!("operation {}\n{}{timeout_notice}", operation.id, table.render())
}
