//! Replies to freshness queries.
//!
//! A query is answered once every record that was queued when it arrived has a sequence number. The
//! driver reports its queue length and publishes the records in order.

use std::collections::BTreeMap;

use super::aggregators::part_of;
use super::{Horizon, PositionCursor, StreamProofs, positions_of};
use crate::id::{Origin, PeerId, Seq};
use crate::limits::{LISTED_MAX, LISTING_ENTRIES_MAX};
use crate::rng::mix;
use crate::stream::Streams;
use crate::time::Instant;
use crate::wire::note::Priority;
use crate::wire::section::{
    AGE_UNKNOWN, Class, FreshnessQuery, FreshnessReply, Listed, Listing, PartReply,
};

/// One in this many replies lists the heads of unreachable origins although both peers know their
/// streams. Digests compare those heads too, but only until the streams are forgotten.
const FULL_LISTING_ONE_IN: u64 = 16;

/// The number of queued records, by [priority](Priority).
type Queued = [usize; Priority::COUNT];

/// Queries waiting for the publish queue. A member's newer query replaces its older one.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    arrived: BTreeMap<PeerId, (Origin, FreshnessQuery)>,
    waiting: BTreeMap<PeerId, (Origin, FreshnessQuery)>,
    /// When the queries in `waiting` were admitted, and how many records are still queued ahead of
    /// them.
    barrier: Option<(Instant, Queued)>,
}

impl Replies {
    /// Records a query from a live member.
    pub(crate) fn asked(&mut self, from: Origin, query: FreshnessQuery) {
        self.arrived.insert(from.peer, (from, query));
    }

    /// Records the driver's queue lengths, which must be read after all received packets were
    /// processed.
    ///
    /// Priorities are counted separately, so a later high-priority record is not mistaken for an
    /// earlier one that is still waiting.
    pub(crate) fn queued(&mut self, now: Instant, queued: Queued) {
        if let Some((_, remaining)) = &mut self.barrier {
            *remaining = std::array::from_fn(|at| queued[at].min(remaining[at]));
        }
        if self.barrier.is_none() && !self.arrived.is_empty() {
            self.waiting = std::mem::take(&mut self.arrived);
            self.barrier = Some((now, queued));
        }
    }

    /// Records that one record has left the driver's queue.
    pub(crate) const fn took_one(&mut self, priority: Priority) {
        if let Some((_, remaining)) = &mut self.barrier {
            let remaining = &mut remaining[priority as usize];
            *remaining = remaining.saturating_sub(1);
        }
    }

    /// Returns `true` if some queries can be answered now.
    #[must_use]
    pub(crate) fn are_ready(&self) -> bool {
        self.barrier.is_some_and(|(_, remaining)| remaining == Queued::default())
    }

    /// Removes and returns the queries that can be answered, with the time at which the queue was
    /// measured for them. The caller must have numbered all dequeued records.
    pub(crate) fn take_ready(&mut self) -> Option<(Instant, Vec<(Origin, FreshnessQuery)>)> {
        let (at, _) = self.barrier.take_if(|(_, remaining)| *remaining == Queued::default())?;
        Some((at, std::mem::take(&mut self.waiting).into_values().collect()))
    }
}

impl Horizon {
    /// Returns two fingerprints per part: of the set of known streams, and of their heads.
    pub(super) fn fingerprints(&self, parts: usize, streams: &Streams) -> (Vec<u64>, Vec<u64>) {
        let (mut stream_hashes, mut head_hashes) = (vec![0; parts], vec![0; parts]);
        let mut positions = PositionCursor::new(streams);
        for (origin, proofs) in self.listable() {
            let head = positions.get(origin).1;
            if proofs.closed.is_some() && head == Seq(0) {
                continue;
            }
            let name = mix(origin.peer.0) ^ mix(origin.boot.0).rotate_left(7);
            let closed = u64::from(proofs.closed.is_some());
            let part = part_of(origin, parts);
            stream_hashes[part] ^= mix(name.rotate_left(1).wrapping_add(closed));
            head_hashes[part] ^= mix(name ^ head.0);
        }
        (stream_hashes, head_hashes)
    }

