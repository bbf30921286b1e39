//! Requests for full keys: soft state that tells every writer which namespaces need them (W-33).
//!
//! A request is a namespace with a deadline, and copies merge by the later deadline. Digests carry
//! a fingerprint of the requests, so nothing is sent while peers agree.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::{Node, PacketSource};
use crate::admit::Standing;
use crate::error::DropReason;
use crate::id::Namespace;
use crate::limits::{DIRECT_RECEIVERS_MAX, KEY_REQUEST_LIFETIME, KEY_REQUESTS_MAX};
use crate::rng::mix;
use crate::time::{Instant, Now};
use crate::wire::section::{KeyRequestList, Section};

#[derive(Debug, Default)]
pub(super) struct KeyRequests {
    deadlines: BTreeMap<Namespace, Instant>,
    /// When a request next becomes old or expires.
    review_at: Option<Instant>,
    revision: u64,
    /// Injected bug: digests carry no fingerprint, so a lost request is never repaired.
    #[cfg(test)]
    pub(super) omits_fingerprint: bool,
}

impl KeyRequests {
    /// Returns `true` if the request is new. At the limit, the one that ends first is dropped.
    fn merge(&mut self, now: Instant, name: &Namespace, lifetime: Duration) -> bool {
        let deadline = now + lifetime.min(KEY_REQUEST_LIFETIME);
        if deadline <= self.deadlines.get(name).copied().unwrap_or(now) {
            return false;
        }
        let is_new = self.deadlines.insert(name.clone(), deadline).is_none();
        if self.deadlines.len() > KEY_REQUESTS_MAX
            && let Some((first, _)) = self.deadlines.iter().min_by_key(|(_, deadline)| **deadline)
        {
            self.deadlines.remove(&first.clone());
        }
        self.review_at = Some(now);
        is_new
    }

    /// Removes the expired requests, and returns the fingerprint of the others.
    ///
    /// The fingerprint changes when half of a lifetime is left. That makes the peer fetch the later
    /// deadline from one that has it.
    fn review(&mut self, now: Instant) -> u32 {
        self.deadlines.retain(|_, deadline| now < *deadline);
        let (mut hash, mut review_at) = (0, None::<Instant>);
        for (name, &deadline) in &self.deadlines {
            let is_fresh = deadline.saturating_since(now) > KEY_REQUEST_LIFETIME / 2;
            let bytes = name.as_str().bytes().chain([u8::from(is_fresh)]);
            hash = bytes.fold(hash, |hash, byte| mix(hash ^ u64::from(byte)));
            let at = if is_fresh { deadline - KEY_REQUEST_LIFETIME / 2 } else { deadline };
            review_at = Some(review_at.map_or(at, |earliest| earliest.min(at)));
        }
        (self.review_at, self.revision) = (review_at, self.revision + 1);
        #[cfg(test)]
        if self.omits_fingerprint {
            return 0;
        }
        // Truncation: the fingerprint is the lower half.
        hash as u32
    }
}

/// Rounds a lifetime down to less than it is, so that copies cannot keep each other alive.
fn seconds(lifetime: Duration) -> u16 {
    u16::try_from(lifetime.as_secs().saturating_sub(1)).unwrap_or(u16::MAX)
}

impl Node {
    /// Asks all writers of `namespace` to send full keys for `lifetime`, which is limited to
    /// [`KEY_REQUEST_LIFETIME`]. A consumer repeats this well before half of that has passed.
    pub fn request_keys(&mut self, now: Now, namespace: &Namespace, lifetime: Duration) {
        if self.key_requests.merge(now.at, namespace, lifetime) {
            // The rest of a large mesh learns of it through digests.
            let members = self.spread.members().iter().take(DIRECT_RECEIVERS_MAX);
            for addr in members.filter_map(|&peer| self.spread.addr_of(peer)) {
                self.control.key_requests(addr, &[(namespace.clone(), seconds(lifetime))]);
            }
        }
        self.review_key_requests(now);
    }

    /// Returns the namespaces whose keys some peer has requested, with the deadline of each, and a
    /// number that changes whenever they do.
    #[must_use]
    pub const fn key_requests(&self) -> (&BTreeMap<Namespace, Instant>, u64) {
        (&self.key_requests.deadlines, self.key_requests.revision)
    }

    pub(super) fn review_key_requests(&mut self, now: Now) {
        if self.key_requests.review_at.is_some_and(|at| at <= now.at) {
            self.control.key_fingerprint = self.key_requests.review(now.at);
        }
    }

    pub(super) fn send_key_requests(&mut self, now: Now, to: SocketAddr) {
        let all = self.key_requests.deadlines.iter();
        let entries = all.map(|(name, at)| (name.clone(), seconds(at.saturating_since(now.at))));
        self.control.key_requests(to, &Vec::from_iter(entries));
    }

    pub(super) fn on_key_requests(
        &mut self,
        now: Now,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let KeyRequestList(entries) = KeyRequestList::take(section)?;
        if from.verification == Standing::Proven {
            for (name, seconds) in entries {
                self.key_requests.merge(now.at, &name, Duration::from_secs(seconds.into()));
            }
            self.review_key_requests(now);
            self.on_join_response(now, from.origin.peer, None);
        }
        Ok(())
    }
}
