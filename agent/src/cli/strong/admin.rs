//! `weft strong`: its subcommands, and those of them that change the voters.

use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::group::SlowConnectionArgs;
use super::{backup, recover, status};
use crate::cli::exit::{EXIT_CODES_HELP, Failure, OUTCOME_UNKNOWN};
use crate::cli::output::printable;
use crate::http::types::strong::{VotersRequest, VotersResponse};

/// Inspect, change, back up or recover the voters of strong mode.
///
/// The voters are the agents started with --voters and --strong-dir. They store strong values and
/// locks, and serve them while a majority of them works.
///
/// Use any agent of the mesh. A change needs a working majority before and after it. After exit
/// code 5, check `weft strong status` before repeating it.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft strong status
  weft strong replace c d
  weft strong backup weft.backup

{EXIT_CODES_HELP}"
))]
pub(in crate::cli) struct StrongArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Status(status::StatusArgs),
    Add(AddArgs),
    Remove(RemoveArgs),
    Replace(ReplaceArgs),
    Backup(backup::BackupArgs),
    Recover(recover::RecoverArgs),
}

/// Add a voter.
///
/// First start the new agent with an empty --strong-dir, and with --voters naming the current voters
/// and itself. The command returns once it has copied the state and votes. Use an odd number of
/// voters: four survive no more failures than three.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft agent --config weft.toml --voters a,b,c,d --strong-dir /var/lib/weft/strong  # on host d
  weft strong add d

{EXIT_CODES_HELP}"
))]
struct AddArgs {
    /// Name of the running peer
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    connection: SlowConnectionArgs,
}

/// Remove a voter.
///
/// The voter need not be running, but a majority must work both before and after the change.
#[derive(Debug, Args)]
#[command(after_long_help = format!("Examples:\n  weft strong remove c\n\n{EXIT_CODES_HELP}"))]
struct RemoveArgs {
    /// Name of the voter
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    connection: SlowConnectionArgs,
}

/// Replace a voter with another peer, in one step.
///
/// Start the new agent as for `weft strong add`. A voter that has only lost its disk needs no
/// command: restart it under its name with an empty directory.
#[derive(Debug, Args)]
#[command(after_long_help = format!("Examples:\n  weft strong replace c d\n\n{EXIT_CODES_HELP}"))]
struct ReplaceArgs {
    /// Name of the voter to remove
    #[arg(value_name = "OLD")]
    old: String,
    /// Name of the running peer to add
    #[arg(value_name = "NEW")]
    new: String,
    #[command(flatten)]
    connection: SlowConnectionArgs,
}

pub(in crate::cli) fn run(args: &StrongArgs) -> Result<ExitCode, Failure> {
    match &args.action {
        Action::Status(args) => status::run(args),
        Action::Add(args) => change(&args.connection, None, Some(&args.name)),
        Action::Remove(args) => change(&args.connection, Some(&args.name), None),
        Action::Replace(args) => change(&args.connection, Some(&args.old), Some(&args.new)),
        Action::Backup(args) => backup::run(args),
        Action::Recover(args) => recover::run(args),
    }
}

fn change(
    connection: &SlowConnectionArgs,
    remove: Option<&str>,
    add: Option<&str>,
) -> Result<ExitCode, Failure> {
    let group = connection.group()?;
    let request = VotersRequest {
        add: add.map(str::to_owned),
        remove: remove.map(str::to_owned),
        timeout_ms: Some(group.timeout_ms()),
    };
    let response = group.write("/v1/strong/voters", &request).map_err(|mut failure| {
        if failure.code == OUTCOME_UNKNOWN {
            failure.message += "; see `weft strong status` before retrying";
        }
        failure
    })?;
    response.print(connection.client.output, |response: &VotersResponse| {
        let changes = [("added", &response.added), ("removed", &response.removed)].into_iter();
        changes
            .filter_map(|(verb, name)| Some(format!("{verb} {}\n", printable(name.as_ref()?))))
            .collect()
    })?;
    Ok(ExitCode::SUCCESS)
}
