//! `weft doctor`: examines the whole mesh and names its faults.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use super::client::{Client, ClientArgs};
use super::exit::{self, EXIT_CODES_HELP, Failure, NEGATIVE};
use super::output::printable;
use crate::http::types::{CheckStatus, DoctorDocument, RunRequest};

/// Examine the whole mesh and name its faults.
///
/// Has the peers of the agent's region exchange a canary, which invalidates nothing, and collects
/// their reports. Checks delivery, keys, cluster names, addresses, names, stopped peers, blocked
/// links, path MTU, clocks, multicast, versions, socket buffers and snapshots. Over a broker, it
/// checks the broker instead of addresses, MTU, multicast and buffers. Prints each finding with
/// its remedy, and exits 1 if a check fails.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft doctor
  weft doctor --verbose
  weft doctor --output json | jq '.checks[] | select(.status == \"failed\")'

{EXIT_CODES_HELP}"
))]
pub(super) struct DoctorArgs {
    /// Also show the checks that passed
    #[arg(short, long)]
    verbose: bool,
    /// Also exit 1 if a check warns or could not be completed
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    client: ClientArgs,
    /// Request timeout
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "15s",
        value_parser = crate::config::duration::parse_timeout,
        help_heading = "Agent"
    )]
    timeout: Duration,
}

pub(super) fn run(args: &DoctorArgs) -> Result<ExitCode, Failure> {
    let response = Client::new(&args.client, args.timeout)?.post("/v1/doctor", &RunRequest {})?;
    let DoctorDocument { ok, checks, .. } = response.read()?;
    let ok = ok && (!args.strict || checks.iter().all(|check| check.status == CheckStatus::Ok));
    response.print(args.client.output, |document| render(document, args.verbose))?;
    Ok(if ok { ExitCode::SUCCESS } else { exit::code(NEGATIVE) })
}

const fn label(status: CheckStatus) -> &'static str {
    match status {
        CheckStatus::Ok => "ok",
        CheckStatus::Warning => "warning",
        CheckStatus::Failed => "failed",
        CheckStatus::Unknown => "unknown",
    }
}

fn render(document: &DoctorDocument, verbose: bool) -> String {
    use CheckStatus::{Failed, Ok, Unknown, Warning};
    let mut lines = Vec::new();
    for check in &document.checks {
        if verbose || check.status != Ok || !check.findings.is_empty() {
            lines.push(format!("{:<8} {}: {}", label(check.status), check.title, check.detail));
            for finding in &check.findings {
                lines.push(format!("         - {}", finding.message));
                lines.push(format!("           remedy: {}", finding.remedy));
            }
        }
    }
    if !lines.is_empty() {
        lines.push(String::new());
    }
    let counts = [Failed, Warning, Unknown, Ok].into_iter().filter_map(|status| {
        let count = document.checks.iter().filter(|check| check.status == status).count();
        (count > 0).then(|| format!("{count} {}", label(status)))
    });
    let DoctorDocument { peers, peers_reporting, took_ms, .. } = document;
    lines.push(format!(
        "Checks: {}. {peers_reporting} of {peers} peers reported in {}.{} s.",
        Vec::from_iter(counts).join(", "),
        took_ms / 1_000,
        took_ms / 100 % 10
    ));
    lines.iter().map(|line| printable(line) + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_faults_are_shown_by_default_and_stay_text() {
        let json = r#"{"schema":1,"ok":false,"took_ms":4321,"peers":3,"peers_reporting":2,"checks":[
            {"name":"key","title":"Key","status":"ok","detail":"fine","findings":[]},
            {"name":"new","title":"New","status":"later","detail":"not examined","findings":[]},
            {"name":"other","title":"Other","status":"failed","detail":"1 finding",
             "findings":[{"message":"a\u001b[2J\nb","remedy":"restart"}]}]}"#;
        let document = serde_json::from_str(json).unwrap();
        assert_eq!(
            render(&document, false),
            r"unknown  New: not examined
failed   Other: 1 finding
         - a\u{1b}[2J\nb
           remedy: restart

Checks: 1 failed, 1 unknown, 1 ok. 2 of 3 peers reported in 4.3 s.
"
        );
        assert!(render(&document, true).starts_with("ok       Key: fine\nunknown  New: "));
    }
}
