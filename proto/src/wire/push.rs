//! Encoding of push updates: invalidations that carry the new value for caches with an older one.
//!
//! The update is the record's text, in message format (a key and a payload).

use crate::limits::KEY_BYTES_MAX;
use crate::wire::bytes::{Reader, Write as _};
use crate::wire::record::{message_text, split_message};

/// A key's new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PushRecord<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value's version at its source, which increases monotonically per key.
    pub version: u64,
    /// The name of the codec that encoded the value.
    pub codec: &'a str,
    /// The encoded value.
    pub value: &'a [u8],
}

impl<'a> PushRecord<'a> {
    /// Decodes a record's text. Returns `None` if it is malformed.
    #[must_use]
    pub fn read(text: &'a [u8]) -> Option<Self> {
        let (key, payload) = split_message(text);
        let mut reader = Reader::new(payload);
        let (version, len) = (reader.u64().ok()?, reader.u8().ok()?);
        let codec = str::from_utf8(reader.take(len.into()).ok()?).ok()?;
        Some(Self { key, version, codec, value: reader.rest() })
    }

    /// Encodes the record's text. Returns `None` if it would exceed [`KEY_BYTES_MAX`].
    #[must_use]
    pub fn text(&self) -> Option<Vec<u8>> {
        let Self { key, version, codec, value } = *self;
        let len = u8::try_from(codec.len()).ok()?;
        (value.len() < KEY_BYTES_MAX).then_some(())?;
        let mut payload = Vec::with_capacity(size_of::<u64>() + 1 + codec.len() + value.len());
        payload.put_u64(version);
        payload.put_u8(len);
        payload.extend_from_slice(codec.as_bytes());
        payload.extend_from_slice(value);
        message_text(key, &payload)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn w10_push_encodes_in_message_format() {
        let push = PushRecord { key: b"7", version: 2, codec: "raw", value: b"Ann" };
        let text = push.text().unwrap();
        assert_eq!(text, b"\x01\x007\x02\0\0\0\0\0\0\0\x03rawAnn");
        assert_eq!(PushRecord::read(&text), Some(push));
        for bad in [&text[..10], b"", b"\x01\x007\x02\0\0\0\0\0\0\0\x01\xff"] {
            assert_eq!(PushRecord::read(bad), None, "{bad:?}");
        }
        let long = vec![0; KEY_BYTES_MAX];
        assert_eq!(PushRecord { value: &long, ..push }.text(), None);
    }

    proptest! {
        #[test]
        fn decoded_push_round_trips(text in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Some(push) = PushRecord::read(&text) {
                let again = push.text().unwrap();
                prop_assert_eq!(PushRecord::read(&again), Some(push));
            }
        }
    }
}
