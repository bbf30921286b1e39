//! Compares the tables with [`Stored`], under arbitrary writes.

use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;

use super::faults::Disk;
use super::sample;
use crate::directory::tables::Tables;
use crate::{Checkpoint, DiskWrite, HardState, Identity, LogEntry, Row, Stored};

/// Few enough indexes and keys that writes often overlap.
const INDEXES: u64 = 24;

/// Mostly short, and sometimes longer than a page.
fn length() -> impl Strategy<Value = usize> {
    prop_oneof![4 => 0..300_usize, 1 => 3_000..9_000_usize]
}

fn row() -> impl Strategy<Value = Row> {
    let value = (0..8_usize, length(), any::<u64>()).prop_map(|(key, len, revision)| {
        sample::value_row(&"k".repeat(key * 40), &"v".repeat(len), revision, None)
    });
    prop_oneof![3 => value, 1 => prop::sample::select(sample::backup().rows)]
}

pub(super) fn disk_write() -> impl Strategy<Value = DiskWrite> {
    let identity =
        any::<bool>().prop_map(|is_superseded| Identity { is_superseded, ..sample::identity() });
    let hard_state =
        any::<[u64; 3]>().prop_map(|[term, vote, commit]| HardState { term, vote, commit });
    let entries =
        (0..INDEXES, any::<u64>(), vec(length(), 0..8)).prop_map(|(first, term, lens)| {
            let entry = |(index, len)| LogEntry {
                index,
                term,
                is_membership: len % 2 == 0,
                payload: vec![term as u8; len].into(),
            };
            (first..).zip(lens).map(entry).collect()
        });
    let checkpoint = (0..INDEXES, vec(row(), 0..6), vec(row().prop_map(|row| row.key()), 0..4))
        .prop_map(|(index, changed, removed)| Checkpoint { index, changed, removed });
    let snapshot = weighted(0.15, vec(row(), 0..10));
    (
        weighted(0.2, identity),
        weighted(0.5, hard_state),
        snapshot,
        entries,
        weighted(0.4, checkpoint),
    )
        .prop_map(|(identity, hard_state, snapshot, entries, checkpoint)| DiskWrite {
            identity,
            hard_state,
            snapshot,
            entries,
            checkpoint,
        })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(32) })]

    #[test]
    fn tables_match_the_model(runs in vec(vec(disk_write(), 1..6), 1..4)) {
        let (disk, mut model) = (Disk::formatted(), Stored::default());
        let (mut tables, _) = Tables::open(disk.clone()).unwrap();
        for writes in runs {
            for write in writes {
                tables.write(&write).unwrap();
                model.apply(write);
            }
            drop(tables);
            let stored;
            (tables, stored) = Tables::open(disk.clone()).unwrap();
            prop_assert_eq!(&stored, &model);
        }
    }
}
