//! The list of checks, and the verdict of each as a pure function of the [`Evidence`].

use std::cmp::Reverse;
use std::collections::BTreeSet;

use weft::inspect::{InspectError, Links};
use weft::status::Severity::{self, Critical, Info, Warning};
use weft::status::{Finding, code};

use super::evidence::{Evidence, Groups, Peer, duration, list};
use super::{broker, clocks, network};
use crate::http::types::{Check, CheckStatus};

/// The number of findings that one check lists.
const FINDINGS_MAX: usize = 20;

/// How long kernel drops are reported after the last one.
const DROPS_AGE_MAX_MS: u64 = 5 * 60 * 1_000;

/// A check's name, title and the function that derives findings from the evidence.
type Definition = (&'static str, &'static str, fn(&Evidence) -> Vec<Finding>);

/// Causes come before their symptoms.
const CHECKS: [Definition; 15] = [
    ("joined", "Joining the mesh", not_joined),
    ("key", "Cluster key", none),
    ("cluster", "Cluster name", none),
    ("advertised_address", "Advertised addresses", none),
    ("duplicate_name", "Unique names", none),
    ("stopped_peer", "Stopped peers", network::stopped),
    ("blocked_link", "Blocked links", network::blocked),
    ("path_mtu", "Path MTU", none),
    ("canary", "Canary delivery", network::lost_canaries),
    ("clock_skew", "Clock skew", clocks::skewed),
    ("multicast", "Multicast", network::multicast),
    ("version_skew", "Version skew", versions),
    ("socket_buffers", "Socket buffers", kernel_drops),
    ("snapshots", "Snapshots", none),
    ("other", "Other findings", none),
];

/// The first check of a mesh over a broker. Peers confirm its broadcasts as they do multicast.
const BROKER_CHECK: Definition = ("broker", "Broker", network::multicast);

/// The checks that [`BROKER_CHECK`] replaces.
const UDP_CHECKS: [&str; 4] = ["advertised_address", "path_mtu", "multicast", "socket_buffers"];

/// The checks that would blame the other peers while the serving peer's broker is disconnected.
const DELIVERY_CHECKS: [&str; 3] = ["stopped_peer", "blocked_link", "canary"];

fn definitions(evidence: &Evidence) -> Vec<Definition> {
    if evidence.broker.is_none() {
        return CHECKS.into();
    }
    let others = CHECKS.into_iter().filter(|(name, ..)| !UDP_CHECKS.contains(name));
    std::iter::once(BROKER_CHECK).chain(others).collect()
}

pub(super) fn judge(evidence: &Evidence) -> Vec<Check> {
    let reported = reported(evidence);
    let own = evidence.reports().flat_map(|(_, report)| &report.findings);
    let critical: BTreeSet<&str> =
        own.filter(|it| it.severity == Critical).map(|it| it.code.as_str()).collect();
    let is_cut_off = evidence.broker.as_ref().is_some_and(|broker| !broker.connected);
    let checks = definitions(evidence).into_iter().map(|(name, title, derive)| {
        if is_cut_off && DELIVERY_CHECKS.contains(&name) {
            let (name, title) = (name.to_owned(), title.to_owned());
            let detail = "not examined, because the broker is disconnected".to_owned();
            return Check { name, title, status: CheckStatus::Unknown, detail, findings: vec![] };
        }
        let mut findings = derive(evidence);
        let own = reported.iter().filter(|(check, _)| *check == name);
        findings.extend(own.map(|(_, finding)| finding.clone()));
        if evidence.broker.is_some() {
            findings.iter_mut().for_each(broker::replace_udp_advice);
        }
        findings.sort_by_key(|finding| Reverse(finding.severity));
        let unexamined = unexamined(evidence, name);
        let count = findings.len();
        let counted = if count == 1 { "1 finding".to_owned() } else { format!("{count} findings") };
        let (status, detail) = match findings.first().map(|finding| finding.severity) {
            Some(Critical) => (CheckStatus::Failed, counted),
            Some(Info) | None if unexamined.is_empty() => (CheckStatus::Ok, passed(evidence, name)),
            Some(Info) | None => {
                (CheckStatus::Unknown, format!("could not examine {}", list(&unexamined)))
            }
            Some(_) => (CheckStatus::Warning, counted),
        };
        findings.truncate(FINDINGS_MAX);
        // A check can fail although every peer serves. Only an unhealthy peer is critical.
        for finding in findings.iter_mut().filter(|it| !critical.contains(it.code.as_str())) {
            finding.severity = finding.severity.min(Warning);
        }
        Check { name: name.to_owned(), title: title.to_owned(), status, detail, findings }
    });
    checks.collect()
}

