//! Wire format of messages between replicas (W-70).
//!
//! Each message concerns one namespace and fits in one packet. Any message may be lost: requests
//! are retried, and each response can be applied on its own.

use weft_proto::error::DropReason;
use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::limits::{NAMESPACE_BYTES_MAX, SERVICE_BYTES_MIN};
use weft_proto::wire::bytes::{Reader, Write as _};
use weft_proto::wire::value::{Tags, VERSION_MAX};

use super::context_message::{ContextPage, READS_SPANS, SpanContent, SpanQuery};
use super::entry::{Content, Entry, Stamp};
use super::expiry::{NEVER, deadline};
use super::floor::Floor;
use super::storage::LEAVES;

/// The number of fingerprints per message. This is also the number of groups, and of leaves per
/// group.
pub(super) const FINGERPRINTS_PER_MESSAGE: usize = 64;
/// The parts of a leaf. Their fingerprints fill the smallest packet.
pub(super) const TWIGS_PER_LEAF: usize = 96;
const _: () = assert!(NAMESPACE_BYTES_MAX + 8 + 4 * TWIGS_PER_LEAF <= SERVICE_BYTES_MIN);
/// The most leaves in one twig request, which makes both event loops read all their entries.
pub(super) const TWIG_LEAVES_MAX: usize = 16;
/// The size limit of a schema, which consists of a codec name, a merge kind and a merge name.
pub(super) const SCHEMA_BYTES_MAX: usize = 80;
/// The most hash ranges in one entries request.
pub(super) const HASH_RANGES_MAX: usize = 16;
/// The size of the fixed fields of an encoded entry.
const ENTRY_HEADER_BYTES: usize = 8 + 8 + 16 + 8 + 4 + 2 + 2 + 2 + 4;
/// The size of an entries response, excluding the entries and the namespace name.
pub(super) const ENTRIES_HEADER_BYTES: usize = 1 + 1 + 4 + 5 + 8 + 8;

/// What a replica tells other members about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Announcement {
    /// Whether the sender is synchronized.
    pub(super) is_synced: bool,
    /// Whether the sender asks if the receiver is a replica.
    pub(super) wants_reply: bool,
    /// Whether the sender restored a snapshot, and so may have values that no other replica
    /// has.
    pub(super) is_restored: bool,
    /// Whether the sender serves a synchronized replica only after it has copied from that one,
    /// because it has to check its snapshot first.
    pub(super) copies_first: bool,
    /// Whether the sender has just discarded values of the receiver, because it had deleted
    /// their keys. The receiver learns which by running a round.
    pub(super) has_deletions: bool,
    /// Whether an extension on some peer follows the namespace, so that replicas must apply
    /// each stream in order.
    pub(super) is_ordered: bool,
    /// Whether the sender's writes get provisional versions.
    pub(super) is_provisional: bool,
    /// Whether a gateway carries the namespace, and may have yet to compare it with another region.
    pub(super) awaits_region: bool,
    /// The sender's size limit in bytes.
    pub(super) limit: u64,
    /// The names of the sender's codec and merge function.
    pub(super) schema: String,
}

