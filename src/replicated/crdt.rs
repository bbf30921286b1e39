//! Per-writer CRDT state ("shares") of merged values and maps.
//!
//! A share is one of the entries of a key, identified by its writer and, in maps, its field. A
//! write lists the records of the shares it replaces (observed-remove). Shares that the writer had
//! not seen survive regardless of arrival order and clocks.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::id::{KeyHasher, Origin};
use weft_proto::rng::mix;
use weft_proto::wire::value::{RecordRange, ValueChange};

use super::causal::remove_superseded;
use super::causal_context::{CausalContext, Dot};
use super::entry::{Content, Entry, Stamp, is_same_value};
use super::expiry;
use super::storage::Storage;
use crate::bugs::{Bug, Bugs, CausalBug};
use crate::publish::Addition;

/// The number of low hash bits that come from the field. The rest come from the key, so the fields
/// of a key are adjacent.
const FIELD_BITS: u32 = 20;
/// The longest transit time within a mesh for which a merged write that keeps the deadline does not
/// move it.
pub(super) const MESH_TRANSIT_MAX: Duration = Duration::from_secs(2);

/// Returns the hash under which a field of a key is stored.
pub(super) fn field_hash(hasher: &KeyHasher, key_hash: u64, field: &[u8]) -> u64 {
    let field_mask = (1 << FIELD_BITS) - 1;
    if field.is_empty() {
        key_hash
    } else {
        key_hash & !field_mask | hasher.hash(field).0 & field_mask
    }
}

/// Returns the first and last hash that the fields of a key can have.
pub(super) const fn field_range(key_hash: u64) -> (u64, u64) {
    let field_mask = (1 << FIELD_BITS) - 1;
    (key_hash & !field_mask, key_hash | field_mask)
}

/// The shares that a writer builds on: its own, and those of its previous generations that this
/// replica has completely.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnShares {
    /// The writer ID, which is unique within the namespace.
    pub(super) writer: u64,
    /// For each previous generation, the sequence number from which this replica has seen all of
    /// its records, so that no unseen one can arrive.
    pub(super) previous_generations: BTreeMap<Origin, u64>,
    pub(super) bugs: Bugs,
}

impl OwnShares {
    pub(super) fn contains(&self, entry: &Entry) -> bool {
        let is_complete = |from: &u64| entry.seq >= *from;
        entry.content().share_id.ends_with(&self.writer.to_be_bytes())
            || self.previous_generations.get(&entry.stamp.origin).is_some_and(is_complete)
            || Bug::TakesAllShares.is(self.bugs)
    }
}

/// A new share, and the shares that it supersedes.
pub(super) struct ShareUpdate {
    /// The encoded share, or `None` for a removal.
    pub(super) value: Option<Vec<u8>>,
    pub(super) replaced: Vec<Entry>,
    /// The records of further superseded shares, which this replica may not have.
    pub(super) absent: Vec<Dot>,
    /// What the share adds, in a folded namespace.
    pub(super) addition: Option<Addition>,
    /// Whether the share inherits the current deadline and the tags of the shares that it
    /// supersedes, unless the caller sets them.
    pub(super) is_merged: bool,
    /// The share's writer ID, if it is not [`OwnShares::writer`].
    pub(super) writer: Option<u64>,
}

impl ShareUpdate {
    pub(super) const fn new(value: Option<Vec<u8>>, replaced: Vec<Entry>) -> Self {
        Self { value, replaced, absent: Vec::new(), addition: None, is_merged: false, writer: None }
    }
}

/// Returns a fingerprint that changes when any of the entries changes.
pub(crate) fn fingerprint_of(entries: &[Entry]) -> u64 {
    entries.iter().fold(0, |sum, entry| sum ^ mix(entry.fingerprint()))
}

/// Returns the records that set the entries, and `others`, as sorted ranges.
pub(super) fn records_of(entries: &[Entry], others: &[Dot]) -> Vec<RecordRange> {
    let mut dots: Vec<Dot> = entries.iter().map(Entry::dot).chain(others.iter().copied()).collect();
    dots.sort_unstable();
    dots.dedup();
    let mut ranges: Vec<RecordRange> = Vec::new();
    for Dot { origin, seq } in dots {
        match ranges.last_mut() {
            Some((last, _, hi)) if (*last, hi.checked_add(1)) == (origin, Some(seq)) => *hi = seq,
            _ => ranges.push((origin, seq, seq)),
        }
    }
    ranges
}