/// Returns the check that lists a finding of a peer, and its severity there.
///
/// A peer rates a finding by its own health, which a misconfigured neighbour does not affect.
/// Returns `None` if the run has better evidence of the same condition.
fn classify(
    evidence: &Evidence,
    report: &Links,
    finding: &Finding,
) -> Option<(&'static str, Severity)> {
    let subject = finding.peer.as_ref().and_then(|name| evidence.peers.get(name));
    let of_packets = if report.ceased.contains(&finding.code) { Warning } else { Critical };
    Some(match finding.code.as_str() {
        code::MEMBER_SUSPECT | code::SOCKET_BUFFER => return None,
        code::MEMBER_DOWN if subject.is_some() => return None,
        code::CLOCK_SKEW if subject.is_some_and(|peer| peer.clock.is_some()) => return None,
        code::LINK_CUT if subject.is_some_and(|peer| peer.canary.is_some()) => return None,
        code::LINK_CUT => ("blocked_link", Critical),
        code::MEMBER_DOWN => ("stopped_peer", Critical),
        code::BROKER_DISCONNECTED => ("broker", Critical),
        code::ADVERTISED_UNREACHABLE | code::PATH_MTU if evidence.broker.is_some() => {
            ("broker", Warning)
        }
        code::ALONE => ("joined", Info),
        code::ISOLATED => ("joined", Critical),
        code::KEY_MISMATCH => ("key", of_packets),
        code::CLUSTER_MISMATCH => ("cluster", of_packets),
        code::ADVERTISED_UNREACHABLE => ("advertised_address", Critical),
        code::DUPLICATE_NAME => ("duplicate_name", Critical),
        code::CLOCK_SKEW => ("clock_skew", Critical),
        // Records still fit through a path that the peer rates lower.
        code::PATH_MTU => ("path_mtu", if finding.severity == Info { Warning } else { Critical }),
        code::MULTICAST => ("multicast", Warning),
        code::PROTOCOL_MISMATCH => ("version_skew", of_packets),
        code::SNAPSHOT_FAILING | code::SNAPSHOT_UNREADABLE => ("snapshots", Critical),
        code::NOT_READY => ("joined", finding.severity),
        code::PACKET_LOSS => ("canary", Warning),
        _ => ("other", finding.severity),
    })
}

/// Returns the peers' own findings with their checks. Equal findings of several peers become one.
fn reported(evidence: &Evidence) -> Vec<(&'static str, Finding)> {
    let mut reporters = Groups::new();
    for (reporter, report) in evidence.reports() {
        for finding in &report.findings {
            if let Some((check, severity)) = classify(evidence, report, finding) {
                reporters.entry((check, severity, finding)).or_default().insert(reporter);
            }
        }
    }
    let merged = reporters.into_iter().map(|((check, severity, finding), reporters)| {
        let mut finding = finding.clone();
        finding.severity = severity;
        finding.message = format!("on {}: {}", list(&reporters), finding.message);
        finding.peer = finding.peer.or_else(|| reporters.first().map(|&name| name.to_owned()));
        (check, finding)
    });
    merged.collect()
}

/// Returns the running peers for which a check has no evidence.
fn unexamined<'a>(evidence: &'a Evidence, check: &str) -> BTreeSet<&'a str> {
    let lacking = evidence.peers.iter().filter(|(_, peer)| {
        let has_no_canary = matches!(peer.canary, Some(Err(_)));
        !peer.is_silent()
            && match check {
                "joined" => false,
                "stopped_peer" => matches!(peer.report, Err(InspectError::Busy)),
                "canary" => has_no_canary,
                "blocked_link" => has_no_canary || peer.report.is_err(),
                _ => peer.report.is_err(),
            }
    });
    let mut names: BTreeSet<&str> = lacking.map(|(name, _)| name.as_str()).collect();
    if check == "clock_skew" {
        names.extend(clocks::imprecise(evidence));
    }
    names
}

