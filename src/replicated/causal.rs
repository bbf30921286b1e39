//! Vector clocks of the values in a causal namespace.
//!
//! Each write is a share whose bytes begin with a header: the clock entries of the writes that it
//! follows, and the writer's region. The write's own entry is not stored. Its actor is the share's
//! writer ID, and its counter is the version, which the event loop assigns in publishing order.
//! `docs/decisions/replicated.md` explains the design, and `proto/WIRE.md` specifies the header.

use std::cmp::Reverse;

use weft_proto::clock::vector::VectorClock;

use super::causal_context::Dot;
use super::entry::{Bucket, Entry, writer_of};
use crate::bugs::CausalBug;

/// The most entries in the clock of one write, including its own: half a kilobyte.
pub(super) const CLOCK_ENTRIES_MAX: usize = 32;
const FORMAT_VERSION: u8 = 1;
/// The size of an actor and its counter.
const CLOCK_ENTRY_BYTES: usize = 16;

type EncodedClock = [[u8; CLOCK_ENTRY_BYTES]];

/// A stored write of a causal namespace, with its header decoded.
#[derive(Clone, Copy, Debug)]
pub(super) struct CausalWrite<'a> {
    pub(super) entry: &'a Entry,
    past: &'a EncodedClock,
    pub(super) region: Option<&'a str>,
    /// The encoded value, or `None` if the header is malformed.
    pub(super) value: Option<&'a [u8]>,
}

impl<'a> CausalWrite<'a> {
    /// Decodes an entry. One without a valid header follows no other write, so it hides none.
    pub(super) fn of(entry: &'a Entry) -> Self {
        let bare = Self { entry, past: &[], region: None, value: None };
        if writer_of(entry).is_none() {
            // A region that opened the namespace as a plain one has written this value.
            return Self { value: Some(entry.value()), ..bare };
        }
        Self::decode(entry).unwrap_or(bare)
    }

    fn decode(entry: &'a Entry) -> Option<Self> {
        let (past, region, value) = split_share(entry.value())?;
        let region = Some(str::from_utf8(region).ok()?).filter(|region| !region.is_empty());
        Some(Self { entry, past, region, value: Some(value) })
    }

    /// Returns the write's own clock entry.
    pub(super) fn dot(self) -> (u64, u64) {
        let stamp = self.entry.stamp;
        (writer_of(self.entry).unwrap_or(stamp.origin.peer.0), stamp.version)
    }

    /// Returns whether `clock` includes this write.
    pub(super) fn is_covered_by(self, clock: &VectorClock) -> bool {
        let (actor, counter) = self.dot();
        counter <= clock.get(actor)
    }

    /// Returns whether the clock is at its limit, and so may have been pruned.
    pub(super) const fn has_full_clock(self) -> bool {
        self.past.len() + 1 == CLOCK_ENTRIES_MAX
    }

    /// Returns clock entries that cover all writes that this one supersedes, including its actor's
    /// earlier ones, but not the write itself.
    pub(super) fn predecessors(self) -> impl Iterator<Item = (u64, u64)> + 'a {
        let (actor, counter) = self.dot();
        self.past().chain([(actor, counter.saturating_sub(1))])
    }

    /// Returns the clock entries of the writes that this one follows.
    ///
    /// A write can follow only lower versions. That keeps the order acyclic, and keeps a made-up
    /// clock from hiding future writes.
    fn past(self) -> impl Iterator<Item = (u64, u64)> + 'a {
        decode_clock(self.past).filter(move |&(_, counter)| counter < self.entry.stamp.version)
    }
}

/// Splits a share into its clock entries, its region and its value.
fn split_share(share: &[u8]) -> Option<(&EncodedClock, &[u8], &[u8])> {
    let (&[FORMAT_VERSION, count, region_len], rest) = share.split_first_chunk()? else {
        return None;
    };
    let count = Some(usize::from(count)).filter(|&count| count < CLOCK_ENTRIES_MAX)?;
    let (past, rest) = rest.split_at_checked(count * CLOCK_ENTRY_BYTES)?;
    let (region, value) = rest.split_at_checked(region_len.into())?;
    Some((past.as_chunks().0, region, value))
}

