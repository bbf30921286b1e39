//! Checks merged (CRDT) values against the records that were issued and applied.
//!
//! The model tracks each writer's *contributions*, which earlier contributions each one replaces,
//! and which replicas have applied it. Every write carries a unique number, and a contribution
//! contains the numbers of all writes merged into it. At the end of a run, the converged state is
//! compared with the model.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::id::Origin;
use weft_proto::wire::value::{RecordRange, ValueChange, ValueRecord};

use super::replicated::Texts;
use crate::sim::options::{Note, PeerAt};

/// The namespace of merged values.
pub(in crate::sim) const NAMESPACE: &str = "merged";

/// A key and one of its fields.
type Place = (Vec<u8>, Vec<u8>);

#[derive(Debug)]
struct Share {
    place: Place,
    numbers: BTreeSet<u32>,
    /// Orders the contributions to a field. The greater one is newer.
    stamp: (u64, Origin),
    replaced: Vec<RecordRange>,
    /// The replicas that have issued or applied it.
    known_to: BTreeSet<PeerAt>,
}

#[derive(Debug, Default)]
pub(in crate::sim) struct SharedValues {
    texts: Texts,
    /// The processes whose replica is synchronised.
    holders: BTreeSet<PeerAt>,
    /// Contributions by origin and sequence number. Those without numbers are removals.
    shares: BTreeMap<(Origin, u64), Share>,
}

/// Decodes a value as a set of four-byte write numbers.
pub(in crate::sim) fn numbers_in(value: &[u8]) -> BTreeSet<u32> {
    value.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes)).collect()
}

impl SharedValues {
    /// Records that a process has opened the namespace with an empty replica.
    pub(in crate::sim) fn opened(&mut self, at: PeerAt) {
        for share in self.shares.values_mut() {
            share.known_to.remove(&at);
        }
        self.holders.remove(&at);
        self.texts.forget(at);
    }

    /// Records that a process's replica reports being synchronised.
    pub(in crate::sim) fn is_whole(&mut self, at: PeerAt) {
        self.holders.insert(at);
    }

    pub(super) fn note(&mut self, note: &Note) {
        let Some((at, arrival)) = note.records() else { return };
        let texts = &mut self.texts;
        texts.each_value((at, arrival), NAMESPACE, |seq, record| {
            if record.change == ValueChange::Cut {
                return;
            }
            let stamp = (record.version, arrival.origin);
            let share =
                self.shares.entry((arrival.origin, seq)).or_insert_with(|| share_of(record, stamp));
            if self.holders.contains(&at) {
                share.known_to.insert(at);
            }
        });
    }

    /// Checks the converged `state` of the replicas and returns the first violation.
    ///
    /// If `last_writer_wins` is set, a field shows only its newest contribution.
    pub(in crate::sim) fn check(
        &self,
        live: &[PeerAt],
        shown: &BTreeMap<Place, Vec<u32>>,
        newest: bool,
    ) -> Option<String> {
        let survives = |share: &Share| live.iter().any(|at| share.known_to.contains(at));
        let replaces = |share: &Share, (origin, seq): (Origin, u64)| {
            share.replaced.iter().any(|&(of, lo, hi)| of == origin && (lo..=hi).contains(&seq))
        };
        for (place, numbers) in shown {
            for number in numbers {
                if numbers.iter().filter(|one| *one == number).count() > 1 {
                    return Some(format!("{number} is counted twice in {place:?}: {numbers:?}"));
                }
                let mut with_it = self
                    .shares
                    .iter()
                    .filter(|(_, share)| share.place == *place && share.numbers.contains(number));
                let is_there = |&dot: &(Origin, u64)| {
                    !self.shares.values().any(|other| survives(other) && replaces(other, dot))
                };
                if !with_it.any(|(dot, _)| is_there(dot)) {
                    return Some(format!("{number} in {place:?} was removed or never written"));
                }
            }
        }
        for (dot, share) in &self.shares {
            let is_replaced = || self.shares.values().any(|other| replaces(other, *dot));
            if share.numbers.is_empty() || !survives(share) || is_replaced() {
                continue;
            }
            let found = shown.get(&share.place).map(Vec::as_slice).unwrap_or_default();
            let is_newer = |number: &u32| {
                self.shares
                    .values()
                    .any(|other| other.numbers.contains(number) && other.stamp >= share.stamp)
            };
            let is_right = if newest {
                found.iter().any(is_newer)
            } else {
                share.numbers.iter().all(|number| found.contains(number))
            };
            if !is_right {
                return Some(format!("lost part of {share:?} (record {dot:?}); found {found:?}"));
            }
        }
        None
    }
}

fn share_of(record: &ValueRecord<'_>, stamp: (u64, Origin)) -> Share {
    let (field, value, replaced) = match record.change {
        ValueChange::Share { field, value, replaced, .. } => (field, value, Some(replaced)),
        ValueChange::Remove { field, replaced } => {
            (field.unwrap_or_default(), &[][..], Some(replaced))
        }
        _ => (&[][..], &[][..], None),
    };
    Share {
        place: (record.key.to_vec(), field.to_vec()),
        numbers: numbers_in(value),
        stamp,
        replaced: replaced.into_iter().flat_map(|replaced| replaced.ranges()).collect(),
        known_to: BTreeSet::new(),
    }
}