/// Describes the extent of a check that passed.
fn passed(evidence: &Evidence, check: &str) -> String {
    if let Some(broker) = evidence.broker.as_ref().filter(|_| check == "broker") {
        let round_trip = duration(broker.round_trip_us);
        return format!("{} is {}, round trip {round_trip}", broker.address, broker.state());
    }
    let canaries = evidence.peers.values().filter_map(|peer| peer.canary.as_ref()?.as_ref().ok());
    let times = canaries.flat_map(|canary| canary.round_trip_us.values().flatten());
    let slowest = times.clone().max().filter(|_| check == "canary");
    slowest.map_or_else(
        || format!("{} of {} peers examined", evidence.reports().count(), evidence.peers.len()),
        |&slowest| {
            format!("{} acknowledgements, the slowest after {}", times.count(), duration(slowest))
        },
    )
}

/// For checks that rest only on the peers' own findings.
const fn none(_: &Evidence) -> Vec<Finding> {
    Vec::new()
}

/// Covers the first seconds of the serving peer, before it reports itself as isolated.
fn not_joined(evidence: &Evidence) -> Vec<Finding> {
    let mut findings = evidence.reports().flat_map(|(_, report)| &report.findings);
    let is_reported = findings.any(|finding| finding.code == code::ISOLATED);
    let finding = evidence.not_joined.iter().filter(|_| !is_reported).map(|reason| {
        let message = format!("{} has not joined the mesh: {reason}", evidence.serving);
        let remedy = "check its seeds, and run `weft doctor` on one of them, which reports a wrong \
                      key or cluster name";
        Finding::new(code::NOT_JOINED, Critical, message, remedy).about(&evidence.serving)
    });
    finding.collect()
}

/// Reports peers whose release differs from the serving peer's. One that lacks the diagnostic
/// requests can have the same version number, and so can an agent built from another commit.
fn versions(evidence: &Evidence) -> Vec<Finding> {
    let serving = &evidence.serving;
    let own = evidence.reports().find(|(name, _)| name == serving).map(|(_, own)| &own.version);
    // A service that embeds the library has no commit, so it compares the agents with one of them.
    let same_version = evidence.reports().filter(|(_, report)| Some(&report.version) == own);
    let reference = same_version
        .filter_map(|(name, _)| evidence.commits.get_key_value(name))
        .min_by_key(|(name, _)| *name != serving);
    let finding = |(name, peer): (&String, &Peer)| {
        let message = match (&peer.report, own) {
            (Err(InspectError::Unsupported | InspectError::Malformed), _) => format!(
                "{name} runs another release than {serving}: diagnostic requests are unsupported"
            ),
            (Ok(report), Some(own)) if report.version != *own => {
                format!("{name} runs version {}, but {serving} runs {own}", report.version)
            }
            (Ok(_), Some(own)) => {
                let (other, expected) = reference?;
                let commit = evidence.commits.get(name).filter(|commit| *commit != expected)?;
                format!("{name} runs {own} ({commit}), but {other} runs {own} ({expected})")
            }
            _ => return None,
        };
        let remedy = "finish the upgrade, so that all peers run the same release";
        Some(Finding::new(code::VERSION_SKEW, Warning, message, remedy).about(name))
    };
    evidence.peers.iter().filter_map(finding).collect()
}

/// Reports recent drops. A small buffer alone is no fault, because Linux caps it by default.
fn kernel_drops(evidence: &Evidence) -> Vec<Finding> {
    let findings = evidence.reports().filter_map(|(name, report)| {
        let age_ms = report.kernel_drops_age_ms.filter(|&age_ms| age_ms < DROPS_AGE_MAX_MS)?;
        let message = format!(
            "the kernel has dropped {} packets for {name}, most recently {} ago, because its \
             receive buffer of {} bytes was full",
            report.kernel_drops,
            duration(age_ms * 1_000),
            report.recv_buffer_bytes
        );
        let remedy = if report.findings.iter().any(|finding| finding.code == code::SOCKET_BUFFER) {
            "raise net.core.rmem_max on its host (kern.ipc.maxsockbuf on macOS) and restart it"
        } else {
            "check whether its process is paused or short of CPU"
        };
        Some(Finding::new(code::KERNEL_DROPS, Warning, message, remedy).about(name))
    });
    findings.collect()
}
