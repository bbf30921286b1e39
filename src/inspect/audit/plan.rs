//! Chooses the namespaces of an audit, and the peers whose digests are comparable in each.

use std::collections::BTreeMap;

use super::message::{NAMESPACES_MAX, Offer};
use super::report::{AuditReport, NamespaceAudit};
use crate::tree::CollectTree as _;

/// A gap names at most this many peers.
const NAMES_MAX: usize = 5;

/// Adds the namespaces to `report`, and returns the indices of the peers to compare in each.
pub(super) fn plan(
    report: &mut AuditReport,
    requested: &[String],
    offers: impl Iterator<Item = (usize, Offer)>,
) -> Vec<Vec<usize>> {
    let mut by_name: BTreeMap<String, Vec<(usize, Offer)>> =
        requested.iter().map(|name| (name.clone(), Vec::new())).collect_tree();
    for (peer, offer) in offers {
        by_name.entry(offer.name.clone()).or_default().push((peer, offer));
    }
    let mut planned: Vec<_> = by_name
        .into_iter()
        .map(|(name, offers)| plan_namespace(report, name, !requested.is_empty(), &offers))
        .collect();
    planned.sort_by_key(|(namespace, _)| namespace.is_skipped);
    report.is_truncated |= planned.get(NAMESPACES_MAX).is_some_and(|(next, _)| !next.is_skipped);
    planned.truncate(NAMESPACES_MAX);
    planned.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
    let peers;
    (report.namespaces, peers) = planned.into_iter().unzip();
    peers
}

fn plan_namespace(
    report: &AuditReport,
    name: String,
    is_requested: bool,
    offers: &[(usize, Offer)],
) -> (NamespaceAudit, Vec<usize>) {
    let (mut by_scheme, mut without) = (BTreeMap::<_, Vec<usize>>::new(), Vec::new());
    for (peer, offer) in offers {
        match &offer.scheme {
            Some(scheme) => by_scheme.entry((offer.replicated, scheme)).or_default().push(*peer),
            None => without.push(*peer),
        }
    }
    let mut groups: Vec<_> = by_scheme.into_iter().collect();
    groups.sort_by_key(|(_, peers)| peers.len());
    let (replicated, mut peers) = groups.pop().map(|(kind, all)| (kind.0, all)).unwrap_or_default();
    let others: Vec<usize> = groups.into_iter().flat_map(|(_, peers)| peers).collect();

    let mut gaps = Vec::new();
    if offers.is_empty() {
        gaps.push("no peer that answered has it open as a shared namespace".to_owned());
    }
    if !without.is_empty() {
        let names = names(report, &without);
        gaps.push(format!(
            "no digest function on {names}; Python caches have none, so compare a key's copies with \
             `weft trace`, and a Rust cache needs `CacheBuilder::audit`"
        ));
    }
    if !others.is_empty() {
        let names = names(report, &others);
        gaps.push(format!("another digest function or codec on {names}, so not compared there"));
    }
    let is_skipped = !is_requested && (peers.is_empty() || offers.len() == 1);
    if peers.len() == 1 {
        gaps.push(format!("nothing to compare with the copies on {}", names(report, &peers)));
        peers.clear();
    }
    let namespace = NamespaceAudit {
        name,
        replicated,
        peers: peers.iter().map(|&peer| report.peers[peer].0.clone()).collect(),
        gaps,
        is_skipped,
        ..NamespaceAudit::default()
    };
    (namespace, peers)
}

/// Lists the names of a few peers.
pub(super) fn names(report: &AuditReport, peers: &[usize]) -> String {
    let names: Vec<&str> =
        peers.iter().take(NAMES_MAX).map(|&peer| &*report.peers[peer].0).collect();
    match peers.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}
