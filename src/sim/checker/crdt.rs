//! Checks merged (CRDT) values against the records that were issued and applied.
//!
//! The model tracks each writer's *contributions*, which earlier contributions each one replaces,
//! and which replicas have applied it. Every write carries a unique number, and a contribution
//! contains the numbers of all writes merged into it. At the end of a run, the converged state is
//! compared with the model.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::id::Origin;
use weft_proto::wire::value::{RecordRange, ValueChange, ValueRecord};

use super::replicated::Reassembler;
use crate::sim::options::{Note, PeerAt};

/// The namespace of merged values.
pub(in crate::sim) const NAMESPACE: &str = "merged";

/// A key and one of its fields.
type FieldKey = (Vec<u8>, Vec<u8>);

#[derive(Debug)]
struct Contribution {
    field_key: FieldKey,
    numbers: BTreeSet<u32>,
    /// Orders the contributions to a field. The greater one is newer.
    stamp: (u64, Origin),
    replaced: Vec<RecordRange>,
    /// The replicas that have issued or applied it.
    applied_by: BTreeSet<PeerAt>,
}

#[derive(Debug, Default)]
pub(in crate::sim) struct CrdtChecker {
    reassembler: Reassembler,
    /// The processes whose replica is synchronised.
    synced: BTreeSet<PeerAt>,
    /// Contributions by origin and sequence number. Those without numbers are removals.
    contributions: BTreeMap<(Origin, u64), Contribution>,
}

/// Decodes a value as a set of four-byte write numbers.
pub(in crate::sim) fn numbers_in(value: &[u8]) -> BTreeSet<u32> {
    value.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes)).collect()
}

impl CrdtChecker {
    /// Records that a process has opened the namespace with an empty replica.
    pub(in crate::sim) fn on_open(&mut self, peer: PeerAt) {
        for contribution in self.contributions.values_mut() {
            contribution.applied_by.remove(&peer);
        }
        self.synced.remove(&peer);
        self.reassembler.forget(peer);
    }

    /// Records that a process's replica reports being synchronised.
    pub(in crate::sim) fn on_synced(&mut self, peer: PeerAt) {
        self.synced.insert(peer);
    }

    pub(super) fn observe(&mut self, event: &Note) {
        let Some((peer, arrival)) = event.records() else { return };
        let reassembler = &mut self.reassembler;
        reassembler.for_each_value((peer, arrival), NAMESPACE, |seq, record| {
            if record.change == ValueChange::Cut {
                return;
            }
            let stamp = (record.version, arrival.origin);
            let contribution = self
                .contributions
                .entry((arrival.origin, seq))
                .or_insert_with(|| decode_contribution(record, stamp));
            if self.synced.contains(&peer) {
                contribution.applied_by.insert(peer);
            }
        });
    }

    /// Checks the converged `state` of the replicas and returns the first violation.
    ///
    /// If `last_writer_wins` is set, a field shows only its newest contribution.
    pub(in crate::sim) fn check(
        &self,
        live: &[PeerAt],
        state: &BTreeMap<FieldKey, Vec<u32>>,
        last_writer_wins: bool,
    ) -> Option<String> {
        let survives = |contribution: &Contribution| {
            live.iter().any(|peer| contribution.applied_by.contains(peer))
        };
        let replaces = |contribution: &Contribution, (origin, seq): (Origin, u64)| {
            contribution
                .replaced
                .iter()
                .any(|&(writer, lo, hi)| writer == origin && (lo..=hi).contains(&seq))
        };
        for (field_key, numbers) in state {
            for number in numbers {
                if numbers.iter().filter(|other| *other == number).count() > 1 {
                    return Some(format!(
                        "{number} is counted twice in {field_key:?}: {numbers:?}"
                    ));
                }
                let mut candidates = self.contributions.iter().filter(|(_, contribution)| {
                    contribution.field_key == *field_key && contribution.numbers.contains(number)
                });
                let is_live = |&dot: &(Origin, u64)| {
                    !self
                        .contributions
                        .values()
                        .any(|other| survives(other) && replaces(other, dot))
                };
                if !candidates.any(|(dot, _)| is_live(dot)) {
                    return Some(format!("{number} in {field_key:?} was removed or never written"));
                }
            }
        }
        for (dot, contribution) in &self.contributions {
            let is_replaced = || self.contributions.values().any(|other| replaces(other, *dot));
            if contribution.numbers.is_empty() || !survives(contribution) || is_replaced() {
                continue;
            }
            let found = state.get(&contribution.field_key).map(Vec::as_slice).unwrap_or_default();
            let is_newer = |number: &u32| {
                self.contributions.values().any(|other| {
                    other.numbers.contains(number) && other.stamp >= contribution.stamp
                })
            };
            let is_present = if last_writer_wins {
                found.iter().any(is_newer)
            } else {
                contribution.numbers.iter().all(|number| found.contains(number))
            };
            if !is_present {
                return Some(format!(
                    "lost part of {contribution:?} (record {dot:?}); found {found:?}"
                ));
            }
        }
        None
    }
}

fn decode_contribution(record: &ValueRecord<'_>, stamp: (u64, Origin)) -> Contribution {
    let (field, value, replaced) = match record.change {
        ValueChange::Share { field, value, replaced, .. } => (field, value, Some(replaced)),
        ValueChange::Remove { field, replaced } => {
            (field.unwrap_or_default(), &[][..], Some(replaced))
        }
        _ => (&[][..], &[][..], None),
    };
    Contribution {
        field_key: (record.key.to_vec(), field.to_vec()),
        numbers: numbers_in(value),
        stamp,
        replaced: replaced.into_iter().flat_map(|replaced| replaced.ranges()).collect(),
        applied_by: BTreeSet::new(),
    }
}
