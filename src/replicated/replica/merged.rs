//! Keeps merged values right when a removal or an extension is concurrent with other changes.

use std::time::Duration;

use weft_proto::id::Origin;
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::value::RecordRanges;

use super::Replica;
use crate::bugs::Bug;
use crate::log;
use crate::replicated::additions::Removal;
use crate::replicated::causal_context::Dot;
use crate::replicated::entry::{Entry, field_of};

/// How long after losing contact with a replica this one remembers which shares have expired. That
/// replica may have extended them.
const CONTACT_WAIT: Duration = Duration::from_secs(24 * 60 * 60);
/// How long an expired share counts as unseen after a late write from another region, which lets
/// several rounds of anti-entropy bring it back, and the most such shares.
const DOUBT_DURATION: Duration = Duration::from_secs(60 * 60);
const DOUBTS_MAX: usize = 65_536;

impl Replica {
    /// Notes that another replica has fallen silent without leaving.
    pub(super) fn on_lost_contact(&mut self, now: Instant) {
        if !Bug::ForgetsExpiredShares.is(self.bugs) {
            self.remembers_until = now + CONTACT_WAIT;
        }
    }

    /// Keeps the tombstones of expired shares while another replica may have extended them, so that
    /// anti-entropy can tell their expiry from a deletion.
    pub(super) fn review_expired_shares(&mut self, node: &Node, now: Instant) {
        if !self.shared.is_merged {
            return;
        }
        let has_lost_contact = now < self.remembers_until;
        self.shared.storage.keep_tombstones(has_lost_contact || self.spans_regions(node));
        if has_lost_contact && !self.shared.storage.can_keep_tombstones() {
            self.remembers_until = now;
            let namespace = self.shared.name.to_string();
            log::warn!(
                namespace,
                "too many values have expired since a replica became unreachable; if it has \
                 extended any of them, they will lose the contributions of other peers"
            );
        }
        while let Some(&(_, dot)) = self.doubts.front().filter(|(until, _)| now >= *until) {
            self.context.readmit(dot);
            self.doubts.pop_front();
        }
    }

    /// Returns whether peers in other regions may write to the namespace.
    pub(in crate::replicated) fn spans_regions(&self, node: &Node) -> bool {
        let cluster = &node.config().cluster;
        self.last_import.is_some() || cluster.common() != cluster.as_str()
    }

    /// Makes the expired shares of a value count as unseen, because a write to it has arrived late.
    /// It may have extended them, and anti-entropy between regions copies only unseen values.
    pub(super) fn doubt_expired_shares(
        &mut self,
        (hash, key, field): (u64, &[u8], &[u8]),
        now: Instant,
    ) {
        if !self.shared.is_merged {
            return;
        }
        let has_expired =
            |entry: &Entry| field_of(entry) == field && !entry.is_live(now.as_nanos(), 0);
        let bucket = self.shared.storage.bucket(hash);
        let expired = bucket.iter().filter(|entry| entry.key() == key && has_expired(entry));
        for share in expired.take(DOUBTS_MAX - self.doubts.len()) {
            self.context.exclude(share.dot());
            self.doubts.push_back((now + DOUBT_DURATION, share.dot()));
            self.shared.storage.remove_if((hash, hash), key, |entry| entry.dot() == share.dot());
        }
    }

    /// Handles a record that removes shares of a key, before it is applied.
    pub(super) fn on_shares_removed(
        &mut self,
        writer: Origin,
        key: &[u8],
        replaced: RecordRanges<'_>,
    ) {
        // Usually a writer replaces only its own share.
        if !self.shared.is_merged || replaced.ranges().all(|(origin, ..)| origin == writer) {
            return;
        }
        let is_removed = |Dot { origin, seq }, _| {
            replaced.ranges().any(|(other, lo, hi)| other == origin && (lo..=hi).contains(&seq))
        };
        let own = Origin { peer: self.peer_id, boot: self.boot };
        let names_own =
            writer != own && replaced.ranges().any(|(origin, ..)| origin.peer == own.peer);
        if writer != own && !names_own {
            return;
        }
        let bucket = self.shared.storage.bucket(self.hasher.hash(key).0);
        for share in bucket.iter().filter(|share| !share.is_tombstone && share.key() == key) {
            match (share.stamp.origin == own, is_removed(share.dot(), 0)) {
                (false, true) if writer == own => self.shared.additions().note_removed(share),
                (true, false) if names_own => self.remove_additions(share, is_removed),
                _ => {}
            }
        }
    }

    /// Repeats this peer's removal of a share that the share `later` may continue.
    pub(super) fn repeat_removal(&mut self, key: &[u8], later: Dot) {
        let removed = self.shared.additions().take_removed(self.hasher.hash(key).0, later);
        self.rebuilds.extend(removed.map(|dot| (key.to_vec(), Some(dot))));
    }

    /// Handles a `clear`, after it has been applied.
    pub(super) fn on_cleared(&mut self, version: u64) {
        let hashes = self.shared.additions().continued_since(version);
        for share in hashes.into_iter().flat_map(|hash| self.own_shares(hash)).collect::<Vec<_>>() {
            self.remove_additions(&share, |_, written| written <= version);
        }
    }

    fn own_shares(&self, hash: u64) -> Vec<Entry> {
        let own = Origin { peer: self.peer_id, boot: self.boot };
        let bucket = self.shared.storage.bucket(hash).into_iter();
        bucket.filter(|entry| !entry.is_tombstone && entry.stamp.origin == own).collect()
    }

    fn remove_additions(&mut self, share: &Entry, is_removed: impl Fn(Dot, u64) -> bool) {
        if Bug::IgnoresResets.is(self.bugs) {
            return;
        }
        let removal = self.shared.additions().remove(share, is_removed);
        match removal {
            Removal::Unaffected => {}
            Removal::Stale => self.rebuilds.push((share.key().to_vec(), None)),
            Removal::Unknown => {
                let namespace = self.shared.name.to_string();
                log::warn!(
                    namespace,
                    "another peer reset a value to which this one has since added too often to \
                     take its earlier additions out; reset the value again"
                );
            }
        }
    }
}
