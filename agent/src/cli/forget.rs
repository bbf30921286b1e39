//! `weft forget`: removes a permanently failed peer from the horizon, or retires a source.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use weft::status::sources;

use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{EXIT_CODES_HELP, Failure, NEGATIVE, code};
use super::output;
use crate::http::types::{ForgetRequest, ForgetResponse, Members, NotForgottenReason};

/// Nine rounds of metadata gossip, of which a small mesh needs two.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Stop waiting for a peer that is permanently gone.
///
/// A peer that is down may still be writing on the other side of a network partition. The horizon
/// (the time up to which all invalidations are applied) therefore stops under the strict policy, or
/// covers only reachable peers under the available policy.
///
/// This command declares that the peer has no records beyond those already known, and tells the
/// other peers. If the peer does return, its records are applied as usual, and the horizon includes
/// it again once it has caught up. Exits 1 if the peer is alive or unknown.
///
/// Records that the peer never delivered are accepted as lost. One that is known to be missing
/// causes a flush within about 30 seconds.
///
/// With the name from a `source_unfollowed` finding, it ends that finding on every peer. It waits
/// until another peer has confirmed that, and exits 1 if none does within 90 seconds.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft forget worker-7

{EXIT_CODES_HELP}"
))]
pub(super) struct ForgetArgs {
    /// Name of the peer, or the ID that `weft status` shows in its place
    #[arg(value_name = "PEER")]
    peer: String,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

pub(super) fn run(args: &ForgetArgs) -> Result<ExitCode, Failure> {
    let client = Client::new(&args.client, args.timeout.timeout)?;
    let response = client.post("/v1/forget", &ForgetRequest { peer: args.peer.clone() })?;
    let body: ForgetResponse = response.read()?;
    let (peer, is_source) = (&args.peer, sources::is_source_name(&args.peer));
    if is_source && body.reason.is_none() {
        confirm_retirement(&client, peer)?;
    }
    response.print(args.client.output, |body: &ForgetResponse| match body.reason {
        None if is_source => "source forgotten\n".to_owned(),
        None if body.forgotten == 1 => "1 stream forgotten\n".to_owned(),
        None => format!("{} streams forgotten\n", body.forgotten),
        Some(NotForgottenReason::Live) => format!("nothing forgotten: {peer} is alive\n"),
        Some(NotForgottenReason::Over) => {
            format!("nothing to forget: {peer} has left or was already forgotten\n")
        }
        Some(NotForgottenReason::Unknown) if is_source => {
            format!("nothing forgotten: this agent does not report {peer}; see `weft status`\n")
        }
        Some(NotForgottenReason::Unknown) => {
            format!("nothing forgotten: {peer} is not a known peer\n")
        }
    })?;
    let is_forgotten = matches!(body.reason, None | Some(NotForgottenReason::Over));
    Ok(if is_forgotten { ExitCode::SUCCESS } else { code(NEGATIVE) })
}

/// Waits until the retirement of a source would survive the end of the agent.
fn confirm_retirement(client: &Client, name: &str) -> Result<(), Failure> {
    output::diagnostic("waiting for confirmation, which usually takes up to 20 seconds");
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    loop {
        let Members { members, .. } = client.get("/v1/members")?.read()?;
        let live = members.iter().filter(|it| matches!(&*it.state, "alive" | "suspect"));
        let (confirmed, rest): (Vec<_>, Vec<_>) =
            live.partition(|it| sources::has_retired(&it.facts, name));
        let problem = if rest.iter().any(|it| it.is_self) {
            "has not saved that; see its log"
        } else if confirmed.len() == 1 && !rest.is_empty() {
            "no other peer has confirmed that; keep it running, check `weft doctor`"
        } else {
            return Ok(());
        };
        if Instant::now() >= deadline {
            let message =
                format!("the agent has forgotten {name}, but {problem}, and repeat this command");
            return Err(Failure::new(NEGATIVE, message));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
