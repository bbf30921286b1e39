//! Values that the mesh holds: what was written, by its records, and what each process has applied of it.
//!
//! In: records as they are numbered and applied, and what a deleter was shown. Out: what is wrong with what all
//! holders show in the end.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::event::Arrival;
use weft_proto::id::Origin;
use weft_proto::wire::batch::Records;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use crate::sim::options::{Note, PeerAt};

/// The namespace of values that are written one by one.
pub(in crate::sim) const NAMESPACE: &str = "carts";

/// A write, from its record.
#[derive(Clone, Debug)]
struct Write {
    /// The version, and whose it is: the greater one stays.
    stamp: (u64, bool, Origin),
    /// None where all are meant.
    key: Option<Vec<u8>>,
    /// The number that the value begins with; none where it deletes.
    number: Option<u32>,
    /// Holders that have numbered or applied it.
    known_to: BTreeSet<PeerAt>,
}

/// What a deleter was shown when it called.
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
    /// Processes that hold all of the namespace.
    holders: BTreeSet<PeerAt>,
    writes: BTreeMap<(Origin, u64), Write>,
    /// Deletions that have no number yet, in order.
    pending: Vec<Deletion>,
    /// By the record of a deletion: values that its writer had seen.
    deleted: BTreeMap<(Origin, u64), BTreeSet<u32>>,
}

impl HeldValues {
    /// A process begins to hold the namespace, and has nothing that it had before.
    pub(in crate::sim) fn opened(&mut self, at: PeerAt) {
        for write in self.writes.values_mut() {
            write.known_to.remove(&at);
        }
        self.texts.forget(at);
        self.holders.remove(&at);
    }

    /// It says that it has all. What it was told before need not outlive those who told it.
    pub(in crate::sim) fn is_whole(&mut self, at: PeerAt) {
        self.holders.insert(at);
    }

    /// Each value begins with a number of its own.
    pub(in crate::sim) fn next_number(&mut self) -> u32 {
        self.numbers += 1;
        self.numbers
    }

    /// An application deletes a key, or all, and its peer shows these values of it.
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
                return; // it says nothing of the value
            }
            let is_new = !self.writes.contains_key(&place);
            let write = self.writes.entry(place).or_insert_with(|| {
                let number = match record.change {
                    ValueChange::Set { value, .. } => value.first_chunk().copied(),
                    _ => None,
                };
                let clears = record.change == ValueChange::Clear;
                Write {
                    // What clears takes along those with an equal version.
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

    /// What is wrong with what all holders show, if anything.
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
            // What only the dead have applied may have been copied from them.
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

/// Long texts, as far as each process has applied their pieces.
#[derive(Debug, Default)]
pub(super) struct Texts(BTreeMap<(PeerAt, Origin, u32), Pieces>);

/// By their places: the numbers of their records, and what they say.
type Pieces = BTreeMap<u16, (u64, Vec<u8>)>;

impl Texts {
    /// A process begins anew.
    pub(super) fn forget(&mut self, at: PeerAt) {
        self.0.retain(|(of, ..), _| *of != at);
    }

    /// Shows each record about a value of a namespace that a process has applied, with its number; what travels in
    /// pieces with its last one.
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
                    let record = ValueRecord::read(&text).expect("invariant: whole again");
                    visit(last.unwrap_or_default(), &record);
                }
            }
        });
    }
}
