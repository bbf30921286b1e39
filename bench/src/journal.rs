//! Journals of published and applied records, and their comparison.
//!
//! Each process collects one (hash, time) pair per record and writes them to a file after the run.
//! Comparing the journals gives exact counts of missing, duplicate and unexpected records, and each
//! record's latency. Times use CLOCK_MONOTONIC, which all processes on a machine share.

use std::fs;
use std::io;
use std::path::Path;

use hdrhistogram::Histogram;

/// A record that one process published or applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    /// The key's hash.
    pub(crate) hash: u64,
    /// Time of the event, in nanoseconds on the monotonic clock.
    pub(crate) at: u64,
}

const ENTRY_BYTES: usize = 16;

/// Writes `entries` to a file, 16 bytes each.
pub(crate) fn save(path: &Path, entries: &[Entry]) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(entries.len() * ENTRY_BYTES);
    for entry in entries {
        bytes.extend_from_slice(&entry.hash.to_le_bytes());
        bytes.extend_from_slice(&entry.at.to_le_bytes());
    }
    fs::write(path, bytes)
}

/// Reads a file written by [`save`].
pub(crate) fn load(path: &Path) -> io::Result<Vec<Entry>> {
    let bytes = fs::read(path)?;
    let (entries, rest) = bytes.as_chunks::<ENTRY_BYTES>();
    if !rest.is_empty() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the journal is truncated"));
    }
    Ok(entries
        .iter()
        .map(|entry| {
            let (hash, at) = entry.split_at(ENTRY_BYTES / 2);
            let word = |bytes: &[u8]| {
                bytes.iter().rev().fold(0, |word, byte| (word << 8) | u64::from(*byte))
            };
            Entry { hash: word(hash), at: word(at) }
        })
        .collect())
}

/// The difference between one receiver's journal and the published records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Difference {
    /// Records that were published but not applied.
    pub(crate) lost: u64,
    /// Applications of a record after its first.
    pub(crate) duplicates: u64,
    /// Records that were applied but not published.
    pub(crate) extra: u64,
    /// Time at which the last published record was applied.
    pub(crate) last_at: u64,
}

/// Compares one receiver's journal with the publishers', and records each latency in `latency_ns`.
///
/// `published` must be sorted, and `applied` is sorted in place. The latency of a duplicated record
/// is that of its first application. Latencies above the histogram's maximum are clamped.
pub(crate) fn compare(
    published: &[Entry],
    applied: &mut [Entry],
    latency_ns: &mut Histogram<u64>,
) -> Difference {
    debug_assert!(published.is_sorted(), "published entries must be sorted");
    applied.sort_unstable();
    let mut difference = Difference::default();
    let mut next = 0;
    for record in published {
        while applied.get(next).is_some_and(|entry| entry.hash < record.hash) {
            difference.extra += 1;
            next += 1;
        }
        let Some(entry) = applied.get(next).filter(|entry| entry.hash == record.hash) else {
            difference.lost += 1;
            continue;
        };
        difference.last_at = difference.last_at.max(entry.at);
        latency_ns.saturating_record(entry.at.saturating_sub(record.at));
        next += 1;
        while applied.get(next).is_some_and(|entry| entry.hash == record.hash) {
            difference.duplicates += 1;
            next += 1;
        }
    }
    difference.extra += (applied.len() - next) as u64;
    difference
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::histogram;

    fn entries(pairs: &[(u64, u64)]) -> Vec<Entry> {
        pairs.iter().map(|&(hash, at)| Entry { hash, at }).collect()
    }

    #[test]
    fn matching_journals_yield_one_latency_per_record() {
        let published = entries(&[(1, 100), (2, 200), (3, 300)]);
        let mut applied = entries(&[(3, 330), (1, 110), (2, 220)]);
        let mut latency = histogram();
        let difference = compare(&published, &mut applied, &mut latency);
        assert_eq!(difference, Difference { last_at: 330, ..Difference::default() });
        assert_eq!((latency.len(), latency.min(), latency.max()), (3, 10, 30));
    }

    #[test]
    fn compare_counts_lost_duplicate_and_extra_records() {
        let published = entries(&[(10, 0), (20, 0), (30, 0), (40, 0)]);
        let mut applied =
            entries(&[(5, 1), (10, 2), (10, 9), (15, 1), (30, 7), (30, 4), (30, 5), (99, 1)]);
        let mut latency = histogram();
        let difference = compare(&published, &mut applied, &mut latency);
        assert_eq!(difference, Difference { lost: 2, duplicates: 3, extra: 3, last_at: 4 });
        assert_eq!(latency.max(), 4);
    }

    #[test]
    fn compare_handles_empty_journals() {
        let records = entries(&[(1, 1), (2, 1)]);
        assert_eq!(compare(&records, &mut [], &mut histogram()).lost, 2);
        assert_eq!(compare(&[], &mut records.clone(), &mut histogram()).extra, 2);
    }

    #[test]
    fn journal_round_trips_and_rejects_truncation() {
        let directory = tempfile::tempdir().expect("create temporary directory");
        let path = directory.path().join("journal");
        let written = entries(&[(u64::MAX, 1), (0x0102_0304_0506_0708, u64::MAX)]);
        save(&path, &written).expect("save journal");
        assert_eq!(load(&path).expect("load journal"), written);
        fs::write(&path, [0; 17]).expect("write file");
        assert!(load(&path).is_err());
    }
}
