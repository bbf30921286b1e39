//! The responding side of anti-entropy: serves a replica's contents in packet-sized messages.

use weft_proto::wire::value::RecordRanges;

use super::round;
use crate::replicated::causal_context::{Dot, Seen};
use crate::replicated::entry::Entry;
use crate::replicated::message::{
    Answers, PRINTS, Says, VALUES_HEAD_BYTES, entry_bytes, put_entry,
};
use crate::replicated::namespace::Space;
use crate::replicated::storage::Map;

/// The size limit of the entries in one response. Including the kernel's overhead per packet, a
/// response fits in half of Linux's default receive buffer.
pub(in crate::replicated) const ANSWER_BYTES: usize = 64 * 1024;
/// The size of a fragment message, excluding its data and the namespace name.
const PART_HEAD_BYTES: usize = 1 + 1 + 4 + 5 + 8 + 8 + 4 + 4;

/// Returns a causal context response with the ranges following `after` that fit in `bytes_max`.
pub(in crate::replicated) fn seen(
    seen: &Seen,
    (round, life): (u32, u32),
    after: Option<Dot>,
    (greatest, cleared): (u64, u64),
    room: usize,
) -> Says {
    let fit = room / RecordRanges::RANGE_BYTES;
    let mut ranges: Vec<_> = seen.after(after).take(fit + 1).collect();
    let is_last = ranges.len() <= fit;
    ranges.truncate(fit);
    Says::Seen { round, life, greatest, cleared, is_last, ranges }
}

/// Returns the responses to a [`Message::FingerprintRequest`], one per group.
pub(in crate::replicated) fn prints(map: &Map, round: u32, groups: u64) -> Vec<Says> {
    let of_groups = (0..PRINTS as u8).filter(|group| groups & 1 << group != 0).map(Some);
    let all = of_groups.chain((groups == 0).then_some(None));
    all.map(|group| Says::Prints { round, group, prints: round::prints(map, round, group) })
        .collect()
}

/// Returns the messages of an entries response for the ranges in `hashes`.
///
/// Each message has at most `packet_bytes`. The response ends once it has `budget` bytes of
/// entries, so it may cover only the lowest hashes. If the first hash is sent in fragments, they
/// start at `offset`.
pub(in crate::replicated) fn values(
    space: &Space,
    (round, question): (u32, u32),
    (hashes, mut offset): (&[(u64, u64)], u32),
    (room, most): (usize, usize),
    now: u64,
) -> Vec<Says> {
    let (of, mut answers, mut sent) = ((round, question), Vec::new(), 0);
    for &range in hashes {
        if sent < most {
            let (from, most) = (std::mem::take(&mut offset) as usize, most - sent);
            sent += values_within(space, of, range, (room, from, most), now, &mut answers);
        }
    }
    mark_last(&mut answers);
    answers
}

/// The entries of one hash, as they were when a replica began to fetch them in fragments.
///
/// Serving every fragment from the same copy lets the transfer finish, however often the value is
/// overwritten during it. The copy is valid for the whole round, because it is newer than the
/// causal context that the requester fetched.
#[derive(Debug)]
pub(in crate::replicated) struct Pinned {
    round: u32,
    hash: u64,
    entries: Vec<Entry>,
}

/// Like [`entries`], but continues a fragmented transfer from the requester's `pinned` copy.
pub(in crate::replicated) fn pinned_values(
    (space, pinned): (&Space, &mut Option<Pinned>),
    (round, question): (u32, u32),
    (hashes, offset): (&[(u64, u64)], u32),
    (room, most): (usize, usize),
    now: u64,
) -> Vec<Says> {
    let first = hashes.first().map(|&(lo, _)| lo);
    *pinned = pinned.take().filter(|copy| (copy.round, Some(copy.hash)) == (round, first));
    if let (None, Some(hash)) = (&pinned, first) {
        space.map.walk((hash, hash), now, |_, entries| {
            // Smaller values arrive completely within one response.
            let is_large = entries.iter().map(entry_bytes).sum::<usize>() > most;
            *pinned = is_large.then(|| Pinned { round, hash, entries: entries.to_vec() });
            false
        });
    }
    let Some(Pinned { hash, entries, .. }) = pinned else {
        return values(space, (round, question), (hashes, offset), (room, most), now);
    };
    let (mut all, answers) =
        (Vec::new(), Answers { question, is_last: false, is_unverified: false });
    let room = room - PART_HEAD_BYTES - space.name.as_str().len();
    parts((round, answers), (*hash, entries), (room, offset as usize, most), now, &mut all);
    mark_last(&mut all);
    all
}

