//! Keeps the lists that change most often unpacked, and packs them once they are quiet.
//!
//! Each edit of a packed list replicates all its items, which would slow a queue with a backlog.

use std::collections::BTreeMap;
use std::mem::take;

use super::Keyspace;
use super::collection::packed;

/// The longest list that stays packed while it is busy.
const BUSY_LEN_MAX: usize = 32;
/// The edits per period that make a list busy: more than it takes to fill one item by item.
const BUSY_EDITS_MIN: usize = 2 * packed::LEN_MAX;
const PERIOD_MS: u64 = 1_000;
/// The most lists that are counted in a period. Unpacked, they take about 2 MiB. The more often a
/// list changes, the more likely it is to be among the first.
const LISTS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct BusyLists {
    /// By database and collection ID.
    lists: BTreeMap<(usize, u64), Activity>,
    period_ends_at: u64,
}

#[derive(Debug, Default)]
struct Activity {
    edits: usize,
    is_busy: bool,
}

impl BusyLists {
    /// Counts an edit of a list that has `len` items, and returns how many may be packed.
    pub(super) fn note_edit(&mut self, db: usize, id: u64, len: usize) -> usize {
        let is_affected = (BUSY_LEN_MAX..=packed::LEN_MAX).contains(&len);
        if is_affected && self.lists.len() < LISTS_MAX {
            self.lists.entry((db, id)).or_default();
        }
        let Some(activity) = self.lists.get_mut(&(db, id)) else { return packed::LEN_MAX };
        activity.edits += 1;
        activity.is_busy |= activity.edits >= BUSY_EDITS_MIN;
        if activity.is_busy { BUSY_LEN_MAX } else { packed::LEN_MAX }
    }
}

impl Keyspace {
    /// Begins the next period if it is due, and packs the lists that are no longer busy.
    pub(super) fn pack_quiet_lists(&mut self) {
        if self.now < self.busy_lists.period_ends_at {
            return;
        }
        self.busy_lists.period_ends_at = self.now + PERIOD_MS;
        for ((db, id), Activity { edits, is_busy }) in take(&mut self.busy_lists.lists) {
            if edits >= BUSY_EDITS_MIN {
                self.busy_lists.lists.insert((db, id), Activity { edits: 0, is_busy });
            } else if is_busy && self.is_sole_writer(db, id) {
                self.try_pack(db, id);
            }
        }
    }
}
