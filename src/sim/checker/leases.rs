//! Models which leases are live at each peer, to check hits on entries attached to them.
//!
//! The model is updated by a peer's own lease operations and by the lease records that it applies.
//! Expiry is tracked in true time.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::time::Instant;
use weft_proto::wire::batch::Records;
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::record::RecordKind;

use crate::sim::options::{Note, PeerAt};
use crate::sim::world::Sim;

/// One uninterrupted grant of a lease at one peer.
#[derive(Clone, Copy, Debug)]
struct Grant {
    /// When the grant began, on the peer's clock, because entries record their creation on that
    /// clock.
    granted_at: Instant,
    /// The true time of expiry: one lifetime after the last renewal arrived.
    expires_at: Duration,
}

/// The latest grant of each lease at each peer. Revoked leases are removed.
#[derive(Debug, Default)]
pub(in crate::sim) struct Leases(BTreeMap<(PeerAt, Vec<u8>), Grant>);

impl Leases {
    /// Applies a grant, renewal or revocation at a peer.
    pub(in crate::sim) fn apply(&mut self, sim: &Sim, peer: PeerAt, lease: LeaseRecord<'_>) {
        let (now, key) = (sim.now(), (peer, lease.name.to_vec()));
        if lease.lifetime_ms == 0 {
            self.0.remove(&key);
            return;
        }
        let expires_at = now + Duration::from_millis(lease.lifetime_ms.into());
        let new_grant = Grant { granted_at: sim.clock_at(peer), expires_at };
        let grant = self.0.entry(key).or_insert(new_grant);
        if grant.expires_at < now {
            *grant = new_grant;
        }
        grant.expires_at = grant.expires_at.max(expires_at);
    }

    pub(in crate::sim) fn observe(&mut self, sim: &Sim, event: &Note) {
        let Note::Applied(peer, arrival) = event else { return };
        arrival.body.for_each_run(|run| {
            if let (RecordKind::Lease, Records::Texts(texts)) = (run.kind, run.records) {
                let leases = texts.iter().filter_map(|text| LeaseRecord::read(text));
                leases.for_each(|lease| self.apply(sim, *peer, lease));
            }
        });
    }

    /// Checks a hit on an entry that was stored at `stored_at` and is attached to the lease `name`.
    /// Returns a description of the lease if the entry should be gone.
    pub(in crate::sim) fn check(
        &self,
        sim: &Sim,
        peer: PeerAt,
        name: &[u8],
        stored_at: Instant,
    ) -> Option<String> {
        let Some(grant) = self.0.get(&(peer, name.to_vec())) else {
            return Some("a revoked or unknown lease".to_owned());
        };
        if grant.expires_at < sim.now() {
            return Some(format!("a lease that expired at {:?}", grant.expires_at));
        }
        (stored_at < grant.granted_at).then(|| "an earlier grant of its lease".to_owned())
    }
}
