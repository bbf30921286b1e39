//! Workload of merged (CRDT) values: lists and maps that several peers write concurrently.
//!
//! Reports replicas that fail to converge, and writes that are lost, counted twice, or resurrected
//! after a removal that had observed them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Run;
use super::calls::{Call, Does};
use super::workload::Act;
use crate::replicated::{Replicated, ReplicatedBuilder, ReplicatedMaps};
use crate::sim::checker::crdt::{NAMESPACE, numbers_in};
use crate::sim::links::nanos;
use crate::sim::options::PeerAt;
use crate::types::{Codec, CodecError, Raw};

const LIMIT: usize = 16 << 20;
/// The number of keys, of fields per key, and of writes in a run.
const KEYS: usize = 4;
const FIELDS: usize = 6;
const WRITES: u64 = 300;
/// The fractions of writes that remove, and that replace the whole value.
const REMOVES: f64 = 0.2;
const RESETS: f64 = 0.1;
/// Scales both fractions down for lists, where a removal or reset erases the evidence of earlier
/// bugs.
const OF_LISTS: f64 = 0.1;

/// Encodes lists of four-byte numbers.
struct Lists;

impl Codec<Vec<u32>> for Lists {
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
pub(super) enum Shared {
    Lists(Replicated<Vec<u32>>),
    Maps(ReplicatedMaps<Vec<u8>>),
}

impl Shared {
    fn is_whole(&self) -> bool {
        match self {
            Self::Lists(lists) => lists.state().is_whole,
            Self::Maps(maps) => maps.state().is_whole,
        }
    }

    /// Returns the write numbers in the replica, by key and field.
    fn shown(&self) -> BTreeMap<(Vec<u8>, Vec<u8>), Vec<u32>> {
        let read = "values written by the run decode";
        match self {
            Self::Lists(lists) => {
                let all = lists.scan("");
                all.map(|(key, value)| ((key, Vec::new()), value.expect(read))).collect()
            }
            Self::Maps(maps) => {
                let keys = (0..KEYS).map(|key| format!("key-{key}").into_bytes());
                let fields = keys.flat_map(|key| {
                    let fields = maps.fields(&key).expect(read).into_iter();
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
    pub(super) fn open_shared(&mut self, at: PeerAt) {
        let Some(kind) = self.plan.merges else { return };
        self.shared[at.0] = Some(match kind {
            Merged::Maps => {
                let open = |builder: ReplicatedBuilder<_>| builder.limit_bytes(LIMIT).begin_maps();
                Shared::Maps(self.sim.hold(at, NAMESPACE, Raw, open).expect("a valid namespace"))
            }
            Merged::Lists => {
                let append = |old: Vec<u32>, new: Vec<u32>| [old, new].concat();
                let open = |builder: ReplicatedBuilder<_>| {
                    builder.limit_bytes(LIMIT).fold("append", append).begin()
                };
                Shared::Lists(self.sim.hold(at, NAMESPACE, Lists, open).expect("a valid namespace"))
            }
        });
        self.judge.shared.opened(at);
    }

    /// Returns whether `peer` has the only synchronised replica.
    pub(super) fn is_last_of_shared(&self, at: PeerAt) -> bool {
        let is_whole = |at: PeerAt| self.shared[at.0].as_ref().is_some_and(Shared::is_whole);
        is_whole(at) && !self.live().into_iter().any(|other| other != at && is_whole(other))
    }

    /// Schedules all writes until `end`.
    pub(super) fn plan_shared(&mut self, end: Duration) {
        let now = self.sim.now();
        if self.plan.merges.is_none() {
            return;
        }
        for _ in 0..WRITES {
            let when = now + Duration::from_nanos(self.draw.within(0..nanos(end - now)));
            self.at(when, Act::Share);
        }
    }

    /// Writes at a random peer, if its replica is synchronised.
    pub(super) fn write_shared(&mut self) {
        let whole =
            |run: &Self, at: PeerAt| run.shared[at.0].clone().filter(|shared| shared.is_whole());
        for at in self.live() {
            if whole(self, at).is_some() {
                self.judge.shared.is_whole(at);
            }
        }
        let Some(at) = self.any_peer() else { return };
        let Some(shared) = whole(self, at) else { return };
        let number = self.judge.held.next_number();
        let key = format!("key-{}", self.draw.below(KEYS));
        let field = format!("field-{}", self.draw.below(FIELDS));
        let part = if matches!(shared, Shared::Lists(_)) { OF_LISTS } else { 1.0 };
        let (removes, resets) = (self.draw.chance(part * REMOVES), self.draw.chance(part * RESETS));
        let answer = Box::pin(async move {
            match shared {
                Shared::Lists(lists) if removes => lists.delete(key).await,
                Shared::Lists(lists) if resets => lists.reset(key, &vec![number]).await,
                Shared::Lists(lists) => lists.set(key, &vec![number]).await,
                Shared::Maps(maps) if resets => maps.delete(key).await,
                Shared::Maps(maps) if removes => maps.remove(key, field).await,
                Shared::Maps(maps) => maps.set(key, field, &number.to_le_bytes().to_vec()).await,
            }
        });
        self.call(Call { at, does: Does::Hold { answer } });
    }

    /// Checks that all replicas converge to the expected state on the healed network.
    pub(super) fn check_shared(&mut self) {
        let Some(kind) = self.plan.merges else { return };
        let live = self.live();
        let holders: Vec<(PeerAt, Shared)> =
            live.iter().filter_map(|&at| Some((at, self.shared[at.0].clone()?))).collect();
        let Some((first, rest)) = holders.split_first() else { return };
        self.settle(|run| {
            let shown = first.1.shown();
            let agree = |(_, one): &(PeerAt, Shared)| one.is_whole() && one.shown() == shown;
            if agree(first) && rest.iter().all(agree) {
                return run.judge.shared.check(&live, &shown, kind == Merged::Maps);
            }
            let all = holders.iter().map(|(at, one)| (at, one.is_whole(), one.shown()));
            Some(format!("replicas diverged: {:?}", all.collect::<Vec<_>>()))
        });
    }
}
