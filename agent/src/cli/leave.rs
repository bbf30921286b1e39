//! `weft leave`: stops an agent gracefully.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use super::client::{Client, ClientArgs};
use super::exit::{AGENT, EXIT_CODES_HELP, Failure};
use super::output::{self, printable};
use crate::http::types::{EmptyRequest, LeaveResponse};

/// How long to wait for the port to close after the response. The agent needs a tenth of this, so a
/// port that is still open belongs to a process that a supervisor has already started.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Stop an agent gracefully and wait until it has left the mesh.
///
/// The agent shuts down as on SIGTERM: it saves its snapshots, hands over its leaderships, delivers
/// its last records and exits. Exits 4 if replicated values could not be saved, or if its peers did
/// not confirm those records. A peer that is embedded in a service refuses the request.
///
/// A supervisor that restarts after a clean exit, such as Kubernetes or systemd with
/// Restart=always, starts the agent again. Stop it through the supervisor instead.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft leave
  weft leave --agent 7981 --output json

{EXIT_CODES_HELP}"
))]
pub(super) struct LeaveArgs {
    /// Maximum time to wait; the shutdown continues after it
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "15s",
        value_parser = crate::config::duration::parse_timeout
    )]
    timeout: Duration,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &LeaveArgs) -> Result<ExitCode, Failure> {
    let response = Client::new(&args.client, args.timeout)?.post("/v1/leave", &EmptyRequest {})?;
    let LeaveResponse { delivered, problem, .. } = response.read()?;
    wait_until_closed(&Client::new(&args.client, CLOSE_TIMEOUT)?);
    response.print(args.client.output, |body: &LeaveResponse| {
        format!("{} has left\n", printable(&body.name))
    })?;
    if !delivered {
        output::warn("no peer confirmed the agent's last records; undelivered ones are lost");
    }
    problem.map_or(Ok(ExitCode::SUCCESS), |problem| Err(Failure::new(AGENT, printable(&problem))))
}

/// Waits for the admin port to close, so that the next command can start an agent on it.
fn wait_until_closed(client: &Client) {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    while client.get_any("/livez").is_ok() && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
}
