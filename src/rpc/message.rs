//! Wire format of RPC messages.

use weft_proto::error::DropReason;
use weft_proto::id::Namespace;
use weft_proto::limits::NAMESPACE_BYTES_MAX;
use weft_proto::wire::bytes::{Reader, Write as _};

use super::BYTES_MAX;

/// Message types. Lower numbers belong to the replication protocol, which shares the section.
const ASKS: u8 = 12;
const ANSWERS: u8 = 13;
const HAS: u8 = 14;
const UNKNOWN: u8 = 15;

/// An RPC message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Says<'a> {
    /// A fragment of a request.
    Asks(Part<'a>),
    /// A fragment of a response. An empty fragment means that the request is still being processed.
    Answers(Part<'a>),
    /// The requester has received `bytes` bytes of the response and asks for more.
    Has { number: u64, bytes: u32 },
    /// The responder does not know this request.
    Unknown { number: u64 },
}

/// A fragment of a request or a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part<'a> {
    /// The request ID, chosen by the requester.
    pub(super) number: u64,
    pub(super) offset: u32,
    /// The length of the complete request or response.
    pub(super) whole: u32,
    pub(super) bytes: &'a [u8],
}

impl Part<'_> {
    /// The maximum size of a message's header, including the handler name.
    pub(super) const HEAD_BYTES: usize = 1 + NAMESPACE_BYTES_MAX + 1 + 8 + 4 + 4;

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.number);
        out.put_u32(self.offset);
        out.put_u32(self.whole);
        out.extend_from_slice(self.bytes);
    }

    /// Appends this fragment to `buffer` if it is valid and the next in order. Returns whether it
    /// was appended.
    pub(super) fn add_to(&self, got: &mut Vec<u8>) -> bool {
        let follows = got.len() == self.offset as usize && !self.bytes.is_empty();
        let fits = got.len() + self.bytes.len() <= self.whole as usize;
        let is_next = follows && fits && self.whole as usize <= BYTES_MAX;
        if is_next {
            got.extend_from_slice(self.bytes);
        }
        is_next
    }
}

impl<'a> Says<'a> {
    pub(super) fn bytes(&self, name: &str) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u8(u8::try_from(name.len()).expect("invariant: namespace names fit in 255 bytes"));
        out.extend_from_slice(name.as_bytes());
        match self {
            Self::Asks(part) => {
                out.put_u8(ASKS);
                part.put(&mut out);
            }
            Self::Answers(part) => {
                out.put_u8(ANSWERS);
                part.put(&mut out);
            }
            Self::Has { number, bytes } => {
                out.put_u8(HAS);
                out.put_u64(*number);
                out.put_u32(*bytes);
            }
            Self::Unknown { number } => {
                out.put_u8(UNKNOWN);
                out.put_u64(*number);
            }
        }
        out
    }

    /// Decodes a message and its handler name. Returns `None` for a replication message.
    pub(super) fn read(bytes: &'a [u8]) -> Result<Option<(Namespace, Self)>, DropReason> {
        let bad = DropReason::BadSection;
        let mut reader = Reader::new(bytes);
        let len = reader.u8()?;
        let name = std::str::from_utf8(reader.take(len.into())?).map_err(|_| bad)?;
        let name = Namespace::new(name).map_err(|_| bad)?;
        let kind = reader.u8()?;
        if kind < ASKS {
            return Ok(None);
        }
        let number = reader.u64()?;
        let says = match kind {
            ASKS | ANSWERS => {
                let (offset, whole) = (reader.u32()?, reader.u32()?);
                let part = Part { number, offset, whole, bytes: reader.rest() };
                if kind == ASKS { Self::Asks(part) } else { Self::Answers(part) }
            }
            HAS => Self::Has { number, bytes: reader.u32()? },
            UNKNOWN => Self::Unknown { number },
            _ => return Err(bad),
        };
        Ok(Some((name, says)))
    }
}

/// Fuzz target: arbitrary bytes are either rejected, or decode to a message that round-trips.
pub(crate) fn any_question(bytes: &[u8], check_payload: fn(&[u8])) {
    if let Ok(Some((name, says))) = Says::read(bytes) {
        if let Says::Asks(part) | Says::Answers(part) = says {
            check_payload(part.bytes);
        }
        let again = says.bytes(name.as_str());
        assert_eq!(Says::read(&again), Ok(Some((name, says))), "message should round-trip");
    }
}
