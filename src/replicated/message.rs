//! Wire format of messages between replicas (W-70).
//!
//! Each message concerns one namespace and fits in one packet. Any message may be lost: requests
//! are retried, and each response can be applied on its own.

use std::time::Duration;

use weft_proto::error::DropReason;
use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::limits::NAMESPACE_BYTES_MAX;
use weft_proto::wire::bytes::{Reader, Write as _};
use weft_proto::wire::value::{RecordRange, RecordRanges, Tags, VERSION_MAX};

use super::causal_context::Dot;
use super::entry::{Content, Entry, Stamp};
use super::expiry::{NEVER, after};

/// The number of fingerprints per message. This is also the number of groups, and of leaves per
/// group.
pub(super) const PRINTS: usize = 64;
/// The size limit of a schema, which consists of a codec name, a merge kind and a merge name.
pub(super) const TERMS_BYTES_MAX: usize = 80;
/// The most hash ranges in one entries request.
pub(super) const HASHES_MAX: usize = 16;
/// The size of the fixed fields of an encoded entry.
const ENTRY_HEAD_BYTES: usize = 8 + 8 + 16 + 8 + 4 + 2 + 2 + 2 + 4;
/// The size of an entries response, excluding the entries and the namespace name.
pub(super) const VALUES_HEAD_BYTES: usize = 1 + 1 + 4 + 5 + 8 + 8;
/// The size of a causal context response, excluding the ranges and the namespace name.
pub(super) const SEEN_HEAD_BYTES: usize = 1 + 1 + 4 + 4 + 8 + 8 + 1;

/// A message between replicas.
///
/// `round` identifies an anti-entropy round, and `instance` one opening of the namespace by the
/// responder.
#[derive(Clone, Debug)]
pub(super) enum Says {
    /// Kind 0: the sender is a replica of the namespace.
    Holds {
        /// Whether the sender is synchronized.
        is_whole: bool,
        /// Whether the sender asks if the receiver is a replica.
        asks: bool,
        /// Whether the sender restored a snapshot, and so may have values that no other replica
        /// has.
        restored: bool,
        /// The sender's size limit in bytes.
        limit: u64,
        /// The names of the sender's codec and merge function.
        terms: String,
    },
    /// Kind 1: the sender is not a replica of the namespace.
    Nothing,
    /// Kind 9: the sender has reopened the namespace since it reported its causal context.
    Over { round: u32 },
    /// Kind 2: requests the receiver's causal context, continuing after the given record.
    AskSeen { round: u32, life: u32, after: Option<Dot> },
    /// Kind 3: part of the sender's causal context, the highest version that it knows, and the
    /// version up to which all values are deleted.
    Seen {
        round: u32,
        life: u32,
        greatest: u64,
        cleared: u64,
        is_last: bool,
        ranges: Vec<RecordRange>,
    },
    /// Kind 4: requests the leaf fingerprints of each group in the bitmap `groups`. An empty bitmap
    /// requests the group fingerprints.
    AskPrints { round: u32, life: u32, groups: u64 },
    /// Kind 5: the leaf fingerprints of `group`, or the group fingerprints if it is `None`.
    Prints { round: u32, group: Option<u8>, prints: Vec<u32> },
    /// Kind 6: requests the entries in some hash ranges.
    AskValues {
        round: u32,
        life: u32,
        question: u32,
        /// Whether to respond with small packets, because larger ones may not be arriving.
        small: bool,
        /// Where to resume, if the entries of the first hash are sent in fragments.
        offset: u32,
        hashes: Vec<(u64, u64)>,
    },
    /// Kind 7: all entries in a hash range, which may be only part of the requested ranges.
    Values { round: u32, answers: Answers, hashes: (u64, u64), entries: Vec<Entry> },
    /// Kind 10: asks whether the receiver has seen these records of the sender.
    AskHas { lo: u64, hi: u64 },
    /// Kind 11: confirms that the sender has seen these records of the receiver's generation
    /// `boot`.
    Has { boot: Boot, lo: u64, hi: u64 },
    /// Kind 8: a fragment of the encoded entries with one hash, which do not fit in one packet.
    Part {
        round: u32,
        answers: Answers,
        hash: u64,
        print: u64,
        offset: u32,
        whole: u32,
        bytes: Vec<u8>,
    },
}