fn decode_clock(clock: &EncodedClock) -> impl Iterator<Item = (u64, u64)> + '_ {
    let entries = clock.iter().map(|&bytes| u128::from_le_bytes(bytes));
    entries.map(|entry| (entry as u64, (entry >> u64::BITS) as u64))
}

/// Returns the counters of the writes that a new share follows, which its version has to exceed.
pub(super) fn counters_in(share: &[u8]) -> impl Iterator<Item = u64> + '_ {
    let past = split_share(share).map_or(&[][..], |(past, ..)| past);
    decode_clock(past).map(|(_, counter)| counter)
}

/// Returns the merged clock of `writes`.
pub(super) fn clock_of(writes: &[CausalWrite<'_>]) -> VectorClock {
    writes.iter().flat_map(|write| write.past().chain([write.dot()])).collect()
}

/// Returns the entries of one key that no other entry follows, oldest first.
///
/// Storage drops the others when it [finds them](remove_superseded), but a snapshot may have some.
pub(super) fn siblings_of<'a>(
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Vec<CausalWrite<'a>> {
    let mut writes = unsuperseded(entries);
    writes.sort_unstable_by_key(|write| write.entry.stamp);
    if CausalBug::DropsSiblings.is_injected() {
        writes.drain(..writes.len().saturating_sub(1));
    }
    writes
}

/// Removes the writes that another one of their key follows, from the entries with one hash.
///
/// The record that replaces such a write may arrive late or never. Merely hiding the write would
/// let it return when its successor is deleted or expires.
pub(super) fn remove_superseded(bucket: &mut Bucket, mut on_removed: impl FnMut(Dot)) {
    if bucket.len() < 2 || CausalBug::IgnoresReceipts.is_injected() {
        return;
    }
    let mut kept = Vec::new();
    for entries in bucket.chunk_by(|entry, next| entry.key() == next.key()) {
        let siblings = unsuperseded(entries.iter().filter(|entry| !entry.is_tombstone));
        kept.extend(siblings.iter().map(|write| write.entry.dot()));
    }
    bucket.retain(|entry| {
        let is_kept = entry.is_tombstone || kept.contains(&entry.dot());
        if !is_kept {
            on_removed(entry.dot());
        }
        is_kept
    });
}

fn unsuperseded<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Vec<CausalWrite<'a>> {
    let mut writes: Vec<_> = entries.into_iter().map(CausalWrite::of).collect();
    if writes.len() > 1 {
        let past: VectorClock = writes.iter().flat_map(|write| write.past()).collect();
        let past = if CausalBug::KeepsDominated.is_injected() { VectorClock::new() } else { past };
        writes.retain(|write| !write.is_covered_by(&past));
    }
    writes
}

/// Returns the number of siblings beyond the first of each key, among the entries with one hash.
pub(super) fn conflicts_in(bucket: &[Entry]) -> usize {
    let conflicts = |entries: &[Entry]| {
        let live = entries.iter().filter(|entry| !entry.is_tombstone);
        siblings_of(live).len().saturating_sub(1)
    };
    let by_key = bucket.chunk_by(|entry, next| entry.key() == next.key());
    by_key.filter(|entries| entries.len() > 1).map(conflicts).sum()
}

