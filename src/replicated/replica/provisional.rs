//! Versions for a replica that became synchronized without meeting another.
//!
//! Such a *provisional* replica cannot tell a first start from a restart behind a broken link. It
//! serves at once, but takes its versions from a counter that is below the versions of all writes
//! that it has not seen. When it learns of such writes, it holds its own until it has copied them,
//! and then uses ordinary versions. If its source fails first, it stays provisional.
//! `docs/decisions/replicated.md` has the reasons.
//!
//! The replicas of a region with a gateway share that state and the counter, until the gateway has
//! compared the namespace with another region.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::time::{Instant, Now};
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::{MemberState, Replica, Role};
use crate::bugs::Bug;
use crate::log;
use crate::replicated::crdt::field_hash;
use crate::replicated::expiry::{is_deadline_kept, mark_version};
use crate::replicated::lapsed::LapsedKeys;
use crate::replicated::lifecycle::{Event, Inheritance, Provisional, VERSIONS_PER_SECOND};
use crate::replicated::write_time::VERSION_SHIFT;

/// How long writes wait for the copy before they are refused. It is also how long a replica waits
/// for the source of foreign records to appear.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// How long a replica waits for the round of a gateway that keeps importing values.
const IMPORT_WAIT_MAX: Duration = Duration::from_secs(60);

impl Replica {
    pub(in crate::replicated) const fn is_provisional(&self) -> bool {
        self.lifecycle.provisional().is_some()
    }

    /// Returns whether this replica is or becomes provisional together with its whole region.
    pub(super) fn awaits_region(&self) -> bool {
        let is_linked = self.lifecycle.met.linked || self.shared.is_linked.load(Relaxed);
        is_linked
            && (self.is_provisional() || !self.lifecycle.is_synced())
            && !Bug::TrustsOwnRegion.is(self.bugs)
    }

    /// Returns whether a member that is synchronized has all values that this replica waits for.
    pub(super) fn is_authority(&self, member: &MemberState) -> bool {
        !(member.is_provisional && self.awaits_region())
    }

    /// Continues the counter after the writes of the region's other provisional replicas.
    pub(super) fn follow_counter(&mut self) {
        if let Some(provisional) =
            self.lifecycle.provisional_mut().filter(|_| self.last_import.is_none())
        {
            provisional.counter = provisional.counter.max(self.highest_version);
        }
    }

    /// Returns whether writes must wait, because they could be based on outdated values.
    pub(in crate::replicated) const fn is_holding_writes(&self) -> bool {
        self.lifecycle.held_since().is_some()
    }

    /// Returns the next provisional version, if this replica is provisional.
    pub(super) fn next_provisional(&mut self, now: Now, keeps_deadline: bool) -> Option<u64> {
        let version = self.lifecycle.next_version(keeps_deadline)?;
        if let Some(history) = self.shared.storage.history() {
            let time = now.wall.as_millis() << VERSION_SHIFT;
            history.date_deletions(self.lifecycle.provisional()?.first + 1..=version, time);
        }
        self.highest_version = self.highest_version.max(version);
        Some(version)
    }

    /// Stamps a local write with `version`. It gets a higher one if an unfinished copy has brought
    /// its key, and a lower one if its key has [lapsed](crate::replicated::lapsed).
    #[inline]
    pub(in crate::replicated) fn stamp(&mut self, text: &mut [u8], mut version: u64, now: Now) {
        if let Some(provisional) = self.lifecycle.provisional()
            && (provisional.is_partial() || !provisional.inherited.lapsed.is_empty())
        {
            let lower = self.lapsed_version(text, version, now.at);
            version = self.copied_version(text, version).or(lower).unwrap_or(version);
        }
        ValueRecord::stamp(text, version);
    }

    /// Returns a version of the second counter, if the write must replace a copied value.
    fn copied_version(&mut self, text: &[u8], version: u64) -> Option<u64> {
        let provisional = self.lifecycle.provisional_mut().filter(|it| it.is_partial())?;
        let record = ValueRecord::read(text)?;
        let mut hash = self.hasher.hash(record.key).0;
        if let ValueChange::Share { field, .. } = record.change {
            hash = field_hash(&self.hasher, hash, field);
        }
        let (copied, is_clear) =
            (version..=provisional.copied, record.change == ValueChange::Clear);
        let bucket = self.shared.storage.bucket(hash);
        if !is_clear && !bucket.iter().any(|entry| copied.contains(&entry.stamp.version)) {
            return None;
        }
        provisional.copied = mark_version(provisional.copied + 1, is_deadline_kept(version));
        if is_clear {
            provisional.counter = provisional.copied;
        }
        self.highest_version = self.highest_version.max(provisional.copied);
        Some(provisional.copied)
    }

