//! `POST /v1/audit` starts an audit, and `GET /v1/audit` returns its progress or result.

use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use weft::inspect::{AuditOptions, AuditReport, Difference, NamespaceAudit};
use weft::text::shell_word;

use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::state::{Admin, Audit};
use crate::http::types::{
    AuditDifference, AuditDocument, AuditNamespace, AuditOutcome, AuditPeer, AuditRequest,
    AuditRun, Report, SCHEMA,
};

pub(super) async fn latest(State(admin): State<Admin>) -> Json<AuditDocument> {
    Json(AuditDocument { schema: SCHEMA, audit: admin.audits.latest().as_ref().map(describe) })
}

pub(super) async fn start(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<AuditRequest>,
) -> Result<(StatusCode, Json<AuditDocument>), ApiError> {
    let audit = admin.audits.start(admin.mesh.inspector(), options(request)?).map_err(|running| {
        let message = format!(
            "audit {} has been running for {} s, and an agent runs one at a time; follow it with \
             `weft audit --last`, or use another agent",
            running.id,
            running.elapsed().as_secs()
        );
        ApiError::new(StatusCode::CONFLICT, message)
    })?;
    let document = AuditDocument { schema: SCHEMA, audit: Some(describe(&audit)) };
    Ok((StatusCode::ACCEPTED, Json(document)))
}

fn options(request: AuditRequest) -> Result<AuditOptions, ApiError> {
    let AuditRequest { namespaces, full, sample, rate, recheck_ms } = request;
    if full && sample.is_some() {
        return Err(ApiError::bad_request("give either `full` or `sample`, not both"));
    }
    let mut options = AuditOptions::default();
    options.namespaces = namespaces;
    options.sample = sample.or(options.sample).filter(|_| !full);
    options.rate = rate.unwrap_or(options.rate);
    if let Some(times) = recheck_ms {
        options.rechecks = times.into_iter().map(Duration::from_millis).collect();
    }
    options.check().map_err(|error| ApiError::bad_request(error.to_string()))?;
    Ok(options)
}

fn describe(audit: &Audit) -> AuditRun {
    let report = &*audit.report;
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let peer = |(name, result): &(String, Option<_>)| AuditPeer {
        name: name.clone(),
        report: result.as_ref().map_or(Report::Pending, Report::of),
    };
    let peers: Vec<AuditPeer> = report.peers.iter().map(peer).collect();
    let differences = |list: &[Difference]| list.iter().map(|it| difference(report, it)).collect();
    let (outcome, verdict) = verdict(report, &peers, audit.took.is_none());
    AuditRun {
        id: audit.id,
        started_at_ms: audit.started_at.duration_since(UNIX_EPOCH).map_or(0, millis),
        took_ms: millis(audit.elapsed()),
        full: audit.is_full,
        outcome,
        verdict,
        peers,
        namespaces: report.namespaces.iter().map(namespace).collect(),
        mismatches: differences(&report.mismatches),
        undecided: differences(&report.undecided),
    }
}

