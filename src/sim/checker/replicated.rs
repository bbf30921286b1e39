//! Checks last-writer-wins replicated values against the records that were issued and applied.
//!
//! The model tracks each write, the replicas that have applied it, and the values that each
//! deletion had observed. At the end of a run, the converged state is compared with the model.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::event::Arrival;
use weft_proto::id::Origin;
use weft_proto::wire::batch::Records;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use crate::sim::options::{Note, PeerAt};

/// The namespace of last-writer-wins values.
pub(in crate::sim) const NAMESPACE: &str = "carts";

/// A write, as decoded from its record.
#[derive(Clone, Debug)]
struct Write {
    /// The version, whether it is a clear, and the origin. The greater stamp wins.
    stamp: (u64, bool, Origin),
    /// `None` for a clear.
    key: Option<Vec<u8>>,
    /// The unique number at the start of the value, or `None` for a deletion or clear.
    number: Option<u32>,
    /// The replicas that have issued or applied it.
    applied_by: BTreeSet<PeerAt>,
}

/// A delete or clear call, with the values that its replica had at the time.
#[derive(Debug)]
struct Deletion {
    peer: PeerAt,
    key: Option<Vec<u8>>,
    observed: BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(in crate::sim) struct ReplicatedChecker {
    reassembler: Reassembler,
    last_number: u32,
    /// The processes whose replica is synchronised.
    synced: BTreeSet<PeerAt>,
    writes: BTreeMap<(Origin, u64), Write>,
    /// Deletions that have no sequence number yet, in call order.
    pending: Vec<Deletion>,
    /// For each deletion record, the values that its writer had observed.
    deleted: BTreeMap<(Origin, u64), BTreeSet<u32>>,
}

impl ReplicatedChecker {
    /// Records that a process has opened the namespace with an empty replica.
    pub(in crate::sim) fn on_open(&mut self, peer: PeerAt) {
        for write in self.writes.values_mut() {
            write.applied_by.remove(&peer);
        }
        self.reassembler.forget(peer);
        self.synced.remove(&peer);
    }

    /// Records that a process's replica reports being synchronised. Writes that it applied before
    /// then need not outlive the peers that sent them.
    pub(in crate::sim) fn on_synced(&mut self, peer: PeerAt) {
        self.synced.insert(peer);
    }

    /// Returns a unique number with which to start a value.
    pub(in crate::sim) fn next_number(&mut self) -> u32 {
        self.last_number += 1;
        self.last_number
    }

    /// Records a deletion of `key`, or a clear if it is `None`, that observed the given values.
    pub(in crate::sim) fn on_delete(
        &mut self,
        peer: PeerAt,
        key: Option<&[u8]>,
        observed: BTreeMap<Vec<u8>, u32>,
    ) {
        let (key, observed) = (key.map(<[u8]>::to_vec), observed.into_values().collect());
        self.pending.push(Deletion { peer, key, observed });
    }

    pub(super) fn observe(&mut self, event: &Note) {
        let Some((peer, arrival)) = event.records() else { return };
        let reassembler = &mut self.reassembler;
        reassembler.for_each_value((peer, arrival), NAMESPACE, |seq, record| {
            let dot = (arrival.origin, seq);
            if record.change == ValueChange::Cut {
                return; // this record does not change the value
            }
            let is_new = !self.writes.contains_key(&dot);
            let write = self.writes.entry(dot).or_insert_with(|| {
                let number = match record.change {
                    ValueChange::Set { value, .. } => value.first_chunk().copied(),
                    _ => None,
                };
                let is_clear = record.change == ValueChange::Clear;
                Write {
                    // A clear wins over writes with the same version.
                    stamp: (record.version, is_clear, arrival.origin),
                    key: (!is_clear).then(|| record.key.to_vec()),
                    number: number.map(u32::from_le_bytes),
                    applied_by: BTreeSet::new(),
                }
            });
            if self.synced.contains(&peer) {
                write.applied_by.insert(peer);
            }
            if is_new && write.number.is_none() {
                let matches =
                    |deletion: &Deletion| (deletion.peer, &deletion.key) == (peer, &write.key);
                if let Some(next) = self.pending.iter().position(matches) {
                    self.deleted.insert(dot, self.pending.remove(next).observed);
                }
            }
        });
    }

