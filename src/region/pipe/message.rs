//! The messages that gateways exchange through a broker. See W-81 in `proto/WIRE.md`.

use std::num::NonZeroU64;

const VERSION: u8 = 1;
const ANNOUNCE: u8 = 0;
const OPEN: u8 = 1;
const DATA: u8 = 2;
const CLOSE: u8 = 3;
/// The size of a data message without its bytes.
pub(super) const DATA_HEADER_BYTES: usize = 2 + 4 * size_of::<u64>();

/// Identifies one end of a pipe within its mailbox. A mailbox never reuses an ID.
pub(crate) type PipeId = NonZeroU64;

/// A message between two gateways. Any client of the broker can forge it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// A gateway of region `from` wants a link to region `to`.
    Announce { from: &'a str, to: &'a str },
    /// Asks the receiver to create the other end of a pipe.
    Open { from: PipeId },
    /// Carries the bytes at `offset` in the sender's stream, and allows the receiver to send its
    /// own stream up to the offset `limit`.
    Data { from: PipeId, to: PipeId, offset: u64, limit: u64, bytes: &'a [u8] },
    /// The sender has ended the pipe.
    Close { from: PipeId, to: PipeId },
}

fn take_u64(rest: &mut &[u8]) -> Option<u64> {
    let (number, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(u64::from_be_bytes(*number))
}

fn take_id(rest: &mut &[u8]) -> Option<PipeId> {
    PipeId::new(take_u64(rest)?)
}

impl<'a> Message<'a> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let encode = |kind, numbers: &[u64], tail: &[u8]| {
            let mut body = Vec::with_capacity(DATA_HEADER_BYTES + tail.len());
            body.extend([VERSION, kind]);
            body.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
            body.extend_from_slice(tail);
            body
        };
        match *self {
            Self::Announce { from, to } => encode(ANNOUNCE, &[], format!("{from} {to}").as_bytes()),
            Self::Open { from } => encode(OPEN, &[from.get()], &[]),
            Self::Data { from, to, offset, limit, bytes } => {
                encode(DATA, &[from.get(), to.get(), offset, limit], bytes)
            }
            Self::Close { from, to } => encode(CLOSE, &[from.get(), to.get()], &[]),
        }
    }

    /// Returns `None` for a message that is malformed or has another version.
    pub(crate) fn decode(body: &'a [u8]) -> Option<Self> {
        let (&[VERSION, kind], mut rest) = body.split_first_chunk()? else { return None };
        if kind == ANNOUNCE {
            let (from, to) = std::str::from_utf8(rest).ok()?.split_once(' ')?;
            return Some(Self::Announce { from, to });
        }
        let from = take_id(&mut rest)?;
        if kind == OPEN {
            return rest.is_empty().then_some(Self::Open { from });
        }
        let to = take_id(&mut rest)?;
        match kind {
            DATA => {
                let (offset, limit) = (take_u64(&mut rest)?, take_u64(&mut rest)?);
                Some(Self::Data { from, to, offset, limit, bytes: rest })
            }
            CLOSE if rest.is_empty() => Some(Self::Close { from, to }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FROM: PipeId = PipeId::new(1).unwrap();
    const TO: PipeId = PipeId::new(0x0203).unwrap();
    const VERSION_1: [(&[u8], Message<'_>); 4] = [
        (b"\x01\x00eu us", Message::Announce { from: "eu", to: "us" }),
        (b"\x01\x01\0\0\0\0\0\0\0\x01", Message::Open { from: FROM }),
        (
            b"\x01\x02\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x02\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\x04\0\0hi",
            Message::Data { from: FROM, to: TO, offset: 4, limit: 0x4_0000, bytes: b"hi" },
        ),
        (b"\x01\x03\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x02\x03", Message::Close { from: FROM, to: TO }),
    ];

    #[test]
    fn version_1_is_stable() {
        for (bytes, message) in VERSION_1 {
            assert_eq!(message.encode(), bytes);
            assert_eq!(Message::decode(bytes), Some(message));
            assert_eq!(Message::decode(&[&[2], &bytes[1..]].concat()), None);
        }
    }

    proptest! {
        #[test]
        fn damaged_message_is_rejected_or_encodes_back(
            kind in 0..VERSION_1.len(), at in 0..40usize, byte: u8, len in 0..40usize,
        ) {
            let mut bytes = VERSION_1[kind].0.to_vec();
            bytes.resize(len, 0);
            if let Some(damaged) = bytes.get_mut(at) {
                *damaged = byte;
            }
            if let Some(message) = Message::decode(&bytes) {
                prop_assert_eq!(&message.encode(), &bytes);
            }
        }
    }
}
