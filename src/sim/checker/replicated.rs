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
    known_to: BTreeSet<PeerAt>,
}

/// A delete or clear call, with the values that its replica had at the time.
#[derive(Debug)]
struct Deletion {
    at: PeerAt,
    key: Option<Vec<u8>>,
    shown: BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(in crate::sim) struct HeldValues {
    texts: Texts,
    numbers: u32,
    /// The processes whose replica is synchronised.
    holders: BTreeSet<PeerAt>,
    writes: BTreeMap<(Origin, u64), Write>,
    /// Deletions that have no sequence number yet, in call order.
    pending: Vec<Deletion>,
    /// For each deletion record, the values that its writer had observed.
    deleted: BTreeMap<(Origin, u64), BTreeSet<u32>>,
}

impl HeldValues {
    /// Records that a process has opened the namespace with an empty replica.
    pub(in crate::sim) fn opened(&mut self, at: PeerAt) {
        for write in self.writes.values_mut() {
            write.known_to.remove(&at);
        }
        self.texts.forget(at);
        self.holders.remove(&at);
    }

    /// Records that a process's replica reports being synchronised. Writes that it applied before
    /// then need not outlive the peers that sent them.
    pub(in crate::sim) fn is_whole(&mut self, at: PeerAt) {
        self.holders.insert(at);
    }

    /// Returns a unique number with which to start a value.
    pub(in crate::sim) fn next_number(&mut self) -> u32 {
        self.numbers += 1;
        self.numbers
    }

    /// Records a deletion of `key`, or a clear if it is `None`, that observed the given values.
    pub(in crate::sim) fn deletes(
        &mut self,
        at: PeerAt,
        key: Option<&[u8]>,
        shown: BTreeMap<Vec<u8>, u32>,
    ) {
        let (key, shown) = (key.map(<[u8]>::to_vec), shown.into_values().collect());
        self.pending.push(Deletion { at, key, shown });
    }

    pub(super) fn note(&mut self, note: &Note) {
        let Some((at, arrival)) = note.records() else { return };
        let texts = &mut self.texts;
        texts.each_value((at, arrival), NAMESPACE, |seq, record| {
            let place = (arrival.origin, seq);
            if record.change == ValueChange::Cut {
                return; // this record does not change the value
            }
            let is_new = !self.writes.contains_key(&place);
            let write = self.writes.entry(place).or_insert_with(|| {
                let number = match record.change {
                    ValueChange::Set { value, .. } => value.first_chunk().copied(),
                    _ => None,
                };
                let clears = record.change == ValueChange::Clear;
                Write {
                    // A clear wins over writes with the same version.
                    stamp: (record.version, clears, arrival.origin),
                    key: (!clears).then(|| record.key.to_vec()),
                    number: number.map(u32::from_le_bytes),
                    known_to: BTreeSet::new(),
                }
            });
            if self.holders.contains(&at) {
                write.known_to.insert(at);
            }
            if is_new && write.number.is_none() {
                let is_it = |one: &Deletion| (one.at, &one.key) == (at, &write.key);
                if let Some(next) = self.pending.iter().position(is_it) {
                    self.deleted.insert(place, self.pending.remove(next).shown);
                }
            }
        });
    }

    /// Checks the converged `state` of the replicas and returns the first violation.
    pub(in crate::sim) fn check(
        &self,
        live: &[PeerAt],
        shown: &BTreeMap<Vec<u8>, u32>,
    ) -> Option<String> {
        let survives = |write: &&Write| live.iter().any(|at| write.known_to.contains(at));
        let keys: BTreeMap<u32, &Vec<u8>> =
            shown.iter().map(|(key, &number)| (number, key)).collect();
        for (place, seen) in &self.deleted {
            if let Some((number, key)) = seen.iter().find_map(|number| keys.get_key_value(number))
                && survives(&&self.writes[place])
            {
                let key = String::from_utf8_lossy(key);
                return Some(format!(
                    "value {number} of {key} reappeared after {place:?} deleted it"
                ));
            }
        }
        let stamps = self.writes.values().filter_map(|write| Some((write.number?, write.stamp)));
        let stamps: BTreeMap<u32, _> = stamps.collect();
        if let Some((number, key)) = keys.iter().find(|(number, _)| !stamps.contains_key(number)) {
            let key = String::from_utf8_lossy(key);
            return Some(format!("value {number} of {key} was never written"));
        }
        let (mut by_key, mut clears) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for write in self.writes.values() {
            write
                .key
                .as_ref()
                .map_or(&mut clears, |key| by_key.entry(key).or_default())
                .push(write);
        }
        for (key, writes) in by_key {
            let about = || writes.iter().chain(&clears).copied();
            let newest = about().filter(survives).max_by_key(|write| write.stamp);
            let Some(newest) = newest else { continue };
            let Some(wanted) = newest.number else { continue };
            // A write that only crashed peers applied may have been copied from them.
            let version = shown.get(key).map(|number| stamps[number]);
            let is_deleted_by_dead = || about().any(|write| write.stamp > newest.stamp);
            if version < Some(newest.stamp) && !is_deleted_by_dead() {
                let key = String::from_utf8_lossy(key);
                return Some(format!("value {wanted} of {key} was lost; found {version:?}"));
            }
        }
        None
    }
}

/// Reassembles fragmented value records, separately for each process.
#[derive(Debug, Default)]
pub(super) struct Texts(BTreeMap<(PeerAt, Origin, u32), Pieces>);

/// The sequence number and payload of each fragment, by fragment index.
type Pieces = BTreeMap<u16, (u64, Vec<u8>)>;

impl Texts {
    /// Discards the fragments that a process has received.
    pub(super) fn forget(&mut self, at: PeerAt) {
        self.0.retain(|(of, ..), _| *of != at);
    }

    /// Calls `visit` with each value record of `namespace` in a batch, and its sequence number. A
    /// fragmented record is visited once it is complete, with the number of its last fragment.
    pub(super) fn each_value(
        &mut self,
        (at, arrival): (PeerAt, &Arrival),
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
                let ValueChange::Piece { number, place: (place, of), text } = record.change else {
                    visit(seq, &record);
                    continue;
                };
                let pieces = self.0.entry((at, arrival.origin, number)).or_default();
                pieces.insert(place, (seq, text.to_vec()));
                if pieces.len() == usize::from(of) {
                    let last = pieces.values().map(|(seq, _)| *seq).max();
                    let text =
                        pieces.values().map(|(_, text)| &text[..]).collect::<Vec<_>>().concat();
                    let record = ValueRecord::read(&text).expect("reassembled record is valid");
                    visit(last.unwrap_or_default(), &record);
                }
            }
        });
    }
}