/// Matches an entries response to its request.
///
/// Packets may be duplicated, so the requester uses this to send only one request per response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answers {
    pub(super) question: u32,
    /// Whether this is the last message of the response.
    pub(super) is_last: bool,
    /// Whether the sender has not verified the deadline of one of the entries.
    pub(super) is_unverified: bool,
}

fn put_answers(out: &mut Vec<u8>, answers: Answers) {
    out.put_u32(answers.question);
    out.put_u8(u8::from(answers.is_last) | u8::from(answers.is_unverified) << 1);
}

fn take_answers(reader: &mut Reader<'_>) -> Result<Answers, DropReason> {
    let (question, flags) = (reader.u32()?, reader.u8()?);
    Ok(Answers { question, is_last: flags & 1 != 0, is_unverified: flags & 2 != 0 })
}

fn put_origin(out: &mut Vec<u8>, origin: Origin) {
    out.put_u64(origin.peer.0);
    out.put_u64(origin.boot.0);
}

fn take_origin(reader: &mut Reader<'_>) -> Result<Origin, DropReason> {
    Ok(Origin { peer: PeerId(reader.u64()?), boot: Boot(reader.u64()?) })
}

/// Returns an entry's remaining time to live in milliseconds, or 0 if it never expires.
pub(super) fn lives_ms(entry: &Entry, now: u64) -> u32 {
    let lives_ms = entry.ends.saturating_sub(now).div_ceil(1_000_000).clamp(1, u32::MAX.into());
    // The cast is lossless after the clamp.
    if entry.ends == NEVER { 0 } else { lives_ms as u32 }
}

/// Appends an entry. The deadline is encoded as the remaining time, so clocks need not agree.
pub(super) fn put_entry(out: &mut Vec<u8>, entry: &Entry, now: u64) {
    let Content { key, share, tags, value } = entry.content();
    out.put_u64(entry.hash);
    out.put_u64(entry.stamp.version);
    put_origin(out, entry.stamp.origin);
    out.put_u64(entry.seq);
    out.put_u32(lives_ms(entry, now));
    for bytes in [key, share, tags] {
        out.put_u16(u16::try_from(bytes.len()).expect("invariant: a record limits the length"));
    }
    out.put_u32(u32::try_from(value.len()).expect("invariant: a record limits the length"));
    [key, share, tags, value].into_iter().for_each(|bytes| out.extend_from_slice(bytes));
}

/// Returns the encoded size of an entry.
pub(super) fn entry_bytes(entry: &Entry) -> usize {
    ENTRY_HEAD_BYTES + entry.len()
}

/// Decodes a sorted list of entries.
pub(super) fn take_entries(bytes: &[u8], now: u64) -> Result<Vec<Entry>, DropReason> {
    take_old_entries(bytes, now, Duration::ZERO)
}

/// Decodes a sorted list of entries that was encoded `age` ago. Entries that have expired since
/// then get the deadline `now`.
pub(super) fn take_old_entries(
    bytes: &[u8],
    now: u64,
    passed: Duration,
) -> Result<Vec<Entry>, DropReason> {
    let mut reader = Reader::new(bytes);
    let mut entries: Vec<Entry> = Vec::new();
    while !reader.is_empty() {
        let (hash, version) = (reader.u64()?, reader.u64()?);
        let (origin, seq) = (take_origin(&mut reader)?, reader.u64()?);
        let lives_ms = reader.u32()?;
        let [key_len, share_len, tags_len] = [reader.u16()?, reader.u16()?, reader.u16()?];
        let value_len = reader.u32()?;
        let [key, share, tags] = [key_len, share_len, tags_len].map(|len| reader.take(len.into()));
        let (key, share, tags) = (key?, share?, tags?);
        let content = Content { key, share, tags, value: reader.take(value_len as usize)? };
        let lives = Duration::from_millis(lives_ms.into()).saturating_sub(passed);
        let ends = if lives_ms == 0 { NEVER } else { after(now, lives) };
        let entry = Entry::new(hash, Stamp { version, origin }, seq, content, ends);
        let is_next = entries.last().is_none_or(|last| last.place() < entry.place());
        if !is_next || Tags::read(tags).is_none() || !(1..=VERSION_MAX).contains(&version) {
            return Err(DropReason::BadSection);
        }
        entries.push(entry);
    }
    Ok(entries)
}

