//! `weft lease`: grants, renews or revokes a lease.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{EXIT_CODES_HELP, Failure};
use super::namespace::NamespaceArg;
use crate::http::LeaseRequest;
use crate::http::types::InvalidateResponse;

/// Grant, renew or revoke a lease.
///
/// Cache entries attached to a lease are removed on every peer when it expires or is revoked. The
/// lifetime counts from now. To keep the lease alive, repeat the command every third of its
/// lifetime.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft lease -n sessions login:42 --for 30s
  weft lease -n sessions login:42 --revoke

{EXIT_CODES_HELP}"
))]
pub(super) struct LeaseArgs {
    #[command(flatten)]
    namespace: NamespaceArg,
    /// Name of the lease
    #[arg(value_name = "LEASE")]
    name: String,
    /// Lifetime of the lease, such as 30s
    #[arg(long = "for", value_name = "DURATION", value_parser = crate::config::duration::parse_lease, required_unless_present = "revoke")]
    lifetime: Option<Duration>,
    /// Revoke the lease now
    #[arg(long, conflicts_with = "lifetime")]
    revoke: bool,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

pub(super) fn run(args: &LeaseArgs) -> Result<ExitCode, Failure> {
    // A lifetime of 0 revokes the lease, so a grant lasts at least 1 ms.
    let lifetime = args.lifetime.map_or(0, |lifetime| lifetime.as_millis().max(1));
    let request = LeaseRequest {
        namespace: args.namespace.name().to_owned(),
        name: args.name.clone(),
        lifetime_ms: u64::try_from(lifetime).unwrap_or(u64::MAX),
    };
    let client = Client::new(&args.client, args.timeout.timeout)?;
    let response = client.post("/v1/lease", &request)?;
    let done = if args.revoke { "revoked\n" } else { "granted\n" };
    response.print(args.client.output, |_: &InvalidateResponse| done.to_owned())?;
    args.namespace.warn_if_default();
    Ok(ExitCode::SUCCESS)
}
