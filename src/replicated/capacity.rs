//! Checks a local write against the size limit of its namespace.

use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::causal_context::Dot;
use super::entry::{ENTRY_BYTES, Entry, WRITER_BYTES};
use super::namespace::Space;

/// The number of expired values that are removed at a time to free capacity.
const EXPIRED_PER_STEP: usize = 64;

/// Returns how many bytes a write adds to the namespace, or `None` if it does not fit.
///
/// Only live data counts. A write that is no larger than the entries it replaces always fits, and
/// expired values are removed before a write is rejected. `pending_bytes` is the growth from
/// accepted writes that are not stored yet, and `on_discard` is as for
/// [`Storage::expire`](super::storage::Storage::expire).
pub(super) fn admit(
    space: &Space,
    (hash, record): (u64, &ValueRecord<'_>),
    (pending, now): (usize, u64),
    mut forgotten: impl FnMut(Dot),
) -> Option<usize> {
    let (content, superseded) = match record.change {
        ValueChange::Set { tags, value, .. } => (tags.as_bytes().len() + value.len(), None),
        ValueChange::Share { tags, field, value, replaced, .. } => {
            (tags.as_bytes().len() + field.len() + WRITER_BYTES + value.len(), Some(replaced))
        }
        _ => return Some(0),
    };
    let is_replaced = |entry: &&Entry| {
        let Dot { origin, seq } = entry.dot();
        superseded.is_none_or(|superseded| {
            superseded.ranges().any(|(of, lo, hi)| of == origin && (lo..=hi).contains(&seq))
        })
    };
    let current = space.map.all((hash, hash), record.key, now);
    let freed: usize = current.iter().filter(is_replaced).map(Entry::size).sum();
    let growth = (ENTRY_BYTES + record.key.len() + content).saturating_sub(freed);
    let fits = || growth == 0 || space.map.bytes() + pending + growth <= space.limit;
    while !fits() && space.map.expire(now, EXPIRED_PER_STEP, &mut forgotten) {}
    fits().then_some(growth)
}