/// A message between replicas.
///
/// `round` identifies an anti-entropy round, and `instance` one opening of the namespace by the
/// responder.
#[derive(Clone, Debug)]
pub(super) enum Message {
    /// Kind 0: the sender is a replica of the namespace.
    IsReplica(Announcement),
    /// Kind 1: the sender is not a replica of the namespace.
    NotReplica,
    /// Kind 26: whether the receiver may publish patches.
    Patches { accepts: bool },
    /// Kind 9: the sender has reopened the namespace since it reported its causal context.
    Reopened { round: u32 },
    /// Kind 2: begins a round, and requests the receiver's causal context.
    ContextRequest { round: u32 },
    /// Kind 22: requests a span of the receiver's causal context.
    SpanRequest { round: u32, instance: u32, query: SpanQuery },
    /// Kind 23: part of the sender's causal context, the highest version that it knows, and
    /// the version up to which all values are deleted.
    ContextResponse {
        round: u32,
        instance: u32,
        highest_version: u64,
        cleared_version: u64,
        page: ContextPage,
    },
    /// Kind 4: requests the leaf fingerprints of each group in the bitmap `groups`. An empty bitmap
    /// requests the group fingerprints.
    FingerprintRequest { round: u32, instance: u32, groups: u64 },
    /// Kind 5: the leaf fingerprints of `group`, or the group fingerprints if it is `None`.
    FingerprintResponse { round: u32, group: Option<u8>, fingerprints: Vec<u32> },
    /// Kind 24: requests the twig fingerprints of some leaves.
    TwigRequest { round: u32, instance: u32, leaves: Vec<u16> },
    /// Kind 25: the twig fingerprints of one leaf.
    TwigResponse { round: u32, leaf: u16, fingerprints: Vec<u32> },
    /// Kind 6: requests the entries in some hash ranges.
    EntriesRequest {
        round: u32,
        instance: u32,
        request_id: u32,
        /// Whether to respond with small packets, because larger ones may not be arriving.
        small_packets: bool,
        /// Where to resume, if the entries of the first hash are sent in fragments.
        offset: u32,
        hashes: Vec<(u64, u64)>,
    },
    /// Kind 7: all entries in a hash range, which may be only part of the requested ranges.
    EntriesResponse { round: u32, header: ResponseHeader, hashes: (u64, u64), entries: Vec<Entry> },
    /// Kind 10: asks whether the receiver has seen these records of the sender.
    AckRequest { lo: u64, hi: u64 },
    /// Kind 11: confirms that the sender has seen these records of the receiver's generation
    /// `boot`.
    Ack { boot: Boot, lo: u64, hi: u64 },
    /// Kind 8: a fragment of the encoded entries with one hash, which do not fit in one packet.
    EntriesFragment {
        round: u32,
        header: ResponseHeader,
        hash: u64,
        fingerprint: u64,
        offset: u32,
        total_len: u32,
        data: Vec<u8>,
    },
}

/// Matches an entries response to its request.
///
/// Packets may be duplicated, so the requester uses this to send only one request per response.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResponseHeader {
    pub(super) request_id: u32,
    /// Whether this is the last message of the response.
    pub(super) is_last: bool,
    /// Whether the sender has not verified the deadline of one of the entries.
    pub(super) is_unverified: bool,
}

fn put_header(out: &mut Vec<u8>, header: ResponseHeader) {
    out.put_u32(header.request_id);
    out.put_u8(u8::from(header.is_last) | u8::from(header.is_unverified) << 1);
}

fn take_header(reader: &mut Reader<'_>) -> Result<ResponseHeader, DropReason> {
    let (request_id, flags) = (reader.u32()?, reader.u8()?);
    Ok(ResponseHeader { request_id, is_last: flags & 1 != 0, is_unverified: flags & 2 != 0 })
}

fn put_origin(out: &mut Vec<u8>, origin: Origin) {
    out.put_u64(origin.peer.0);
    out.put_u64(origin.boot.0);
}

fn take_origin(reader: &mut Reader<'_>) -> Result<Origin, DropReason> {
    Ok(Origin { peer: PeerId(reader.u64()?), boot: Boot(reader.u64()?) })
}

/// Returns an entry's remaining time to live in milliseconds, or 0 if it never expires.
pub(super) fn remaining_ttl_ms(entry: &Entry, now: u64) -> u32 {
    let ttl_ms = entry.deadline.saturating_sub(now).div_ceil(1_000_000).clamp(1, u32::MAX.into());
    // The cast is lossless after the clamp.
    if entry.deadline == NEVER { 0 } else { ttl_ms as u32 }
}

/// Appends an entry. The deadline is encoded as the remaining time, so clocks need not agree.
pub(super) fn put_entry(out: &mut Vec<u8>, entry: &Entry, now: u64) {
    let Content { key, share_id, tags, value } = entry.content();
    out.put_u64(entry.hash);
    out.put_u64(entry.stamp.version);
    put_origin(out, entry.stamp.origin);
    out.put_u64(entry.seq);
    out.put_u32(remaining_ttl_ms(entry, now));
    for bytes in [key, share_id, tags] {
        out.put_u16(u16::try_from(bytes.len()).expect("invariant: a record limits the length"));
    }
    out.put_u32(u32::try_from(value.len()).expect("invariant: a record limits the length"));
    [key, share_id, tags, value].into_iter().for_each(|bytes| out.extend_from_slice(bytes));
}

/// Returns the encoded size of an entry.
pub(super) fn encoded_len(entry: &Entry) -> usize {
    ENTRY_HEADER_BYTES + entry.len()
}

