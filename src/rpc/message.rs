//! Wire format of RPC messages.

use weft_proto::error::DropReason;
use weft_proto::id::Namespace;
use weft_proto::limits::NAMESPACE_BYTES_MAX;
use weft_proto::wire::bytes::{Reader, Write as _};

use super::BYTES_MAX;

/// Kinds of messages; those below are the holders'.
const ASKS: u8 = 12;
const ANSWERS: u8 = 13;
const HAS: u8 = 14;
const UNKNOWN: u8 = 15;

/// What one peer says to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Says<'a> {
    /// A part of a question.
    Asks(Part<'a>),
    /// A part of its answer. Of an answer without any bytes: I'm at it.
    Answers(Part<'a>),
    /// So many bytes of the answer are here: go on.
    Has { number: u64, bytes: u32 },
    /// There is no such question.
    Unknown { number: u64 },
}

/// A part of a question or an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part<'a> {
    /// The asker's number for the question.
    pub(super) number: u64,
    pub(super) offset: u32,
    /// Bytes of all parts.
    pub(super) whole: u32,
    pub(super) bytes: &'a [u8],
}

impl Part<'_> {
    /// Of each message, with the namespace's name.
    pub(super) const HEAD_BYTES: usize = 1 + NAMESPACE_BYTES_MAX + 1 + 8 + 4 + 4;

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.number);
        out.put_u32(self.offset);
        out.put_u32(self.whole);
        out.extend_from_slice(self.bytes);
    }

    /// The next part, if this one follows what is here.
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
        out.put_u8(u8::try_from(name.len()).expect("invariant: a namespace's name"));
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

    /// Reads the name of a namespace, and what is said of it; `None` if it is said to holders.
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

/// What any bytes may do as such a message: nothing, or it comes back as it was read.
pub(crate) fn any_question(bytes: &[u8], check_payload: fn(&[u8])) {
    if let Ok(Some((name, says))) = Says::read(bytes) {
        if let Says::Asks(part) | Says::Answers(part) = says {
            check_payload(part.bytes);
        }
        let again = says.bytes(name.as_str());
        assert_eq!(Says::read(&again), Ok(Some((name, says))), "its own bytes");
    }
}
