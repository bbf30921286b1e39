//! Workload of merged (CRDT) values: lists and maps that several peers write concurrently.
//!
//! Reports replicas that fail to converge, and writes that are lost, counted twice, or resurrected
//! after a removal that had observed them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Run;
use super::actions::Action;
use super::calls::{Call, CallKind};
use crate::replicated::{Replicated, ReplicatedBuilder, ReplicatedMaps};
use crate::sim::checker::crdt::{NAMESPACE, numbers_in};
use crate::sim::links::nanos;
use crate::sim::options::PeerAt;
use crate::types::{Codec, CodecError, Raw};

const LIMIT_BYTES: usize = 16 << 20;
/// The number of keys, of fields per key, and of writes in a run.
const KEYS: usize = 4;
const FIELDS: usize = 6;
const WRITES: u64 = 300;
/// The fractions of writes that remove, and that replace the whole value.
const REMOVE_RATE: f64 = 0.2;
const RESET_RATE: f64 = 0.1;
/// Scales both fractions down for lists, where a removal or reset erases the evidence of earlier
/// bugs.
const LIST_RATE_FACTOR: f64 = 0.1;

/// Encodes lists of four-byte numbers.
struct ListCodec;

impl Codec<Vec<u32>> for ListCodec {
    fn name(&self) -> &'static str {
        "lists"
    }

    fn encode(&self, value: &Vec<u32>) -> Result<Vec<u8>, CodecError> {
        Ok(value.iter().flat_map(|number| number.to_le_bytes()).collect())
    }

    fn decode(&self, bytes: &[u8]) -> Result<Vec<u32>, CodecError> {
        Ok(bytes.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes)).collect())
    }
}

/// The type of merged (CRDT) value that a run writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merged {
    /// Lists to which every writer contributes, merged by a fold.
    Lists,
    /// Maps whose fields are set and removed individually.
    Maps,
}

/// A peer's replica of the namespace.
#[derive(Clone)]
pub(super) enum CrdtReplica {
    Lists(Replicated<Vec<u32>>),
    Maps(ReplicatedMaps<Vec<u8>>),
}

impl CrdtReplica {
    fn is_synced(&self) -> bool {
        match self {
            Self::Lists(lists) => lists.state().is_whole,
            Self::Maps(maps) => maps.state().is_whole,
        }
    }

    /// Returns the write numbers in the replica, by key and field.
    fn contents(&self) -> BTreeMap<(Vec<u8>, Vec<u8>), Vec<u32>> {
        let message = "values written by the run decode";
        match self {
            Self::Lists(lists) => {
                let all = lists.scan("");
                all.map(|(key, value)| ((key, Vec::new()), value.expect(message))).collect()
            }
            Self::Maps(maps) => {
                let keys = (0..KEYS).map(|key| format!("key-{key}").into_bytes());
                let fields = keys.flat_map(|key| {
                    let fields = maps.fields(&key).expect(message).into_iter();
                    fields.map(move |(field, value)| {
                        ((key.clone(), field), numbers_in(&value).into_iter().collect())
                    })
                });
                fields.collect()
            }
        }
    }
}

impl Run {
    /// Opens or reopens the namespace at a peer.
    pub(super) fn open_crdt(&mut self, peer: PeerAt) {
        let Some(kind) = self.plan.merges else { return };
        self.crdt_replicas[peer.0] = Some(match kind {
            Merged::Maps => {
                let open = |builder: ReplicatedBuilder<_>| {
                    builder.limit_bytes(LIMIT_BYTES).open_maps_unsynced()
                };
                CrdtReplica::Maps(
                    self.sim
                        .open_replicated_with(peer, NAMESPACE, Raw, open)
                        .expect("a valid namespace"),
                )
            }
            Merged::Lists => {
                let append = |old: Vec<u32>, new: Vec<u32>| [old, new].concat();
                let open = |builder: ReplicatedBuilder<_>| {
                    builder.limit_bytes(LIMIT_BYTES).fold("append", append).open_unsynced()
                };
                CrdtReplica::Lists(
                    self.sim
                        .open_replicated_with(peer, NAMESPACE, ListCodec, open)
                        .expect("a valid namespace"),
                )
            }
        });
        self.checker.crdt.on_open(peer);
    }

