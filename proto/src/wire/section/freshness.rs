//! Sections of the freshness protocol: query, reply, listing and farewell (W-60 to W-63).
//!
//! This module defines their encoding and limits. See `horizon` for their meaning.

use super::{Kind, Section, put, put_origin, take_origin};
use crate::error::DropReason;
use crate::id::{Origin, Seq};
use crate::limits::{LISTING_ENTRIES_MAX, PROOF_PARTS_MAX};
use crate::wire::bytes::{Reader, Write};

fn take_parts(section: &Section<'_>) -> Result<usize, DropReason> {
    let parts = usize::from(section.flags);
    let is_valid = parts.is_power_of_two() && parts <= PROOF_PARTS_MAX && section.word < 1 << parts;
    if is_valid { Ok(parts) } else { Err(DropReason::BadSection) }
}

fn parts_to_flags(parts: usize) -> u8 {
    u8::try_from(parts).expect("invariant: PROOF_PARTS_MAX fits in a byte")
}

/// A request for a peer's head and for the age of its proofs in some parts of the streams (W-60).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FreshnessQuery {
    /// Echoed in the reply.
    pub nonce: u64,
    /// A bitmap of the parts whose ages are requested.
    pub wanted: u32,
    /// Fingerprints of the streams that the requester knows, one per part.
    pub streams: Vec<u64>,
    /// Fingerprints of their heads, one for each wanted part, ascending.
    pub heads: Vec<u64>,
}

impl FreshnessQuery {
    /// Appends the query.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put(out, Kind::FreshnessQuery, parts_to_flags(self.streams.len()), self.wanted, |out| {
            out.put_u64(self.nonce);
            for &fingerprint in self.streams.iter().chain(&self.heads) {
                out.put_u64(fingerprint);
            }
        });
    }

    /// Reads a query.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub(crate) fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let parts = take_parts(section)?;
        let mut reader = Reader::new(section.body);
        let nonce = reader.u64()?;
        let streams = (0..parts).map(|_| reader.u64()).collect::<Result<_, _>>()?;
        let heads =
            (0..section.word.count_ones()).map(|_| reader.u64()).collect::<Result<_, _>>()?;
        Ok(Self { nonce, wanted: section.word, streams, heads })
    }
}

/// A reply's information about one part of the streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartReply {
    /// The proof's age in microseconds: all records that the part's streams issued longer ago are
    /// at or below this reply's heads. [`AGE_UNKNOWN`] if not requested or not known.
    pub age: u32,
    /// How the part's streams and heads are reported.
    pub listed: Listed,
}

/// How a reply reports the streams and heads of one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    /// They match the fingerprints in the query, so they are not listed.
    Same,
    /// They follow in listings, with these numbers of entries per [`Class`].
    Entries([u16; 3]),
    /// The streams differ, but the response had no space to list them.
    Untold,
    /// The streams match and the heads differ, but the response had no space to list them.
    HeadsUntold,
}

/// The sentinel value for an unknown age.
pub(crate) const AGE_UNKNOWN: u32 = u32::MAX;

/// The reply to a freshness query (W-61).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FreshnessReply {
    /// The query's nonce.
    pub nonce: u64,
    /// The responder's head, including every record that was queued when the query arrived.
    pub head: Seq,
    /// One entry for each part in the query.
    pub parts: Vec<PartReply>,
}

impl FreshnessReply {
    /// Appends the reply.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put(out, Kind::FreshnessReply, parts_to_flags(self.parts.len()), 0, |out| {
            out.put_u64(self.nonce);
            out.put_u64(self.head.0);
            for part in &self.parts {
                out.put_u32(part.age);
                let (mode, counts) = match part.listed {
                    Listed::Same => (0, [0; 3]),
                    Listed::Entries(counts) => (1, counts),
                    Listed::Untold => (2, [0; 3]),
                    Listed::HeadsUntold => (3, [0; 3]),
                };
                out.put_u16(mode);
                for count in counts {
                    out.put_u16(count);
                }
            }
        });
    }

    /// Reads a reply.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub(crate) fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let count = take_parts(section)?;
        let mut reader = Reader::new(section.body);
        let (nonce, head) = (reader.u64()?, Seq(reader.u64()?));
        if head.0 == u64::MAX {
            return Err(DropReason::BadSection);
        }
        let mut parts = Vec::with_capacity(count);
        for _ in 0..count {
            let age = reader.u32()?;
            let mode = reader.u16()?;
            let counts = [reader.u16()?, reader.u16()?, reader.u16()?];
            let listed = match mode {
                0 => Listed::Same,
                1 => Listed::Entries(counts),
                2 => Listed::Untold,
                3 => Listed::HeadsUntold,
                _ => return Err(DropReason::BadSection),
            };
            parts.push(PartReply { age, listed });
        }
        Ok(Self { nonce, head, parts })
    }
}

/// The status of a stream in the watermark of a listing's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Class {
    /// The watermark covers the stream.
    Counted = 0,
    /// The stream is excluded because its origin is unreachable.
    Excluded = 1,
    /// The stream is closed, so no record follows its head.
    Closed = 2,
}

