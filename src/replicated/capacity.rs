//! Checks a local write against the size limit of its namespace.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::causal_context::Dot;
use super::entry::{ENTRY_BYTES, Entry, WRITER_BYTES};
use super::namespace::ReplicaShared;
use super::storage::PREFETCH_GROUP;

/// The number of expired values that are removed at a time to free capacity.
const EXPIRED_PER_STEP: usize = 64;
/// With this much room, a write counts as new without a lookup. That overestimates the pending
/// bytes, but refuses nothing: less than this is accepted before the write is stored.
const AMPLE_BYTES: usize = 64 << 20;

fn has_ample_room(shared: &ReplicaShared, pending_bytes: usize) -> bool {
    shared.storage.bytes() + pending_bytes + AMPLE_BYTES <= shared.limit
}

/// Returns at most how many bytes a write adds to the namespace, or `None` if it does not fit.
///
/// Only live data counts. A write that is no larger than the entries it replaces always fits, and
/// expired values are removed before a write is rejected. `pending_bytes` is the growth from
/// accepted writes that are not stored yet, and `on_discard` is as for
/// [`Storage::expire`](super::storage::Storage::expire).
pub(super) fn admit(
    shared: &ReplicaShared,
    (hash, record): (u64, &ValueRecord<'_>),
    (pending_bytes, now): (usize, u64),
    mut on_discard: impl FnMut(Dot),
) -> Option<usize> {
    let (content_len, superseded) = match record.change {
        ValueChange::Set { tags, value, .. } => (tags.as_bytes().len() + value.len(), None),
        ValueChange::Share { tags, field, value, replaced, .. } => {
            (tags.as_bytes().len() + field.len() + WRITER_BYTES + value.len(), Some(replaced))
        }
        _ => return Some(0),
    };
    let size = ENTRY_BYTES + record.key.len() + content_len;
    if has_ample_room(shared, pending_bytes) {
        return Some(size);
    }
    let is_replaced = |entry: &&Entry| {
        let Dot { origin, seq } = entry.dot();
        superseded.is_none_or(|superseded| {
            superseded
                .ranges()
                .any(|(range_origin, lo, hi)| range_origin == origin && (lo..=hi).contains(&seq))
        })
    };
    let current = shared.storage.live_entries((hash, hash), record.key, now);
    let freed: usize = current.iter().filter(is_replaced).map(Entry::size).sum();
    let growth = size.saturating_sub(freed);
    let fits = || growth == 0 || shared.storage.bytes() + pending_bytes + growth <= shared.limit;
    while !fits() && shared.storage.expire(now, EXPIRED_PER_STEP, &mut on_discard) {}
    if fits() {
        if growth > 0 && shared.lacked_bytes.load(Relaxed) > 0 {
            shared.lacked_bytes.store(0, Relaxed);
        }
        return Some(growth);
    }
    // One write that is huge for the namespace does not make it full.
    shared.lacked_bytes.store((pending_bytes + growth).min(shared.limit / 8), Relaxed);
    None
}

/// Checks a whole batch, and returns how many bytes each of its records adds.
pub(super) fn admit_batch(
    shared: &ReplicaShared,
    (records, texts): (&[(u64, Range<usize>)], &[u8]),
    (mut pending_bytes, now): (usize, u64),
    mut on_discard: impl FnMut(Dot),
) -> Option<Vec<usize>> {
    let mut growths = Vec::with_capacity(records.len());
    for group in records.chunks(PREFETCH_GROUP) {
        if !has_ample_room(shared, pending_bytes) {
            shared.storage.prefetch(group.iter().map(|&(hash, _)| hash));
        }
        for (hash, range) in group {
            let record = ValueRecord::read(&texts[range.clone()])?;
            let growth = admit(shared, (*hash, &record), (pending_bytes, now), &mut on_discard)?;
            pending_bytes += growth;
            growths.push(growth);
        }
    }
    Some(growths)
}
