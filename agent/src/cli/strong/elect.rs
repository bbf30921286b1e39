//! `weft elect`: campaigns in a leader election, or observes one.

use std::ffi::OsString;
use std::num::NonZeroU64;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::group::{Group, RETRY_INTERVAL, millis, retry};
use super::hold::{self, HoldArgs};
use crate::cli::exit::{EXIT_CODES_HELP, Failure};
use crate::cli::output::{self, Format, PipeState};
use crate::cli::query::Target;
use crate::http::types::SCHEMA;
use crate::http::types::strong::LockResponse;

/// The length of an observer's long poll, and so the delay until it notices a lost majority.
const OBSERVE_WAIT: Duration = Duration::from_secs(5);

/// Campaign in a leader election, or observe the leader.
///
/// Waits until this process is elected, prints its fencing token, and remains the leader until it
/// receives SIGINT or SIGTERM. Exits 6 if the leadership is lost. An election is the lock of the
/// same name, and VALUE is shown to observers.
///
/// With a command, runs it while leading and resigns when it ends, exactly as `weft lock` does.
///
/// VALUE has at most 1 KiB. The JSON output has `name`, `value` and `token`. With a command, the
/// token is printed on stderr.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft elect scheduler host-a:8080
  weft elect scheduler host-a:8080 -- ./scheduler --listen :8080
  weft elect scheduler --observe
  weft elect scheduler --observe --count 1 --output json

{EXIT_CODES_HELP}"
))]
pub(in crate::cli) struct ElectArgs {
    /// Name of the election
    #[arg(value_name = "NAME")]
    name: String,
    /// Value that observers see while this process leads, such as its address
    #[arg(value_name = "VALUE", required_unless_present = "observe")]
    value: Option<String>,
    /// Program to run while leading, and its arguments
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<OsString>,
    /// Print the current leader and each later one, instead of campaigning
    ///
    /// A leader that is quickly replaced can be skipped. Fails if the group stays unavailable for
    /// --timeout.
    #[arg(long, conflicts_with_all = ["value", "command", "ttl", "wait", "no_wait"])]
    observe: bool,
    /// With --observe, exit after this many lines
    #[arg(short, long, value_name = "N", conflicts_with = "value")]
    count: Option<NonZeroU64>,
    #[command(flatten)]
    hold: HoldArgs,
}

pub(in crate::cli) fn run(args: &ElectArgs) -> Result<ExitCode, Failure> {
    let Some(value) = args.value.as_deref() else { return observe(args) };
    hold::run(&args.hold, &args.name, Some(value), &args.command, |token| {
        let format = args.hold.connection.client.output;
        let line = match format {
            // The command's output is not mixed with this line.
            _ if !args.command.is_empty() => {
                output::diagnostic(&format!("weft: elected with token {token}"));
                return Ok(());
            }
            Format::Table => format!("elected with token {token}"),
            Format::Json => {
                json!({ "schema": SCHEMA, "name": args.name, "value": value, "token": token })
                    .to_string()
            }
        };
        output::print_as(format, &format!("{line}\n")).map(drop)
    })
}

fn observe(args: &ElectArgs) -> Result<ExitCode, Failure> {
    args.hold.validate(&args.name, "")?;
    let connection = &args.hold.connection;
    let (client, timeout) = (connection.client()?, connection.timeout.timeout);
    let target = || Target::new("/v1/strong/locks").param("name", &*args.name);
    let read = |timeout| Group::new(&client, timeout, Duration::ZERO).read(target());

    let mut response = read(timeout)?;
    let (mut printed, mut last_token) = (0, None);
    loop {
        let lock: LockResponse = response.read()?;
        if last_token.replace(lock.token) != Some(lock.token) {
            let line = match connection.client.output {
                Format::Json => response.document.to_string(),
                Format::Table if lock.held => {
                    let value = output::field(&lock.value.or(lock.value_hex).unwrap_or_default());
                    format!("leader with token {}: {value}", lock.token)
                }
                Format::Table => "no leader".to_owned(),
            };
            printed += 1;
            let pipe = output::print_as(connection.client.output, &format!("{line}\n"))?;
            if pipe == PipeState::Closed || args.count.is_some_and(|count| count.get() == printed) {
                return Ok(ExitCode::SUCCESS);
            }
        }
        let poll = target()
            .param("after", &*lock.token.to_string())
            .param("wait_ms", &*millis(OBSERVE_WAIT).to_string());
        response = Group::new(&client, timeout, OBSERVE_WAIT).read(poll).or_else(|_| {
            std::thread::sleep(RETRY_INTERVAL);
            retry(timeout, read)
        })?;
    }
}