/// Applies a record that adds or removes shares, and returns the records of the shares that
/// it has displaced without listing them.
///
/// Unless `should_add` is set, the superseded shares are removed but the new one is not added.
/// `transit_max` is the longest time that the record may have been in transit.
pub(super) fn apply(
    storage: &Storage,
    hasher: &KeyHasher,
    (hash, key): (u64, &[u8]),
    (stamp, seq): (Stamp, u64),
    change: ValueChange<'_>,
    (should_add, (now, transit_max)): (bool, (u64, Duration)),
) -> Vec<Dot> {
    let (hashes, replaced) = match change {
        ValueChange::Share { field, replaced, .. }
        | ValueChange::Remove { field: Some(field), replaced } => {
            let hash = field_hash(hasher, hash, field);
            ((hash, hash), replaced)
        }
        ValueChange::Remove { field: None, replaced } => (field_range(hash), replaced),
        _ => return Vec::new(),
    };
    let mut superseded = CausalContext::default();
    replaced.ranges().for_each(|range| superseded.insert(range));
    let (ValueChange::Share { lives_ms: ttl_ms, tags, keeps_time, writer, field, value, .. }, true) =
        (change, should_add)
    else {
        storage.remove_if(hashes, key, |entry| superseded.contains(entry.dot()));
        return Vec::new();
    };
    let share_id = [field, &writer.to_be_bytes()].concat();
    let content = Content { key, share_id: &share_id, tags: tags.as_bytes(), value };
    let new = Entry::new(hashes.0, stamp, seq, content, expiry::deadline(now, ttl_ms));
    let is_superseded = |entry: &Entry| entry.key() == key && superseded.contains(entry.dot());
    let is_causal = storage.is_causal() && !CausalBug::SharesDeadline.is_injected();
    storage.edit(hashes.0, |bucket| {
        let deadline = if is_causal {
            let parents: Vec<_> = bucket.iter().filter(|entry| is_superseded(entry)).collect();
            let count = replaced
                .ranges()
                .fold(0, |sum, (_, lo, hi)| (hi - lo).saturating_add(sum).saturating_add(1));
            // Without one of them, this replica does not know which deadline the write keeps.
            let has_all = keeps_time && parents.len() as u64 == count;
            expiry::causal_deadline(if has_all { &parents } else { &[] }, &new, transit_max)
        } else {
            let shares: Vec<_> = bucket.iter().filter(|entry| is_same_value(entry, &new)).collect();
            expiry::merged_deadline(&shares, &new, keeps_time.then_some(transit_max), now)
        };
        bucket.retain(|entry| !is_superseded(entry));
        let previous = storage.put_into(bucket, new.clone()).ok().flatten();
        let mut displaced = Vec::from_iter(previous.as_ref().map(Entry::dot));
        if new.find_in(bucket).is_some() {
            let is_live = |entry: &Entry| !entry.is_tombstone && entry.deadline > now;
            let shares =
                bucket.iter_mut().filter(|entry| is_live(entry) && is_same_value(entry, &new));
            let shares = shares.filter(|share| !is_causal || share.dot() == new.dot());
            shares.for_each(|share| share.deadline = deadline);
        }
        if storage.is_causal() {
            remove_superseded(bucket, |dot| displaced.push(dot));
            storage.pruned_clocks.remove_covered(bucket, |dot| displaced.push(dot));
            // An expired sibling must not count as a conflict.
            for entry in bucket.iter_mut().filter(|it| !it.is_tombstone && it.deadline <= now) {
                *entry = entry.to_tombstone(expiry::tombstone_deadline(entry.deadline));
            }
        }
        displaced
    })
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, ClusterName, PeerId};
    use weft_proto::wire::value::{RecordRanges, Tags};

    use super::*;

    #[test]
    fn share_from_another_region_keeps_deadline_after_any_delay() {
        let (storage, hasher) =
            (Storage::new(None), ClusterName::new("shop").unwrap().key_hasher());
        let hash = hasher.hash(b"home").0;
        let put = |writer, now, transit_max| {
            let origin = Origin { peer: PeerId(writer), boot: Boot(1) };
            let change = ValueChange::Share {
                lives_ms: 8_000,
                tags: Tags::default(),
                keeps_time: writer > 1,
                writer,
                field: b"",
                value: b"1",
                replaced: RecordRanges::default(),
            };
            let stamp = Stamp { version: writer, origin };
            apply(
                &storage,
                &hasher,
                (hash, b"home"),
                (stamp, 1),
                change,
                (true, (now, transit_max)),
            );
            storage
                .live_entries(field_range(hash), b"home", now)
                .iter()
                .map(|share| share.deadline)
                .max()
        };
        let seconds = |time: u64| time * 1_000_000_000;
        assert_eq!(put(1, 0, MESH_TRANSIT_MAX), Some(seconds(8)));
        assert_eq!(put(2, seconds(1), MESH_TRANSIT_MAX), Some(seconds(8)));
        assert_eq!(
            put(3, seconds(5), Duration::MAX),
            Some(seconds(8)),
            "an imported share keeps the deadline"
        );
        assert_eq!(
            put(4, seconds(5), MESH_TRANSIT_MAX),
            Some(seconds(13)),
            "a late local share extends the deadline"
        );
    }
}
