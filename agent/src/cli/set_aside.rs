//! `weft sink`: lists, retries and skips the keys that a sink has set aside, and dismisses its gaps.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{EXIT_CODES_HELP, Failure, NEGATIVE, code};
use super::table::{Align, Table};
use crate::http::types::{SetAsideDocument, SinkRequest, SinkResponse, SkipRequest};

fn examples(lines: &str) -> String {
    format!("Examples:\n  {lines}\n\n{EXIT_CODES_HELP}")
}

/// Manage the changes that a sink could not deliver.
///
/// A key that fails while the target accepts others is set aside, and retried about once a minute.
/// Use any agent that has the sink in its configuration.
#[derive(Debug, Args)]
#[command(after_long_help = examples("weft sink list cdn\n  weft sink skip cdn .net-jobs"))]
pub(super) struct SinkArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the keys and prefixes that are set aside, with their errors.
    #[command(after_long_help = examples("weft sink list cdn"))]
    List(Target),
    /// Start another attempt for everything that is set aside.
    #[command(after_long_help = examples("weft sink retry cdn"))]
    Retry(Target),
    /// End the reports of gaps and refused keys, after you have cleared the target.
    ///
    /// If no peer runs the sink, any agent instead retires it: the mesh forgets its cursor and its
    /// keys, and stops reporting it.
    #[command(after_long_help = examples("weft sink dismiss cdn"))]
    Dismiss(Target),
    /// Give up keys or prefixes, whose entries may then stay in the target.
    ///
    /// A later invalidation of such a key is delivered as usual. Exits 1 if a key was not waiting.
    ///
    /// The active agent also skips keys that are only pending.
    #[command(after_long_help = examples("weft sink skip cdn .net-jobs\n  weft sink skip cdn --all"))]
    Skip {
        #[command(flatten)]
        target: Target,
        /// Keys or prefixes as they were invalidated
        #[arg(value_name = "KEY", required_unless_present = "all")]
        keys: Vec<OsString>,
        /// Skip everything that is set aside
        #[arg(long, conflicts_with = "keys")]
        all: bool,
    },
}

#[derive(Debug, Args)]
struct Target {
    /// Name of the sink
    #[arg(value_name = "SINK")]
    sink: String,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

pub(super) fn run(args: &SinkArgs) -> Result<ExitCode, Failure> {
    let (Action::List(target)
    | Action::Retry(target)
    | Action::Dismiss(target)
    | Action::Skip { target, .. }) = &args.action;
    let client = Client::new(&target.client, target.timeout.timeout)?;
    let (sink, format) = (target.sink.clone(), target.client.output);
    match &args.action {
        Action::List(_) => {
            client.post("/v1/sinks/list", &SinkRequest { sink })?.print(format, table)?;
            Ok(ExitCode::SUCCESS)
        }
        Action::Retry(_) => {
            let response = client.post("/v1/sinks/retry", &SinkRequest { sink })?;
            response.print(format, |body: &SinkResponse| {
                format!("retrying {}; `weft sink list` shows what still fails\n", body.count)
            })?;
            Ok(ExitCode::SUCCESS)
        }
        Action::Dismiss(_) => {
            let response = client.post("/v1/sinks/dismiss", &SinkRequest { sink })?;
            response.print(format, |body: &SinkResponse| format!("{} dismissed\n", body.count))?;
            Ok(ExitCode::SUCCESS)
        }
        Action::Skip { keys, all, .. } => {
            let keys = BTreeSet::from_iter(keys);
            let keys_hex = keys.iter().map(|key| hex::encode(key.as_encoded_bytes())).collect();
            let request = SkipRequest { sink, keys: Vec::new(), keys_hex, all: *all };
            let response = client.post("/v1/sinks/skip", &request)?;
            let missing = keys.len().saturating_sub(response.read::<SinkResponse>()?.count);
            response.print(format, |body: &SinkResponse| match missing {
                0 => format!("{} skipped\n", body.count),
                _ => format!("{} skipped, {missing} not waiting at this agent\n", body.count),
            })?;
            Ok(if missing == 0 { ExitCode::SUCCESS } else { code(NEGATIVE) })
        }
    }
}

fn table(document: &SetAsideDocument) -> String {
    if document.keys.is_empty() {
        return "nothing is set aside\n".to_owned();
    }
    let mut table = Table::new(["KIND", "KEY", "ERROR"].map(|title| (title, Align::Left)));
    for key in &document.keys {
        table.row([&key.kind, &key.key, &key.reason].map(String::clone));
    }
    table.render()
}
