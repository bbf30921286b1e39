//! Frames of the link protocol between gateways.
//!
//! Each frame is encoded with postcard and prefixed with its length. The encoding is positional, so
//! variants and fields must not be reordered.

use std::io;

use serde::{Deserialize, Serialize};
use tokio_util::bytes::{Bytes, BytesMut};
use tokio_util::codec::{Encoder as _, LengthDelimitedCodec};
use weft_proto::wire::record::RecordKind;

use super::progress::{Progress, StatusQuery};

/// The maximum size of a frame. Fits a run of records, one more record of the maximum size, and
/// their metadata.
pub(super) const FRAME_BYTES_MAX: usize = 2 << 20;

/// The kind of value records that name their regions. Gateways of 0.1.3 send and expect it.
pub(super) const KIND_LIMITED_VALUE: u8 = 0x80 | RecordKind::Value as u8;

/// A message between the gateways of two regions.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Frame<'a> {
    /// Asks the receiver to export its region's records after a cursor, or from now on if there is
    /// none. `relayed` names other regions whose records it should relay as well.
    Subscribe {
        #[serde(borrow)]
        after: Option<&'a str>,
        relayed: Vec<&'a str>,
    },
    /// Records that were published in the sender's region, or relayed through it.
    Records(Records<'a>),
    /// Reports that records of these namespaces are unavailable, so the receiver must flush them.
    ///
    /// The flush that starts an export has a trailer, which lists those that never had a record.
    Flush(Vec<&'a str>),
    /// Reports that replicated values of these namespaces cannot be read from the log, so the
    /// receiver must run anti-entropy.
    ValuesMissing(Vec<&'a str>),
    /// An anti-entropy request to the receiver's replica.
    AntiEntropyRequest(&'a [u8]),
    /// One message of the response to an anti-entropy request.
    AntiEntropyResponse(&'a [u8]),
    /// A cursor to resume from. All records before it have been sent.
    Checkpoint(&'a str),
    /// A keepalive with the sender's clock reading, in nanoseconds.
    Heartbeat(u64),
    /// The response to a heartbeat, which echoes its clock reading.
    ///
    /// Everything that `region` published at least `age_ns` before `echo_ns` has been sent.
    /// `region` is `None` for the sender's own region.
    Freshness { echo_ns: u64, age_ns: u64, region: Option<&'a str>, fingerprint: u64 },
    /// The sender's paths to other regions. Each path ends with its destination.
    Paths(Vec<Vec<&'a str>>),
    /// Requests a response once all records covered by a consistency token of the receiver's region
    /// have been sent.
    TokenRequest { id: u64, token: &'a str },
    /// The response to a token request.
    ///
    /// It holds only for the namespaces that the sender carries. As in the other frames that vouch
    /// for all preceding records, `fingerprint` identifies those namespaces.
    TokenResponse { id: u64, fingerprint: u64 },
    /// Requests the progress of all preceding records, in the receiver's region or in one that it
    /// relays to.
    StatusRequest { id: u64, fingerprint: u64, query: StatusQuery },
    /// The response to a status request. `progress` is `None` if the records do not reach the
    /// target region by this route.
    StatusResponse { id: u64, progress: Option<Progress> },
    /// Stops the export, for example because another gateway of the sender's region has taken over.
    Unsubscribe,
}

/// A run of records with the same kind, namespace and annotations.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Records<'a> {
    pub(super) namespace: &'a str,
    /// The record kind, numbered as in the mesh protocol (W-10), or [`KIND_LIMITED_VALUE`].
    pub(super) kind: u8,
    pub(super) soft: bool,
    pub(super) is_group: bool,
    pub(super) is_high_priority: bool,
    #[serde(borrow)]
    pub(super) reason: Option<&'a str>,
    /// The region in which the records were published, if it is not the sender's.
    #[serde(borrow)]
    pub(super) region: Option<&'a str>,
    /// The regions that the records have passed through since.
    pub(super) via: Vec<&'a str>,
    /// The destination regions, or `None` for all regions.
    pub(super) regions: Option<Vec<&'a str>>,
    /// Key hashes of eight bytes each, little-endian. Empty if the records are sent as `texts`.
    pub(super) hashes: &'a [u8],
    #[serde(borrow)]
    pub(super) texts: Vec<Option<&'a [u8]>>,
}

impl Records<'_> {
    /// Returns the kind of the records, or `None` if a later version has added it.
    pub(super) fn record_kind(&self) -> Option<RecordKind> {
        match self.kind {
            KIND_LIMITED_VALUE => Some(RecordKind::Value),
            kind => RecordKind::ALL.get(usize::from(kind)).copied(),
        }
    }

    /// Returns the number of records.
    pub(super) const fn count(&self) -> usize {
        self.hashes.len() / size_of::<u64>() + self.texts.len()
    }
}

/// Returns the codec that delimits frames with a four-byte length prefix.
pub(super) fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_codec()
}

/// A buffer of encoded, length-prefixed frames.
#[derive(Debug, Default)]
pub(crate) struct Frames(pub(super) BytesMut);

impl Frames {
    /// Creates a buffer that contains one frame.
    pub(super) fn single(frame: &Frame<'_>) -> io::Result<Self> {
        let mut frames = Self::default();
        frames.push(frame)?;
        Ok(frames)
    }

    /// Encodes a frame and appends it to the buffer.
    pub(super) fn push(&mut self, frame: &Frame<'_>) -> io::Result<()> {
        self.push_with(frame, &())
    }

    /// Like [`push`](Self::push), with a trailer that earlier releases ignore.
    pub(super) fn push_with(
        &mut self,
        frame: &Frame<'_>,
        trailer: &impl Serialize,
    ) -> io::Result<()> {
        let bytes = postcard::to_vec(&(frame, trailer)).map_err(io::Error::other)?;
        codec().encode(Bytes::from(bytes), &mut self.0)
    }
}

/// Fuzz target: arbitrary bytes either fail to decode or yield a frame that round-trips.
pub(crate) fn fuzz_frame(bytes: &[u8]) {
    if let Ok(frame) = postcard::from_bytes::<Frame<'_>>(bytes) {
        let encoded = postcard::to_vec(&frame).expect("decoded frame should encode");
        assert_eq!(
            postcard::from_bytes::<Frame<'_>>(&encoded),
            Ok(frame),
            "frame should round-trip"
        );
    }
}
