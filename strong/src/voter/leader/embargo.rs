//! Withholds locks while holders that the state does not list may still trust theirs.
//!
//! The leader puts the wait in the log, so that it outlasts the peers that reported those holders.

use std::time::Duration;

use crate::bugs::Bug;
use crate::context::Context;
use crate::state::{Change, State};

/// The version of a voter that applies [`Change::BlockGrants`].
const BLOCK_VERSION: u32 = 3;
/// A block may end this much early, so that each report does not need an entry. Holders trust the
/// longest lock for a minute less than the wait.
const TOLERANCE: Duration = Duration::from_secs(10);

pub(super) struct Embargo {
    group: u64,
    /// The time until which a lock from this group's lost writes may be trusted.
    lost_until: Option<Duration>,
}

impl Embargo {
    pub(super) const fn new(group: u64) -> Self {
        Self { group, lost_until: None }
    }

    pub(super) fn handle_lost_writes(&mut self, cx: &Context) {
        self.lost_until = self.lost_until.or_else(|| cx.holders.of(self.group));
    }

    /// Returns the remaining wait, if the state does not enforce it. Lock requests are then deferred.
    pub(super) fn unenforced(&self, state: &State, cx: &Context) -> Option<Duration> {
        let until = cx.holders.outside(self.group).max(self.lost_until.unwrap_or_default());
        let enforced = state.blocked_until().unwrap_or_default().max(cx.now);
        let is_needed = until > enforced + TOLERANCE && !cx.has_bug(Bug::IgnoresEarlierHolders);
        is_needed.then(|| until.saturating_sub(cx.now))
    }

    pub(super) fn change(&self, state: &State, cx: &Context) -> Option<Change> {
        let wait = self.unenforced(state, cx)?;
        let is_understood = cx.all_have_version(&state.meta().membership, BLOCK_VERSION);
        is_understood.then_some(Change::BlockGrants(wait))
    }
}
