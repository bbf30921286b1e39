//! `weft members`: prints the membership list.

use std::process::ExitCode;

use clap::Args;

use super::broker::warn_if_disconnected;
use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{EXIT_CODES_HELP, Failure};
use super::table::{Align, Table};
use crate::http::types::Members;

/// List the peers in the mesh.
///
/// Shows the agent's view of the membership. Peers that left or went down stay listed for an hour.
/// BOOT is the peer's generation, which increases when it restarts. RTT MS is the round-trip time
/// from the agent in milliseconds. Over a broker, ADDRESS only identifies the peer's process.
///
/// While the agent is disconnected from its broker, members keep their last state, and the command
/// prints a warning.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft members
  weft members --output json | jq -r '.members[] | select(.state == \"alive\") | .name'

{EXIT_CODES_HELP}"
))]
pub(super) struct MembersArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

pub(super) fn run(args: &MembersArgs) -> Result<ExitCode, Failure> {
    let client = Client::new(&args.client, args.timeout.timeout)?;
    let response = client.get("/v1/members")?;
    warn_if_disconnected(response.read::<Members>()?.broker.as_ref());
    response.print(args.client.output, table)?;
    Ok(ExitCode::SUCCESS)
}

fn table(document: &Members) -> String {
    let mut table = Table::new([
        ("NAME", Align::Left),
        ("ADDRESS", Align::Left),
        ("STATE", Align::Left),
        ("REGION", Align::Left),
        ("ZONE", Align::Left),
        ("BOOT", Align::Right),
        ("RTT MS", Align::Right),
    ]);
    for member in &document.members {
        let self_marker = if member.is_self { " (this)" } else { "" };
        table.row([
            format!("{}{self_marker}", member.name),
            member.addr.to_string(),
            member.state.clone(),
            member.region.clone(),
            member.zone.clone(),
            member.boot.to_string(),
            milliseconds(member.round_trip_us),
        ]);
    }
    table.render()
}

/// Formats microseconds as milliseconds with three decimals. Zero means not measured yet, and gives
/// an empty string.
fn milliseconds(us: u64) -> String {
    if us == 0 { String::new() } else { format!("{}.{:03}", us / 1000, us % 1000) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_render_as_a_table() {
        let json = r#"{"schema":1,"later":true,"members":[
            {"name":"a","addr":"127.0.0.1:7946","region":"eu","zone":"","boot":3,"state":"alive","self":true,"round_trip_us":0,"facts":{}},
            {"name":"bb","addr":"127.0.0.1:7947","region":"eu","zone":"z","boot":12,"state":"suspect","self":false,"round_trip_us":1250,"facts":{}}]}"#;
        let members: Members = serde_json::from_str(json).expect("valid");
        assert_eq!(
            table(&members),
            "\
NAME      ADDRESS         STATE    REGION  ZONE  BOOT  RTT MS
a (this)  127.0.0.1:7946  alive    eu      -        3       -
bb        127.0.0.1:7947  suspect  eu      z       12   1.250
"
        );
    }
}
