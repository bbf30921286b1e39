//! Merges the entries that anti-entropy fetched from another replica into local storage.

use std::cmp::Ordering::{Greater, Less};
use std::mem;

use super::{Bucket, Map, shard_of};
use crate::replicated::causal_context::Seen;
use crate::replicated::entry::{Entry, is_same_value};
use crate::replicated::expiry::{self, NEVER};

/// A change that a join made.
#[derive(Debug)]
pub(in crate::replicated) enum Joined<'a> {
    /// The entry was copied from the other replica.
    Adopted(&'a Entry),
    /// The other replica had deleted or replaced the entry.
    Removed(&'a Entry),
    /// Only the entry's deadline changed.
    Retimed(&'a Entry),
}

impl Map {
    /// Merges `remote`, the other replica's sorted entries with hashes in `lo..=hi`.
    ///
    /// `remote_context` is the causal context that the other replica reported before listing them.
    /// Calls `on_change` for each change.
    pub(in crate::replicated) fn join(
        &self,
        (lo, hi): (u64, u64),
        theirs: &[Entry],
        (seen, shown): (&mut Seen, &Seen),
        mut changed: impl FnMut(Joined<'_>),
    ) {
        let mut hashes: Vec<u64> = theirs.iter().map(|entry| entry.hash).collect();
        for shard in shard_of(lo)..=shard_of(hi) {
            hashes.extend(self.read(shard).range((lo, hi)).map(|entry| entry.hash));
        }
        hashes.sort_unstable();
        hashes.dedup();
        let mut rest = theirs;
        for hash in hashes {
            let theirs;
            (theirs, rest) = rest.split_at(rest.iter().take_while(|e| e.hash == hash).count());
            self.edit(hash, |bucket| {
                // Most entries of a large transfer are new, or already here.
                match (bucket.as_slice(), theirs) {
                    ([], [new])
                        if !seen.contains(new.dot()) && new.stamp.version > self.cleared() =>
                    {
                        self.remember(new);
                        changed(Joined::Adopted(new));
                        return bucket.push(new.clone());
                    }
                    ([old], [new]) if old.dot() == new.dot() && old.ends <= new.ends => return,
                    _ => {}
                }
                let mine = mem::take(bucket);
                *bucket = merge(&mine, theirs, seen, shown);
                bucket.retain(|entry| entry.stamp.version > self.cleared());
                expiry::reconcile(bucket, &mine, theirs);
                for entry in mine.iter().filter(|entry| !entry.is_gone) {
                    match entry.find_in(bucket) {
                        None => changed(Joined::Removed(entry)),
                        Some(now) if now.ends != entry.ends => changed(Joined::Retimed(now)),
                        Some(_) => {}
                    }
                }
                for entry in bucket.iter().filter(|e| !e.is_gone && e.find_in(&mine).is_none()) {
                    self.remember(entry);
                    changed(Joined::Adopted(entry));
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
fn merge(mine: &[Entry], theirs: &[Entry], seen: &mut Seen, shown: &Seen) -> Bucket {
    let is_expiring_share =
        |entry: &Entry| entry.ends != NEVER && !entry.content().share.is_empty();
    // Keep an expiring share if the other replica has not seen every share of its value, because it
    // may not know that the deadline was extended.
    let is_protected = |share: &Entry| {
        let is_unseen = |one: &Entry| !one.is_gone && !shown.contains(one.dot());
        let mut siblings = mine.iter().filter(|one| is_same_value(one, share));
        is_expiring_share(share) && siblings.any(is_unseen)
    };
    let mut merged = Bucket::new();
    let (mut left, mut right) = (mine.iter().peekable(), theirs.iter().peekable());
    loop {
        let order = match (left.peek(), right.peek()) {
            (None, None) => break,
            (Some(_), None) => Less,
            (None, Some(_)) => Greater,
            (Some(a), Some(b)) => a.name().cmp(&b.name()),
        };
        let stays = match (left.next_if(|_| order != Greater), right.next_if(|_| order != Less)) {
            (Some(share), None) if is_protected(share) => Some(share),
            (a, b) => decide(a, b, seen, shown),
        };
        merged.extend(stays.cloned());
    }
    // Restore a share that expired locally if its value is still alive on both replicas.
    for share in theirs.iter().filter(|entry| is_expiring_share(entry)) {
        let is_shared = |one: &Entry| is_same_value(one, share) && one.find_in(theirs).is_some();
        if let Ok(at) = merged.binary_search_by(|one| one.name().cmp(&share.name()))
            && merged[at].is_gone
            && merged[at].dot() == share.dot()
            && merged.iter().any(|one| !one.is_gone && is_shared(one))
        {
            merged[at] = share.clone();
        }
    }
    merged
}

/// Chooses between two replicas' entries with the same name, by the rules in W-70.
fn decide<'a>(
    mine: Option<&'a Entry>,
    theirs: Option<&'a Entry>,
    seen: &mut Seen,
    shown: &Seen,
) -> Option<&'a Entry> {
    // Tombstones are not exchanged, so their absence on the other replica means nothing.
    let mine_stays = mine.is_some_and(|mine| mine.is_gone || !shown.contains(mine.dot()));
    let theirs_comes = theirs.is_some_and(|theirs| !seen.contains(theirs.dot()));
    let (stays, goes) = match (mine, theirs) {
        (Some(mine), Some(theirs)) if mine.dot() == theirs.dot() => (Some(mine), None),
        (Some(mine), Some(theirs)) if mine_stays && theirs_comes => {
            if theirs.stamp > mine.stamp {
                (Some(theirs), Some(mine))
            } else {
                (Some(mine), Some(theirs))
            }
        }
        (mine, theirs) if mine_stays => (mine, theirs),
        (mine, theirs) if theirs_comes => (theirs, mine),
        (mine, _) => (None, mine),
    };
    // The loser's record may still arrive, and must then have no effect.
    if let Some(goes) = goes {
        seen.note(goes.dot());
    }
    stays
}
