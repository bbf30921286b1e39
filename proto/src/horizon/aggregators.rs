//! Selection of peers for freshness queries. Proofs reach every peer in two or three rounds, at a
//! cost that is not quadratic in the mesh size.
//!
//! The streams are divided into parts, and hashing selects two *aggregators* per part. An
//! aggregator queries every origin in its part, and one aggregator of each other part. Other peers
//! query one aggregator for everything. Inconsistent member lists reduce freshness but never
//! correctness.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::{Boot, Origin, PeerId};
use crate::rng::{Rng, mix};
use crate::stream::bucket_of;

/// Maximum mesh size at which every peer queries every other.
const ALL_TO_ALL_PEERS_MAX: usize = 4;
/// One round in this many also queries a random member, so that no choice of aggregators can
/// isolate a peer.
///
/// The aggregator is still queried: other peers know less, and two of them that queried only each
/// other would both fall behind.
const RANDOM_ONE_IN: usize = 8;

/// Returns the number of parts for a mesh size, chosen so that an aggregator queries about 30
/// origins.
pub(super) const fn parts_for(live: usize) -> usize {
    match live {
        0..=32 => 1,
        33..=256 => 4,
        _ => 16,
    }
}

/// Returns the query interval. The watermark typically lags by two intervals, or three with several
/// parts.
pub(super) const fn period_for(live: usize) -> Duration {
    match live {
        0..=32 => Duration::from_millis(400),
        33..=256 => Duration::from_millis(600),
        _ => Duration::from_secs(1),
    }
}

/// Returns a stream's part: its digest bucket (W-19) modulo the number of parts.
pub(super) fn part_of(origin: Origin, parts: usize) -> usize {
    bucket_of(origin) % parts
}

const fn all_parts_mask(parts: usize) -> u32 {
    (1 << parts) - 1
}

/// Returns the aggregators of each part.
pub(super) fn aggregators(own: PeerId, live: &BTreeMap<PeerId, Boot>) -> Vec<[PeerId; 2]> {
    (0..parts_for(live.len())).map(|part| aggregators_of(part, own, live)).collect()
}

fn rank(peer: PeerId, part: usize) -> u64 {
    mix(peer.0 ^ mix(part as u64 + 1))
}

/// Returns a part's aggregators and its *standby*, the member that ranks next. Returns none if
/// every peer queries every other anyway.
pub(super) fn helpers(
    part: usize,
    pair: [PeerId; 2],
    own: PeerId,
    live: &BTreeMap<PeerId, Boot>,
) -> impl Iterator<Item = PeerId> {
    let others = live.keys().copied().chain([own]).filter(|peer| !pair.contains(peer));
    let standby = others.max_by_key(|&peer| rank(peer, part));
    let standby = standby.filter(|_| live.len() >= ALL_TO_ALL_PEERS_MAX);
    standby.into_iter().flat_map(move |standby| [pair[0], pair[1], standby])
}

/// Returns the two members with the highest hash for `part` (rendezvous hashing).
fn aggregators_of(part: usize, own: PeerId, live: &BTreeMap<PeerId, Boot>) -> [PeerId; 2] {
    let mut first = (rank(own, part), own);
    let mut second = first;
    for &peer in live.keys() {
        let candidate = (rank(peer, part), peer);
        if candidate > first {
            (first, second) = (candidate, first);
        } else if candidate > second || second == first {
            second = candidate;
        }
    }
    [first.1, second.1]
}

