//! `weft wait`: polls an agent until conditions hold, for use in scripts.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::RangedU64ValueParser;

use super::client::{Client, ClientArgs};
use super::exit::{EXIT_CODES_HELP, Failure, NEGATIVE};
use super::output::printable;
use super::status::closed_gates;
use crate::http::types::StatusDocument;

/// Polling interval. The command polls because the agent may not have started yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout of a single request, so that a stopped agent cannot use up the whole deadline.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Wait until an agent is ready, has converged, or sees enough peers.
///
/// Keeps retrying if the agent has not started yet. All given conditions must hold at the same
/// time. On timeout, exits 1, or 3 if the agent is unreachable.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft wait --members 5 --timeout 30s
  weft wait --ready --converged

{EXIT_CODES_HELP}"
))]
pub(super) struct WaitArgs {
    /// Wait for at least this many live peers, including the agent; 1 or more
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    members: Option<usize>,
    /// Wait for the agent to be ready (the default if no condition is given)
    #[arg(long)]
    ready: bool,
    /// Wait until the agent has applied every record it knows of
    #[arg(long)]
    converged: bool,
    /// Maximum time to wait
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "30s",
        value_parser = crate::config::duration::parse
    )]
    timeout: Duration,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &WaitArgs) -> Result<ExitCode, Failure> {
    let deadline = Instant::now() + args.timeout;
    let mut last_failure = None;
    loop {
        let sent_at = Instant::now();
        let timeout =
            deadline.saturating_duration_since(sent_at).clamp(POLL_INTERVAL, REQUEST_TIMEOUT);
        match Client::new(&args.client, timeout)?.get("/v1/status") {
            Ok(response) => match unmet_condition(args, &response.read()?) {
                None => {
                    response.print::<StatusDocument>(args.client.output, summary)?;
                    return Ok(ExitCode::SUCCESS);
                }
                Some(condition) => {
                    last_failure =
                        Some(Failure::new(NEGATIVE, printable(&format!("timeout: {condition}"))));
                }
            },
            // The overall deadline cut this request short. Keep the earlier, more informative
            // failure.
            Err(_)
                if last_failure.is_some()
                    && sent_at.elapsed() >= timeout
                    && timeout < REQUEST_TIMEOUT => {}
            Err(failure) => last_failure = Some(failure),
        }
        if Instant::now() + POLL_INTERVAL >= deadline
            && let Some(last_failure) = last_failure
        {
            return Err(last_failure);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Describes the first unmet condition and its possible causes, or returns `None` if all are met.
fn unmet_condition(args: &WaitArgs, status: &StatusDocument) -> Option<String> {
    let missing: u64 = status.streams.iter().map(|stream| stream.missing).sum();
    let wants_ready = args.ready || (args.members.is_none() && !args.converged);
    if let Some(members) = args.members.filter(|members| status.members_alive < *members) {
        let alive = format!("{} of {members} peers are alive", status.members_alive);
        let warnings = status.warnings.iter().cloned();
        return Some(std::iter::once(alive).chain(warnings).collect::<Vec<_>>().join("; "));
    }
    if args.converged && missing > 0 {
        return Some(format!("{missing} records are missing"));
    }
    (wants_ready && !status.ready)
        .then(|| format!("the peer is not ready: {}", closed_gates(status)))
}

fn summary(status: &StatusDocument) -> String {
    format!("{} sees {} peers alive\n", status.name, status.members_alive)
}
