//! Sections that report stream positions: heads, digests and acknowledgements.

use super::{Kind, Section, put, put_origin, take_origin};
use crate::error::DropReason;
use crate::id::{Boot, Origin, Seq};
use crate::limits::{DIGEST_BUCKETS, HEADS_MAX};
use crate::wire::bytes::{Reader, Write};

/// One stream's head and floor (W-15).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    /// The stream's origin.
    pub origin: Origin,
    /// The highest known sequence number.
    pub head: Seq,
    /// The lowest sequence number that the sender's log can still supply.
    pub floor: Seq,
}

/// Encoded size of a [`Head`], in bytes.
const HEAD_BYTES: usize = 32;

/// A list of stream heads, with request flags (W-15).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heads<'a> {
    /// A combination of [`ACK_WANTED`](Self::ACK_WANTED) and the other flags.
    pub flags: u8,
    list: List<'a>,
}

/// The storage of the heads. Most packets contain some, so received heads are decoded in place
/// rather than copied.
#[derive(Clone, Copy, Debug)]
enum List<'a> {
    Decoded(&'a [Head]),
    Encoded(&'a [u8]),
}

impl<'a> Heads<'a> {
    /// Requests an acknowledgement of the first listed stream, which is the sender's current or
    /// former stream.
    pub(crate) const ACK_WANTED: u8 = 1;
    /// The sender listed every stream it knows.
    pub(crate) const ALL: u8 = 2;
    /// The sender has no stream list of its own yet and asks for all heads.
    pub(crate) const WANTED: u8 = 4;
    /// Set with [`ALL`](Self::ALL) if the sender is still joining.
    pub(crate) const FROM_JOINER: u8 = 8;
    /// The sender is leaving, and asks the receiver to accept the listed streams (W-31).
    pub(crate) const LEAVING: u8 = 16;
    /// The sender has applied the listed streams, and will hand them over before it leaves.
    pub(crate) const ACCEPTED: u8 = 32;
    /// Always set with [`WANTED`](Self::WANTED) and in digests. A peer of 0.1.3 retires no stream
    /// until every member has sent it (W-32).
    pub(crate) const RETIRES: u8 = 64;
    /// The section is part of the response to [`WANTED`](Self::WANTED), but not its last.
    pub(crate) const CONTINUED: u8 = 128;

    /// Creates a section with at most [`HEADS_MAX`] heads.
    #[must_use]
    pub(crate) const fn new(flags: u8, heads: &'a [Head]) -> Self {
        Self { flags, list: List::Decoded(heads) }
    }

    /// Returns an iterator over the heads.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Head> + use<'a> {
        let (decoded, encoded): (&[Head], &[u8]) = match self.list {
            List::Decoded(heads) => (heads, &[]),
            List::Encoded(bytes) => (&[], bytes),
        };
        decoded.iter().copied().chain(encoded.chunks(HEAD_BYTES).flat_map(take_head))
    }

    /// Appends the section.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.put_after(0, out);
    }

    /// Like [`put`](Self::put), for the end of a response that has `preceding` other sections.
    pub(crate) fn put_after(&self, preceding: u32, out: &mut Vec<u8>) {
        debug_assert!(
            self.iter().count() <= HEADS_MAX,
            "the caller must limit the number of heads"
        );
        put(out, Kind::Heads, self.flags, preceding, |out| {
            for head in self.iter() {
                put_origin(out, head.origin);
                out.put_u64(head.head.0);
                out.put_u64(head.floor.0);
            }
        });
    }

    /// Reads the section.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub(crate) fn take(section: &Section<'a>) -> Result<Self, DropReason> {
        let mut heads = section.body.chunks(HEAD_BYTES);
        if heads.len() > HEADS_MAX {
            return Err(DropReason::BadSection);
        }
        heads.try_for_each(|head| take_head(head).map(drop))?;
        Ok(Self { flags: section.flags, list: List::Encoded(section.body) })
    }
}

fn take_head(bytes: &[u8]) -> Result<Head, DropReason> {
    let mut reader = Reader::new(bytes);
    let origin = take_origin(&mut reader)?;
    let head = Head { origin, head: Seq(reader.u64()?), floor: Seq(reader.u64()?) };
    if head.head.0 == u64::MAX { Err(DropReason::BadSection) } else { Ok(head) }
}

/// An acknowledgement of the addressee's stream (W-16).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The addressee's generation, which identifies the stream.
    pub boot: Boot,
    /// All records up to this sequence number are applied.
    pub applied: Seq,
    /// The highest sequence number seen. Greater than `applied` if there is a gap.
    pub highest: Seq,
    /// The size of the receiver's socket buffer, in bytes.
    pub buffer: u32,
    /// Whether the receiver is joining and adopted the stream at its head. Its caches may predate
    /// that head until the flush that completes joining.
    pub adopted: bool,
}

impl Ack {
    /// Appends the section.
    pub fn put(&self, out: &mut Vec<u8>) {
        put(out, Kind::Ack, u8::from(self.adopted), self.buffer, |out| {
            out.put_u64(self.boot.0);
            out.put_u64(self.applied.0);
            out.put_u64(self.highest.0);
        });
    }

    /// Reads the section.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if the input is too short.
    pub fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        Ok(Self {
            boot: Boot(reader.u64()?),
            applied: Seq(reader.u64()?),
            highest: Seq(reader.u64()?),
            buffer: section.word,
            adopted: section.flags & 1 != 0,
        })
    }
}

/// A fingerprint of all stream heads, bucketed by origin (W-19).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// Whether a response is requested.
    pub ask: bool,
    /// Echoed in the response, to measure the round-trip time.
    pub nonce: u64,
    /// One combined hash of (origin, head) per bucket.
    pub buckets: [u64; DIGEST_BUCKETS],
}

impl Digest {
    /// Appends the fingerprint.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.put_with(0, 0, out);
    }

    /// Like [`put`](Self::put), with further flags and the fingerprint of the key requests.
    pub(crate) fn put_with(&self, flags: u8, word: u32, out: &mut Vec<u8>) {
        put(out, Kind::Digest, u8::from(self.ask) | flags, word, |out| {
            out.put_u64(self.nonce);
            for bucket in self.buckets {
                out.put_u64(bucket);
            }
        });
    }

    /// Reads a fingerprint.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if the input is too short.
    pub fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        let nonce = reader.u64()?;
        let mut buckets = [0; DIGEST_BUCKETS];
        for bucket in &mut buckets {
            *bucket = reader.u64()?;
        }
        Ok(Self { ask: section.flags & 1 != 0, nonce, buckets })
    }
}
