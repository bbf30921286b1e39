//! Outstanding freshness queries and their partial responses.
//!
//! A reply and its listings may be reordered, duplicated or lost. A response counts only when it is
//! complete. Until then its listings are buffered, up to [`LISTED_HELD_MAX`] entries.

use std::collections::BTreeMap;

use crate::id::{Origin, PeerId, Seq};
use crate::limits::{LISTED_HELD_MAX, LISTED_MAX, QUERIES_MAX};
use crate::time::Instant;
use crate::wire::section::{Class, FreshnessReply, Listed, Listing};

/// An outstanding query and the parts of its response received so far.
#[derive(Debug)]
pub(super) struct OpenQuery {
    pub(super) peer: PeerId,
    /// Its position among the queries to that peer.
    pub(super) number: u64,
    pub(super) sent_at: Instant,
    /// The highest stream serial that was known when the query was sent.
    pub(super) serial: u64,
    pub(super) wanted: u32,
    pub(super) parts: usize,
    pub(super) reply: Option<FreshnessReply>,
    pub(super) listed: BTreeMap<Origin, (Class, Seq)>,
}

impl OpenQuery {
    fn is_complete(&self) -> bool {
        let Some(reply) = &self.reply else { return false };
        let expected: usize = reply
            .parts
            .iter()
            .map(|part| match part.listed {
                Listed::Entries(counts) => counts.iter().map(|&n| usize::from(n)).sum(),
                Listed::Same | Listed::Untold | Listed::HeadsUntold => 0,
            })
            .sum();
        expected == self.listed.len()
    }
}

/// The outstanding queries, by nonce.
#[derive(Debug)]
pub(super) struct OpenQueries {
    in_flight: BTreeMap<u64, OpenQuery>,
    next_nonce: u64,
    buffered: usize,
}

impl OpenQueries {
    pub(super) const fn new() -> Self {
        Self { in_flight: BTreeMap::new(), next_nonce: 0, buffered: 0 }
    }

    /// Registers a query and returns its nonce.
    pub(super) fn insert(&mut self, query: OpenQuery) -> u64 {
        while self.in_flight.len() >= QUERIES_MAX {
            let Some((_, old)) = self.in_flight.pop_first() else { break };
            self.buffered -= old.listed.len();
        }
        let nonce = self.next_nonce;
        self.next_nonce += 1;
        self.in_flight.insert(nonce, query);
        nonce
    }

    /// Stores a reply. Returns the query if its response is now complete.
    pub(super) fn on_reply(&mut self, from: PeerId, reply: FreshnessReply) -> Option<OpenQuery> {
        let nonce = reply.nonce;
        let query = self.in_flight.get_mut(&nonce).filter(|query| query.peer == from)?;
        if reply.parts.len() != query.parts {
            return None;
        }
        query.reply = Some(reply);
        self.take_complete(nonce)
    }

    /// Stores a listing. Returns the query if its response is now complete.
    pub(super) fn on_listing(&mut self, from: PeerId, listing: &Listing) -> Option<OpenQuery> {
        let query = self.in_flight.get_mut(&listing.nonce).filter(|query| query.peer == from)?;
        for &(origin, head) in &listing.entries {
            if self.buffered >= LISTED_HELD_MAX || query.listed.len() >= LISTED_MAX {
                break;
            }
            if query.listed.insert(origin, (listing.class, head)).is_none() {
                self.buffered += 1;
            }
        }
        self.take_complete(listing.nonce)
    }

    /// Returns `true` if a query with this nonce was sent to `from` and is not fully answered.
    pub(super) fn is_in_flight(&self, from: PeerId, nonce: u64) -> bool {
        self.in_flight.get(&nonce).is_some_and(|query| query.peer == from)
    }

    /// Returns the number of buffered listing entries.
    #[cfg(test)]
    pub(super) const fn buffered(&self) -> usize {
        self.buffered
    }

    fn take_complete(&mut self, nonce: u64) -> Option<OpenQuery> {
        if !self.in_flight.get(&nonce)?.is_complete() {
            return None;
        }
        let query = self.in_flight.remove(&nonce)?;
        self.buffered -= query.listed.len();
        Some(query)
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(super) fn check_invariants(&self) {
        assert!(self.in_flight.len() <= QUERIES_MAX, "too many outstanding queries");
        let buffered: usize = self.in_flight.values().map(|query| query.listed.len()).sum();
        assert_eq!(buffered, self.buffered, "buffered entry count out of sync");
        assert!(buffered <= LISTED_HELD_MAX, "too many listed streams");
    }
}
