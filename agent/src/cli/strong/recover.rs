//! `weft strong recover`: creates a new group from a voter directory or a backup, offline.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use serde_json::json;
use weft::strong::limits::LOCK_TTL_MAX;
use weft::text::{duration, shell_word};

use crate::cli::exit::{AGENT, EXIT_CODES_HELP, Failure, USAGE};
use crate::cli::output::{self, Format};
use crate::http::types::SCHEMA;

/// Recover from the permanent loss of a majority of the voters.
///
/// Turns the directory of a surviving voter, or a backup, into a new group with one voter. Stop all
/// voters first, and run this once, as the agent's user. It does not contact any agent, but the new
/// voter refuses to serve if it finds a working group when it starts.
///
/// This can lose acknowledged writes: those that the survivor had not received, or all since the
/// backup. It also ends all locks. If a majority of the voters can be restarted, do that instead.
///
/// No lock is granted for five minutes. Revisions and fencing tokens of the new group are higher
/// than the old ones, unless the host's clock is wrong. The JSON output has `name`, `group`,
/// `revision` and `keys`.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft strong recover --strong-dir /var/lib/weft/strong --yes
  weft strong recover --strong-dir /var/lib/weft/strong --from weft.backup --name a --yes

{EXIT_CODES_HELP}"
))]
pub(super) struct RecoverArgs {
    /// Directory of the surviving voter, or with --from the directory to restore into; its
    /// previous values are saved there as replaced-GROUP.backup
    #[arg(long, value_name = "DIR")]
    strong_dir: PathBuf,
    /// File from `weft strong backup` to take the values from
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Name of the agent that will use the directory [default: the name stored in it]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Confirm that acknowledged writes may be lost
    #[arg(long)]
    yes: bool,
    /// Output format
    #[arg(short, long, env = "WEFT_OUTPUT", value_name = "FORMAT", default_value = "table")]
    output: Format,
}

pub(super) fn run(args: &RecoverArgs) -> Result<ExitCode, Failure> {
    if !args.yes {
        let loss = match args.from {
            Some(_) => "replaces the directory's values, loses every write since the backup",
            None => "loses the acknowledged writes that this voter had not received",
        };
        let message = format!(
            "nothing was changed: recovery {loss}, ends all locks, and retires the \
             other voters. If a majority of the voters can be restarted, do that \
             instead. Otherwise stop all voters and repeat this command with --yes"
        );
        return Err(Failure::new(USAGE, message));
    }
    let recovered =
        weft::strong::recover(&args.strong_dir, args.name.as_deref(), args.from.as_deref())
            .map_err(|error| Failure::new(AGENT, error.to_string()))?;

    let (name, revision, keys) = (&recovered.name, recovered.revision, recovered.keys);
    let group = format!("{:016x}", recovered.group);
    let text = match args.output {
        Format::Json => {
            let document = json!({
                "schema": SCHEMA, "name": name, "group": group, "revision": revision, "keys": keys,
            });
            format!("{document}\n")
        }
        Format::Table => {
            let directory = shell_word(&args.strong_dir.to_string_lossy());
            let (name, blocked) = (shell_word(name), duration::format(LOCK_TTL_MAX));
            let voters = shell_word(&recovered.name.replace(',', "\\,"));
            format!(
                "recovered group {group} at revision {revision}; keys: {keys}

Next steps:
  1. Start the only voter, with its other settings as before, and any further ones in --voters:
       weft agent --name {name} --voters {voters} --strong-dir {directory}
  2. Move each further voter's directory away, start it, and run `weft strong add NAME`.
  3. Wait for `weft check --strong`, and take a backup before you delete any directory.

The group grants no locks for its first {blocked}, until every earlier holder has given up.
"
            )
        }
    };
    output::print_as(args.output, &text)?;
    Ok(ExitCode::SUCCESS)
}