impl Says {
    /// Returns the round that a response belongs to.
    #[cfg(feature = "regions")]
    pub(super) const fn round(&self) -> Option<u32> {
        match self {
            Self::Over { round }
            | Self::Seen { round, .. }
            | Self::Prints { round, .. }
            | Self::Values { round, .. }
            | Self::Part { round, .. } => Some(*round),
            _ => None,
        }
    }

    /// Returns whether the sender expects a response.
    pub(super) const fn is_question(&self) -> bool {
        matches!(
            self,
            Self::Holds { asks: true, .. }
                | Self::AskSeen { .. }
                | Self::AskPrints { .. }
                | Self::AskValues { .. }
                | Self::AskHas { .. }
        )
    }

    /// Encodes the message for the namespace `name`.
    pub(super) fn bytes(&self, name: &str, now: u64) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u8(u8::try_from(name.len()).expect("invariant: namespace names are short"));
        out.extend_from_slice(name.as_bytes());
        match self {
            Self::Holds { is_whole, asks, restored, limit, terms } => {
                out.put_u8(0);
                out.put_u8(u8::from(*is_whole) | u8::from(*asks) << 1 | u8::from(*restored) << 2);
                out.put_u64(*limit);
                out.extend_from_slice(terms.as_bytes());
            }
            Self::Nothing => out.put_u8(1),
            Self::Over { round } => {
                out.put_u8(9);
                out.put_u32(*round);
            }
            Self::AskSeen { round, life, after } => {
                out.put_u8(2);
                out.put_u32(*round);
                out.put_u32(*life);
                if let Some(Dot { origin, seq }) = after {
                    put_origin(&mut out, *origin);
                    out.put_u64(*seq);
                }
            }
            Self::Seen { round, life, greatest, cleared, is_last, ranges } => {
                out.put_u8(3);
                out.put_u32(*round);
                out.put_u32(*life);
                out.put_u64(*greatest);
                out.put_u64(*cleared);
                out.put_u8(u8::from(*is_last));
                out.extend_from_slice(&RecordRanges::bytes(ranges));
            }
            Self::AskPrints { round, life, groups } => {
                out.put_u8(4);
                out.put_u32(*round);
                out.put_u32(*life);
                out.put_u64(*groups);
            }
            Self::Prints { round, group, prints } => {
                out.put_u8(5);
                out.put_u32(*round);
                out.put_u8(group.unwrap_or(u8::MAX));
                prints.iter().for_each(|&print| out.put_u32(print));
            }
            Self::AskValues { round, life, question, small, offset, hashes } => {
                out.put_u8(6);
                out.put_u32(*round);
                out.put_u32(*life);
                out.put_u32(*question);
                out.put_u8(u8::from(*small));
                out.put_u32(*offset);
                for (lo, hi) in hashes {
                    out.put_u64(*lo);
                    out.put_u64(*hi);
                }
            }
            Self::Values { round, answers, hashes: (lo, hi), entries } => {
                out.put_u8(7);
                out.put_u32(*round);
                put_answers(&mut out, *answers);
                out.put_u64(*lo);
                out.put_u64(*hi);
                entries.iter().for_each(|entry| put_entry(&mut out, entry, now));
            }
            Self::AskHas { lo, hi } => {
                out.put_u8(10);
                out.put_u64(*lo);
                out.put_u64(*hi);
            }
            Self::Has { boot, lo, hi } => {
                out.put_u8(11);
                out.put_u64(boot.0);
                out.put_u64(*lo);
                out.put_u64(*hi);
            }
            Self::Part { round, answers, hash, print, offset, whole, bytes } => {
                out.put_u8(8);
                out.put_u32(*round);
                put_answers(&mut out, *answers);
                out.put_u64(*hash);
                out.put_u64(*print);
                out.put_u32(*offset);
                out.put_u32(*whole);
                out.extend_from_slice(bytes);
            }
        }
        out
    }

    /// Decodes a message and the name of its namespace.
    pub(super) fn read(bytes: &[u8], now: u64) -> Result<(&str, Self), DropReason> {
        let bad = DropReason::BadSection;
        let mut reader = Reader::new(bytes);
        let len = usize::from(reader.u8()?);
        let name = std::str::from_utf8(reader.take(len)?).map_err(|_| bad)?;
        if !(1..=NAMESPACE_BYTES_MAX).contains(&len) {
            return Err(bad);
        }
        let group = |byte: u8| match byte {
            u8::MAX => Ok(None),
            byte if usize::from(byte) < PRINTS => Ok(Some(byte)),
            _ => Err(bad),
        };
        let in_order = |(lo, hi): (u64, u64)| if lo <= hi { Ok((lo, hi)) } else { Err(bad) };
        let says = match reader.u8()? {
            0 => {
                let (flags, limit) = (reader.u8()?, reader.u64()?);
                let terms = std::str::from_utf8(reader.rest()).map_err(|_| bad)?;
                if terms.len() > TERMS_BYTES_MAX {
                    return Err(bad);
                }
                let [is_whole, asks, restored] = [1, 2, 4].map(|flag| flags & flag != 0);
                Self::Holds { is_whole, asks, restored, limit, terms: terms.to_owned() }
            }
            1 => Self::Nothing,
            2 => {
                let (round, life) = (reader.u32()?, reader.u32()?);
                let dot = |reader: &mut Reader<'_>| {
                    Ok(Dot { origin: take_origin(reader)?, seq: reader.u64()? })
                };
                let after = if reader.is_empty() { None } else { Some(dot(&mut reader)?) };
                Self::AskSeen { round, life, after }
            }
            3 => {
                let (round, life) = (reader.u32()?, reader.u32()?);
                let (greatest, cleared) = (reader.u64()?, reader.u64()?);
                if greatest.max(cleared) > VERSION_MAX {
                    return Err(bad);
                }
                let is_last = reader.u8()? != 0;
                let ranges = RecordRanges::read(reader.rest()).ok_or(bad)?.ranges().collect();
                Self::Seen { round, life, greatest, cleared, is_last, ranges }
            }
            4 => {
                Self::AskPrints { round: reader.u32()?, life: reader.u32()?, groups: reader.u64()? }
            }
            5 => {
                let (round, group) = (reader.u32()?, group(reader.u8()?)?);
                let prints = (0..PRINTS).map(|_| reader.u32()).collect::<Result<_, _>>()?;
                Self::Prints { round, group, prints }
            }
            6 => {
                let (round, life, question) = (reader.u32()?, reader.u32()?, reader.u32()?);
                let (small, offset) = (reader.u8()? != 0, reader.u32()?);
                let mut hashes = Vec::new();
                while !reader.is_empty() {
                    hashes.push(in_order((reader.u64()?, reader.u64()?))?);
                }
                if hashes.len() > HASHES_MAX {
                    return Err(bad);
                }
                Self::AskValues { round, life, question, small, offset, hashes }
            }
            7 => {
                let (round, answers) = (reader.u32()?, take_answers(&mut reader)?);
                let hashes = in_order((reader.u64()?, reader.u64()?))?;
                let entries = take_entries(reader.rest(), now)?;
                if entries.iter().any(|entry| !(hashes.0..=hashes.1).contains(&entry.hash)) {
                    return Err(bad);
                }
                Self::Values { round, answers, hashes, entries }
            }
            8 => Self::Part {
                round: reader.u32()?,
                answers: take_answers(&mut reader)?,
                hash: reader.u64()?,
                print: reader.u64()?,
                offset: reader.u32()?,
                whole: reader.u32()?,
                bytes: reader.rest().to_vec(),
            },
            9 => Self::Over { round: reader.u32()? },
            10 => {
                let (lo, hi) = in_order((reader.u64()?, reader.u64()?))?;
                Self::AskHas { lo, hi }
            }
            11 => {
                let boot = Boot(reader.u64()?);
                let (lo, hi) = in_order((reader.u64()?, reader.u64()?))?;
                Self::Has { boot, lo, hi }
            }
            _ => return Err(bad),
        };
        Ok((name, says))
    }
}

/// Fuzz target: checks that any input either fails to decode or survives a round trip.
pub(crate) fn any_message(bytes: &[u8]) {
    if let Ok((name, says)) = Says::read(bytes, 0) {
        let again = says.bytes(name, 0);
        let (name_again, says_again) =
            Says::read(&again, 0).expect("an encoded message should decode");
        assert_eq!((name, format!("{says:?}")), (name_again, format!("{says_again:?}")));
    }
}
