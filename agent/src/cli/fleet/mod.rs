//! Fetches and presents the fleet document, for `weft top`, `weft status --all` and `weft caches`.

pub(super) mod grid;
pub(super) mod tables;
pub(super) mod tiles;
pub(super) mod units;

use super::client::{ApiResponse, Client};
use super::exit::Failure;
use super::output::printable;
use crate::http::types::FleetDocument;

/// Requests the fleet document.
pub(super) fn fetch(client: &Client) -> Result<ApiResponse, Failure> {
    client.get("/v1/fleet")
}

/// Names the cluster, the region, the serving peer and its broker.
pub(super) fn source(document: &FleetDocument) -> String {
    let FleetDocument { cluster, region, served_by, .. } = document;
    let region = if region.is_empty() { String::new() } else { format!(", region {region}") };
    let broker = document.broker.as_ref();
    let broker = broker.map(|broker| format!(", broker {} {}", broker.address, broker.state()));
    printable(&format!("cluster {cluster}{region}, via {served_by}{}", broker.unwrap_or_default()))
}

/// Renders the verdict, the peers and the findings, for `weft status --all`.
pub(super) fn render_peers(document: &FleetDocument) -> String {
    let mut out = format!("{}\n\n", printable(&document.verdict));
    out.push_str(&tables::peers(document).render());
    if !document.findings.is_empty() {
        out.push('\n');
        out.push_str(&tables::findings(document).render());
    }
    out
}

/// Renders the verdict, the totals and every table that has rows, for `weft top --once`.
pub(super) fn render_all(document: &FleetDocument) -> String {
    let mut out = format!("{}\n{}\n\n", printable(&document.verdict), source(document));
    for tile in tiles::of(document) {
        out.push_str(&format!("{:<17}{}\n", tile.title, tile.value));
    }
    let tables =
        [tables::findings, tables::peers, tables::caches, tables::regions, tables::services];
    for grid in tables.map(|table| table(document)).iter().filter(|grid| !grid.rows.is_empty()) {
        out.push('\n');
        out.push_str(&grid.render());
    }
    out
}
