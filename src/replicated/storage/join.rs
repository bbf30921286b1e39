//! Merges the entries that anti-entropy fetched from another replica into local storage.

use std::cmp::Ordering::{Greater, Less};
use std::mem;

use super::{Storage, shard_of};
use crate::replicated::causal::remove_superseded;
use crate::replicated::causal_context::CausalContext;
use crate::replicated::entry::{Bucket, Entry, is_same_value};
use crate::replicated::expiry;

/// A change that a join made.
#[derive(Debug)]
pub(in crate::replicated) enum JoinChange<'a> {
    /// The entry was copied from the other replica.
    Adopted(&'a Entry),
    /// The other replica had deleted or replaced the entry.
    Removed(&'a Entry),
    /// Only the entry's deadline changed.
    DeadlineChanged(&'a Entry),
    /// The other replica's entry was new here, but lost against a deletion.
    Overruled,
}

impl Storage {
    /// Merges `remote`, the other replica's sorted entries with hashes in `lo..=hi`.
    ///
    /// `remote_context` is the causal context that the other replica reported before listing them.
    /// Calls `on_change` for each change.
    pub(in crate::replicated) fn join(
        &self,
        (lo, hi): (u64, u64),
        remote: &[Entry],
        (context, remote_context): (&mut CausalContext, &CausalContext),
        mut on_change: impl FnMut(JoinChange<'_>),
    ) {
        let mut hashes: Vec<u64> = remote.iter().map(|entry| entry.hash).collect();
        for shard in shard_of(lo)..=shard_of(hi) {
            hashes.extend(self.read(shard).range((lo, hi)).map(|entry| entry.hash));
        }
        hashes.sort_unstable();
        hashes.dedup();
        let mut rest = remote;
        for hash in hashes {
            let remote;
            (remote, rest) =
                rest.split_at(rest.iter().take_while(|entry| entry.hash == hash).count());
            self.edit(hash, |bucket| {
                // Most entries of a large transfer are new, or already here.
                match (bucket.as_slice(), remote) {
                    ([], [new])
                        if !context.contains(new.dot())
                            && new.stamp.version > self.cleared_version()
                            && !self.pruned_clocks.covers(new) =>
                    {
                        self.record_history(new);
                        on_change(JoinChange::Adopted(new));
                        return bucket.push(new.clone());
                    }
                    ([old], [new]) if old.dot() == new.dot() && old.deadline <= new.deadline => {
                        return;
                    }
                    _ => {}
                }
                let local = mem::take(bucket);
                let is_overruled = |new: &Entry| {
                    let wins = |old: &Entry| old.name() == new.name() && old.stamp > new.stamp;
                    !context.contains(new.dot())
                        && local.iter().any(|old| old.is_tombstone && wins(old))
                };
                if remote.iter().any(is_overruled) {
                    on_change(JoinChange::Overruled);
                }
                *bucket = merge([&local, remote], (context, remote_context), self.is_causal());
                bucket.retain(|entry| entry.stamp.version > self.cleared_version());
                if self.is_causal() {
                    remove_superseded(bucket, |dot| context.insert_dot(dot));
                    self.pruned_clocks.remove_covered(bucket, |dot| context.insert_dot(dot));
                }
                expiry::reconcile(bucket, [&local, remote], self.is_causal());
                for entry in local.iter().filter(|entry| !entry.is_tombstone) {
                    match entry.find_in(bucket) {
                        None => on_change(JoinChange::Removed(entry)),
                        Some(current) if current.deadline != entry.deadline => {
                            on_change(JoinChange::DeadlineChanged(current))
                        }
                        Some(_) => {}
                    }
                }
                for entry in bucket
                    .iter()
                    .filter(|entry| !entry.is_tombstone && entry.find_in(&local).is_none())
                {
                    self.record_history(entry);
                    on_change(JoinChange::Adopted(entry));
                }
            });
        }
    }
}

/// Merges the local and remote entries with one hash, and returns those that survive.
///
/// A write can extend the deadline of other writers' shares. A replica that missed the write lets
/// those shares expire, which looks like a deletion in its causal context. Two exceptions to
/// [`decide`] keep that from destroying a value that is still alive elsewhere.
fn merge(
    [local, remote]: [&[Entry]; 2],
    (context, remote_context): (&mut CausalContext, &CausalContext),
    is_causal: bool,
) -> Bucket {
    let is_expiring_share = |entry: &Entry| !is_causal && expiry::is_expiring_share(entry);
    let is_protected =
        |share: &Entry| !is_causal && expiry::may_be_extended(share, local, remote_context);
    let mut merged = Bucket::new();
    let (mut left, mut right) = (local.iter().peekable(), remote.iter().peekable());
    loop {
        let order = match (left.peek(), right.peek()) {
            (None, None) => break,
            (Some(_), None) => Less,
            (None, Some(_)) => Greater,
            (Some(a), Some(b)) => a.name().cmp(&b.name()),
        };
        let winner = match (left.next_if(|_| order != Greater), right.next_if(|_| order != Less)) {
            (Some(share), None) if is_protected(share) => Some(share),
            (a, b) => decide(a, b, context, remote_context),
        };
        merged.extend(winner.cloned());
    }
    // Restore a share that expired locally if its value is still alive on both replicas.
    for share in remote.iter().filter(|entry| is_expiring_share(entry)) {
        let is_common_sibling =
            |entry: &Entry| is_same_value(entry, share) && entry.find_in(remote).is_some();
        if let Ok(index) = merged.binary_search_by(|entry| entry.name().cmp(&share.name()))
            && merged[index].is_tombstone
            && merged[index].dot() == share.dot()
            && merged.iter().any(|entry| !entry.is_tombstone && is_common_sibling(entry))
        {
            merged[index] = share.clone();
        }
    }
    merged
}

/// Chooses between two replicas' entries with the same name, by the rules in W-70.
fn decide<'a>(
    local: Option<&'a Entry>,
    remote: Option<&'a Entry>,
    context: &mut CausalContext,
    remote_context: &CausalContext,
) -> Option<&'a Entry> {
    // Tombstones are not exchanged, so their absence on the other replica means nothing.
    let keep_local =
        local.is_some_and(|local| local.is_tombstone || !remote_context.contains(local.dot()));
    let adopt_remote = remote.is_some_and(|remote| !context.contains(remote.dot()));
    let (winner, loser) = match (local, remote) {
        (Some(local), Some(remote)) if local.dot() == remote.dot() => (Some(local), None),
        (Some(local), Some(remote)) if keep_local && adopt_remote => {
            if remote.stamp > local.stamp {
                (Some(remote), Some(local))
            } else {
                (Some(local), Some(remote))
            }
        }
        (local, remote) if keep_local => (local, remote),
        (local, remote) if adopt_remote => (remote, local),
        (local, _) => (None, local),
    };
    // The loser's record may still arrive, and must then have no effect.
    if let Some(loser) = loser {
        context.insert_dot(loser.dot());
    }
    winner
}