    /// Checks the converged `state` of the replicas and returns the first violation.
    pub(in crate::sim) fn check(
        &self,
        live: &[PeerAt],
        state: &BTreeMap<Vec<u8>, u32>,
    ) -> Option<String> {
        let survives = |write: &&Write| live.iter().any(|peer| write.applied_by.contains(peer));
        let keys: BTreeMap<u32, &Vec<u8>> =
            state.iter().map(|(key, &number)| (number, key)).collect();
        for (dot, observed) in &self.deleted {
            if let Some((number, key)) =
                observed.iter().find_map(|number| keys.get_key_value(number))
                && survives(&&self.writes[dot])
            {
                let key = String::from_utf8_lossy(key);
                return Some(format!(
                    "value {number} of {key} reappeared after {dot:?} deleted it"
                ));
            }
        }
        let stamps = self.writes.values().filter_map(|write| Some((write.number?, write.stamp)));
        let stamps: BTreeMap<u32, _> = stamps.collect();
        if let Some((number, key)) = keys.iter().find(|(number, _)| !stamps.contains_key(number)) {
            let key = String::from_utf8_lossy(key);
            return Some(format!("value {number} of {key} was never written"));
        }
        let (mut by_key, mut all_clears) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for write in self.writes.values() {
            write
                .key
                .as_ref()
                .map_or(&mut all_clears, |key| by_key.entry(key).or_default())
                .push(write);
        }
        for (key, writes) in by_key {
            let relevant = || writes.iter().chain(&all_clears).copied();
            let newest = relevant().filter(survives).max_by_key(|write| write.stamp);
            let Some(newest) = newest else { continue };
            let Some(expected) = newest.number else { continue };
            // A write that only crashed peers applied may have been copied from them.
            let version = state.get(key).map(|number| stamps[number]);
            let is_deleted_by_dead = || relevant().any(|write| write.stamp > newest.stamp);
            if version < Some(newest.stamp) && !is_deleted_by_dead() {
                let key = String::from_utf8_lossy(key);
                return Some(format!("value {expected} of {key} was lost; found {version:?}"));
            }
        }
        None
    }
}

/// Reassembles fragmented value records, separately for each process.
#[derive(Debug, Default)]
pub(super) struct Reassembler(BTreeMap<(PeerAt, Origin, u32), Fragments>);

/// The sequence number and payload of each fragment, by fragment index.
type Fragments = BTreeMap<u16, (u64, Vec<u8>)>;

impl Reassembler {
    /// Discards the fragments that a process has received.
    pub(super) fn forget(&mut self, peer: PeerAt) {
        self.0.retain(|(owner, ..), _| *owner != peer);
    }

    /// Calls `visit` with each value record of `namespace` in a batch, and its sequence number. A
    /// fragmented record is visited once it is complete, with the number of its last fragment.
    pub(super) fn for_each_value(
        &mut self,
        (peer, arrival): (PeerAt, &Arrival),
        namespace: &str,
        mut visit: impl FnMut(u64, &ValueRecord<'_>),
    ) {
        let mut seq = arrival.first.0;
        arrival.body.for_each_run(|run| {
            let first = seq;
            seq += run.records.len() as u64;
            let (RecordKind::Value, Records::Texts(texts)) = (run.kind, run.records) else {
                return;
            };
            if run.namespace != namespace {
                return;
            }
            for (seq, text) in (first..).zip(&texts) {
                let Some(record) = ValueRecord::read(text) else { continue };
                let ValueChange::Piece { number, place: (index, count), text } = record.change
                else {
                    visit(seq, &record);
                    continue;
                };
                let fragments = self.0.entry((peer, arrival.origin, number)).or_default();
                fragments.insert(index, (seq, text.to_vec()));
                if fragments.len() == usize::from(count) {
                    let last = fragments.values().map(|(seq, _)| *seq).max();
                    let text =
                        fragments.values().map(|(_, text)| &text[..]).collect::<Vec<_>>().concat();
                    let record = ValueRecord::read(&text).expect("reassembled record is valid");
                    visit(last.unwrap_or_default(), &record);
                }
            }
        });
    }
}
