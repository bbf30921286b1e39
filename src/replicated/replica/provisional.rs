//! Versions for a replica that became synchronized without meeting another.
//!
//! Such a *provisional* replica cannot tell a first start from a restart behind a broken link. It
//! serves at once, but takes its versions from a counter that is below the versions of all writes
//! that it has not seen. When it learns of such writes, it holds its own until it has copied them,
//! and then uses ordinary versions. `docs/decisions/replicated.md` has the reasons.
//!
//! The replicas of a region with a gateway share that state and the counter, until the gateway has
//! compared the namespace with another region.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::id::Origin;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::{MemberState, Replica, Role};
use crate::bugs::Bug;
use crate::log;
use crate::replicated::entry::Entry;
use crate::replicated::expiry::{is_deadline_kept, mark_version};
use crate::replicated::lapsed::LapsedKeys;
use crate::replicated::namespace::Hold;
use crate::replicated::write_time::{ORDINARY_VERSION_MIN, VERSION_SHIFT};

/// The number of versions by which a start precedes that of one second earlier.
const VERSIONS_PER_SECOND: u64 = 1 << 24;
const _: () = assert!(u32::MAX as u64 * VERSIONS_PER_SECOND < ORDINARY_VERSION_MIN);
/// How long writes wait for the copy before they are refused. It is also how long a replica waits
/// for the source of foreign records to appear.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// How long a replica waits for the round of a gateway that keeps importing values.
const IMPORT_WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Provisional {
    /// The version from which the counter starts without a snapshot.
    lowest: u64,
    /// The counter's initial value, and the version of the latest write.
    versions: (u64, u64),
    /// Since when this replica has known of values that it may lack, and its own last version.
    held_since: Option<(Instant, u64)>,
    has_written: bool,
    /// The number of this replica's values that writes of other replicas have replaced.
    replaced: u64,
}

impl Provisional {
    /// Starts just above `highest_version`, or without one below every earlier lone starter, whose
    /// values other replicas may still have.
    pub(super) fn new(highest_version: u64, now: Now) -> Self {
        let seconds_left = u64::from(u32::MAX).saturating_sub(now.wall.as_millis() / 1_000);
        let lowest = seconds_left * VERSIONS_PER_SECOND;
        let first = if highest_version == 0 { lowest } else { highest_version };
        Self { lowest, versions: (first, first), held_since: None, has_written: false, replaced: 0 }
    }

    /// Counts `entry`, which another replica's write has replaced, if it was a value of `own`.
    pub(super) fn count_replaced(&mut self, entry: &Entry, own: Origin) {
        self.replaced += u64::from(entry.stamp.origin == own && !entry.is_tombstone);
    }

    pub(super) fn next_version(&mut self, keeps_deadline: bool) -> u64 {
        self.versions.1 = mark_version(self.versions.1 + 1, keeps_deadline);
        self.has_written = true;
        self.held_since.iter_mut().for_each(|(_, last)| *last = self.versions.1);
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

    /// Returns whether this replica is or becomes provisional together with its whole region.
    pub(super) fn awaits_region(&self) -> bool {
        let is_linked = self.has_met_linked || self.shared.is_linked.load(Relaxed);
        is_linked
            && (self.is_provisional() || !self.shared.is_synced())
            && !Bug::TrustsOwnRegion.is(self.bugs)
    }

    /// Returns whether a member that is synchronized has all values that this replica waits for.
    pub(super) fn is_authority(&self, member: &MemberState) -> bool {
        !(member.is_provisional && self.awaits_region())
    }

    /// Continues the counter after the writes of the region's other provisional replicas.
    pub(super) fn follow_counter(&mut self) {
        if let Some(provisional) = self.provisional.as_mut().filter(|_| self.last_import.is_none())
        {
            provisional.versions.1 = provisional.versions.1.max(self.highest_version);
        }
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

    /// Stamps a local write with `version`, or with a lower one if its key has
    /// [lapsed](crate::replicated::lapsed).
    #[inline]
    pub(in crate::replicated) fn stamp(&mut self, text: &mut [u8], version: u64, now: Now) {
        let lower = (!self.lapsed.is_empty()).then(|| self.lapsed_version(text, version, now.at));
        ValueRecord::stamp(text, lower.flatten().unwrap_or(version));
    }

    fn lapsed_version(&mut self, text: &[u8], version: u64, now: Instant) -> Option<u64> {
        let (lowest, record) = (self.provisional.as_ref()?.lowest, ValueRecord::read(text)?);
        if record.change == ValueChange::Clear || Bug::ReplacesLapsed.is(self.bugs) {
            self.lapsed = LapsedKeys::default();
        }
        let (hash, storage) = (self.hasher.hash(record.key).0, &self.shared.storage);
        self.lapsed.version_below(hash, is_deadline_kept(version), || {
            self.restored_deadlines.advance(storage, &mut self.context, now.as_nanos());
            let least = lowest.max(storage.cleared_version());
            storage.bucket(hash).iter().map(|entry| entry.stamp.version).fold(least, u64::max)
        })
    }

    /// Starts to hold writes, or ends the provisional state. Call it after every change.
    pub(in crate::replicated) fn review_provisional(&mut self, now: Instant) {
        let Some(counter) = self.provisional.as_ref().map(|it| it.versions.1) else { return };
        let synced = || self.members.values().filter(|member| member.role == Role::Synced);
        let has_copied = synced().any(|it| it.reconciled_at.is_some() && self.is_authority(it));
        let must_copy = synced().any(|member| member.reconciled_at.is_none());
        let is_shared = synced().any(|member| !self.is_authority(member));
        let awaits_region = self.awaits_region();
        // An ordinary version is further ahead, even of a counter that continues a snapshot.
        if awaits_region && self.highest_version.saturating_sub(counter) < VERSIONS_PER_SECOND {
            self.follow_counter();
        }
        let Some(provisional) = &mut self.provisional else { return };
        if must_copy || self.highest_version > provisional.versions.1 {
            provisional.held_since.get_or_insert((now, counter));
        } else if awaits_region && let Some((_, version)) = provisional.held_since.take() {
            self.outdated_before = Some((now, version));
            self.shared.set_hold(Hold::None);
        }
        let held_since = provisional.held_since.map(|(since, _)| since);
        let is_importing = is_shared
            && self.last_import.is_some_and(|it| !it.is_own && now < it.now + HOLD_MAX)
            && held_since.is_some_and(|since| now < since + IMPORT_WAIT_MAX);
        let refuse_at = held_since.map(|since| since + HOLD_MAX);
        let is_overdue = refuse_at.is_some_and(|at| now >= at);
        let has_source = must_copy || is_importing || self.shared.region_rounds.load(Relaxed) > 0;
        if has_copied && !must_copy || is_overdue && (has_copied || !has_source) {
            return self.end_provisional(now);
        }
        if held_since.is_some() {
            self.wake_at = self.wake_at.min(now + super::PROBE_INTERVAL);
            self.shared.set_hold(if is_overdue { Hold::Refuse } else { Hold::Wait });
        }
    }

    /// Returns to ordinary versions, because this replica has the values of another.
    pub(super) fn end_provisional(&mut self, now: Instant) {
        let Some(Provisional { held_since, has_written, replaced, .. }) = self.provisional.take()
        else {
            return;
        };
        self.outdated_before = held_since.map(|(_, version)| (now, version));
        self.lapsed = LapsedKeys::default();
        self.shared.set_hold(Hold::None);
        (self.must_announce, self.wake_at) = (true, now);
        if held_since.is_some() && has_written {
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