    /// Returns whether `peer` has the only synchronised replica.
    pub(super) fn is_last_synced_crdt_replica(&self, peer: PeerAt) -> bool {
        let is_synced =
            |peer: PeerAt| self.crdt_replicas[peer.0].as_ref().is_some_and(CrdtReplica::is_synced);
        is_synced(peer) && !self.live().into_iter().any(|other| other != peer && is_synced(other))
    }

    /// Schedules all writes until `end`.
    pub(super) fn schedule_crdt_writes(&mut self, end: Duration) {
        let now = self.sim.now();
        if self.plan.merges.is_none() {
            return;
        }
        for _ in 0..WRITES {
            let when = now + Duration::from_nanos(self.rng.within(0..nanos(end - now)));
            self.schedule(when, Action::WriteCrdt);
        }
    }

    /// Writes at a random peer, if its replica is synchronised.
    pub(super) fn write_crdt(&mut self) {
        let synced_replica = |run: &Self, peer: PeerAt| {
            run.crdt_replicas[peer.0].clone().filter(|replica| replica.is_synced())
        };
        for peer in self.live() {
            if synced_replica(self, peer).is_some() {
                self.checker.crdt.on_synced(peer);
            }
        }
        let Some(peer) = self.pick_peer() else { return };
        let Some(replica) = synced_replica(self, peer) else { return };
        let number = self.checker.replicated.next_number();
        let key = format!("key-{}", self.rng.below(KEYS));
        let field = format!("field-{}", self.rng.below(FIELDS));
        let factor = if matches!(replica, CrdtReplica::Lists(_)) { LIST_RATE_FACTOR } else { 1.0 };
        let (removes, resets) =
            (self.rng.chance(factor * REMOVE_RATE), self.rng.chance(factor * RESET_RATE));
        let future = Box::pin(async move {
            match replica {
                CrdtReplica::Lists(lists) if removes => lists.delete(key).await,
                CrdtReplica::Lists(lists) if resets => lists.reset(key, &vec![number]).await,
                CrdtReplica::Lists(lists) => lists.set(key, &vec![number]).await,
                CrdtReplica::Maps(maps) if resets => maps.delete(key).await,
                CrdtReplica::Maps(maps) if removes => maps.remove(key, field).await,
                CrdtReplica::Maps(maps) => {
                    maps.set(key, field, &number.to_le_bytes().to_vec()).await
                }
            }
        });
        self.call(Call { peer, kind: CallKind::ReplicatedWrite { future } });
    }

    /// Checks that all replicas converge to the expected state on the healed network.
    pub(super) fn check_crdt(&mut self) {
        let Some(kind) = self.plan.merges else { return };
        let live = self.live();
        let replicas: Vec<(PeerAt, CrdtReplica)> = live
            .iter()
            .filter_map(|&peer| Some((peer, self.crdt_replicas[peer.0].clone()?)))
            .collect();
        let Some((first, rest)) = replicas.split_first() else { return };
        self.check_eventually(|run| {
            let contents = first.1.contents();
            let agree = |(_, replica): &(PeerAt, CrdtReplica)| {
                replica.is_synced() && replica.contents() == contents
            };
            if agree(first) && rest.iter().all(agree) {
                return run.checker.crdt.check(&live, &contents, kind == Merged::Maps);
            }
            let all = replicas
                .iter()
                .map(|(peer, replica)| (peer, replica.is_synced(), replica.contents()));
            Some(format!("replicas diverged: {:?}", all.collect::<Vec<_>>()))
        });
    }
}
