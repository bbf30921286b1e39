//! `weft caches`: prints the statistics of each namespace, summed over the region's peers.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::client::ConnectionArgs;
use super::exit::{EXIT_CODES_HELP, Failure};
use super::fleet::{self, tables};
use super::output::{self, Format};
use super::table::truncate;
use crate::http::types::{FleetDocument, PeerRow, Report};

/// Keeps the warning about omitted peers to a few lines.
const NAMES_WIDTH_MAX: usize = 200;

/// List the caches of all peers in the region.
///
/// Shows one row per namespace, summed over the peers that have opened it, including services that
/// embed Weft. Warns if a peer did not report and is therefore missing from the sums.
///
/// A Redis database appears once it has keys or lookups, and its FULL is measured against what the
/// other databases leave of --resp-maxmemory. The JSON output has the `caches` of GET /v1/fleet,
/// and the peers that did not report in `omitted`.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Columns:
  PEERS          peers that have opened the namespace
  BYTES          current size, if there is a limit in bytes
  FULL           share of the capacity or byte limit in use, whichever is higher
  HITS           hit ratio since the caches were opened
  INVALIDATED/S  entries removed by key invalidations per second
  LOAD-P99       upper bound on the 99th percentile of load time, on the slowest peer
  EVICTED        evictions since the caches were opened
  REFUSED        refused fills since then
  VIOLATIONS     consistency violations since then

Examples:
  weft caches
  weft caches --output json | jq -r '.caches[] | select(.hit_ratio < 0.5) | .namespace'

{EXIT_CODES_HELP}"
))]
pub(super) struct CachesArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn run(args: &CachesArgs) -> Result<ExitCode, Failure> {
    let response = fleet::fetch(&args.connection.client()?)?;
    let document: FleetDocument = response.read()?;
    let is_omitted = |peer: &&PeerRow| peer.report != Report::Ok && peer.state != "left";
    let omitted: Vec<&PeerRow> = document.peers.iter().filter(is_omitted).collect();
    let format = args.connection.client.output;
    let text = match format {
        Format::Table => tables::caches(&document).render(),
        Format::Json => {
            let row = |peer: &&PeerRow| json!({ "name": peer.name, "report": peer.report });
            let omitted: Vec<_> = omitted.iter().map(row).collect();
            let caches = &response.document["caches"];
            let json = json!({ "schema": document.schema, "caches": caches, "omitted": omitted });
            format!("{json}\n")
        }
    };
    output::print_as(format, &text)?;
    if format == Format::Table && !omitted.is_empty() {
        let name = |peer: &&PeerRow| format!("{} ({})", peer.name, peer.report.label());
        let names = omitted.iter().map(name).collect::<Vec<_>>().join(", ");
        let names = truncate(&names, NAMES_WIDTH_MAX);
        output::warn(&format!("the sums omit {names}; see `weft status --all`"));
    }
    Ok(ExitCode::SUCCESS)
}
