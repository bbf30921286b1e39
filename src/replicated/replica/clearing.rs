//! Applies a `clear`, but not to the keys that a provisional replica has created since.
//!
//! Their versions are below that of any `clear` that the replica has not seen, however old. They
//! therefore move to the lowest version above it, where they still lose against all other writes.
//! The other replicas may have seen and discarded their records, so they also get another origin,
//! under which anti-entropy copies them.

use weft_proto::id::{Origin, PeerId};
use weft_proto::rng::mix;

use super::Replica;
use crate::replicated::entry::{Content, Entry, Stamp};
use crate::replicated::expiry::mark_version;
use crate::replicated::lifecycle::VERSIONS_PER_SECOND;
use crate::replicated::write_time::{start_version, with_version};

/// The IDs of those origins are at most this, so that they lose ties against real peers.
const ALIAS_MAX: u64 = u32::MAX as u64;

impl Replica {
    /// Deletes the values up to `version`, as the peer `source` has done.
    pub(super) fn clear(&mut self, version: u64, source: PeerId) {
        if self.is_unseen_clear(version, source) {
            self.move_new_keys_above(version);
        }
        self.shared.storage.clear(version);
        self.was_cleared = true;
        self.on_cleared(version);
    }

    /// Returns whether a `clear` was made without knowledge of this replica's provisional writes.
    fn is_unseen_clear(&self, version: u64, source: PeerId) -> bool {
        let Some(provisional) = self.lifecycle.provisional() else { return false };
        let lead = version.saturating_sub(provisional.counter);
        let is_foreign = if self.awaits_region() {
            lead >= VERSIONS_PER_SECOND
        } else {
            lead > 0 && self.members.get(&source).is_none_or(|it| it.reconciled_at.is_none())
        };
        is_foreign && provisional.has_written && version > self.shared.storage.cleared_version()
    }

    fn move_new_keys_above(&mut self, cleared: u64) {
        let Some(provisional) = self.lifecycle.provisional_mut() else { return };
        let (storage, mut moved) = (&self.shared.storage, Vec::new());
        let is_affected = |entry: &&Entry| {
            let Stamp { version, origin: Origin { peer, boot } } = entry.stamp;
            version <= cleared && boot == self.boot && (peer == self.peer_id || peer.0 <= ALIAS_MAX)
        };
        storage.walk((0, u64::MAX), 0, |hash, entries| {
            for entry in entries.iter().filter(is_affected) {
                let is_later = entry.written_version().max(start_version(self.boot.0)) > cleared;
                // The successor of a restored value may contain it.
                if is_later && provisional.inherited.hashes.binary_search(&hash).is_err() {
                    moved.push(entry.clone());
                } else {
                    provisional.replaced += 1;
                }
            }
            true
        });
        let Some(last_seq) = moved.iter().map(|entry| entry.seq).max() else { return };
        let peer = PeerId(mix(cleared ^ u64::from(self.instance)) & ALIAS_MAX);
        let origin = Origin { peer, boot: self.boot };
        let stamp = Stamp { version: mark_version(cleared + 1, false), origin };
        for old in moved {
            let tags = with_version(old.content().tags, stamp.version);
            let content = Content { tags: &tags, ..old.content() };
            // It replaces `old`, so it cannot lose.
            let _ = storage.put(Entry::new(old.hash, stamp, old.seq, content, old.deadline));
        }
        self.context.insert((origin, 1, last_seq));
        self.highest_version = self.highest_version.max(stamp.version);
        self.members.values_mut().for_each(|member| member.must_compare = true);
    }
}
