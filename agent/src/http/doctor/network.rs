//! Judges delivery: lost canaries, stopped peers, blocked links and multicast.

use std::collections::BTreeSet;

use weft::inspect::{CANARY_TIMEOUT, InspectError};
use weft::status::Severity::{Critical, Info, Warning};
use weft::status::{Finding, code};

use super::evidence::{Evidence, Groups, has_ack, list};

/// Reports canaries that a responding peer did not acknowledge. [`stopped`] covers the other peers.
pub(super) fn lost_canaries(evidence: &Evidence) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut origins = Groups::new();
    for (origin, peer) in &evidence.peers {
        let Some(Ok(canary)) = &peer.canary else { continue };
        if let Some(error) = &canary.error {
            let message = format!("{origin} cannot publish a canary: {error}");
            let remedy = "check its publish queue with `weft status`";
            findings.push(
                Finding::new(code::CANARY_UNPUBLISHED, Critical, message, remedy).about(origin),
            );
            continue;
        }
        for receiver in evidence.peers.keys() {
            if receiver != origin && evidence.responds(receiver) && !has_ack(canary, receiver) {
                let was_sent = canary.round_trip_us.contains_key(receiver);
                origins.entry((receiver, was_sent)).or_default().insert(origin.as_str());
            }
        }
    }
    findings.extend(origins.into_iter().map(|((receiver, was_sent), origins)| {
        let (origins, seconds) = (list(&origins), CANARY_TIMEOUT.as_secs());
        let message = if was_sent {
            format!("no acknowledgement from {receiver} reached {origins} within {seconds} s")
        } else {
            format!("{receiver} is running, but is not a live member on {origins}")
        };
        let remedy = "correct any blocked link or path MTU that is reported; otherwise look for \
                      packet loss between them, or an overloaded peer";
        Finding::new(code::CANARY_LOST, Critical, message, remedy).about(receiver)
    }));
    findings
}

/// Reports members that answer no request and that no reporting peer receives packets from.
pub(super) fn stopped(evidence: &Evidence) -> Vec<Finding> {
    let is_alone = evidence.peers.values().filter(|peer| !peer.is_silent()).count() <= 1;
    let is_sending = |name: &str| {
        evidence.reports().any(|(reporter, report)| {
            let is_joining = |finding: &Finding| {
                finding.code == code::ADVERTISED_UNREACHABLE
                    && finding.peer.as_deref() == Some(name)
            };
            evidence.hears(reporter, name) == Some(true)
                || report.findings.iter().any(is_joining)
                || report.not_receiving.iter().any(|member| member == name)
        })
    };
    let stopped =
        evidence.peers.iter().filter(|(name, peer)| peer.is_silent() && !is_sending(name));
    let findings = stopped.map(|(name, peer)| {
        let (addr, serving) = (&peer.addr, &evidence.serving);
        let message = if is_alone {
            format!(
                "{name} at {addr} does not respond; no other peer does either, so {serving} may be \
                 the one that is cut off"
            )
        } else {
            format!("{name} at {addr} responds neither to {serving} nor through other peers")
        };
        let separator = if name.starts_with('-') { "-- " } else { "" };
        let remedy = format!(
            "restart it or restore the network to it; if it is gone for good, run `weft forget \
             {separator}{}`",
            weft::text::shell_word(name)
        );
        Finding::new(code::PEER_STOPPED, Critical, message, remedy).about(name)
    });
    findings.collect()
}

