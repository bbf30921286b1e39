//! `weft audit`: starts an audit on an agent, follows it and prints the result.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use weft::inspect::AuditOptions;

use super::client::{ApiResponse, Client, ConnectionArgs, list};
use super::exit::{AGENT, EXIT_CODES_HELP, Failure, NEGATIVE, USAGE, code};
use super::output::{self, printable};
use super::table::{Align, Table};
use crate::http::types::{
    AuditDifference, AuditDocument, AuditOutcome, AuditRequest, AuditRun, Report,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest and the longest time between two lines of progress.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(15);

/// Find cached or replicated values that differ between peers.
///
/// Compares digests of a sample of keys in every replicated namespace, and in every cache that has
/// a digest function. Values are not transferred, and nothing is invalidated. A difference is a
/// mismatch only if it outlasts all rechecks and no invalidation can still be on its way.
///
/// Exits 1 on a mismatch, and also if the audit is inconclusive: a peer did not answer, a difference
/// is undecided, or there was nothing to compare. The agent finishes an audit even if this command
/// is interrupted.
///
/// In the JSON output, `outcome` distinguishes a mismatch from an inconclusive audit.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft audit
  weft audit --namespace users --full
  weft audit --sample 10000 --recheck 1s,5s
  weft audit --last --output json

{EXIT_CODES_HELP}"
))]
pub(super) struct AuditArgs {
    /// Namespaces, comma-separated [default: all that can be audited]
    #[arg(short, long, value_name = "NAMES")]
    namespace: Vec<String>,
    /// Compare every key instead of a sample
    #[arg(long, conflicts_with = "sample")]
    full: bool,
    /// Keys to sample in each namespace [default: 1000]
    ///
    /// At most 1,000,000.
    #[arg(long, value_name = "N")]
    sample: Option<u32>,
    /// Most keys that a peer lists or hashes per second, from 10 to 50000 [default: 10000]
    #[arg(long, value_name = "N")]
    rate: Option<u32>,
    /// Times after the scan at which to check differences again; the last must exceed the duration
    /// of the slowest write [default: 1s,10s,60s]
    ///
    /// Give up to ten ascending times of at most 10m.
    #[arg(long, value_name = "DURATIONS")]
    recheck: Vec<String>,
    /// Show the agent's latest audit instead of starting one, and wait if it is still running
    #[arg(long, conflicts_with_all = ["namespace", "full", "sample", "rate", "recheck"])]
    last: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl AuditArgs {
    fn request(&self) -> Result<AuditRequest, Failure> {
        let parse = |text: &String| {
            crate::config::duration::parse(text)
                .map_err(|error| Failure::new(USAGE, format!("--recheck: {error}")))
        };
        let rechecks = list("--recheck", &self.recheck)?;
        let rechecks = rechecks.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let mut options = AuditOptions::default();
        options.namespaces = list("--namespace", &self.namespace)?;
        options.sample = self.sample;
        options.rate = self.rate.unwrap_or(options.rate);
        if !rechecks.is_empty() {
            options.rechecks = rechecks;
        }
        options.check().map_err(|error| Failure::new(USAGE, error.to_string()))?;
        let millis = |time: &Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Ok(AuditRequest {
            namespaces: options.namespaces,
            full: self.full,
            sample: self.sample,
            rate: self.rate,
            recheck_ms: Some(options.rechecks.iter().map(millis).collect()),
        })
    }
}

pub(super) fn run(args: &AuditArgs) -> Result<ExitCode, Failure> {
    let client = args.connection.client()?;
    let first = if args.last {
        client.get("/v1/audit")?
    } else {
        client.post("/v1/audit", &args.request()?)?
    };
    let (response, audit) = follow(&client, first)?;
    response.print(args.connection.client.output, |_: &AuditDocument| match &audit {
        Some(audit) => render(audit),
        None => "this agent has run no audit; start one with `weft audit`\n".to_owned(),
    })?;
    let is_consistent = audit.is_some_and(|audit| audit.outcome == AuditOutcome::Consistent);
    Ok(if is_consistent { ExitCode::SUCCESS } else { code(NEGATIVE) })
}

/// Polls until the audit in `response` has ended, and reports its progress on stderr.
fn follow(
    client: &Client,
    mut response: ApiResponse,
) -> Result<(ApiResponse, Option<AuditRun>), Failure> {
    let Some(mut audit) = response.read::<AuditDocument>()?.audit else {
        return Ok((response, None));
    };
    let mut shown: Option<(Instant, String)> = None;
    while audit.outcome == AuditOutcome::Running {
        let is_due = shown.as_ref().is_none_or(|(at, verdict)| {
            let has_changed = *verdict != audit.verdict;
            at.elapsed() >= if has_changed { PROGRESS_INTERVAL_MIN } else { PROGRESS_INTERVAL_MAX }
        });
        if is_due {
            let (verdict, seconds) = (printable(&audit.verdict), audit.took_ms / 1_000);
            output::diagnostic(&format!("{verdict} ({seconds} s)"));
            shown = Some((Instant::now(), audit.verdict.clone()));
        }
        std::thread::sleep(POLL_INTERVAL);
        response = client.get("/v1/audit")?;
        let is_same =
            |next: &AuditRun| (next.id, next.started_at_ms) == (audit.id, audit.started_at_ms);
        audit = response.read::<AuditDocument>()?.audit.filter(is_same).ok_or_else(|| {
            let problem = "the audit's result is gone, because the agent restarted or began \
                           another audit; run it again";
            Failure::new(AGENT, problem)
        })?;
    }
    Ok((response, Some(audit)))
}

fn render(audit: &AuditRun) -> String {
    let mut lines = Vec::new();
    for (label, differences) in [("MISMATCH", &audit.mismatches), ("UNDECIDED", &audit.undecided)] {
        lines.extend(differences.iter().flat_map(|difference| describe(label, difference)));
    }
    let total: u64 = audit.namespaces.iter().map(|it| it.mismatches + it.undecided).sum();
    let unlisted = total.saturating_sub((audit.mismatches.len() + audit.undecided.len()) as u64);
    lines.extend((unlisted > 0).then(|| format!("{unlisted} more differences are not listed")));
    let differences = section(&lines);

    let mut table = Table::new([
        ("NAMESPACE", Align::Left),
        ("KIND", Align::Left),
        ("PEERS", Align::Right),
        ("COMPARED", Align::Right),
        ("RESOLVED", Align::Right),
        ("UNDECIDED", Align::Right),
        ("MISMATCHES", Align::Right),
    ]);
    let mut notes = Vec::new();
    for it in &audit.namespaces {
        notes.extend(it.gaps.iter().map(|gap| format!("{}: {gap}", it.namespace)));
        if !it.peers.is_empty() {
            table.row([
                it.namespace.clone(),
                if it.replicated { "replicated" } else { "cache" }.to_owned(),
                it.peers.len().to_string(),
                it.compared.to_string(),
                it.resolved.to_string(),
                it.undecided.to_string(),
                it.mismatches.to_string(),
            ]);
        }
    }
    for peer in &audit.peers {
        let advice = match peer.report {
            Report::Ok => continue,
            Report::Pending => "is busy with other audits; try again later",
            Report::Unsupported => "is unsupported: its release cannot be audited; upgrade it",
            Report::Silent => "is silent; `weft doctor` may tell why",
        };
        notes.push(format!("peer {} {advice}", peer.name));
    }
    let has_rows = audit.namespaces.iter().any(|it| !it.peers.is_empty());
    let table = if has_rows { table.render() + "\n" } else { String::new() };
    format!("{differences}{table}{}{}\n", section(&notes), printable(&audit.verdict))
}

fn describe(label: &str, difference: &AuditDifference) -> Vec<String> {
    let AuditDifference { namespace, key, key_hex, groups, remedy, reason } = difference;
    let key = match key {
        Some(key) => format!("\"{key}\""),
        None => format!("0x{}", key_hex.as_deref().unwrap_or_default()),
    };
    let groups: Vec<String> = groups.iter().map(|peers| peers.join(", ")).collect();
    let mut lines = vec![format!("{label} {namespace} {key}: {}", groups.join(" versus "))];
    lines.extend(remedy.iter().chain(reason).map(|text| format!("  {text}")));
    lines
}

/// Escapes `lines`, and ends them with an empty line unless there are none.
fn section(lines: &[String]) -> String {
    let text: String = lines.iter().map(|line| printable(line) + "\n").collect();
    if text.is_empty() { text } else { text + "\n" }
}
