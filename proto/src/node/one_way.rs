//! Detection of down members whose packets arrive, but that receive none from this peer.
//!
//! Such a member keeps sending hello requests from its advertised address. If it received a reply,
//! it would be live again within a few round trips.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Node;
use crate::id::PeerId;
use crate::time::{Instant, Now};

/// The number of members that are tracked. Further ones are ignored.
const MEMBERS_MAX: usize = 64;
/// How long the requests must continue, which outlasts the healing of a partition.
const REPORTED_AFTER: Duration = Duration::from_secs(2);
/// How long a request is remembered. This exceeds the longest interval between two of them.
const REQUEST_TTL: Duration = Duration::from_secs(40);

/// The times of the first and the latest hello request of each down member.
#[derive(Debug, Default)]
pub(super) struct FutileHellos(BTreeMap<PeerId, (Instant, Instant)>);

impl FutileHellos {
    pub(super) fn record(&mut self, peer: PeerId, now: Instant) {
        self.0.retain(|_, (_, latest)| now < *latest + REQUEST_TTL);
        if self.0.len() < MEMBERS_MAX || self.0.contains_key(&peer) {
            self.0.entry(peer).or_insert((now, now)).1 = now;
        }
    }

    pub(super) fn forget(&mut self, peer: PeerId) {
        self.0.remove(&peer);
    }
}

impl Node {
    /// Returns the members that keep asking to rejoin from their advertised address, which suggests
    /// that this peer's replies do not reach them.
    pub fn not_receiving(&self, now: Now) -> impl Iterator<Item = PeerId> {
        self.futile_hellos.0.iter().filter_map(move |(&peer, &(first, latest))| {
            (latest >= first + REPORTED_AFTER && now.at < latest + REQUEST_TTL).then_some(peer)
        })
    }
}