impl Class {
    /// All classes, in the order of their wire numbers.
    pub(crate) const ALL: [Self; 3] = [Self::Counted, Self::Excluded, Self::Closed];
}

/// The streams of one part and class, sent with a freshness reply (W-62).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listing {
    /// The query's nonce.
    pub nonce: u64,
    /// The index of the part.
    pub part: u32,
    /// The class of the listed streams.
    pub class: Class,
    /// Streams with their heads as the sender knows them, at most [`LISTING_ENTRIES_MAX`].
    pub entries: Vec<(Origin, Seq)>,
}

impl Listing {
    /// Appends the listing.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        debug_assert!(
            self.entries.len() <= LISTING_ENTRIES_MAX,
            "the caller must limit the number of entries"
        );
        put(out, Kind::Listing, self.class as u8, self.part, |out| {
            out.put_u64(self.nonce);
            for &(origin, head) in &self.entries {
                put_origin(out, origin);
                out.put_u64(head.0);
            }
        });
    }

    /// Reads a listing.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub(crate) fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let class = Class::ALL.get(usize::from(section.flags)).ok_or(DropReason::BadSection)?;
        let mut reader = Reader::new(section.body);
        let nonce = reader.u64()?;
        let mut entries = Vec::new();
        while !reader.is_empty() {
            let (origin, head) = (take_origin(&mut reader)?, Seq(reader.u64()?));
            if entries.len() == LISTING_ENTRIES_MAX || head.0 == u64::MAX {
                return Err(DropReason::BadSection);
            }
            entries.push((origin, head));
        }
        Ok(Self { nonce, part: section.word, class: *class, entries })
    }
}

/// Announces the end of the sender's stream when it leaves (W-63).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Farewell {
    /// The final sequence number.
    pub head: Seq,
}

impl Farewell {
    /// Appends the farewell.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put(out, Kind::Farewell, 0, 0, |out| out.put_u64(self.head.0));
    }

    /// Reads a farewell.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub(crate) fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let head = Seq(Reader::new(section.body).u64()?);
        if head.0 == u64::MAX { Err(DropReason::BadSection) } else { Ok(Self { head }) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::id::{Boot, PeerId};
    use crate::wire::section;

    fn only(bytes: &[u8]) -> Section<'_> {
        let mut reader = Reader::new(bytes);
        let section = section::next(&mut reader).unwrap().unwrap();
        assert!(reader.is_empty());
        section
    }

    proptest! {
        #[test]
        fn w60_query_round_trips(nonce: u64, power in 0_u32..5, wanted: u32, print: u64) {
            let parts = 1 << power;
            let wanted = wanted & ((1_u32 << parts) - 1);
            let streams = vec![print; parts];
            let heads = vec![!print; wanted.count_ones() as usize];
            let query = FreshnessQuery { nonce, wanted, streams, heads };
            let mut out = Vec::new();
            query.put(&mut out);
            prop_assert_eq!(FreshnessQuery::take(&only(&out)).unwrap(), query);
        }

        #[test]
        fn w61_reply_round_trips(nonce: u64, head in 0..u64::MAX, age: u32, counts: [u16; 3], power in 0_u32..5) {
            let ways = [Listed::Same, Listed::Entries(counts), Listed::Untold, Listed::HeadsUntold];
            let parts = (0..1 << power).map(|n: usize| PartReply { age, listed: ways[n % 4] });
            let answer = FreshnessReply { nonce, head: Seq(head), parts: parts.collect() };
            let mut out = Vec::new();
            answer.put(&mut out);
            prop_assert_eq!(FreshnessReply::take(&only(&out)).unwrap(), answer);
        }

        #[test]
        fn w62_listing_round_trips(nonce: u64, part in 0_u32..16, class in 0_usize..3, heads in prop::collection::vec(0..u64::MAX, 0..LISTING_ENTRIES_MAX)) {
            let origin = |n: u64| Origin { peer: PeerId(n), boot: Boot(n / 2) };
            let entries = heads.into_iter().map(|head| (origin(head), Seq(head))).collect();
            let listing = Listing { nonce, part, class: Class::ALL[class], entries };
            let mut out = Vec::new();
            listing.put(&mut out);
            prop_assert!(out.len() < 1_100);
            prop_assert_eq!(Listing::take(&only(&out)).unwrap(), listing);
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_within_limits(kind in 96_u8..100, flags: u8, word in 0_u32..1 << 17, body in prop::collection::vec(any::<u8>(), 0..300)) {
            let mut out = vec![kind, flags];
            out.put_u16(u16::try_from(body.len()).unwrap());
            out.put_u32(word);
            out.extend_from_slice(&body);
            let section = only(&out);
            let _ = FreshnessQuery::take(&section).map(|query| assert!(query.streams.len() <= PROOF_PARTS_MAX));
            let _ = FreshnessReply::take(&section).map(|answer| assert!(answer.parts.len() <= PROOF_PARTS_MAX));
            let _ = Listing::take(&section).map(|l| assert!(l.entries.len() <= LISTING_ENTRIES_MAX));
            let _ = Farewell::take(&section);
        }
    }
}
