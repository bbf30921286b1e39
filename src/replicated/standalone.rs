//! Writes in a standalone mesh, which has no event loop to order and apply them.

use std::ops::Range;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use weft_proto::id::KeyHasher;
use weft_proto::wire::value::{Tags, ValueChange, ValueRecord};

use super::capacity::{admit, admit_batch};
use super::crdt;
use super::entry::{Content, Entry, Stamp};
use super::expiry::{self, NEVER, tombstone_deadline};
use super::namespace::ReplicaShared;
use super::write_time::VERSION_SHIFT;
use crate::publish::{Expected, WriteOutcome};

/// A standalone mesh has no event loop, so each write removes this many expired values or
/// tombstones. A write causes at most two.
const EXPIRED_PER_WRITE: usize = 8;

/// Locks the version of the last write, and advances it to the wall-clock time `wall`.
fn last_version(shared: &ReplicaShared, wall: Duration) -> MutexGuard<'_, u64> {
    let mut version = shared.standalone_version.lock().unwrap_or_else(PoisonError::into_inner);
    *version = (*version).max((wall.as_millis() as u64) << VERSION_SHIFT);
    version
}

/// Applies a write in a standalone mesh, and stamps `text` with its version.
pub(super) fn apply_standalone(
    shared: &ReplicaShared,
    hasher: &KeyHasher,
    (entry_hash, text): (u64, &mut [u8]),
    (expects, keeps_deadline): (Option<Expected>, bool),
    (now, wall): (u64, Duration),
) -> WriteOutcome {
    let mut last_version = last_version(shared, wall);
    let record = ValueRecord::read(text).expect("invariant: the caller just encoded the record");
    if expects.is_some_and(|expected| !expected.is_met(&shared.storage, record.key, now)) {
        return WriteOutcome::Conflict;
    }
    shared.storage.expire(now, EXPIRED_PER_WRITE, drop);
    if admit(shared, (entry_hash, &record), (0, now), drop).is_none() {
        return WriteOutcome::Full;
    }
    store(shared, hasher, &record, (&mut last_version, keeps_deadline), now);
    ValueRecord::stamp(text, *last_version);
    WriteOutcome::Done
}

/// Applies all writes of a batch, or none.
pub(super) fn apply_batch_standalone(
    shared: &ReplicaShared,
    hasher: &KeyHasher,
    (records, texts): (&[(u64, Range<usize>)], &mut [u8]),
    (now, wall): (u64, Duration),
) -> WriteOutcome {
    let mut last_version = last_version(shared, wall);
    shared.storage.expire(now, EXPIRED_PER_WRITE * records.len(), drop);
    if admit_batch(shared, (records, texts), (0, now), drop).is_none() {
        return WriteOutcome::Full;
    }
    for (_, range) in records {
        let Some(record) = ValueRecord::read(&texts[range.clone()]) else { continue };
        store(shared, hasher, &record, (&mut last_version, false), now);
        ValueRecord::stamp(&mut texts[range.clone()], *last_version);
    }
    WriteOutcome::Done
}

/// Stores an admitted write under the next version.
fn store(
    shared: &ReplicaShared,
    hasher: &KeyHasher,
    &ValueRecord { key, change, .. }: &ValueRecord<'_>,
    (last_version, keeps_deadline): (&mut u64, bool),
    now: u64,
) {
    let version = expiry::mark_version(*last_version + 1, keeps_deadline);
    *last_version = version;
    let stamp = Stamp { version, origin: shared.standalone_origin };
    let hash = hasher.hash(key).0;
    let entry = |tags: Tags<'_>, value, deadline| {
        let content = Content { key, share_id: &[], tags: tags.as_bytes(), value };
        Entry::new(hash, stamp, version, content, deadline)
    };
    match change {
        ValueChange::Clear => shared.storage.clear(version),
        ValueChange::Set { lives_ms: ttl_ms, tags, value } => {
            // This write has the highest version, so it cannot lose.
            let _ = shared.storage.put(entry(tags, value, expiry::deadline(now, ttl_ms)));
        }
        ValueChange::Delete => {
            let _ = shared
                .storage
                .put(entry(Tags::default(), &[], NEVER).to_tombstone(tombstone_deadline(now)));
        }
        _ => {
            let times = (now, crdt::MESH_TRANSIT_MAX);
            crdt::apply(
                &shared.storage,
                hasher,
                (hash, key),
                (stamp, version),
                change,
                (true, times),
            );
        }
    }
}
