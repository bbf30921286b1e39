//! Read access to a replica's encoded values, for audits and traces.
//!
//! Digests cover the writers, fields and bytes of a key's entries. They omit deadlines, which each
//! replica measures on its own clock.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use weft_proto::id::KeyHash;
use weft_proto::rng::mix;

use super::crdt::field_range;
use super::entry::Entry;
use super::expiry::NEVER;
use super::namespace::{ReplicaShared, ReplicaTable};
use super::write_time::{dated_version, time_of};
use crate::key_trace::TracedCopy;
use crate::types::Digest;

/// One open replica.
pub(crate) struct AuditedReplica(Arc<ReplicaShared>);

impl AuditedReplica {
    pub(crate) fn all(table: &ReplicaTable) -> impl Iterator<Item = Self> {
        table.all().into_iter().map(Self)
    }

    pub(crate) fn name(&self) -> &str {
        self.0.name.as_str()
    }

    pub(crate) fn schema(&self) -> &str {
        &self.0.schema
    }

    /// Returns `true` if the replica may lack writes that the horizon covers.
    pub(crate) fn is_recovering(&self) -> bool {
        !self.0.is_synced() || self.0.is_recovering.load(Relaxed)
    }

    /// Visits each key whose hash is at least `from`, until `visit` returns `false`. Returns the
    /// hash at which to continue, or `None` at the end.
    pub(crate) fn visit_keys(
        &self,
        from: u64,
        now: u64,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Option<u64> {
        let (mut next, mut wants_more) = (None, true);
        // The fields of a key share one hash range. These are the keys in the current range.
        let (mut range, mut keys) = (None, Vec::<Box<[u8]>>::new());
        self.0.storage.walk((from, u64::MAX), now, |hash, entries| {
            let (start, _) = field_range(hash);
            if range.replace(start) != Some(start) {
                if !wants_more {
                    next = Some(start);
                    return false;
                }
                keys.clear();
            }
            for key in entries.iter().map(Entry::key) {
                if !keys.iter().any(|visited| **visited == *key) {
                    keys.push(key.into());
                    wants_more &= visit(key);
                }
            }
            true
        });
        next
    }

    /// Adds the entries of a key to `digest`. Returns a number that identifies the writes that they
    /// came from, or `None` if the key is absent.
    pub(crate) fn digest(
        &self,
        (hash, key): (KeyHash, &[u8]),
        now: u64,
        digest: &mut Digest,
    ) -> Option<u64> {
        // Hashing a large value under the storage's lock would stall the event loop.
        let mut found = Vec::new();
        self.0.storage.walk(field_range(hash.0), now, |_, entries| {
            found.extend(entries.iter().filter(|entry| entry.key() == key).cloned());
            true
        });
        for entry in &found {
            digest.update(entry.content().share_id);
            digest.update(entry.value());
        }
        found.iter().map(Entry::fingerprint).reduce(|writes, write| mix(writes) ^ write)
    }

    /// Describes a key for a trace. `wall` is `now` as the time since the Unix epoch.
    pub(crate) fn copy_of(
        &self,
        (hash, key): (KeyHash, &[u8]),
        now: u64,
        wall: Duration,
    ) -> TracedCopy {
        let mut found = None;
        self.0.storage.walk(field_range(hash.0), now, |_, entries| {
            for entry in entries.iter().filter(|entry| entry.key() == key) {
                let (newest, deadline) = found.unwrap_or((Some(0), 0));
                // An entry without a time could be the newest.
                let both = newest.zip(dated_version(entry.stamp.version, entry.content().tags));
                found = Some((both.map(|(a, b)| a.max(b)), entry.deadline.max(deadline)));
            }
            true
        });
        let Some((version, deadline)) = found else { return TracedCopy::new("absent", None, None) };
        let age =
            |version| (UNIX_EPOCH + wall).duration_since(time_of(version)).unwrap_or_default();
        let left = (deadline != NEVER).then(|| Duration::from_nanos(deadline.saturating_sub(now)));
        TracedCopy::new("replicated", version.map(age), left)
    }

    /// Changes the bytes of a value and its key but not its version, which anti-entropy cannot detect.
    #[cfg(all(test, feature = "planted"))]
    pub(crate) fn corrupt(&self, hash: KeyHash, key: &[u8]) {
        let storage = &self.0.storage;
        let entries = storage.edit(hash.0, std::mem::take);
        let corrupt = |entry: &Entry| {
            let content = super::entry::Content { key, value: b"corrupt", ..entry.content() };
            Entry::new(entry.hash, entry.stamp, entry.seq, content, entry.deadline)
        };
        storage.edit(hash.0, |bucket| bucket.extend(entries.iter().map(corrupt)));
    }
}
