//! `weft forget`: removes a permanently failed peer from the horizon.

use std::process::ExitCode;

use clap::Args;

use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{EXIT_CODES_HELP, Failure, NEGATIVE, code};
use crate::http::types::{ForgetRequest, ForgetResponse, NotForgottenReason};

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
/// With the name from a `source_unfollowed` finding, it ends that finding on every peer.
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
    let peer = &args.peer;
    response.print(args.client.output, |body: &ForgetResponse| match body.reason {
        None if weft::status::sources::is_source_name(peer) => "source forgotten\n".to_owned(),
        None if body.forgotten == 1 => "1 stream forgotten\n".to_owned(),
        None => format!("{} streams forgotten\n", body.forgotten),
        Some(NotForgottenReason::Live) => format!("nothing forgotten: {peer} is alive\n"),
        Some(NotForgottenReason::Over) => {
            format!("nothing to forget: {peer} has left or was already forgotten\n")
        }
        Some(NotForgottenReason::Unknown) => {
            format!("nothing forgotten: {peer} is not a known peer\n")
        }
    })?;
    let is_forgotten = matches!(body.reason, None | Some(NotForgottenReason::Over));
    Ok(if is_forgotten { ExitCode::SUCCESS } else { code(NEGATIVE) })
}