/// Decodes a sorted list of entries.
pub(super) fn take_entries(bytes: &[u8], now: u64) -> Result<Vec<Entry>, DropReason> {
    let mut reader = Reader::new(bytes);
    let mut entries: Vec<Entry> = Vec::new();
    while !reader.is_empty() {
        let (hash, version) = (reader.u64()?, reader.u64()?);
        let (origin, seq) = (take_origin(&mut reader)?, reader.u64()?);
        let ttl_ms = reader.u32()?;
        let [key_len, share_id_len, tags_len] = [reader.u16()?, reader.u16()?, reader.u16()?];
        let value_len = reader.u32()?;
        let [key, share_id, tags] =
            [key_len, share_id_len, tags_len].map(|len| reader.take(len.into()));
        let (key, share_id, tags) = (key?, share_id?, tags?);
        let content = Content { key, share_id, tags, value: reader.take(value_len as usize)? };
        let deadline = deadline(now, ttl_ms);
        let entry = Entry::new(hash, Stamp { version, origin }, seq, content, deadline);
        let is_sorted = entries.last().is_none_or(|last| last.sort_key() < entry.sort_key());
        if !is_sorted || Tags::read(tags).is_none() || !(1..=VERSION_MAX).contains(&version) {
            return Err(DropReason::BadSection);
        }
        entries.push(entry);
    }
    Ok(entries)
}

impl Announcement {
    fn encode(&self, out: &mut Vec<u8>) {
        let flags = [
            self.is_synced,
            self.wants_reply,
            self.is_restored,
            self.copies_first,
            self.has_deletions,
            self.is_ordered,
            self.is_provisional,
            self.awaits_region,
        ];
        out.put_u8(0);
        out.put_u8(flags.into_iter().rfold(0, |bits, flag| bits << 1 | u8::from(flag)));
        out.put_u64(self.limit);
        out.extend_from_slice(self.schema.as_bytes());
    }
}

impl Message {
    /// Returns the round that a response belongs to.
    #[cfg(feature = "regions")]
    pub(super) const fn round(&self) -> Option<u32> {
        match self {
            Self::Reopened { round }
            | Self::ContextResponse { round, .. }
            | Self::FingerprintResponse { round, .. }
            | Self::EntriesResponse { round, .. }
            | Self::EntriesFragment { round, .. } => Some(*round),
            _ => None,
        }
    }

    /// Returns whether the sender expects a response.
    pub(super) const fn is_request(&self) -> bool {
        matches!(
            self,
            Self::IsReplica(Announcement { wants_reply: true, .. })
                | Self::ContextRequest { .. }
                | Self::SpanRequest { .. }
                | Self::FingerprintRequest { .. }
                | Self::TwigRequest { .. }
                | Self::EntriesRequest { .. }
                | Self::AckRequest { .. }
        )
    }

