//! Frames of the link protocol between gateways.

use std::io;

use serde::{Deserialize, Serialize};
use tokio_util::bytes::{Bytes, BytesMut};
#[cfg(feature = "planted")]
use tokio_util::codec::Decoder as _;
use tokio_util::codec::{Encoder as _, LengthDelimitedCodec};

use super::progress::{Inquiry, Progress};

/// The longest frame there can be: some records, the longest text of one, and what is said beside.
pub(super) const FRAME_BYTES_MAX: usize = 2 << 20;

/// One thing that is said.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Frame<'a> {
    /// I want what your region publishes after this cursor, without one from now on; and what came there from these others.
    Want {
        #[serde(borrow)]
        after: Option<&'a str>,
        others: Vec<&'a str>,
    },
    /// It has published these.
    Records(Records<'a>),
    /// Records of these namespaces are not to be had any more.
    Clear(Vec<&'a str>),
    /// Values that a mesh holds in these namespaces are not to be had out of its log any more: compare them.
    Lacks(Vec<&'a str>),
    /// What one holder asks another to compare their values.
    Compare(&'a [u8]),
    /// What that one answers.
    Compared(&'a [u8]),
    /// You have everything before this cursor now.
    Position(&'a str),
    /// I'm here, and so late is it by my clock, in nanoseconds.
    Alive(u64),
    /// What a region had published so long before you said that, in nanoseconds, you have: mine, or another one.
    Fresh { said: u64, age: u64, region: Option<&'a str>, carries: u64 },
    /// By which regions others can be reached through mine: the last of each row.
    Paths(Vec<Vec<&'a str>>),
    /// Tell me when I have all that a token of your region is about.
    Reach { number: u64, token: &'a str },
    /// You have, of the namespaces that I carry: a print of their names, as in all that is said of everything.
    Reached { number: u64, carries: u64 },
    /// Tell me how far all that I sent before this has come, in your region or one behind it.
    Tell { number: u64, carries: u64, inquiry: Inquiry },
    /// So far; nothing, if it does not get there this way.
    Told { number: u64, progress: Option<Progress> },
    /// I want no more: another gateway here does.
    Enough,
}

/// Records of one kind.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Records<'a> {
    pub(super) namespace: &'a str,
    /// Its number on the wire of the mesh.
    pub(super) kind: u8,
    pub(super) soft: bool,
    pub(super) is_group: bool,
    /// Their priority is high.
    pub(super) goes_ahead: bool,
    #[serde(borrow)]
    pub(super) reason: Option<&'a str>,
    /// Where they came from, if from another region, and those that they passed on the way.
    #[serde(borrow)]
    pub(super) region: Option<&'a str>,
    pub(super) via: Vec<&'a str>,
    /// The regions that they are for; all, if this is `None`.
    pub(super) regions: Option<Vec<&'a str>>,
    /// Eight bytes for each key, the lowest first; or no bytes, and texts.
    pub(super) hashes: &'a [u8],
    #[serde(borrow)]
    pub(super) texts: Vec<Option<&'a [u8]>>,
}

/// Tells frames apart, each behind its length in four bytes.
pub(super) fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_codec()
}

/// Frames on their way.
#[derive(Debug, Default)]
pub(crate) struct Frames(pub(super) BytesMut);

impl Frames {
    /// A single one.
    pub(super) fn one(frame: &Frame<'_>) -> io::Result<Self> {
        let mut frames = Self::default();
        frames.put(frame)?;
        Ok(frames)
    }

    /// Adds one.
    pub(super) fn put(&mut self, frame: &Frame<'_>) -> io::Result<()> {
        let bytes = postcard::to_allocvec(frame).map_err(io::Error::other)?;
        codec().encode(Bytes::from(bytes), &mut self.0)
    }
}

/// Each of them by itself, without its length.
#[cfg(feature = "planted")]
pub(crate) fn in_frames(mut frames: Frames) -> impl Iterator<Item = Vec<u8>> {
    let mut codec = codec();
    std::iter::from_fn(move || codec.decode(&mut frames.0).ok().flatten().map(Vec::from))
}

/// A frame that says how fresh a region is: the sender's, or another one.
#[cfg(feature = "planted")]
pub(crate) fn fresh(
    carried: &super::Carried,
    (said, age): (u64, u64),
    region: Option<&str>,
) -> Frames {
    Frames::one(&Frame::Fresh { said, age, region, carries: carried.print() })
        .expect("invariant: it is short")
}

/// A frame that asks who has applied all before it.
#[cfg(feature = "planted")]
pub(crate) fn inquiry() -> Frames {
    let (passed, region, namespace, patience) = Default::default();
    let inquiry = Inquiry { passed, region, namespace, stage: super::Stage::Applied, patience };
    Frames::one(&Frame::Tell { number: 0, carries: 0, inquiry }).expect("invariant: it is short")
}

/// Whether it is such a frame.
#[cfg(feature = "planted")]
pub(crate) fn is_inquiry(frame: &[u8]) -> bool {
    matches!(postcard::from_bytes(frame), Ok(Frame::Tell { .. }))
}

/// What any bytes may do as a frame: nothing, or it comes back as it was read.
pub(crate) fn any_frame(bytes: &[u8]) {
    if let Ok(frame) = postcard::from_bytes::<Frame<'_>>(bytes) {
        let again = postcard::to_allocvec(&frame).expect("it fits into memory");
        assert_eq!(postcard::from_bytes::<Frame<'_>>(&again), Ok(frame), "its own bytes");
    }
}