    /// Builds the response to a query as of `at`, which must be after the query arrived.
    pub(crate) fn answer(
        &mut self,
        requester: Origin,
        query: &FreshnessQuery,
        streams: &Streams,
        at: Instant,
    ) -> (FreshnessReply, Vec<Listing>) {
        self.sync_streams(streams, at);
        self.help(streams.own().peer, requester.peer, query, at);
        let parts = query.streams.len();
        let (fingerprints, heads) = self.fingerprints(parts, streams);
        let mut by_part: Vec<Vec<(Origin, &StreamProofs)>> = vec![Vec::new(); parts];
        for (origin, proofs) in self.listable() {
            by_part[part_of(origin, parts)].push((origin, proofs));
        }
        let mut reply =
            FreshnessReply { nonce: query.nonce, head: streams.own_head().head, parts: vec![] };
        let mut listings = Vec::new();
        let mut capacity = LISTED_MAX;
        let mut query_heads = query.heads.iter();
        for (part, part_streams) in by_part.iter_mut().enumerate() {
            let wanted = query.wanted & (1 << part) != 0;
            let streams_differ = query.streams[part] != fingerprints[part];
            let heads_differ = wanted && query_heads.next() != Some(&heads[part]);
            let excluded =
                wanted && part_streams.iter().any(|(_, proofs)| proofs.class() == Class::Excluded);
            // The requester knows the excluded streams, and gets no proof for them.
            if !(streams_differ
                || heads_differ && mix(query.nonce).is_multiple_of(FULL_LISTING_ONE_IN))
            {
                part_streams.retain(|(_, proofs)| proofs.live || proofs.class() != Class::Excluded);
            }
            let listed = if !(streams_differ || heads_differ || excluded) {
                Listed::Same
            } else if part_streams.len() <= capacity {
                capacity -= part_streams.len();
                Listed::Entries(push_listings(
                    query.nonce,
                    part,
                    part_streams,
                    streams,
                    &mut listings,
                ))
            } else if streams_differ {
                Listed::Untold
            } else {
                Listed::HeadsUntold
            };
            let age = if wanted {
                oldest_proof_age(part_streams, streams.own(), requester, at)
            } else {
                AGE_UNKNOWN
            };
            reply.parts.push(PartReply { age, listed });
        }
        (reply, listings)
    }
}

/// Returns the age at `at` of the oldest proof among these streams, in microseconds, rounded up.
fn oldest_proof_age(
    part_streams: &[(Origin, &StreamProofs)],
    own: Origin,
    requester: Origin,
    at: Instant,
) -> u32 {
    let mut oldest = at;
    for (origin, proofs) in part_streams {
        // The requester knows its own stream, and the head in the reply covers the local one.
        if proofs.class() != Class::Counted || *origin == requester || *origin == own {
            continue;
        }
        let Some(latest) = proofs.latest else { return AGE_UNKNOWN };
        oldest = oldest.min(latest);
    }
    let micros = at.saturating_since(oldest).as_micros() + 1;
    u32::try_from(micros).unwrap_or(AGE_UNKNOWN)
}

/// Appends the listings for a part, and returns the number of entries in each class.
fn push_listings(
    nonce: u64,
    part: usize,
    part_streams: &[(Origin, &StreamProofs)],
    streams: &Streams,
    listings: &mut Vec<Listing>,
) -> [u16; 3] {
    Class::ALL.map(|class| {
        let entries: Vec<(Origin, Seq)> = part_streams
            .iter()
            .filter(|(_, proofs)| proofs.class() == class)
            .map(|&(origin, proofs)| {
                (origin, positions_of(streams, origin).1.max(proofs.closed.unwrap_or_default()))
            })
            .collect();
        for chunk in entries.chunks(LISTING_ENTRIES_MAX) {
            let part = u32::try_from(part).unwrap_or(u32::MAX);
            listings.push(Listing { nonce, part, class, entries: chunk.to_vec() });
        }
        u16::try_from(entries.len()).unwrap_or(u16::MAX)
    })
}