    /// Encodes the message for the namespace `name`.
    pub(super) fn encode(&self, name: &str, now: u64) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u8(u8::try_from(name.len()).expect("invariant: namespace names are short"));
        out.extend_from_slice(name.as_bytes());
        match self {
            Self::IsReplica(announcement) => announcement.encode(&mut out),
            Self::NotReplica => out.put_u8(1),
            Self::Patches { accepts } => out.extend([26, u8::from(*accepts)]),
            Self::Reopened { round } => {
                out.put_u8(9);
                out.put_u32(*round);
            }
            Self::ContextRequest { round } => {
                out.put_u8(2);
                out.put_u32(*round);
                out.put_u32(READS_SPANS);
            }
            Self::SpanRequest { round, instance, query } => {
                out.put_u8(22);
                out.put_u32(*round);
                out.put_u32(*instance);
                query.encode(&mut out);
            }
            Self::ContextResponse { round, instance, highest_version, cleared_version, page } => {
                out.put_u8(23);
                out.put_u32(*round);
                out.put_u32(*instance);
                out.put_u64(*highest_version);
                out.put_u64(*cleared_version);
                out.put_u32(page.step);
                page.floor.encode(&mut out);
                page.content.encode(&mut out);
            }
            Self::FingerprintRequest { round, instance, groups } => {
                out.put_u8(4);
                out.put_u32(*round);
                out.put_u32(*instance);
                out.put_u64(*groups);
            }
            Self::FingerprintResponse { round, group, fingerprints } => {
                out.put_u8(5);
                out.put_u32(*round);
                out.put_u8(group.unwrap_or(u8::MAX));
                fingerprints.iter().for_each(|&fingerprint| out.put_u32(fingerprint));
            }
            Self::TwigRequest { round, instance, leaves } => {
                out.put_u8(24);
                out.put_u32(*round);
                out.put_u32(*instance);
                leaves.iter().for_each(|&leaf| out.put_u16(leaf));
            }
            Self::TwigResponse { round, leaf, fingerprints } => {
                out.put_u8(25);
                out.put_u32(*round);
                out.put_u16(*leaf);
                fingerprints.iter().for_each(|&fingerprint| out.put_u32(fingerprint));
            }
            Self::EntriesRequest { round, instance, request_id, small_packets, offset, hashes } => {
                out.put_u8(6);
                out.put_u32(*round);
                out.put_u32(*instance);
                out.put_u32(*request_id);
                out.put_u8(u8::from(*small_packets));
                out.put_u32(*offset);
                for (lo, hi) in hashes {
                    out.put_u64(*lo);
                    out.put_u64(*hi);
                }
            }
            Self::EntriesResponse { round, header, hashes: (lo, hi), entries } => {
                out.put_u8(7);
                out.put_u32(*round);
                put_header(&mut out, *header);
                out.put_u64(*lo);
                out.put_u64(*hi);
                entries.iter().for_each(|entry| put_entry(&mut out, entry, now));
            }
            Self::AckRequest { lo, hi } => {
                out.put_u8(10);
                out.put_u64(*lo);
                out.put_u64(*hi);
            }
            Self::Ack { boot, lo, hi } => {
                out.put_u8(11);
                out.put_u64(boot.0);
                out.put_u64(*lo);
                out.put_u64(*hi);
            }
            Self::EntriesFragment { round, header, hash, fingerprint, offset, total_len, data } => {
                out.put_u8(8);
                out.put_u32(*round);
                put_header(&mut out, *header);
                out.put_u64(*hash);
                out.put_u64(*fingerprint);
                out.put_u32(*offset);
                out.put_u32(*total_len);
                out.extend_from_slice(data);
            }
        }
        out
    }

    /// Decodes a message and the name of its namespace.
    pub(super) fn decode(bytes: &[u8], now: u64) -> Result<(&str, Self), DropReason> {
        let malformed = DropReason::BadSection;
        let mut reader = Reader::new(bytes);
        let len = usize::from(reader.u8()?);
        let name = std::str::from_utf8(reader.take(len)?).map_err(|_| malformed)?;
        if !(1..=NAMESPACE_BYTES_MAX).contains(&len) {
            return Err(malformed);
        }
        let parse_group = |byte: u8| match byte {
            u8::MAX => Ok(None),
            byte if usize::from(byte) < FINGERPRINTS_PER_MESSAGE => Ok(Some(byte)),
            _ => Err(malformed),
        };
        let check_range =
            |(lo, hi): (u64, u64)| if lo <= hi { Ok((lo, hi)) } else { Err(malformed) };
        let message = match reader.u8()? {
            0 => {
                let (flags, limit) = (reader.u8()?, reader.u64()?);
                let schema = std::str::from_utf8(reader.rest()).map_err(|_| malformed)?;
                if schema.len() > SCHEMA_BYTES_MAX {
                    return Err(malformed);
                }
                let has = |flag: u8| flags & flag != 0;
                Self::IsReplica(Announcement {
                    is_synced: has(1),
                    wants_reply: has(2),
                    is_restored: has(4),
                    copies_first: has(8),
                    has_deletions: has(16),
                    is_ordered: has(32),
                    is_provisional: has(64),
                    awaits_region: has(128),
                    limit,
                    schema: schema.to_owned(),
                })
            }
            1 => Self::NotReplica,
            26 => Self::Patches { accepts: reader.u8()? != 0 },
            2 => Self::ContextRequest { round: reader.u32()? },
            23 => Self::decode_context_response(&mut reader)?,
            4 => Self::FingerprintRequest {
                round: reader.u32()?,
                instance: reader.u32()?,
                groups: reader.u64()?,
            },
            5 => {
                let (round, group) = (reader.u32()?, parse_group(reader.u8()?)?);
                let fingerprints = (0..FINGERPRINTS_PER_MESSAGE)
                    .map(|_| reader.u32())
                    .collect::<Result<_, _>>()?;
                Self::FingerprintResponse { round, group, fingerprints }
            }
            6 => {
                let (round, instance, request_id) = (reader.u32()?, reader.u32()?, reader.u32()?);
                let (small_packets, offset) = (reader.u8()? != 0, reader.u32()?);
                let mut hashes = Vec::new();
                while !reader.is_empty() {
                    hashes.push(check_range((reader.u64()?, reader.u64()?))?);
                }
                if hashes.len() > HASH_RANGES_MAX {
                    return Err(malformed);
                }
                Self::EntriesRequest { round, instance, request_id, small_packets, offset, hashes }
            }
            7 => {
                let (round, header) = (reader.u32()?, take_header(&mut reader)?);
                let hashes = check_range((reader.u64()?, reader.u64()?))?;
                let entries = take_entries(reader.rest(), now)?;
                if entries.iter().any(|entry| !(hashes.0..=hashes.1).contains(&entry.hash)) {
                    return Err(malformed);
                }
                Self::EntriesResponse { round, header, hashes, entries }
            }
            8 => Self::EntriesFragment {
                round: reader.u32()?,
                header: take_header(&mut reader)?,
                hash: reader.u64()?,
                fingerprint: reader.u64()?,
                offset: reader.u32()?,
                total_len: reader.u32()?,
                data: reader.rest().to_vec(),
            },
            9 => Self::Reopened { round: reader.u32()? },
            10 => {
                let (lo, hi) = check_range((reader.u64()?, reader.u64()?))?;
                Self::AckRequest { lo, hi }
            }
            11 => {
                let boot = Boot(reader.u64()?);
                let (lo, hi) = check_range((reader.u64()?, reader.u64()?))?;
                Self::Ack { boot, lo, hi }
            }
            22 => Self::decode_span_request(&mut reader)?,
            kind @ (24 | 25) => Self::decode_twigs(kind, &mut reader)?,
            _ => return Err(malformed),
        };
        Ok((name, message))
    }

    fn decode_twigs(kind: u8, reader: &mut Reader<'_>) -> Result<Self, DropReason> {
        let check =
            |leaf: u16| (usize::from(leaf) < LEAVES).then_some(leaf).ok_or(DropReason::BadSection);
        let round = reader.u32()?;
        if kind == 25 {
            let leaf = check(reader.u16()?)?;
            let fingerprints =
                (0..TWIGS_PER_LEAF).map(|_| reader.u32()).collect::<Result<_, _>>()?;
            return Ok(Self::TwigResponse { round, leaf, fingerprints });
        }
        let (instance, mut leaves) = (reader.u32()?, Vec::new());
        while !reader.is_empty() && leaves.len() < TWIG_LEAVES_MAX {
            leaves.push(check(reader.u16()?)?);
        }
        Ok(Self::TwigRequest { round, instance, leaves })
    }

    fn decode_span_request(reader: &mut Reader<'_>) -> Result<Self, DropReason> {
        let (round, instance) = (reader.u32()?, reader.u32()?);
        Ok(Self::SpanRequest { round, instance, query: SpanQuery::decode(reader)? })
    }

    fn decode_context_response(reader: &mut Reader<'_>) -> Result<Self, DropReason> {
        let (round, instance) = (reader.u32()?, reader.u32()?);
        let (highest_version, cleared_version) = (reader.u64()?, reader.u64()?);
        if highest_version.max(cleared_version) > VERSION_MAX {
            return Err(DropReason::BadSection);
        }
        let page = ContextPage {
            step: reader.u32()?,
            floor: Floor::decode(reader, highest_version)?,
            content: SpanContent::decode(reader, highest_version)?,
        };
        Ok(Self::ContextResponse { round, instance, highest_version, cleared_version, page })
    }
}

/// Fuzz target: checks that any input either fails to decode or survives a round trip.
pub(crate) fn fuzz_message(bytes: &[u8]) {
    if let Ok((name, message)) = Message::decode(bytes, 0) {
        let encoded = message.encode(name, 0);
        let (decoded_name, decoded) =
            Message::decode(&encoded, 0).expect("an encoded message should decode");
        assert_eq!((name, format!("{message:?}")), (decoded_name, format!("{decoded:?}")));
    }
}