/// Returns the share of a write by `actor` that replaces `parents`, and follows them and `seen`.
///
/// A clock over the limit keeps the entries of the parents, and then the most recent ones. A
/// missing entry can make ordered writes look concurrent, but never the reverse.
pub(super) fn encode(
    actor: u64,
    (parents, seen): (&[CausalWrite<'_>], Option<&VectorClock>),
    region: Option<&str>,
    value: &[u8],
) -> Vec<u8> {
    let mut clock = clock_of(parents);
    clock.extend(seen.into_iter().flat_map(VectorClock::iter));
    let mut past: Vec<_> = clock.iter().filter(|&(other, _)| other != actor).collect();
    if CausalBug::OmitsSeen.is_injected() {
        past.clear();
    }
    if past.len() >= CLOCK_ENTRIES_MAX {
        let dots: VectorClock = parents.iter().map(|parent| parent.dot()).collect();
        past.sort_by_key(|&(actor, counter)| Reverse((dots.get(actor) > 0, counter)));
        past.truncate(CLOCK_ENTRIES_MAX - 1);
    }
    let region = region.unwrap_or_default().as_bytes();
    let lengths = [past.len(), region.len()]
        .map(|len| u8::try_from(len).expect("invariant: clocks and region names are short"));
    let header = [FORMAT_VERSION, lengths[0], lengths[1]];
    let len = header.len() + past.len() * CLOCK_ENTRY_BYTES + region.len() + value.len();
    let mut share = Vec::with_capacity(len);
    share.extend_from_slice(&header);
    for (actor, counter) in past {
        share.extend_from_slice(&actor.to_le_bytes());
        share.extend_from_slice(&counter.to_le_bytes());
    }
    share.extend_from_slice(region);
    share.extend_from_slice(value);
    share
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weft_proto::id::{Boot, Origin, PeerId};

    use super::*;
    use crate::replicated::entry::{Content, Stamp};
    use crate::replicated::expiry::NEVER;

    fn entry((actor, version): (u64, u64), share: &[u8]) -> Entry {
        let stamp = Stamp { version, origin: Origin { peer: PeerId(actor), boot: Boot(1) } };
        let share_id = &actor.to_be_bytes();
        let content = Content { key: b"cart", share_id, tags: &[], value: share };
        Entry::new(1, stamp, version, content, NEVER)
    }

    fn write(dot: (u64, u64), parents: &[&Entry]) -> Entry {
        let parents: Vec<_> = parents.iter().map(|parent| CausalWrite::of(parent)).collect();
        entry(dot, &encode(dot.0, (&parents, None), None, b"v"))
    }

    fn dots(entries: &[Entry]) -> Vec<(u64, u64)> {
        siblings_of(entries).into_iter().map(CausalWrite::dot).collect()
    }

    #[test]
    fn header_matches_golden_bytes() {
        let golden = b"\x01\x01\x02\x07\0\0\0\0\0\0\0\x09\x01\0\0\0\0\0\0eutea";
        let seen = VectorClock::from_iter([(7, 0x109), (8, 5)]);
        assert_eq!(encode(8, (&[], Some(&seen)), Some("eu"), b"tea"), golden);
        let entry = entry((8, 0x200), golden);
        let write = CausalWrite::of(&entry);
        assert_eq!((write.region, write.value), (Some("eu"), Some(&b"tea"[..])));
        assert_eq!(clock_of(&[write]).to_string(), "7:109,8:200");
    }

    #[test]
    fn write_is_hidden_by_descendant_that_arrived_before_its_child() {
        let first = write((1, 10), &[]);
        let third = write((3, 30), &[&write((2, 20), &[&first])]);
        let entries = [third, write((4, 15), &[&first]), first];
        assert_eq!(dots(&entries), [(4, 15), (3, 30)]);
        assert_eq!(conflicts_in(&entries), 1);
    }

    #[test]
    fn made_up_counter_hides_no_later_write() {
        let seen = VectorClock::from_iter([(2, u64::MAX)]);
        let forged = entry((1, 10), &encode(1, (&[], Some(&seen)), None, b"v"));
        assert_eq!(dots(&[forged, write((2, 20), &[])]), [(1, 10), (2, 20)]);
    }

    #[test]
    fn pruning_keeps_parents_and_most_recent_entries() {
        let mut chain = write((100, 100), &[]);
        for actor in 101..200 {
            chain = write((actor, actor), &[&chain]);
        }
        let merged = write((500, 500), &[&chain, &write((1, 1), &[])]);
        let actors = [1].into_iter().chain(170..200).chain([500]);
        let expected: VectorClock = actors.map(|actor| (actor, actor)).collect();
        assert_eq!(expected.len(), CLOCK_ENTRIES_MAX);
        assert_eq!(clock_of(&[CausalWrite::of(&merged)]), expected);
    }

    proptest! {
        #[test]
        fn any_header_leaves_newest_write_visible_and_clock_bounded(
            lengths in (0..3_u8, 0..40_u8, 0..4_u8),
            rest in prop::collection::vec(0..3_u8, 0..700),
        ) {
            let share = [&<[u8; 3]>::from(lengths)[..], &rest].concat();
            let entries = [entry((1, 2), &share), entry((0, 1), &share)];
            prop_assert_eq!(dots(&entries).pop(), Some((1, 2)));
            prop_assert!(clock_of(&[CausalWrite::of(&entries[0])]).len() <= CLOCK_ENTRIES_MAX);
        }
    }
}
