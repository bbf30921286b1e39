//! `weft rtt`: prints the round-trip times that one peer has measured.

use std::process::ExitCode;

use clap::Args;

use super::broker::warn_if_disconnected;
use super::client::ConnectionArgs;
use super::exit::{EXIT_CODES_HELP, Failure, NEGATIVE, USAGE};
use super::query::Target;
use super::table::{Align, Table};
use crate::http::types::{LinksDocument, Report};

/// Show round-trip times between peers.
///
/// Without arguments, shows the times from the agent to every member. With one peer, shows the time
/// from the agent to it, and with two, the time from the first to the second. Times are smoothed
/// measurements of the mesh's own traffic. PACKET is the largest packet in use, and MISSING
/// counts the member's records that have not been applied. Exits 1 if the time is not known.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft rtt
  weft rtt web-2
  weft rtt web-2 web-3

{EXIT_CODES_HELP}"
))]
pub(super) struct RttArgs {
    /// The destination, or the source and the destination
    #[arg(value_name = "PEER", num_args = 0..=2, action = clap::ArgAction::Set)]
    peers: Vec<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn run(args: &RttArgs) -> Result<ExitCode, Failure> {
    let from = args.peers.first().filter(|_| args.peers.len() > 1).map(String::as_str);
    let target = Target::new("/v1/fleet/links").param("peer", from);
    let mut response = args.connection.client()?.get(target.as_str())?;
    let LinksDocument { peer: from, report, links, broker, .. } = response.read()?;
    warn_if_disconnected(broker.as_ref());
    let to = args.peers.last();
    if to == Some(&from) {
        return Err(Failure::new(USAGE, format!("{from} is both ends; name another peer")));
    }
    if let (Some(to), Some(links)) = (to, response.document["links"].as_array_mut()) {
        links.retain(|link| link["name"] == **to);
    }
    let link = links.iter().find(|link| Some(&link.name) == to);
    let problem = match (report, to, link) {
        (Report::Unsupported, ..) => format!("{from} cannot report its links; upgrade it"),
        (Report::Pending, ..) => format!("{from} is too busy to answer; retry in a second"),
        (Report::Silent, ..) => format!("{from} does not respond; run `weft doctor`"),
        (_, Some(to), None) => format!("{from} has no member named {to:?}; see `weft members`"),
        (_, Some(to), Some(link)) if link.round_trip_us.is_none() => {
            format!("{from} has no measurement for {to}, which is {}", link.state)
        }
        _ => String::new(),
    };
    response.print(args.connection.client.output, table)?;
    if problem.is_empty() { Ok(ExitCode::SUCCESS) } else { Err(Failure::new(NEGATIVE, problem)) }
}

fn table(document: &LinksDocument) -> String {
    if document.report != Report::Ok {
        return String::new();
    }
    let mut table = Table::new([
        ("FROM", Align::Left),
        ("TO", Align::Left),
        ("STATE", Align::Left),
        ("RTT MS", Align::Right),
        ("PACKET", Align::Right),
        ("MISSING", Align::Right),
    ]);
    for link in &document.links {
        let milliseconds = |us| format!("{}.{:03}", us / 1_000, us % 1_000);
        table.row([
            document.peer.clone(),
            link.name.clone(),
            link.state.clone(),
            link.round_trip_us.map(milliseconds).unwrap_or_default(),
            link.packet_bytes.map(|bytes| bytes.to_string()).unwrap_or_default(),
            link.missing.to_string(),
        ]);
    }
    table.render()
}
