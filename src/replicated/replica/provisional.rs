//! Versions for a replica that became synchronized without meeting another.
//!
//! Such a *provisional* replica cannot tell a first start from a restart behind a broken link. It
//! serves at once, but takes its versions from a counter that is below the versions of all writes
//! that it has not seen. When it learns of such writes, it holds its own until it has copied them,
//! and then uses ordinary versions. Decision 078 has the reasons.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::time::{Instant, Now};

use super::{Replica, Role};
use crate::log;
use crate::replicated::expiry::mark_version;
use crate::replicated::namespace::Hold;
use crate::replicated::write_time::{ORDINARY_VERSION_MIN, VERSION_SHIFT};

/// The number of versions by which a start precedes that of one second earlier.
const VERSIONS_PER_SECOND: u64 = 1 << 24;
const _: () = assert!(u32::MAX as u64 * VERSIONS_PER_SECOND < ORDINARY_VERSION_MIN);
/// How long writes wait for the copy before they are refused. It is also how long a replica waits
/// for the source of foreign records to appear.
const HOLD_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Provisional {
    /// The counter's initial value, and the version of the latest write.
    versions: (u64, u64),
    /// Since when this replica has known of values that it may lack.
    held_since: Option<Instant>,
    /// The number of this replica's values that writes of other replicas have replaced.
    pub(super) replaced: u64,
}

impl Provisional {
    /// Starts just above `highest_version`, or without one below every earlier lone starter, whose
    /// values other replicas may still have.
    pub(super) fn new(highest_version: u64, now: Now) -> Self {
        let seconds_left = u64::from(u32::MAX).saturating_sub(now.wall.as_millis() / 1_000);
        let first = match highest_version {
            0 => seconds_left * VERSIONS_PER_SECOND,
            restored => restored,
        };
        Self { versions: (first, first), held_since: None, replaced: 0 }
    }

    pub(super) fn next_version(&mut self, keeps_deadline: bool) -> u64 {
        self.versions.1 = mark_version(self.versions.1 + 1, keeps_deadline);
        self.versions.1
    }

    /// Returns the lowest version above `version`, unless that is beyond the counter.
    pub(super) fn version_after(&mut self, version: u64) -> u64 {
        let next = mark_version(version.min(self.versions.1) + 1, false);
        self.versions.1 = self.versions.1.max(next);
        next
    }
}

impl Replica {
    pub(in crate::replicated) const fn is_provisional(&self) -> bool {
        self.provisional.is_some()
    }

    /// Returns whether writes must wait, because they could be based on outdated values.
    pub(in crate::replicated) fn is_holding_writes(&self) -> bool {
        self.provisional.as_ref().is_some_and(|provisional| provisional.held_since.is_some())
    }

    /// Returns a provisional version for a write that was computed at `computed_at`, if this replica
    /// has copied the values of others since then.
    pub(in crate::replicated) fn outdated_version(&mut self, computed_at: Duration) -> Option<u64> {
        let is_outdated =
            |(at, _): &&mut (Instant, u64)| computed_at.as_nanos() < at.as_nanos().into();
        let (_, version) = self.outdated_before.as_mut().filter(is_outdated)?;
        *version = mark_version(*version + 1, false);
        Some(*version)
    }

    /// Returns the next provisional version, if this replica is provisional.
    pub(super) fn next_provisional(&mut self, now: Now, keeps_deadline: bool) -> Option<u64> {
        let provisional = self.provisional.as_mut()?;
        let version = provisional.next_version(keeps_deadline);
        if let Some(history) = self.shared.storage.history() {
            let time = now.wall.as_millis() << VERSION_SHIFT;
            history.date_deletions(provisional.versions.0 + 1..=version, time);
        }
        self.highest_version = self.highest_version.max(version);
        Some(version)
    }

    /// Starts to hold writes, or ends the provisional state. Call it after every change.
    pub(in crate::replicated) fn review_provisional(&mut self, now: Instant) {
        let Some(provisional) = &mut self.provisional else { return };
        let synced = || self.members.values().filter(|member| member.role == Role::Synced);
        let has_copied = synced().any(|member| member.reconciled_at.is_some());
        let must_copy = synced().any(|member| member.reconciled_at.is_none());
        if must_copy || self.highest_version > provisional.versions.1 {
            provisional.held_since.get_or_insert(now);
        }
        let refuse_at = provisional.held_since.map(|since| since + HOLD_MAX);
        let is_overdue = refuse_at.is_some_and(|at| now >= at);
        let has_source = must_copy || self.shared.region_rounds.load(Relaxed) > 0;
        if has_copied && !must_copy || is_overdue && (has_copied || !has_source) {
            return self.end_provisional(now);
        }
        if let Some(at) = refuse_at {
            self.wake_at = self.wake_at.min(if is_overdue { now + super::TICK } else { at });
            self.shared.set_hold(if is_overdue { Hold::Refuse } else { Hold::Wait });
        }
    }

    /// Returns to ordinary versions, because this replica has the values of another.
    pub(super) fn end_provisional(&mut self, now: Instant) {
        let Some(Provisional { versions, held_since, replaced }) = self.provisional.take() else {
            return;
        };
        self.outdated_before = held_since.map(|_| (now, versions.1));
        self.shared.set_hold(Hold::None);
        if held_since.is_some() && versions.1 > versions.0 {
            let namespace = self.shared.name.to_string();
            log::warn!(
                namespace,
                replaced,
                "this replica accepted writes before it found the others, whose values take \
                 precedence; set `min-members` to refuse such writes"
            );
        }
    }
}