fn verdict(report: &AuditReport, peers: &[AuditPeer], is_running: bool) -> (AuditOutcome, String) {
    let sum = |count: fn(&NamespaceAudit) -> u64| report.namespaces.iter().map(count).sum::<u64>();
    let (compared, mismatches) = (count(sum(|it| it.compared), "key"), sum(|it| it.mismatches));
    if is_running {
        let pending = count(sum(|it| it.pending), "difference");
        return (
            AuditOutcome::Running,
            format!("Running: {compared} compared, {pending} to recheck"),
        );
    }
    if report.is_consistent() {
        return (AuditOutcome::Consistent, format!("Consistent: no mismatch in {compared}"));
    }
    let mut problems = Vec::new();
    if mismatches > 0 {
        problems.push(format!("peers disagree on {mismatches} of {compared}"));
    } else if !report.is_finished {
        problems.push("the audit was interrupted (see the agent's log)".to_owned());
    } else if report.namespaces.iter().all(|namespace| namespace.peers.is_empty()) {
        problems.push(
            "no namespace can be audited (two peers must replicate one, or cache it with a digest \
             function)"
                .to_owned(),
        );
    } else if sum(|it| it.compared) == 0 {
        problems.push("no key was found on two peers".to_owned());
    } else {
        problems.push(format!("no mismatch in {compared}"));
    }
    let with_report = |report| peers.iter().filter(|peer| peer.report == report).count() as u64;
    let is_partial = |it: &NamespaceAudit| !(it.gaps.is_empty() || it.is_skipped);
    let partial = report.namespaces.iter().filter(|it| is_partial(it)).count() as u64;
    for (number, noun, state) in [
        (sum(|it| it.undecided), "difference", "undecided"),
        (with_report(Report::Silent), "peer", "silent"),
        (with_report(Report::Unsupported), "peer", "unsupported"),
        (with_report(Report::Pending), "peer", "busy"),
        (partial, "namespace", "not fully audited"),
    ] {
        problems.extend((number > 0).then(|| format!("{} {state}", count(number, noun))));
    }
    problems.extend(report.is_truncated.then(|| "too many namespaces to audit at once".to_owned()));
    if mismatches > 0 {
        (AuditOutcome::Mismatch, format!("Mismatch: {}", problems.join("; ")))
    } else {
        (AuditOutcome::Inconclusive, format!("Inconclusive: {}", problems.join("; ")))
    }
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn namespace(audit: &NamespaceAudit) -> AuditNamespace {
    AuditNamespace {
        namespace: audit.name.clone(),
        replicated: audit.replicated,
        peers: audit.peers.clone(),
        compared: audit.compared,
        pending: audit.pending,
        resolved: audit.resolved,
        mismatches: audit.mismatches,
        undecided: audit.undecided,
        gaps: audit.gaps.clone(),
    }
}

fn difference(report: &AuditReport, difference: &Difference) -> AuditDifference {
    let Difference { namespace, key, groups, reason, .. } = difference;
    let is_replicated = report.namespaces.iter().any(|it| it.replicated && it.name == *namespace);
    let text = str::from_utf8(key).ok();
    AuditDifference {
        namespace: namespace.clone(),
        key: text.map(str::to_owned),
        key_hex: text.is_none().then(|| hex::encode(key)),
        groups: groups.clone(),
        remedy: reason.is_none().then(|| remedy(namespace, key, is_replicated)),
        reason: reason.clone(),
    }
}

/// Returns a command that replaces or removes all copies of a key.
fn remedy(namespace: &str, key: &[u8], is_replicated: bool) -> String {
    // With `=`, a name that begins with a hyphen is not taken for a flag.
    let flag = format!("--namespace={}", shell_word(&namespace.replace(',', "\\,")));
    let argument = str::from_utf8(key).ok().filter(|key| !key.contains('\0')).map(shell_word);
    let is_line = !key.contains(&b'\n') && !key.ends_with(b"\r");
    match argument {
        // The shell refuses this command until the variable is set.
        Some(key) if is_replicated => format!("weft set {flag} -- {key} \"${{CORRECT_VALUE:?}}\""),
        None if is_replicated => "# write the key again from the application".to_owned(),
        Some(key) => format!("weft invalidate {flag} -- {key}"),
        None if is_line => {
            let octal: String = key.iter().map(|byte| format!("\\{byte:03o}")).collect();
            format!("printf '{octal}' | weft invalidate {flag} --stdin --verbatim")
        }
        None => format!("weft invalidate {flag} --all"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_remedy_never_names_another_key_or_invents_a_value() {
        let set = "weft set --namespace=carts -- 'a b' \"${CORRECT_VALUE:?}\"";
        assert_eq!(remedy("carts", b"a b", true), set);
        assert!(remedy("carts", b"\xff", true).starts_with('#'));
        assert_eq!(remedy("users", b"\xff\n1", false), "weft invalidate --namespace=users --all");
    }
}
