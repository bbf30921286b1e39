//! The relay tree for large meshes, built by recursively splitting a hash interval.
//!
//! Members are ordered by a hash of (origin, member), so each origin has a different tree and the
//! relay load is balanced. A packet names the interval that its receiver must cover, and the
//! receiver splits it using its own member list. Inconsistent lists cost only a duplicate or a
//! repair. Intervals always shrink, so relaying cannot loop.

use crate::id::{Origin, PeerId};
use crate::limits::{TREE_LEVELS_MAX, TREE_WAYS};
use crate::rng::{Rng, mix};
use crate::wire::section::Interval;

/// The root interval, which the origin itself covers.
pub(super) const ROOT_INTERVAL: Interval = Interval { lo: 0, hi: u64::MAX, level: 0 };

/// Returns a member's position in an origin's hash order.
#[must_use]
pub(super) fn position(origin: Origin, member: PeerId) -> u64 {
    mix(origin.peer.0 ^ origin.boot.0.rotate_left(29) ^ member.0.rotate_left(41))
}

/// Splits relay intervals, caching the member order for the origin whose root interval was last
/// split, which is this peer. For other origins, only the members of a subinterval are sorted.
#[derive(Debug, Default)]
pub(super) struct RelayTree {
    root_order: Option<(Origin, Vec<(u64, PeerId)>)>,
}

/// Returns the members whose positions lie in an interval, in order.
fn members_within(origin: Origin, interval: Interval, members: &[PeerId]) -> Vec<(u64, PeerId)> {
    let positions = members.iter().map(|&member| (position(origin, member), member));
    let inside =
        |&(position, _): &(u64, PeerId)| interval.lo <= position && position <= interval.hi;
    let mut order: Vec<_> = positions.filter(inside).collect();
    order.sort_unstable();
    order
}

impl RelayTree {
    /// Discards the cached order after a membership change.
    pub(super) fn clear(&mut self) {
        self.root_order = None;
    }

    fn sorted_members(&mut self, origin: Origin, members: &[PeerId]) -> &[(u64, PeerId)] {
        if self.root_order.as_ref().is_none_or(|(cached, _)| *cached != origin) {
            self.root_order = None;
        }
        &self
            .root_order
            .get_or_insert_with(|| (origin, members_within(origin, ROOT_INTERVAL, members)))
            .1
    }

    /// Splits an interval among the members inside it.
    ///
    /// Returns the relays, each with the subinterval that it must cover. Together they cover every
    /// member of `members` in the interval. At the first level, each subinterval goes to two relays
    /// for redundancy.
    pub(super) fn split(
        &mut self,
        origin: Origin,
        interval: Interval,
        members: &[PeerId],
        rng: &mut Rng,
    ) -> Vec<(PeerId, Option<Interval>)> {
        let sorted;
        let inside = if interval == ROOT_INTERVAL {
            self.sorted_members(origin, members)
        } else {
            sorted = members_within(origin, interval, members);
            &sorted
        };
        if interval.level >= TREE_LEVELS_MAX {
            return inside.iter().map(|&(_, member)| (member, None)).collect();
        }
        // Send to a small set directly. This also stops two relays of one subinterval from each
        // delegating to the other, which would lose the batch because duplicates are not relayed.
        let is_small = interval.level > 0 && inside.len() <= 2 * TREE_WAYS;
        let parts = if is_small { inside.len() } else { TREE_WAYS.min(inside.len()) };
        let copies = if interval.level == 0 { 2 } else { 1 };
        let mut out = Vec::with_capacity(parts * copies);
        for part in 0..parts {
            let (start, end) = (part * inside.len() / parts, (part + 1) * inside.len() / parts);
            let lo = if part == 0 { interval.lo } else { inside[start].0 };
            let hi = if part + 1 == parts { interval.hi } else { inside[end].0 - 1 };
            let subinterval = Interval { lo, hi: hi.max(lo), level: interval.level + 1 };
            let chosen = rng.below(end - start);
            for copy in 0..copies.min(end - start) {
                let at = start + (chosen + copy) % (end - start);
                out.push((inside[at].1, Some(subinterval)));
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::id::Boot;
    use crate::rng::Rng;

    /// Simulates lossless relaying in which each member has its own view. Returns the members
    /// reached, the packets sent and the largest fan-out.
    fn simulate_relay(
        members: &[PeerId],
        view_of: impl Fn(PeerId) -> Vec<PeerId>,
        seed: u64,
    ) -> (BTreeSet<PeerId>, usize, usize) {
        let origin = Origin { peer: PeerId(u64::MAX), boot: Boot(1) };
        let mut rng = Rng::new(seed);
        let (mut received, mut sent, mut fanout_max) = (BTreeSet::new(), 0, 0);
        let mut queue = vec![(origin.peer, ROOT_INTERVAL, members.to_vec())];
        while let Some((at, interval, view)) = queue.pop() {
            let view: Vec<_> = view.into_iter().filter(|&m| m != at).collect();
            let targets = RelayTree::default().split(origin, interval, &view, &mut rng);
            sent += targets.len();
            fanout_max = fanout_max.max(targets.len());
            for (member, subinterval) in targets {
                if received.insert(member) {
                    queue.extend(
                        subinterval.map(|subinterval| (member, subinterval, view_of(member))),
                    );
                }
            }
        }
        (received, sent, fanout_max)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]
        #[test]
        fn w14_equal_views_reach_all_members_with_few_packets(n in 1_usize..1_500, seed: u64) {
            let members: Vec<PeerId> = (0..n as u64).map(|i| PeerId(position(Origin { peer: PeerId(7), boot: Boot(3) }, PeerId(i)))).collect();
            let (received, sent, fanout_max) = simulate_relay(&members, |_| members.clone(), seed);
            prop_assert_eq!(received.len(), n);
            prop_assert!(sent <= 2 * n + 64, "{} packets for {} members", sent, n);
            prop_assert!(fanout_max <= 64);
        }

        #[test]
        fn w14_common_members_are_reached_when_views_differ(n in 100_u64..600, seed: u64) {
            // Each relay knows some members that the others do not.
            let members: Vec<PeerId> = (0..n).map(|i| PeerId(i.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
            let view_of = |at: PeerId| {
                let mut view = members.clone();
                view.extend((0..20).map(|i| PeerId(at.0 ^ (i << 50) ^ 1)));
                view
            };
            let (received, _, _) = simulate_relay(&members, view_of, seed);
            let missed = members.iter().filter(|m| !received.contains(m)).count();
            // The extra members also relay when they are chosen.
            prop_assert_eq!(missed, 0);
        }
    }
}
