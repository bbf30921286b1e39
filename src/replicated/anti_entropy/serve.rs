//! The responding side of anti-entropy: serves a replica's contents in packet-sized messages.

use super::{round, spans};
use crate::replicated::causal_context::CausalContext;
use crate::replicated::context_message::SPAN_HEADER_BYTES;
use crate::replicated::entry::Entry;
use crate::replicated::message::{
    ENTRIES_HEADER_BYTES, FINGERPRINTS_PER_MESSAGE, Message, ResponseHeader, encoded_len, put_entry,
};
use crate::replicated::namespace::ReplicaShared;
use crate::replicated::storage::Storage;

/// The size limit of the entries in one response. Including the kernel's overhead per packet, a
/// response fits in half of Linux's default receive buffer.
pub(in crate::replicated) const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// The size of a fragment message, excluding its data and the namespace name.
const FRAGMENT_HEADER_BYTES: usize = 1 + 1 + 4 + 5 + 8 + 8 + 4 + 4;

/// Returns the response to a request for the causal context, or `None` for any other message. It
/// takes at most `bytes_max` in addition to the namespace name.
pub(in crate::replicated) fn causal_context(
    (context, instance): (&CausalContext, u32),
    request: &Message,
    (highest_version, cleared_version): (u64, u64),
    bytes_max: usize,
) -> Option<Message> {
    let (round, page) = match *request {
        Message::ContextRequest { round } => (round, spans::opening(context, round)),
        Message::SpanRequest { round, ref query, .. } => {
            (round, spans::respond(context, round, query, bytes_max - SPAN_HEADER_BYTES))
        }
        _ => return None,
    };
    Some(Message::ContextResponse { round, instance, highest_version, cleared_version, page })
}

/// Returns the responses to a [`Message::FingerprintRequest`], one per group.
pub(in crate::replicated) fn fingerprints(
    storage: &Storage,
    round: u32,
    groups: u64,
) -> Vec<Message> {
    let requested =
        (0..FINGERPRINTS_PER_MESSAGE as u8).filter(|group| groups & 1 << group != 0).map(Some);
    let requested = requested.chain((groups == 0).then_some(None));
    requested
        .map(|group| Message::FingerprintResponse {
            round,
            group,
            fingerprints: round::wire_fingerprints(storage, round, group),
        })
        .collect()
}

