//! Replies to freshness queries.
//!
//! A query is answered once every record that was queued when it arrived has a sequence number. The
//! driver reports its queue length and publishes the records in order.

use std::collections::BTreeMap;

use super::aggregators::part_of;
use super::{Horizon, Marks, Track, marks_of};
use crate::id::{Origin, PeerId, Seq};
use crate::limits::{LISTED_MAX, LISTING_ENTRIES_MAX};
use crate::rng::mix;
use crate::stream::Streams;
use crate::time::Instant;
use crate::wire::note::Priority;
use crate::wire::section::{
    AGE_UNKNOWN, Class, FreshnessQuery, FreshnessReply, Listed, Listing, PartReply,
};

/// The number of queued records, by [priority](Priority).
type Queued = [usize; Priority::COUNT];

/// Queries waiting for the publish queue. A member's newer query replaces its older one.
#[derive(Debug, Default)]
pub struct Replies {
    arrived: BTreeMap<PeerId, (Origin, FreshnessQuery)>,
    marked: BTreeMap<PeerId, (Origin, FreshnessQuery)>,
    /// When the queries in `waiting` were admitted, and how many records are still queued ahead of
    /// them.
    mark: Option<(Instant, Queued)>,
}

impl Replies {
    /// Records a query from a live member.
    pub fn asked(&mut self, from: Origin, query: FreshnessQuery) {
        self.arrived.insert(from.peer, (from, query));
    }

    /// Records the driver's queue lengths, which must be read after all received packets were
    /// processed.
    ///
    /// Priorities are counted separately, so a later high-priority record is not mistaken for an
    /// earlier one that is still waiting.
    pub fn queued(&mut self, now: Instant, queued: Queued) {
        if let Some((_, left)) = &mut self.mark {
            *left = std::array::from_fn(|at| queued[at].min(left[at]));
        }
        if self.mark.is_none() && !self.arrived.is_empty() {
            self.marked = std::mem::take(&mut self.arrived);
            self.mark = Some((now, queued));
        }
    }

    /// Records that one record has left the driver's queue.
    pub const fn took_one(&mut self, priority: Priority) {
        if let Some((_, left)) = &mut self.mark {
            let left = &mut left[priority as usize];
            *left = left.saturating_sub(1);
        }
    }

    /// Returns `true` if some queries can be answered now.
    #[must_use]
    pub fn are_ready(&self) -> bool {
        self.mark.is_some_and(|(_, left)| left == Queued::default())
    }

    /// Removes and returns the queries that can be answered, with the time at which the queue was
    /// measured for them. The caller must have numbered all dequeued records.
    pub fn take_ready(&mut self) -> Option<(Instant, Vec<(Origin, FreshnessQuery)>)> {
        let (at, _) = self.mark.take_if(|(_, left)| *left == Queued::default())?;
        Some((at, std::mem::take(&mut self.marked).into_values().collect()))
    }
}

impl Horizon {
    /// Returns two fingerprints per part: of the set of known streams, and of their heads.
    pub(super) fn prints(&self, parts: usize, streams: &Streams) -> (Vec<u64>, Vec<u64>) {
        let (mut of_streams, mut of_heads) = (vec![0; parts], vec![0; parts]);
        let mut marks = Marks::new(streams);
        for (&origin, track) in &self.tracks {
            let head = marks.of(origin).1;
            if track.closed.is_some() && head == Seq(0) {
                continue;
            }
            let name = mix(origin.peer.0) ^ mix(origin.boot.0).rotate_left(7);
            let closed = u64::from(track.closed.is_some());
            let part = part_of(origin, parts);
            of_streams[part] ^= mix(name.rotate_left(1).wrapping_add(closed));
            of_heads[part] ^= mix(name ^ head.0);
        }
        (of_streams, of_heads)
    }

    /// Builds the response to a query as of `at`, which must be after the query arrived.
    pub fn answer(
        &mut self,
        asker: Origin,
        query: &FreshnessQuery,
        streams: &Streams,
        at: Instant,
    ) -> (FreshnessReply, Vec<Listing>) {
        self.follow(streams, at);
        let parts = query.streams.len();
        let (prints, heads) = self.prints(parts, streams);
        let mut by_part: Vec<Vec<(Origin, &Track)>> = vec![Vec::new(); parts];
        for (&origin, track) in &self.tracks {
            by_part[part_of(origin, parts)].push((origin, track));
        }
        let mut answer =
            FreshnessReply { nonce: query.nonce, head: streams.own_head().head, parts: vec![] };
        let mut listings = Vec::new();
        let mut room = LISTED_MAX;
        let mut asked_heads = query.heads.iter();
        for (part, tracks) in by_part.iter().enumerate() {
            let wanted = query.wanted & (1 << part) != 0;
            let others_differ = query.streams[part] != prints[part];
            let heads_differ = wanted && asked_heads.next() != Some(&heads[part]);
            let excluded =
                wanted && tracks.iter().any(|(_, track)| track.class() == Class::Excluded);
            let listed = if !(others_differ || heads_differ || excluded) {
                Listed::Same
            } else if tracks.len() <= room {
                room -= tracks.len();
                Listed::Entries(list(query.nonce, part, tracks, streams, &mut listings))
            } else if others_differ {
                Listed::Untold
            } else {
                Listed::HeadsUntold
            };
            let age = if wanted { age_of(tracks, streams.own(), asker, at) } else { AGE_UNKNOWN };
            answer.parts.push(PartReply { age, listed });
        }
        (answer, listings)
    }
}

/// Returns the age at `at` of the oldest proof among these streams, in microseconds, rounded up.
fn age_of(tracks: &[(Origin, &Track)], own: Origin, asker: Origin, at: Instant) -> u32 {
    let mut oldest = at;
    for (origin, track) in tracks {
        // The requester knows its own stream, and the head in the reply covers the local one.
        if track.class() != Class::Counted || *origin == asker || *origin == own {
            continue;
        }
        let Some(known) = track.known else { return AGE_UNKNOWN };
        oldest = oldest.min(known);
    }
    let micros = at.saturating_since(oldest).as_micros() + 1;
    u32::try_from(micros).unwrap_or(AGE_UNKNOWN)
}

/// Appends the listings for a part, and returns the number of entries in each class.
fn list(
    nonce: u64,
    part: usize,
    tracks: &[(Origin, &Track)],
    streams: &Streams,
    listings: &mut Vec<Listing>,
) -> [u16; 3] {
    Class::ALL.map(|class| {
        let entries: Vec<(Origin, Seq)> = tracks
            .iter()
            .filter(|(_, track)| track.class() == class)
            .map(|&(origin, track)| {
                (origin, marks_of(streams, origin).1.max(track.closed.unwrap_or_default()))
            })
            .collect();
        for chunk in entries.chunks(LISTING_ENTRIES_MAX) {
            let part = u32::try_from(part).unwrap_or(u32::MAX);
            listings.push(Listing { nonce, part, class, entries: chunk.to_vec() });
        }
        u16::try_from(entries.len()).unwrap_or(u16::MAX)
    })
}
