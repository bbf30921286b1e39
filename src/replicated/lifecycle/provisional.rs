//! The counters from which a replica that opened alone takes its versions.

use weft_proto::id::Origin;
use weft_proto::time::Now;

use crate::replicated::entry::Entry;
use crate::replicated::expiry::mark_version;
use crate::replicated::lapsed::LapsedKeys;
use crate::replicated::write_time::ORDINARY_VERSION_MIN;

/// The number of versions by which a start precedes that of one second earlier.
pub(in crate::replicated) const VERSIONS_PER_SECOND: u64 = 1 << 24;
const _: () = assert!(u32::MAX as u64 * VERSIONS_PER_SECOND < ORDINARY_VERSION_MIN);

/// Describes the values that a replica has before it opens.
#[derive(Debug, Default)]
pub(in crate::replicated) struct Inheritance {
    /// The version up to which it has all values of a snapshot or another replica, or zero.
    pub(in crate::replicated) whole_version: u64,
    pub(in crate::replicated) lapsed: LapsedKeys,
    /// The hashes of the restored values: at most those of one file, sorted.
    pub(in crate::replicated) hashes: Vec<u64>,
}

#[derive(Debug)]
pub(in crate::replicated) struct Provisional {
    /// The version from which the counter starts without a snapshot.
    pub(in crate::replicated) lowest: u64,
    /// The counter's initial value.
    pub(in crate::replicated) first: u64,
    /// The counter, which stays below all writes that the replica has not seen.
    pub(in crate::replicated) counter: u64,
    /// A second counter, for the keys that an unfinished copy has brought. Their values are above
    /// the first, and so are the values that the copy has not reached.
    pub(in crate::replicated) copied: u64,
    pub(in crate::replicated) inherited: Inheritance,
    pub(in crate::replicated) has_written: bool,
    /// The number of this replica's values that writes of other replicas have replaced.
    pub(in crate::replicated) replaced: u64,
}

impl Provisional {
    /// Starts just above the inherited values, or without any below every earlier lone starter,
    /// whose values other replicas may still have.
    pub(super) fn new(inherited: Inheritance, now: Now) -> Self {
        let seconds_left = u64::from(u32::MAX).saturating_sub(now.wall.as_millis() / 1_000);
        let lowest = seconds_left * VERSIONS_PER_SECOND;
        let first = if inherited.whole_version == 0 { lowest } else { inherited.whole_version };
        Self {
            lowest,
            first,
            counter: first,
            copied: 0,
            inherited,
            has_written: false,
            replaced: 0,
        }
    }

    /// Returns whether the replica has only a part of another's values.
    pub(in crate::replicated) const fn is_partial(&self) -> bool {
        self.copied > self.counter
    }

    /// Counts `entry`, which another replica's write has replaced, if it was a value of `own`.
    pub(in crate::replicated) fn count_replaced(&mut self, entry: &Entry, own: Origin) {
        self.replaced += u64::from(entry.stamp.origin == own && !entry.is_tombstone);
    }

    pub(super) fn next_version(&mut self, keeps_deadline: bool) -> u64 {
        self.counter = mark_version(self.counter + 1, keeps_deadline);
        self.has_written = true;
        self.counter
    }

    /// Returns the lowest version above `version`, unless that is beyond the counter.
    pub(in crate::replicated) fn version_after(&mut self, version: u64) -> u64 {
        let next = mark_version(version.min(self.counter) + 1, false);
        self.counter = self.counter.max(next);
        next
    }
}