/// Returns the peers to query in this round, each with a bit mask of the requested parts.
pub(super) fn targets(
    own: PeerId,
    live: &BTreeMap<PeerId, Boot>,
    aggregators: &[[PeerId; 2]],
    rng: &mut Rng,
) -> BTreeMap<PeerId, u32> {
    let parts = parts_for(live.len());
    let mut targets = BTreeMap::new();
    if live.len() < ALL_TO_ALL_PEERS_MAX {
        return live.keys().map(|&peer| (peer, all_parts_mask(parts))).collect();
    }
    let own_parts: Vec<usize> =
        (0..parts).filter(|&part| aggregators[part].contains(&own)).collect();
    if own_parts.is_empty() {
        targets.insert(aggregators[rng.below(parts)][rng.below(2)], all_parts_mask(parts));
        if rng.below(RANDOM_ONE_IN) == 0
            && let Some(&peer) = live.keys().nth(rng.below(live.len()))
        {
            targets.insert(peer, all_parts_mask(parts));
        }
        return targets;
    }
    for (&peer, &boot) in live {
        if own_parts.contains(&part_of(Origin { peer, boot }, parts)) {
            targets.insert(peer, 0);
        }
    }
    for (part, pair) in aggregators.iter().enumerate() {
        if !pair.contains(&own) {
            *targets.entry(pair[rng.below(2)]).or_insert(0) |= 1 << part;
        }
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::QUERIES_MAX;
    use crate::member::MEMBERS_MAX;

    fn mesh(n: u64) -> BTreeMap<PeerId, Boot> {
        (0..n).map(|peer| (PeerId(mix(peer)), Boot(1))).collect()
    }

    fn without(mesh: &BTreeMap<PeerId, Boot>, own: PeerId) -> BTreeMap<PeerId, Boot> {
        mesh.iter().filter(|&(&peer, _)| peer != own).map(|(&p, &b)| (p, b)).collect()
    }

    #[test]
    fn query_load_is_bounded_with_thousand_peers() {
        let mesh = mesh(1_000);
        let mut rng = Rng::new(1);
        let mut sent: Vec<usize> = Vec::new();
        let mut received: BTreeMap<PeerId, usize> = BTreeMap::new();
        for &own in mesh.keys() {
            let live = without(&mesh, own);
            let targets = targets(own, &live, &aggregators(own, &live), &mut rng);
            sent.push(targets.len());
            targets.keys().for_each(|&peer| *received.entry(peer).or_default() += 1);
        }
        assert!(sent.iter().all(|&n| (1..=200).contains(&n)), "{:?}", sent.iter().max());
        assert!(sent.iter().sum::<usize>() < 4_000);
        assert!(received.values().all(|&n| n < 120), "{:?}", received.values().max());
    }

    #[test]
    fn aggregator_queries_fit_in_flight_limit_in_largest_mesh() {
        let mesh = mesh(MEMBERS_MAX as u64);
        let all: Vec<PeerId> = aggregators(PeerId(0), &mesh).concat();
        let mut rng = Rng::new(2);
        for own in all.into_iter().filter(|own| mesh.contains_key(own)) {
            let live = without(&mesh, own);
            let targets = targets(own, &live, &aggregators(own, &live), &mut rng);
            assert!((400..QUERIES_MAX).contains(&targets.len()), "{}", targets.len());
        }
    }

    #[test]
    fn every_origin_is_queried_by_an_aggregator_of_its_part() {
        for n in [2, 4, 5, 9, 40, 300] {
            let mesh = mesh(n);
            let parts = parts_for(mesh.len() - 1);
            let mut rng = Rng::new(n);
            for (&peer, &boot) in &mesh {
                let part = part_of(Origin { peer, boot }, parts);
                let is_querying_aggregator = |own: &PeerId| {
                    let live = without(&mesh, *own);
                    *own != peer
                        && aggregators_of(part, *own, &live).contains(own)
                        && targets(*own, &live, &aggregators(*own, &live), &mut rng)
                            .contains_key(&peer)
                };
                assert!(mesh.keys().any(is_querying_aggregator), "{n} peers");
            }
        }
    }

    #[test]
    fn other_peers_query_an_aggregator_every_round() {
        let mut rng = Rng::new(3);
        for n in [6, 40, 300] {
            let mesh = mesh(n);
            for &own in mesh.keys() {
                let live = without(&mesh, own);
                let by_part = aggregators(own, &live);
                let aggregators = by_part.concat();
                for _ in 0..if aggregators.contains(&own) { 0 } else { 50 } {
                    let queried = targets(own, &live, &by_part, &mut rng);
                    assert!(queried.keys().any(|peer| aggregators.contains(peer)));
                }
            }
        }
    }
}
