//! `weft regions`, `weft link` and `weft why`: the other regions, the links with them, and what goes there.

use std::process::ExitCode;

use clap::{Args, ValueEnum};

use super::client::Asked;
use super::exit::{EXIT_CODES_HELP, Failure};
use super::output::printable;
use super::table::{Align, Table};
use crate::http::types::{PauseRequest, RegionRow, RegionsDocument, ResyncRequest, WhyAnswer};

/// List the other regions, and how far behind each is.
///
/// Any agent of a region answers: it asks the gateways. BEHIND says how old what came from a region may be.
#[derive(Debug, Args)]
#[command(after_long_help = EXIT_CODES_HELP)]
pub(super) struct RegionsArgs {
    #[command(flatten)]
    asked: Asked,
}

/// Pause, resume or resync what comes from another region.
///
/// Any agent of a region can say so, and it holds for all of its gateways.
#[derive(Debug, Args)]
#[command(after_long_help = EXIT_CODES_HELP)]
pub(super) struct LinkArgs {
    /// What to do
    action: Action,
    /// The other region
    region: String,
    #[command(flatten)]
    asked: Asked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Take in nothing from there; nothing is lost
    Pause,
    /// Go on where it was
    Resume,
    /// Drop all carried namespaces in this region, and compare held values
    Resync,
}

/// Say to which regions a change of a key goes, and why.
///
/// That depends on what the gateways carry, and on the scopes of the agent that is asked.
#[derive(Debug, Args)]
#[command(after_long_help = EXIT_CODES_HELP)]
pub(super) struct WhyArgs {
    /// Name of the cache
    #[arg(short, long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// The key
    key: String,
    #[command(flatten)]
    asked: Asked,
}

pub(super) fn list(RegionsArgs { asked }: &RegionsArgs) -> Result<ExitCode, Failure> {
    asked.client()?.get("/v1/regions")?.print(asked.client.output, table)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn link(LinkArgs { action, region, asked }: &LinkArgs) -> Result<ExitCode, Failure> {
    let (client, region, paused) = (asked.client()?, region.clone(), *action == Action::Pause);
    let answer = match action {
        Action::Resync => client.post("/v1/regions/resync", &ResyncRequest { region }),
        Action::Pause | Action::Resume => {
            client.post("/v1/regions/pause", &PauseRequest { region, paused })
        }
    };
    answer?.print(asked.client.output, table)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn why(WhyArgs { namespace, key, asked }: &WhyArgs) -> Result<ExitCode, Failure> {
    let answer = asked.client()?.get_with("/v1/why", &[("namespace", namespace), ("key", key)])?;
    answer.print(asked.client.output, |WhyAnswer { why, regions, .. }: &WhyAnswer| {
        let why = printable(why);
        if regions.is_empty() {
            format!("it goes to no other region that is known here: {why}\n")
        } else {
            format!("it goes to these regions: {why}\n{}", rows(regions))
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

fn table(document: &RegionsDocument) -> String {
    rows(&document.regions)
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
            (false, 0, Some(via)) => format!("by way of {via}"),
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
    fn a_table_for_people() {
        let json = r#"{"schema":1,"later":true,"regions":[
            {"region":"ap","gateways":0,"age_ms":null,"paused":false},
            {"region":"sa","gateways":0,"age_ms":2500,"via":"us","paused":false},
            {"region":"us","gateways":2,"age_ms":1250,"paused":true}]}"#;
        let regions: RegionsDocument = serde_json::from_str(json).expect("valid");
        assert_eq!(
            table(&regions),
            "\
REGION  GATEWAYS  BEHIND S  STATE
ap             0         -  not connected
sa             0     2.500  by way of us
us             2     1.250  paused
"
        );
    }
}
