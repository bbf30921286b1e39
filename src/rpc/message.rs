//! Wire format of RPC messages.

use weft_proto::error::DropReason;
use weft_proto::id::Namespace;
use weft_proto::limits::NAMESPACE_BYTES_MAX;
use weft_proto::wire::bytes::{Reader, Write as _};

use super::BYTES_MAX;

/// Message types. Lower numbers belong to the replication protocol, which shares the section.
const REQUEST: u8 = 12;
const RESPONSE: u8 = 13;
const POLL: u8 = 14;
const UNKNOWN: u8 = 15;

/// An RPC message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Message<'a> {
    /// A fragment of a request.
    Request(Fragment<'a>),
    /// A fragment of a response. An empty fragment means that the request is still being processed.
    Response(Fragment<'a>),
    /// The requester has received `bytes` bytes of the response and asks for more.
    Poll { id: u64, bytes: u32 },
    /// The responder does not know this request.
    Unknown { id: u64 },
}

/// A fragment of a request or a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fragment<'a> {
    /// The request ID, chosen by the requester.
    pub(super) id: u64,
    pub(super) offset: u32,
    /// The length of the complete request or response.
    pub(super) total_len: u32,
    pub(super) bytes: &'a [u8],
}

impl Fragment<'_> {
    /// The maximum size of a message's header, including the handler name.
    pub(super) const HEADER_BYTES: usize = 1 + NAMESPACE_BYTES_MAX + 1 + 8 + 4 + 4;

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.id);
        out.put_u32(self.offset);
        out.put_u32(self.total_len);
        out.extend_from_slice(self.bytes);
    }

    /// Appends this fragment to `buffer` if it is valid and the next in order. Returns whether it
    /// was appended.
    pub(super) fn append_to(&self, buffer: &mut Vec<u8>) -> bool {
        let follows = buffer.len() == self.offset as usize && !self.bytes.is_empty();
        let fits = buffer.len() + self.bytes.len() <= self.total_len as usize;
        let is_next = follows && fits && self.total_len as usize <= BYTES_MAX;
        if is_next {
            buffer.extend_from_slice(self.bytes);
        }
        is_next
    }
}

impl<'a> Message<'a> {
    pub(super) fn encode(&self, name: &str) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u8(u8::try_from(name.len()).expect("invariant: namespace names fit in 255 bytes"));
        out.extend_from_slice(name.as_bytes());
        match self {
            Self::Request(fragment) => {
                out.put_u8(REQUEST);
                fragment.encode(&mut out);
            }
            Self::Response(fragment) => {
                out.put_u8(RESPONSE);
                fragment.encode(&mut out);
            }
            Self::Poll { id, bytes } => {
                out.put_u8(POLL);
                out.put_u64(*id);
                out.put_u32(*bytes);
            }
            Self::Unknown { id } => {
                out.put_u8(UNKNOWN);
                out.put_u64(*id);
            }
        }
        out
    }

    /// Decodes a message and its handler name. Returns `None` for a replication message.
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Option<(Namespace, Self)>, DropReason> {
        let malformed = DropReason::BadSection;
        let mut reader = Reader::new(bytes);
        let len = reader.u8()?;
        let name = std::str::from_utf8(reader.take(len.into())?).map_err(|_| malformed)?;
        let name = Namespace::new(name).map_err(|_| malformed)?;
        let kind = reader.u8()?;
        if !(REQUEST..=UNKNOWN).contains(&kind) {
            return Ok(None);
        }
        let id = reader.u64()?;
        let message = match kind {
            REQUEST | RESPONSE => {
                let (offset, total_len) = (reader.u32()?, reader.u32()?);
                let fragment = Fragment { id, offset, total_len, bytes: reader.rest() };
                if kind == REQUEST { Self::Request(fragment) } else { Self::Response(fragment) }
            }
            POLL => Self::Poll { id, bytes: reader.u32()? },
            UNKNOWN => Self::Unknown { id },
            _ => return Err(malformed),
        };
        Ok(Some((name, message)))
    }
}

/// Fuzz target: arbitrary bytes are either rejected, or decode to a message that round-trips.
pub(crate) fn fuzz_message(bytes: &[u8], check_payload: fn(&[u8])) {
    if let Ok(Some((name, message))) = Message::decode(bytes) {
        if let Message::Request(fragment) | Message::Response(fragment) = message {
            check_payload(fragment.bytes);
        }
        let encoded = message.encode(name.as_str());
        assert_eq!(
            Message::decode(&encoded),
            Ok(Some((name, message))),
            "message should round-trip"
        );
    }
}
