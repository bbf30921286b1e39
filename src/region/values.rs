//! Export of replicated values to another region.
//!
//! The importing mesh gives records new sequence numbers, so each exported record carries its
//! original writer and sequence number. Records that have left the log are not exported; the
//! [gateways](super::gateway) recover those values by anti-entropy.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_proto::id::Origin;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use crate::replicated::Pieces;

/// The maximum number of tracked pairs of namespace and stream. At the limit all are forgotten, so
/// the next record of each covers only its own sequence number.
const STREAMS_MAX: usize = 16_384;

/// Rewrites value records for export, adding their original writer and sequence range.
#[derive(Debug, Default)]
pub(super) struct Values {
    /// Reassembles values that span several records.
    pieces: Pieces,
    /// The sequence number of the last record of each namespace and stream. Records between it and
    /// the next one belong to other namespaces.
    last: BTreeMap<(Arc<str>, Origin), u64>,
}

/// The result of exporting a value record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Told {
    /// The encoded record to send.
    Text(Vec<u8>),
    /// There is nothing to send, because the record is a fragment of an incomplete value.
    Nothing,
    /// The value is unavailable, and must be recovered by anti-entropy.
    Missing,
}

impl Values {
    /// Converts a value record of `namespace` to its exported form.
    pub(super) fn tell(
        &mut self,
        namespace: &Arc<str>,
        (origin, seq): (Origin, u64),
        text: &[u8],
    ) -> Told {
        let Some(said) = ValueRecord::read(text) else {
            return self.missing(namespace, origin, seq);
        };
        match said.change {
            ValueChange::Cut => self.missing(namespace, origin, seq),
            ValueChange::Piece { place: (at, of), .. } => {
                match self.pieces.add((origin, seq), &said.change) {
                    (Some((last, text)), _) => match ValueRecord::read(&text) {
                        Some(said) => self.text(namespace, (origin, last), said),
                        None => self.missing(namespace, origin, last),
                    },
                    // Fragments arrive in order, so if the last one does not complete the value,
                    // earlier ones were lost.
                    (None, is_full) if is_full || at + 1 == of => {
                        self.missing(namespace, origin, seq)
                    }
                    _ => Told::Nothing,
                }
            }
            _ => self.text(namespace, (origin, seq), said),
        }
    }

    /// Skips a record that cannot be exported, so that no later record claims to cover it.
    fn missing(&mut self, namespace: &Arc<str>, origin: Origin, seq: u64) -> Told {
        self.last.insert((Arc::clone(namespace), origin), seq);
        Told::Missing
    }

    fn text(
        &mut self,
        namespace: &Arc<str>,
        (origin, seq): (Origin, u64),
        said: ValueRecord<'_>,
    ) -> Told {
        if self.last.len() >= STREAMS_MAX {
            self.last.clear();
        }
        let last = self.last.insert((Arc::clone(namespace), origin), seq);
        let from = last.map_or(seq, |last| (last + 1).min(seq));
        // A relayed record keeps its original writer and sequence range.
        let of = said.of.or(Some((origin, from, seq)));
        ValueRecord { of, ..said }.text().map_or(Told::Missing, Told::Text)
    }

    /// Forgets all state after records were lost, so that no later record claims to cover them.
    pub(super) fn begin_anew(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, PeerId};
    use weft_proto::wire::value::{Tags, VALUE_BYTES_MAX};

    use super::*;

    #[test]
    fn export_reports_unreadable_record_as_missing() {
        let (name, origin) = (Arc::from("carts"), Origin { peer: PeerId(1), boot: Boot(2) });
        assert_eq!(Values::default().tell(&name, (origin, 1), b"unreadable"), Told::Missing);
    }

    #[test]
    fn each_record_says_which_it_is_and_from_where_on_none_is_left_out() {
        let (name, origin) = (Arc::from("carts"), Origin { peer: PeerId(1), boot: Boot(2) });
        let value = vec![7; VALUE_BYTES_MAX - 1];
        let set = |value| ValueChange::Set { lives_ms: 0, tags: Tags::default(), value };
        let record = |change| ValueRecord { version: 3, key: b"a", of: None, change };
        let text = |change| record(change).text().unwrap();
        let said = |last, change| {
            let of = Some((origin, last, last + 2));
            Told::Text(ValueRecord { of, ..record(change) }.text().unwrap())
        };
        let mut values = Values::default();
        let first = values.tell(&name, (origin, 5), &text(ValueChange::Delete));
        assert_eq!(first, {
            let of = Some((origin, 5, 5));
            Told::Text(ValueRecord { of, ..record(ValueChange::Delete) }.text().unwrap())
        });
        assert_eq!(values.tell(&name, (origin, 8), &text(set(b"v"))), said(6, set(b"v")));
        assert_eq!(values.tell(&name, (origin, 9), &text(ValueChange::Cut)), Told::Missing);
        // The range excludes the record that was cut.
        assert_eq!(values.tell(&name, (origin, 12), &text(set(b"v"))), said(10, set(b"v")));
        let long = text(set(&value));
        let pieces: Vec<_> = (0..).map_while(|at| ValueRecord::piece(&long, 1, at)).collect();
        let (last, others) = pieces.split_last().unwrap();
        for (at, piece) in (13..).zip(others) {
            assert_eq!(values.tell(&name, (origin, at), piece), Told::Nothing);
        }
        let end = 13 + others.len() as u64;
        let of = Some((origin, 13, end));
        let whole = ValueRecord { of, ..record(set(&value)) }.text().unwrap();
        assert!(values.tell(&name, (origin, end), last) == Told::Text(whole.clone()));
        assert_eq!(
            values.tell(&name, (origin, 99), last),
            Told::Missing,
            "earlier fragments are missing"
        );
        let next = values.tell(&name, (origin, 102), &text(set(b"v")));
        assert_eq!(next, said(100, set(b"v")), "range should exclude the incomplete value");
        // A relayed record keeps its original sequence range.
        let from = Origin { peer: PeerId(3), boot: Boot(4) };
        assert!(values.tell(&name, (from, 1), &whole) == Told::Text(whole));
    }
}
