//! The judgement of evidence that real processes cannot produce on demand.

use weft::inspect::{Canary, InspectError, Links, PeerLink};
use weft::status::{Finding, Severity};

use super::checks::judge;
use super::evidence::{Clock, Evidence, Peer};
use crate::http::types::CheckStatus::{self, Failed, Unknown, Warning};

const NAMES: [&str; 3] = ["a", "b", "c"];

fn healthy() -> Evidence {
    let peer = |name: &str| {
        let (mut canary, mut report) = (Canary::default(), Links::default());
        for other in NAMES.into_iter().filter(|other| *other != name) {
            canary.round_trip_us.insert(other.to_owned(), Some(200));
            let mut link = PeerLink::default();
            (link.name, link.state, link.heard_ms) = (other.into(), "alive".into(), Some(10));
            report.links.push(link);
        }
        let (canary, clock) = (Some(Ok(canary)), Some(Clock { offset_us: 0, error_us: 100 }));
        (
            name.to_owned(),
            Peer { addr: format!("{name}:1"), canary, report: Ok(report), clock, window_ms: 2_000 },
        )
    };
    let peers = NAMES.map(peer).into();
    Evidence { serving: "a".to_owned(), not_joined: None, broker: None, peers, commits: [].into() }
}

/// Returns the checks that are not ok after changing `name`, each with the peers that it blames.
fn verdict(name: &str, change: impl FnOnce(&mut Peer)) -> Vec<(String, CheckStatus, String)> {
    let mut evidence = healthy();
    change(evidence.peers.get_mut(name).expect("a peer"));
    let checks = judge(&evidence).into_iter().filter(|check| check.status != CheckStatus::Ok);
    let blamed = |findings: Vec<Finding>| findings.into_iter().filter_map(|f| f.peer).collect();
    checks.map(|check| (check.name, check.status, blamed(check.findings))).collect()
}

fn only(check: &str, status: CheckStatus, blamed: &str) -> Vec<(String, CheckStatus, String)> {
    vec![(check.to_owned(), status, blamed.to_owned())]
}

fn report(peer: &mut Peer) -> &mut Links {
    peer.report.as_mut().expect("a report")
}

#[test]
fn clock_skew_allows_for_the_round_trip_and_blames_the_outlier() {
    let skew = |name, offset_us, error_us| {
        verdict(name, |peer| peer.clock = Some(Clock { offset_us, error_us }))
    };
    assert_eq!(skew("b", 900_000, 800_000), []);
    assert_eq!(skew("b", 900_000, 100), only("clock_skew", Warning, "b"));
    assert_eq!(skew("a", -3_000_000, 100), only("clock_skew", Failed, "a"));
    assert_eq!(skew("c", i64::MAX, 100), only("clock_skew", Failed, "c"));
    assert_eq!(skew("b", 2_000_000, 2_500_000), only("clock_skew", Unknown, ""));
}

#[test]
fn small_buffer_is_a_fault_only_with_recent_drops() {
    let drops = |age_ms| {
        verdict("b", |peer| {
            report(peer).findings.push(Finding::new("socket_buffer", Severity::Info, "", ""));
            report(peer).kernel_drops_age_ms = age_ms;
        })
    };
    assert_eq!(drops(None), []);
    assert_eq!(drops(Some(3_600_000)), []);
    assert_eq!(drops(Some(1_000)), only("socket_buffers", Warning, "b"));
}

#[test]
fn other_release_is_a_warning_and_leaves_checks_unknown() {
    let newer = verdict("b", |peer| report(peer).version = "9.0.0".to_owned());
    assert_eq!(newer, only("version_skew", Warning, "b"));
    let mut older = verdict("b", |peer| {
        let unsupported = InspectError::Unsupported;
        (peer.canary, peer.report, peer.clock) = (Some(Err(unsupported)), Err(unsupported), None);
    });
    assert!(older.contains(&only("clock_skew", Unknown, "")[0]));
    older.retain(|(_, status, _)| *status != Unknown);
    assert_eq!(older, only("version_skew", Warning, "b"));
}

#[test]
fn commits_are_compared_only_between_peers_that_announce_one() {
    let blamed = |serving: &str, commits: &[(&str, &str)]| -> String {
        let commits = commits.iter().map(|&(name, commit)| (name.into(), commit.into())).collect();
        let checks = judge(&Evidence { serving: serving.to_owned(), commits, ..healthy() });
        checks.into_iter().flat_map(|check| check.findings).filter_map(|f| f.peer).collect()
    };
    assert_eq!(blamed("a", &[("a", "new"), ("b", "new"), ("left", "old")]), "");
    assert_eq!(blamed("c", &[("a", "new"), ("b", "new")]), "");
    assert_eq!(blamed("b", &[("a", "old"), ("b", "new"), ("c", "old")]), "ac");
    assert_eq!(blamed("c", &[("a", "old"), ("b", "new")]), "b");
}

#[test]
fn failed_check_is_critical_only_if_a_peer_is_unhealthy() {
    let severities = |change: fn(&mut Peer)| {
        let mut evidence = healthy();
        change(evidence.peers.get_mut("b").expect("a peer"));
        let failed = judge(&evidence).into_iter().filter(|check| check.status == Failed);
        failed.flat_map(|check| check.findings).map(|it| it.severity).collect::<Vec<_>>()
    };
    fn add(peer: &mut Peer, code: &str, severity: Severity) {
        report(peer).findings.push(Finding::new(code, severity, "", "").about("gone"));
    }
    let skew = |peer: &mut Peer| peer.clock = Some(Clock { offset_us: 9_000_000, error_us: 1 });
    assert_eq!(severities(skew), [Severity::Warning]);
    assert_eq!(severities(|b| add(b, "member_down", Severity::Warning)), [Severity::Warning]);
    assert_eq!(severities(|b| add(b, "isolated", Severity::Critical)), [Severity::Critical]);
}

#[test]
fn unknown_findings_keep_their_severity_and_refuted_suspicion_is_ignored() {
    let finding = |code, severity| {
        verdict("b", |peer| report(peer).findings.push(Finding::new(code, severity, "", "")))
    };
    assert_eq!(finding("member_suspect", Severity::Warning), []);
    assert_eq!(finding("later_code", Severity::Info), []);
    assert_eq!(finding("link_down", Severity::Warning), only("other", Warning, "b"));
    assert_eq!(finding("later_code", Severity::Critical), only("other", Failed, "b"));
}

#[test]
fn lost_canary_on_an_open_link_is_not_a_block() {
    let lost = verdict("b", |peer| {
        let canary = peer.canary.as_mut().unwrap().as_mut().unwrap();
        canary.round_trip_us.insert("c".to_owned(), None);
    });
    assert_eq!(lost, only("canary", Failed, "c"));
}

#[test]
fn sample_says_that_links_went_unchecked() {
    let mut evidence = healthy();
    evidence.peers.values_mut().skip(1).for_each(|peer| peer.canary = None);
    let findings = judge(&evidence).into_iter().flat_map(|check| check.findings);
    assert_eq!(Vec::from_iter(findings.map(|finding| finding.code)), ["links_unchecked"]);
}