/// Reports links that drop all packets, with the direction in which they do.
///
/// A lost acknowledgement does not show a direction, but the two ends' records of the last packet
/// that each received from the other do.
pub(super) fn blocked(evidence: &Evidence) -> Vec<Finding> {
    let (mut one_way, mut both_ways) = (Groups::new(), Groups::new());
    let mut block = |from, to| one_way.entry(to).or_insert_with(BTreeSet::new).insert(from);
    for (a, b) in doubtful_links(evidence) {
        match (evidence.hears(a, b), evidence.hears(b, a)) {
            (Some(true), Some(false)) => block(a, b),
            (Some(false), Some(true)) => block(b, a),
            (Some(false), Some(false)) => both_ways.entry(a.max(b)).or_default().insert(a.min(b)),
            (Some(true), None) if !evidence.responds(b) && !drops_large_packets(evidence, b) => {
                block(a, b)
            }
            _ => false,
        };
    }
    for (reporter, report) in evidence.reports() {
        for member in &report.not_receiving {
            block(reporter, member);
        }
    }
    let at = |name: &str| {
        evidence
            .peers
            .get(name)
            .map_or_else(|| name.to_owned(), |peer| format!("{name} at {}", peer.addr))
    };
    let one_way = one_way.into_iter().map(|(to, from)| {
        let from = list(&from);
        let message = format!(
            "packets from {from} do not reach {to}, although packets in the other direction arrive"
        );
        let remedy = format!("allow UDP from {from} to {} in every firewall", at(to));
        Finding::new(code::ONE_WAY_BLOCK, Critical, message, remedy).about(to)
    });
    let both_ways = both_ways.into_iter().map(|(peer, others)| {
        let others = list(&others);
        let message =
            format!("no packets pass between {peer} and {others}, although both ends are running");
        let remedy = format!("allow UDP in both directions between {} and {others}", at(peer));
        Finding::new(code::LINK_BLOCKED, Critical, message, remedy).about(peer)
    });
    one_way.chain(both_ways).chain(unchecked_links(evidence)).collect()
}

/// Says that the run has left out the links between peers that published no canary.
fn unchecked_links(evidence: &Evidence) -> Option<Finding> {
    let count = evidence.peers.values().filter(|it| it.canary.is_none() && !it.is_silent()).count();
    (count > 1).then(|| {
        let message = format!(
            "the links among {count} peers were not checked, because only a sample sent canaries"
        );
        let remedy = "repeat `weft doctor` on this agent, which takes the next sample each time";
        Finding::new(code::LINKS_UNCHECKED, Info, message, remedy)
    })
}

/// Returns each link on which the first peer got no reaction from the second.
fn doubtful_links(evidence: &Evidence) -> Vec<(&str, &str)> {
    let mut links = Vec::new();
    for (origin, peer) in &evidence.peers {
        match &peer.canary {
            Some(Ok(canary)) => {
                let lost = canary.round_trip_us.iter().filter(|(_, time)| time.is_none());
                let lost = lost.filter(|(receiver, _)| evidence.peers.contains_key(*receiver));
                links.extend(lost.map(|(receiver, _)| (origin.as_str(), receiver.as_str())));
            }
            Some(Err(InspectError::NoReply)) => links.push((&evidence.serving, origin)),
            _ => {}
        }
    }
    links
}

/// Returns `true` if a path to or from `name` is too narrow for records, and so for a report.
fn drops_large_packets(evidence: &Evidence, name: &str) -> bool {
    evidence.reports().flat_map(|(_, report)| &report.findings).any(|finding| {
        finding.code == code::PATH_MTU
            && finding.severity >= Warning
            && finding.peer.as_deref() == Some(name)
    })
}

/// Reports responding peers that have not confirmed another peer's multicast packets.
pub(super) fn multicast(evidence: &Evidence) -> Vec<Finding> {
    let mut senders = Groups::new();
    for (sender, report) in evidence.reports() {
        for link in &report.links {
            if link.multicast == Some(false) && evidence.responds(&link.name) {
                senders.entry(&link.name).or_default().insert(sender);
            }
        }
    }
    let findings = senders.into_iter().map(|(receiver, senders)| {
        let senders = list(&senders);
        let message = if evidence.broker.is_some() {
            format!(
                "{receiver} does not confirm broadcasts from {senders}, so it gets its own copy"
            )
        } else {
            format!(
                "{receiver} does not confirm multicast packets from {senders}, so it is reached by \
                 unicast"
            )
        };
        let remedy = "give all peers the same `multicast` group and check that the network \
                      forwards it, or turn multicast off";
        Finding::new(code::MULTICAST, Warning, message, remedy).about(receiver)
    });
    findings.collect()
}