/// Returns the messages of an entries response for the ranges in `hashes`.
///
/// Each message has at most `packet_bytes`. The response ends once it has `budget` bytes of
/// entries, so it may cover only the lowest hashes. If the first hash is sent in fragments, they
/// start at `offset`.
pub(in crate::replicated) fn entries(
    shared: &ReplicaShared,
    (round, request_id): (u32, u32),
    (hashes, mut offset): (&[(u64, u64)], u32),
    (packet_bytes, budget): (usize, usize),
    now: u64,
) -> Vec<Message> {
    let (ids, mut messages, mut sent) = ((round, request_id), Vec::new(), 0);
    for &range in hashes {
        if sent < budget {
            let (from, budget) = (std::mem::take(&mut offset) as usize, budget - sent);
            sent += entries_in_range(
                shared,
                ids,
                range,
                (packet_bytes, from, budget),
                now,
                &mut messages,
            );
        }
    }
    mark_last(&mut messages);
    messages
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
pub(in crate::replicated) fn pinned_entries(
    (shared, pinned): (&ReplicaShared, &mut Option<Pinned>),
    (round, request_id): (u32, u32),
    (hashes, offset): (&[(u64, u64)], u32),
    (packet_bytes, budget): (usize, usize),
    now: u64,
) -> Vec<Message> {
    let first = hashes.first().map(|&(lo, _)| lo);
    *pinned = pinned.take().filter(|copy| (copy.round, Some(copy.hash)) == (round, first));
    if let (None, Some(hash)) = (&pinned, first) {
        shared.storage.walk((hash, hash), now, |_, bucket| {
            // Smaller values arrive completely within one response.
            let is_large = bucket.iter().map(encoded_len).sum::<usize>() > budget;
            *pinned = is_large.then(|| Pinned { round, hash, entries: bucket.to_vec() });
            false
        });
    }
    let Some(Pinned { hash, entries: bucket, .. }) = pinned else {
        return entries(shared, (round, request_id), (hashes, offset), (packet_bytes, budget), now);
    };
    let (mut messages, header) =
        (Vec::new(), ResponseHeader { request_id, is_last: false, is_unverified: false });
    let fragment_bytes = packet_bytes - FRAGMENT_HEADER_BYTES - shared.name.as_str().len();
    fragments(
        (round, header),
        (*hash, bucket),
        (fragment_bytes, offset as usize, budget),
        now,
        &mut messages,
    );
    mark_last(&mut messages);
    messages
}

fn mark_last(messages: &mut [Message]) {
    if let Some(Message::EntriesResponse { header, .. } | Message::EntriesFragment { header, .. }) =
        messages.last_mut()
    {
        header.is_last = true;
    }
}

/// Appends the messages for one hash range to `messages`, as described for [`entries`]. Returns the
/// bytes of entries that they contain.
fn entries_in_range(
    shared: &ReplicaShared,
    (round, request_id): (u32, u32),
    (lo, hi): (u64, u64),
    (packet_bytes, offset, budget): (usize, usize, usize),
    now: u64,
    messages: &mut Vec<Message>,
) -> usize {
    let name_len = shared.name.as_str().len();
    let (entries_bytes, fragment_bytes) = (
        packet_bytes - ENTRIES_HEADER_BYTES - name_len,
        packet_bytes - FRAGMENT_HEADER_BYTES - name_len,
    );
    // The message being built: its entries, its first hash and the size of the entries.
    let (mut batch, mut from, mut bytes) = (Vec::new(), Some(lo), 0);
    let (mut sent, mut end) = (0, hi);
    let base_header = ResponseHeader { request_id, is_last: false, is_unverified: false };
    let response =
        |hashes, entries| Message::EntriesResponse { round, header: base_header, hashes, entries };
    shared.storage.walk((lo, hi), now, |hash, bucket| {
        let size: usize = bucket.iter().map(encoded_len).sum();
        if bytes + size > entries_bytes
            && let Some(first) = from.filter(|&first| first < hash)
        {
            messages.push(response((first, hash - 1), std::mem::take(&mut batch)));
            (from, bytes) = (Some(hash), 0);
        }
        let size = if size > entries_bytes {
            from = hash.checked_add(1);
            let offset = if hash == lo { offset } else { 0 };
            let bounds = (fragment_bytes, offset, budget.saturating_sub(sent));
            fragments((round, base_header), (hash, bucket), bounds, now, messages)
        } else {
            batch.extend_from_slice(bucket);
            bytes += size;
            size
        };
        (sent, end) = (sent + size, hash);
        let has_budget = sent < budget;
        if has_budget {
            end = hi;
        }
        has_budget
    });
    if let Some(from) = from.filter(|&from| from <= end) {
        messages.push(response((from, end), batch));
    }
    sent
}

/// Appends fragments of the entries with one hash to `messages`, from `offset` on and for about
/// `budget` bytes. Returns the bytes of data that they contain.
fn fragments(
    (round, header): (u32, ResponseHeader),
    (hash, bucket): (u64, &[Entry]),
    (fragment_bytes, offset, budget): (usize, usize, usize),
    now: u64,
    messages: &mut Vec<Message>,
) -> usize {
    let mut encoded = Vec::new();
    bucket.iter().for_each(|entry| put_entry(&mut encoded, entry, now));
    // The fingerprint lets the requester discard earlier fragments if the entries have changed.
    let fingerprint = bucket.iter().fold(0, |sum, entry| sum ^ entry.fingerprint());
    let total_len = u32::try_from(encoded.len()).unwrap_or(u32::MAX);
    let end = encoded.len().min(offset.saturating_add(budget.max(fragment_bytes)));
    // The entries may have shrunk since the first fragments were sent.
    let start = if offset < encoded.len() { offset } else { 0 };
    let end = end.max(start);
    for (index, data) in encoded[start..end].chunks(fragment_bytes).enumerate() {
        let offset = u32::try_from(start + index * fragment_bytes).unwrap_or(u32::MAX);
        let data = data.to_vec();
        messages.push(Message::EntriesFragment {
            round,
            header,
            hash,
            fingerprint,
            offset,
            total_len,
            data,
        });
    }
    end - start
}
