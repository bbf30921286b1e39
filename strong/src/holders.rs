//! The times until which the locks of each group may be trusted.
//!
//! A command that holds a lock outlives the agent that it used, so no peer can list the holders. A
//! group's locks therefore count as held for the longest time to live after it last had a leader.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::limits::LOCK_TTL_MAX;

/// The latest two are enough to answer [`Holders::outside`] for any group.
const GROUPS_MAX: usize = 2;

/// Pairs of a group's ID, and the time for which its locks may still be trusted.
pub(crate) type Remaining = Vec<(u64, Duration)>;

#[derive(Debug, Default)]
pub(crate) struct Holders(BTreeMap<u64, Duration>);

impl Holders {
    /// Returns whether the group was added.
    pub(crate) fn extend(&mut self, group: u64, remaining: Duration, now: Duration) -> bool {
        let until = now + remaining.min(LOCK_TTL_MAX);
        if let Some(known) = self.0.get_mut(&group) {
            *known = until.max(*known);
            return false;
        }
        self.0.insert(group, until);
        if self.0.len() > GROUPS_MAX
            && let Some((&first, _)) = self.0.iter().min_by_key(|(_, until)| **until)
        {
            self.0.remove(&first);
        }
        self.0.contains_key(&group)
    }

    pub(crate) fn remaining(&self, now: Duration) -> Remaining {
        self.0.iter().filter_map(|(&group, until)| Some((group, until.checked_sub(now)?))).collect()
    }

    pub(crate) fn of(&self, group: u64) -> Option<Duration> {
        self.0.get(&group).copied()
    }

    /// Returns the time until which a lock of a group other than `own` may be trusted.
    pub(crate) fn outside(&self, own: u64) -> Duration {
        let others = self.0.iter().filter(|(group, _)| **group != own);
        others.map(|(_, until)| *until).max().unwrap_or_default()
    }
}
