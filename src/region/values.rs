//! Export of replicated values to another region.
//!
//! The importing mesh gives records new sequence numbers, so each exported record carries its
//! original writer and sequence number. Records that have left the log are not exported; the
//! [gateways](super::gateway) recover those values by anti-entropy.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_proto::id::Origin;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use crate::replicated::Reassembler;

/// The maximum number of tracked pairs of namespace and stream. At the limit all are forgotten, so
/// the next record of each covers only its own sequence number.
const STREAMS_MAX: usize = 16_384;

/// Rewrites value records for export, adding their original writer and sequence range.
#[derive(Debug, Default)]
pub(super) struct ValueExporter {
    /// Reassembles values that span several records.
    reassembler: Reassembler,
    /// The sequence number of the last record of each namespace and stream. Records between it and
    /// the next one belong to other namespaces.
    last_seq: BTreeMap<(Arc<str>, Origin), u64>,
}

/// The result of exporting a value record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Exported {
    /// The encoded record to send.
    Text(Vec<u8>),
    /// There is nothing to send, because the record is a fragment of an incomplete value.
    Pending,
    /// The value is unavailable, and must be recovered by anti-entropy.
    Missing,
}

impl ValueExporter {
    /// Converts a value record of `namespace` to its exported form.
    pub(super) fn export(
        &mut self,
        namespace: &Arc<str>,
        (origin, seq): (Origin, u64),
        text: &[u8],
    ) -> Exported {
        let Some(record) = ValueRecord::read(text) else {
            return self.skip(namespace, origin, seq);
        };
        match record.change {
            ValueChange::Cut => self.skip(namespace, origin, seq),
            ValueChange::Piece { place: (index, count), .. } => {
                match self.reassembler.add((origin, seq), &record.change) {
                    (Some((last, text)), _) => match ValueRecord::read(&text) {
                        Some(record) => self.encode(namespace, (origin, last), record),
                        None => self.skip(namespace, origin, last),
                    },
                    // Fragments arrive in order, so if the last one does not complete the value,
                    // earlier ones were lost.
                    (None, is_full) if is_full || index + 1 == count => {
                        self.skip(namespace, origin, seq)
                    }
                    _ => Exported::Pending,
                }
            }
            _ => self.encode(namespace, (origin, seq), record),
        }
    }

    /// Skips a record that cannot be exported, so that no later record claims to cover it.
    fn skip(&mut self, namespace: &Arc<str>, origin: Origin, seq: u64) -> Exported {
        self.last_seq.insert((Arc::clone(namespace), origin), seq);
        Exported::Missing
    }

    fn encode(
        &mut self,
        namespace: &Arc<str>,
        (origin, seq): (Origin, u64),
        record: ValueRecord<'_>,
    ) -> Exported {
        if self.last_seq.len() >= STREAMS_MAX {
            self.last_seq.clear();
        }
        let last = self.last_seq.insert((Arc::clone(namespace), origin), seq);
        let from = last.map_or(seq, |last| (last + 1).min(seq));
        // A relayed record keeps its original writer and sequence range.
        let of = record.of.or(Some((origin, from, seq)));
        ValueRecord { of, ..record }.text().map_or(Exported::Missing, Exported::Text)
    }

    /// Forgets all state after records were lost, so that no later record claims to cover them.
    pub(super) fn reset(&mut self) {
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
        assert_eq!(
            ValueExporter::default().export(&name, (origin, 1), b"unreadable"),
            Exported::Missing
        );
    }

    #[test]
    fn export_adds_writer_and_contiguous_sequence_range() {
        let (name, origin) = (Arc::from("carts"), Origin { peer: PeerId(1), boot: Boot(2) });
        let value = vec![7; VALUE_BYTES_MAX - 1];
        let set = |value| ValueChange::Set { lives_ms: 0, tags: Tags::default(), value };
        let record = |change| ValueRecord { version: 3, key: b"a", of: None, change };
        let text = |change| record(change).text().unwrap();
        let expected = |last, change| {
            let of = Some((origin, last, last + 2));
            Exported::Text(ValueRecord { of, ..record(change) }.text().unwrap())
        };
        let mut exporter = ValueExporter::default();
        let first = exporter.export(&name, (origin, 5), &text(ValueChange::Delete));
        assert_eq!(first, {
            let of = Some((origin, 5, 5));
            Exported::Text(ValueRecord { of, ..record(ValueChange::Delete) }.text().unwrap())
        });
        assert_eq!(exporter.export(&name, (origin, 8), &text(set(b"v"))), expected(6, set(b"v")));
        assert_eq!(exporter.export(&name, (origin, 9), &text(ValueChange::Cut)), Exported::Missing);
        // The range excludes the record that was cut.
        assert_eq!(exporter.export(&name, (origin, 12), &text(set(b"v"))), expected(10, set(b"v")));
        let long = text(set(&value));
        let fragments: Vec<_> = (0..).map_while(|at| ValueRecord::piece(&long, 1, at)).collect();
        let (last, others) = fragments.split_last().unwrap();
        for (seq, fragment) in (13..).zip(others) {
            assert_eq!(exporter.export(&name, (origin, seq), fragment), Exported::Pending);
        }
        let end = 13 + others.len() as u64;
        let of = Some((origin, 13, end));
        let complete = ValueRecord { of, ..record(set(&value)) }.text().unwrap();
        assert!(exporter.export(&name, (origin, end), last) == Exported::Text(complete.clone()));
        assert_eq!(
            exporter.export(&name, (origin, 99), last),
            Exported::Missing,
            "earlier fragments are missing"
        );
        let next = exporter.export(&name, (origin, 102), &text(set(b"v")));
        assert_eq!(next, expected(100, set(b"v")), "range should exclude the incomplete value");
        // A relayed record keeps its original sequence range.
        let relay = Origin { peer: PeerId(3), boot: Boot(4) };
        assert!(exporter.export(&name, (relay, 1), &complete) == Exported::Text(complete));
    }
}
