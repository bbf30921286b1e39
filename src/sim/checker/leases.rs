//! What the judge knows of leases: which are alive at which peer, and until when, in true time.
//!
//! In: what applications say of leases at their own peer, and what peers apply of others. Out: what is wrong
//! about a hit of something that hangs on a lease.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::time::Instant;
use weft_proto::wire::batch::Records;
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::record::RecordKind;

use crate::sim::options::{Note, PeerAt};
use crate::sim::world::Sim;

/// A lease at one peer, from when it began there, or began anew.
#[derive(Clone, Copy, Debug)]
struct Life {
    /// By the peer's clock, as what was stored knows when that was.
    since: Instant,
    /// Its last keep-alive arrived a lifetime before.
    until: Duration,
}

/// See the module. Leases that were revoked are not here.
#[derive(Debug, Default)]
pub(in crate::sim) struct Leases(BTreeMap<(PeerAt, Vec<u8>), Life>);

impl Leases {
    /// A record about a lease takes effect at a peer.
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

    /// What is wrong when a peer returns something that hangs on a lease, and was stored `since`.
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
