//! Publishes the faults of the group as findings, once they have outlasted an election.

use std::sync::Arc;
use std::time::Instant;

use weft_strong::Fault;

use crate::finding::Severity::{Critical, Warning};
use crate::finding::{Finding, LASTING, code};
use crate::registry::Registry;

/// Replaces the findings of strong mode. One that continues keeps the time at which it is due, even
/// if its explanation changes.
pub(super) fn publish(faults: &[Fault], registry: &Registry) {
    let (known, now) = (registry.reports.strong_findings.load(), registry.runtime.now());
    let findings = faults.iter().map(|fault| {
        let (due, finding) = describe(fault, now);
        let same =
            known.iter().find(|(_, it)| (&it.code, &it.peer) == (&finding.code, &finding.peer));
        (same.map_or(due, |&(due, _)| due), finding)
    });
    registry.reports.strong_findings.store(Arc::new(findings.collect()));
}

fn describe(fault: &Fault, now: Instant) -> (Instant, Finding) {
    match fault {
        Fault::Refusal(text) => (now, Finding::from_warning(code::STRONG, Critical, text)),
        Fault::Full(text) => (now, Finding::from_warning(code::STRONG_FULL, Critical, text)),
        Fault::Outage(outage) => {
            let text = outage.to_string();
            let (cause, remedy) =
                text.split_once("; ").unwrap_or((&text, "run `weft strong status`"));
            let message = format!("strong calls fail: {cause}");
            (now + LASTING, Finding::new(code::STRONG_UNAVAILABLE, Critical, message, remedy))
        }
        Fault::VoterMissing(name) => {
            let message = format!("voter {name} is unreachable or has stopped");
            let remedy = "start it as a voter or check the network; if it is lost for good, run \
                          `weft strong replace`";
            (now + LASTING, Finding::new(code::VOTER_MISSING, Warning, message, remedy).about(name))
        }
    }
}
