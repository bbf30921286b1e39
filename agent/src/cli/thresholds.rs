//! The thresholds of `weft check`. Each adds one condition to the readiness gates.

use std::time::Duration;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use weft::Health;
use weft::status::Severity;
use weft::text::duration;

use super::client::{Client, check_response};
use super::exit::Failure;
use crate::http::types::{Gate, StatusDocument, VerdictDocument};

#[derive(Debug, Args)]
pub(super) struct ThresholdArgs {
    /// Also require the verdict 'healthy': no peer is suspect or down, and no link is disconnected
    #[arg(long, help_heading = "Thresholds")]
    healthy: bool,
    /// Also require at least this many live peers, including the agent
    ///
    /// A suspect peer counts as live.
    #[arg(
        long,
        value_name = "N",
        value_parser = RangedU64ValueParser::<usize>::new().range(1..),
        help_heading = "Thresholds"
    )]
    min_members: Option<usize>,
    /// Also require a horizon that is at most this old
    ///
    /// Under the 'available' policy the horizon excludes a peer a few seconds after it is declared
    /// down. Add --healthy or --min-members to detect that.
    #[arg(
        long,
        value_name = "DURATION",
        value_parser = crate::config::duration::parse,
        help_heading = "Thresholds"
    )]
    max_staleness: Option<Duration>,
    /// Also require that at most this many known records have not been applied
    #[arg(long, value_name = "N", help_heading = "Thresholds")]
    max_missing: Option<u64>,
}

impl ThresholdArgs {
    /// Returns one gate for each threshold that is set. Sends no request if there is none.
    pub(super) fn evaluate(&self, client: &Client) -> Result<Vec<Gate>, Failure> {
        let mut gates = Vec::new();
        if self.healthy {
            gates.push(healthy(client)?);
        }
        if self.min_members.is_some() || self.max_staleness.is_some() || self.max_missing.is_some()
        {
            let status: StatusDocument = client.get("/v1/status")?.read()?;
            gates.extend(self.min_members.map(|min| min_members(&status, min)));
            gates.extend(self.max_staleness.map(|max| max_staleness(&status, max)));
            gates.extend(self.max_missing.map(|max| max_missing(&status, max)));
        }
        Ok(gates)
    }
}

fn healthy(client: &Client) -> Result<Gate, Failure> {
    let response = client.get_any("/health")?;
    // An unhealthy agent responds with an error status and a verdict.
    let has_verdict = response.document.get("status").is_some();
    let response = if has_verdict { response } else { check_response(response)? };
    let VerdictDocument { status, codes, findings, .. } = response.read()?;
    let causes: Vec<String> = match findings {
        Some(findings) => {
            let causes = findings.into_iter().filter(|finding| finding.severity > Severity::Info);
            causes.map(|finding| finding.message).collect()
        }
        None => codes.into_iter().collect(),
    };
    Ok(Gate::new("healthy", status == Health::Healthy, &format!("{status}: {}", causes.join("; "))))
}

fn min_members(status: &StatusDocument, min: usize) -> Gate {
    let alive = status.members_alive;
    Gate::new("min-members", alive >= min, &format!("{alive} of {min} required peers are alive"))
}

fn max_staleness(status: &StatusDocument, max: Duration) -> Gate {
    let name = "max-staleness";
    let Some(age) = status.horizon.age_ms.map(Duration::from_millis) else {
        return Gate::new(name, false, "the agent has no horizon yet, so its staleness is unknown");
    };
    let cause = status.horizon.held_back_by.as_ref().map(|peer| format!("; held back by {peer}"));
    let reason = format!(
        "the horizon is {} old, more than {}{}",
        duration::format(age),
        duration::format(max),
        cause.unwrap_or_default()
    );
    Gate::new(name, age <= max, &reason)
}

fn max_missing(status: &StatusDocument, max: u64) -> Gate {
    let missing = status.streams.iter().map(|stream| stream.missing).fold(0, u64::saturating_add);
    let reason = format!("{missing} records are missing, more than {max}");
    Gate::new("max-missing", missing <= max, &reason)
}