    /// Lets a provisional replica write beside the values that it has, whatever their versions.
    pub(super) fn serve_partial_copy(&mut self) {
        if let Some(provisional) = self.lifecycle.provisional_mut() {
            provisional.counter = provisional.counter.max(self.shared.storage.cleared_version());
            provisional.copied = self.highest_version;
        }
    }

    pub(super) fn warn_of_partial_copy(&self) {
        let namespace = self.shared.name.to_string();
        log::warn!(
            namespace,
            "the source of this replica's copy has gone, so it serves only the values that had \
             arrived; restart or reconnect a replica that has all of them"
        );
    }

    fn lapsed_version(&mut self, text: &[u8], version: u64, now: Instant) -> Option<u64> {
        let Provisional { lowest, inherited: Inheritance { lapsed, .. }, .. } =
            self.lifecycle.provisional_mut()?;
        let record = ValueRecord::read(text)?;
        if record.change == ValueChange::Clear || Bug::ReplacesLapsed.is(self.bugs) {
            *lapsed = LapsedKeys::default();
        }
        let (hash, storage) = (self.hasher.hash(record.key).0, &self.shared.storage);
        lapsed.version_below(hash, is_deadline_kept(version), || {
            self.restored_deadlines.advance(storage, &mut self.context, now.as_nanos());
            let least = storage.cleared_version().max(*lowest);
            storage.bucket(hash).iter().map(|entry| entry.stamp.version).fold(least, u64::max)
        })
    }

    /// Turns what a provisional replica knows of the others into events. The service calls this
    /// after every change.
    pub(in crate::replicated) fn review_provisional(&mut self, now: Instant) {
        let Some(counter) = self.lifecycle.provisional().map(|it| it.counter) else { return };
        let synced = || self.members.values().filter(|member| member.role == Role::Synced);
        let has_copied = synced().any(|it| it.reconciled_at.is_some() && self.is_authority(it));
        let must_copy = synced().any(|member| member.reconciled_at.is_none());
        let is_shared = synced().any(|member| !self.is_authority(member));
        let awaits_region = self.awaits_region();
        // An ordinary version is further ahead, even of a counter that continues a snapshot.
        if awaits_region && self.highest_version.saturating_sub(counter) < VERSIONS_PER_SECOND {
            self.follow_counter();
        }
        let Some(provisional) = self.lifecycle.provisional() else { return };
        self.shared.provisional_version.store(provisional.counter, Relaxed);
        let is_partial = provisional.is_partial();
        if must_copy || self.highest_version > provisional.counter.max(provisional.copied) {
            self.transition(Event::FellBehind { last_version: counter, now });
        } else if awaits_region && self.is_holding_writes() {
            self.transition(Event::Resumed(now));
        }
        if has_copied && !must_copy {
            return self.end_provisional(now);
        }
        let Some(held_since) = self.lifecycle.held_since() else { return };
        let is_importing = is_shared
            && self.last_import.is_some_and(|it| !it.is_own && now < it.now + HOLD_MAX)
            && now < held_since + IMPORT_WAIT_MAX;
        let is_overdue = now >= held_since + HOLD_MAX;
        let has_source = must_copy || is_importing || self.shared.region_rounds.load(Relaxed) > 0;
        // Records from a region that never completes a round must not hold writes again and again.
        if must_copy || has_source && !is_partial {
            self.transition(Event::FoundSource);
        }
        if is_overdue && !has_source && self.lifecycle.has_found_source() {
            self.serve_partial_copy();
            self.warn_of_partial_copy();
            return self.transition(Event::Resumed(now));
        }
        if is_overdue && (has_copied || !has_source) {
            return self.end_provisional(now);
        }
        self.wake_at = self.wake_at.min(now + super::PROBE_INTERVAL);
        if is_overdue {
            self.transition(Event::Overdue);
        }
    }

    /// Returns to ordinary versions, because this replica has the values of another.
    pub(super) fn end_provisional(&mut self, now: Instant) {
        let Some(&Provisional { has_written, replaced, .. }) = self.lifecycle.provisional() else {
            return;
        };
        let was_holding = self.is_holding_writes();
        self.transition(Event::Copied(now));
        (self.must_announce, self.wake_at) = (true, now);
        if was_holding && has_written {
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
