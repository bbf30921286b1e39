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
struct Life {
    /// When the grant began, on the peer's clock, because entries record their creation on that
    /// clock.
    since: Instant,
    /// The true time of expiry: one lifetime after the last renewal arrived.
    until: Duration,
}

/// The latest grant of each lease at each peer. Revoked leases are removed.
#[derive(Debug, Default)]
pub(in crate::sim) struct Leases(BTreeMap<(PeerAt, Vec<u8>), Life>);

impl Leases {
    /// Applies a grant, renewal or revocation at a peer.
    pub(in crate::sim) fn arrived(&mut self, sim: &Sim, at: PeerAt, lease: LeaseRecord<'_>) {
        let (now, place) = (sim.now(), (at, lease.name.to_vec()));
        if lease.lifetime_ms == 0 {
            self.0.remove(&place);
            return;
        }
        let until = now + Duration::from_millis(lease.lifetime_ms.into());
        let begun = Life { since: sim.clock_at(at), until };
        let life = self.0.entry(place).or_insert(begun);
        if life.until < now {
            *life = begun;
        }
        life.until = life.until.max(until);
    }

    pub(in crate::sim) fn note(&mut self, sim: &Sim, note: &Note) {
        let Note::Applied(at, arrival) = note else { return };
        arrival.body.for_each_run(|run| {
            if let (RecordKind::Lease, Records::Texts(texts)) = (run.kind, run.records) {
                let leases = texts.iter().filter_map(|text| LeaseRecord::read(text));
                leases.for_each(|lease| self.arrived(sim, *at, lease));
            }
        });
    }

    /// Checks a hit on an entry that was stored at `stored_at` and is attached to the lease `name`.
    /// Returns a description of the lease if the entry should be gone.
    pub(in crate::sim) fn complaint(
        &self,
        sim: &Sim,
        at: PeerAt,
        name: &[u8],
        since: Instant,
    ) -> Option<String> {
        let Some(life) = self.0.get(&(at, name.to_vec())) else {
            return Some("a revoked or unknown lease".to_owned());
        };
        if life.until < sim.now() {
            return Some(format!("a lease that expired at {:?}", life.until));
        }
        (since < life.since).then(|| "an earlier grant of its lease".to_owned())
    }
}
