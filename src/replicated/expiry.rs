//! Rules that give a replicated value one deadline on all replicas.
//!
//! A record carries the remaining time to live, and a replica counts it from the record's arrival.
//! That is never too early, but it is too late by the time in transit. These rules keep that error
//! from accumulating over many writes, and give all shares of a merged value the same deadline.
//! `replica::verify` corrects the deadlines of records that arrived late.

use std::time::Duration;

use weft_proto::wire::value::VERSION_MAX;

use super::causal_context::CausalContext;
use super::entry::{Entry, is_same_value};

/// The deadline of a value that does not expire.
pub(super) const NEVER: u64 = u64::MAX;
/// How long a tombstone is kept.
pub(super) const TOMBSTONE_TTL: Duration = Duration::from_secs(60);
/// The low byte of the version of a write that keeps the current deadline. The record for a plain
/// value has no spare field for a flag, and anti-entropy preserves the version.
const KEEPS_DEADLINE: u64 = 0xff;
/// How much later than the current deadline such a write's own may be, and still be attributed to
/// transit time. Beyond it, the writer must have seen a different deadline.
pub(super) const TRANSIT_MAX: Duration = Duration::from_secs(1);

/// Returns the instant `duration` after `now`, in nanoseconds.
pub(super) fn after(now: u64, duration: Duration) -> u64 {
    now.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(NEVER))
}

/// Returns when the tombstone of a value that was deleted at `now` is discarded.
pub(super) fn tombstone_deadline(now: u64) -> u64 {
    after(now, TOMBSTONE_TTL)
}

/// Returns the deadline of a value with `ttl_ms` left at `now`. Zero means no expiry.
pub(super) fn deadline(now: u64, ttl_ms: u32) -> u64 {
    if ttl_ms == 0 { NEVER } else { after(now, Duration::from_millis(ttl_ms.into())) }
}

/// Returns the lowest version from `min_version` on that encodes whether its write keeps the
/// deadline.
pub(super) fn mark_version(min_version: u64, keeps_deadline: bool) -> u64 {
    let version = if keeps_deadline { min_version | KEEPS_DEADLINE } else { min_version };
    let version = version + u64::from(is_deadline_kept(version) != keeps_deadline);
    version.min(VERSION_MAX)
}

pub(super) const fn is_deadline_kept(version: u64) -> bool {
    version & KEEPS_DEADLINE == KEEPS_DEADLINE
}

/// Gives a plain value the deadline of the entry that it replaces, if its write keeps the deadline.
pub(super) fn inherit(entry: &mut Entry, replaced: &Entry) {
    if is_deadline_kept(entry.stamp.version)
        && !entry.is_tombstone
        && entry.content().share_id.is_empty()
    {
        entry.deadline = keep_if_delayed(expires_at(replaced), entry.deadline, TRANSIT_MAX);
    }
}

/// Returns the deadline of a merged value after the share `new` is added to `shares`.
///
/// The latest write decides, as it does with a single writer. If that write keeps the deadline, it
/// cannot undo a concurrent extension. `transit` is set for a write that keeps the deadline, to the
/// longest time that it may have been in transit.
pub(super) fn merged_deadline(
    shares: &[&Entry],
    new: &Entry,
    transit: Option<Duration>,
    now: u64,
) -> u64 {
    let live = || shares.iter().filter(|share| !share.is_tombstone && share.deadline > now);
    let (Some(newest), Some(current)) =
        (live().map(|share| share.stamp).max(), live().map(|share| share.deadline).max())
    else {
        let expired = shares.iter().map(|share| expires_at(share)).max();
        return transit
            .and(expired)
            .map_or(new.deadline, |at| keep_if_delayed(at, new.deadline, TRANSIT_MAX));
    };
    match transit {
        _ if new.stamp < newest && !is_deadline_kept(newest.version) => current,
        None if new.stamp > newest => new.deadline,
        None => new.deadline.max(current),
        Some(transit) => keep_if_delayed(current, new.deadline, transit).max(current),
    }
}

/// Returns the deadline of the sibling `new`, which keeps the latest deadline of `parents` if there
/// are any.
pub(super) fn causal_deadline(parents: &[&Entry], new: &Entry, transit: Duration) -> u64 {
    let kept = parents.iter().map(|parent| expires_at(parent)).max();
    kept.map_or(new.deadline, |kept| keep_if_delayed(kept, new.deadline, transit))
}

/// Sets the deadlines of `merged`, the result of anti-entropy between `local` and `remote`. In a
/// causal namespace, each sibling has its own.
pub(super) fn reconcile(merged: &mut [Entry], [local, remote]: [&[Entry]; 2], is_causal: bool) {
    let is_same_value =
        |a: &Entry, b: &Entry| if is_causal { a.name() == b.name() } else { is_same_value(a, b) };
    let mut values: Vec<Entry> = Vec::new();
    for entry in merged.iter().filter(|entry| !entry.is_tombstone) {
        if !values.iter().any(|value| is_same_value(value, entry)) {
            values.push(entry.clone());
        }
    }
    for value in &values {
        let is_part = |entry: &Entry| !entry.is_tombstone && is_same_value(entry, value);
        let parts = || merged.iter().filter(|entry| is_part(entry));
        let has_all = |side: &[Entry]| parts().all(|part| part.find_in(side).is_some());
        let [local_deadline, remote_deadline] = [local, remote].map(|side| {
            let deadlines = side.iter().filter(|entry| is_part(entry)).map(|entry| entry.deadline);
            deadlines.max().unwrap_or(0)
        });
        let newest = parts().max_by_key(|part| part.stamp).unwrap_or(value);
        let deadline = match (has_all(local), has_all(remote)) {
            // Neither deadline is too early, so the earlier one is closer to the truth.
            (true, true) => local_deadline.min(remote_deadline),
            (true, false) => local_deadline,
            (false, true) => remote_deadline,
            _ if is_deadline_kept(newest.stamp.version) => local_deadline.max(remote_deadline),
            _ => newest.deadline,
        };
        merged
            .iter_mut()
            .filter(|entry| is_part(entry))
            .for_each(|entry| entry.deadline = deadline);
    }
}

pub(super) fn is_expiring_share(entry: &Entry) -> bool {
    entry.deadline != NEVER && !entry.content().share_id.is_empty()
}

/// Returns whether another replica may lack `share` only because it has missed an extension: it has
/// not seen every share of that value among `local`.
pub(super) fn may_be_extended(share: &Entry, local: &[Entry], remote: &CausalContext) -> bool {
    let is_unseen = |entry: &Entry| !entry.is_tombstone && !remote.contains(entry.dot());
    let mut siblings = local.iter().filter(|entry| is_same_value(entry, share));
    is_expiring_share(share) && siblings.any(is_unseen)
}

/// Returns the deadline of a value, or for a tombstone the time at which the value expired or was
/// deleted.
fn expires_at(entry: &Entry) -> u64 {
    if entry.is_tombstone {
        entry.deadline.saturating_sub(after(0, TOMBSTONE_TTL))
    } else {
        entry.deadline
    }
}

/// Returns `current` if `new` is the same deadline, delayed by at most `transit`.
fn keep_if_delayed(current: u64, new: u64, transit: Duration) -> u64 {
    if new != NEVER && (current..=after(current, transit)).contains(&new) { current } else { new }
}
