//! `weft regions`, `weft link` and `weft why`: inspect and control cross-region forwarding.

use std::process::ExitCode;

use clap::{Args, ValueEnum};

use super::client::ConnectionArgs;
use super::exit::{EXIT_CODES_HELP, Failure};
use super::namespace::NamespaceArg;
use super::output::printable;
use super::query::Target;
use super::table::{Align, Table};
use crate::http::types::{PauseRequest, RegionRow, RegionsDocument, ResyncRequest, WhyResponse};

/// List the other regions and their replication lag.
///
/// Any agent in the region can answer, because it queries the gateways. BEHIND S is an upper bound,
/// in seconds, on how far this region lags behind the other. A second table counts the records that
/// the live gateways have sent (OUT) and received (IN) on each link.
///
/// GATEWAYS counts the gateways connected to a region. STATE is 'connected', 'via REGION', 'paused'
/// or 'not connected'.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft regions
  weft regions --output json | jq '.regions[].age_ms'

{EXIT_CODES_HELP}"
))]
pub(super) struct RegionsArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Pause, resume or resync the link from another region.
///
/// Run it against any agent in the region. It applies to all of the region's gateways.
///
/// A pause also covers records that pass through the other region, and survives gateway restarts.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft link pause us
  weft link resume us
  weft link resync us

{EXIT_CODES_HELP}"
))]
pub(super) struct LinkArgs {
    /// Action to take
    action: Action,
    /// Name of the other region
    region: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Stop importing records from the region; none are lost
    Pause,
    /// Resume importing from where it stopped
    Resume,
    /// Flush all forwarded caches in this region and run anti-entropy on replicated values
    Resync,
}

/// Explain which regions receive changes to a key.
///
/// The result depends on the namespaces that the gateways forward (--carry) and on the scope rules
/// of the queried agent (--scope).
#[derive(Debug, Args)]
#[command(after_long_help = format!("Examples:\n  weft why -n users vip/7\n\n{EXIT_CODES_HELP}"))]
pub(super) struct WhyArgs {
    #[command(flatten)]
    namespace: NamespaceArg,
    /// Key to look up
    key: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn list(RegionsArgs { connection }: &RegionsArgs) -> Result<ExitCode, Failure> {
    connection
        .client()?
        .get("/v1/regions")?
        .print(connection.client.output, |document| table(document) + &traffic_table(document))?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn link(
    LinkArgs { action, region, connection }: &LinkArgs,
) -> Result<ExitCode, Failure> {
    let (client, region, paused) = (connection.client()?, region.clone(), *action == Action::Pause);
    let response = match action {
        Action::Resync => client.post("/v1/regions/resync", &ResyncRequest { region }),
        Action::Pause | Action::Resume => {
            client.post("/v1/regions/pause", &PauseRequest { region, paused })
        }
    };
    response?.print(connection.client.output, table)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn why(WhyArgs { namespace, key, connection }: &WhyArgs) -> Result<ExitCode, Failure> {
    let target = Target::new("/v1/why").param("namespace", namespace.name()).key("key", &**key)?;
    let response = connection.client()?.get(target.as_str())?;
    namespace.warn_if_default();
    response.print(
        connection.client.output,
        |WhyResponse { why, regions, .. }: &WhyResponse| {
            let why = printable(why);
            if regions.is_empty() {
                format!("not forwarded to any known region: {why}\n")
            } else {
                format!("forwarded to these regions: {why}\n{}", rows(regions))
            }
        },
    )?;
    Ok(ExitCode::SUCCESS)
}

fn table(document: &RegionsDocument) -> String {
    rows(&document.regions)
}

/// Renders the traffic after an empty line, or nothing if there are no regions.
fn traffic_table(document: &RegionsDocument) -> String {
    if document.regions.is_empty() {
        return String::new();
    }
    let mut table = Table::new([
        ("REGION", Align::Left),
        ("INVALIDATIONS OUT", Align::Right),
        ("INVALIDATIONS IN", Align::Right),
        ("VALUES OUT", Align::Right),
        ("VALUES IN", Align::Right),
        ("POSSIBLE REPEATS", Align::Right),
    ]);
    for row in &document.regions {
        let traffic = row.traffic;
        table.row([
            row.region.clone(),
            traffic.invalidations_sent.to_string(),
            traffic.invalidations_received.to_string(),
            traffic.values_sent.to_string(),
            traffic.values_received.to_string(),
            traffic.possible_repeats.to_string(),
        ]);
    }
    format!("\n{}", table.render())
}

fn rows(regions: &[RegionRow]) -> String {
    let mut table = Table::new([
        ("REGION", Align::Left),
        ("GATEWAYS", Align::Right),
        ("BEHIND S", Align::Right),
        ("STATE", Align::Left),
    ]);
    for region in regions {
        let behind = region.age_ms.map(|age| format!("{}.{:03}", age / 1_000, age % 1_000));
        let state = match (region.paused, region.gateways, &region.via) {
            (true, ..) => "paused".to_owned(),
            (false, 0, Some(via)) => format!("via {via}"),
            (false, 0, None) => "not connected".to_owned(),
            (false, ..) => "connected".to_owned(),
        };
        table.row([
            region.region.clone(),
            region.gateways.to_string(),
            behind.unwrap_or_default(),
            state,
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_render_as_a_table() {
        let json = r#"{"schema":1,"later":true,"carried":[],"regions":[
            {"region":"ap","gateways":0,"age_ms":null,"paused":false,"traffic":TRAFFIC},
            {"region":"sa","gateways":0,"age_ms":2500,"via":"us","paused":false,"traffic":TRAFFIC},
            {"region":"us","gateways":2,"age_ms":1250,"paused":true,"traffic":TRAFFIC}]}"#;
        let traffic = serde_json::json!(weft::status::RegionTraffic::default());
        let json = json.replace("TRAFFIC", &traffic.to_string());
        let regions: RegionsDocument = serde_json::from_str(&json).expect("valid");
        assert_eq!(
            table(&regions),
            "\
REGION  GATEWAYS  BEHIND S  STATE
ap             0         -  not connected
sa             0     2.500  via us
us             2     1.250  paused
"
        );
    }
}