fn mark_last(all: &mut [Says]) {
    if let Some(Says::Values { answers, .. } | Says::Part { answers, .. }) = all.last_mut() {
        answers.is_last = true;
    }
}

/// Appends the messages for one hash range to `messages`, as described for [`entries`]. Returns the
/// bytes of entries that they contain.
fn values_within(
    space: &Space,
    (round, question): (u32, u32),
    (lo, hi): (u64, u64),
    (room, offset, most): (usize, usize, usize),
    now: u64,
    answers: &mut Vec<Says>,
) -> usize {
    let name = space.name.as_str().len();
    let (room, part_room) = (room - VALUES_HEAD_BYTES - name, room - PART_HEAD_BYTES - name);
    // The message being built: its entries, its first hash and the size of the entries.
    let (mut entries, mut from, mut bytes) = (Vec::new(), Some(lo), 0);
    let (mut sent, mut end) = (0, hi);
    let part = Answers { question, is_last: false, is_unverified: false };
    let values = |hashes, entries| Says::Values { round, answers: part, hashes, entries };
    space.map.walk((lo, hi), now, |hash, alike| {
        let size: usize = alike.iter().map(entry_bytes).sum();
        if bytes + size > room
            && let Some(first) = from.filter(|&first| first < hash)
        {
            answers.push(values((first, hash - 1), std::mem::take(&mut entries)));
            (from, bytes) = (Some(hash), 0);
        }
        let size = if size > room {
            from = hash.checked_add(1);
            let offset = if hash == lo { offset } else { 0 };
            let bounds = (part_room, offset, most.saturating_sub(sent));
            parts((round, part), (hash, alike), bounds, now, answers)
        } else {
            entries.extend_from_slice(alike);
            bytes += size;
            size
        };
        (sent, end) = (sent + size, hash);
        let goes_on = sent < most;
        if goes_on {
            end = hi;
        }
        goes_on
    });
    if let Some(from) = from.filter(|&from| from <= end) {
        answers.push(values((from, end), entries));
    }
    sent
}

/// Appends fragments of the entries with one hash to `messages`, from `offset` on and for about
/// `budget` bytes. Returns the bytes of data that they contain.
fn parts(
    (round, answers): (u32, Answers),
    (hash, alike): (u64, &[Entry]),
    (room, offset, most): (usize, usize, usize),
    now: u64,
    all: &mut Vec<Says>,
) -> usize {
    let mut row = Vec::new();
    alike.iter().for_each(|entry| put_entry(&mut row, entry, now));
    // The fingerprint lets the requester discard earlier fragments if the entries have changed.
    let print = alike.iter().fold(0, |all, entry| all ^ entry.print());
    let whole = u32::try_from(row.len()).unwrap_or(u32::MAX);
    let end = row.len().min(offset.saturating_add(most.max(room)));
    // The entries may have shrunk since the first fragments were sent.
    let begin = if offset < row.len() { offset } else { 0 };
    let end = end.max(begin);
    for (at, bytes) in row[begin..end].chunks(room).enumerate() {
        let offset = u32::try_from(begin + at * room).unwrap_or(u32::MAX);
        let bytes = bytes.to_vec();
        all.push(Says::Part { round, answers, hash, print, offset, whole, bytes });
    }
    end - begin
}
