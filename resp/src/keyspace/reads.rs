//! Tells the leader, which chooses the keys to evict, what the clients of a follower have read.

use super::Keyspace;
use super::record::Record;
use super::table::short_hash;

/// A key is reported at most once in each period of this length.
const PERIOD_MS: u64 = 32;
/// The most keys in one period, which take the leader about 0.1 ms. Beyond it the report is a
/// sample, in which popular keys are the most likely.
const READS_MAX: usize = 2_048;

/// A database, and the short hash of a key.
pub(crate) type Read = (u8, u32);

impl Keyspace {
    /// Returns the reads to report, once per period.
    pub(crate) fn take_reads(&mut self) -> Option<Vec<Read>> {
        let reads = self.reads.get_mut();
        if reads.is_empty() || self.reads_taken_at / PERIOD_MS == self.now / PERIOD_MS {
            return None;
        }
        self.reads_taken_at = self.now;
        Some(std::mem::take(reads))
    }

    /// Makes the keys that another agent has reported the most recently used.
    pub(crate) fn apply_reads(&self, reads: &[Read]) {
        for &(db, hash) in reads.iter().take(READS_MAX) {
            let records = self.databases.get(usize::from(db)).map(|it| it.table.with_hash(hash));
            records.into_iter().flatten().for_each(|record| record.mark_accessed(self.now));
        }
    }

    pub(super) fn note_access(&self, record: &Record) {
        if self.reports_reads && record.idle_ms(self.now) > self.now % PERIOD_MS {
            let mut reads = self.reads.borrow_mut();
            if reads.len() < READS_MAX {
                reads.push((self.selected as u8, short_hash(record.key())));
            }
        }
        record.mark_accessed(self.now);
    }
}
