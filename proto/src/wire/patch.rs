//! Encoding of a write as its difference from a value that the replicas have.
//!
//! A patch is a [`Cut`](ValueChange::Cut) record with further fields. A replica that does not read
//! them, or lacks the base, therefore copies the value from another replica.

use crate::wire::bytes::{Reader, Write as _};
use crate::wire::record::split_message;
use crate::wire::value::{Tags, VALUE_BYTES_MAX, ValueChange, ValueRecord};

/// The operation, the version and the unused time to live of a `Cut` record.
const CUT_BYTES: usize = 1 + 8 + 4;

/// A value that shares its start and its end with another, the *base*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patch<'a> {
    /// The key of the base.
    pub base_key: &'a [u8],
    /// The fingerprint of the base's entry, which identifies the write that set it.
    pub base: u64,
    /// As for [`ValueChange::Set`].
    pub lives_ms: u32,
    /// As for [`ValueChange::Set`].
    pub tags: Tags<'a>,
    /// The number of bytes that are kept at the start of the base, and at its end.
    pub kept: (u32, u32),
    /// The bytes between those.
    pub middle: &'a [u8],
}

impl<'a> Patch<'a> {
    /// Decodes a record's text. Returns `None` unless it is a well-formed patch.
    #[must_use]
    pub fn read(text: &'a [u8]) -> Option<Self> {
        ValueRecord::read(text).filter(|it| it.change == ValueChange::Cut && it.of.is_none())?;
        let mut reader = Reader::new(&split_message(text).1[CUT_BYTES..]);
        let mut field = || reader.u16().and_then(|len| reader.take(len.into())).ok();
        let (base_key, tags) = (field()?, Tags::read(field()?)?);
        let (base, lives_ms) = (reader.u64().ok()?, reader.u32().ok()?);
        let kept = (reader.u32().ok()?, reader.u32().ok()?);
        Some(Self { base_key, base, lives_ms, tags, kept, middle: reader.rest() })
    }

    /// Encodes the text of a record that sets `key`. Returns `None` if a key is too long.
    #[must_use]
    pub fn text(&self, key: &[u8], version: u64) -> Option<Vec<u8>> {
        let mut text = ValueRecord { version, key, of: None, change: ValueChange::Cut }.text()?;
        for field in [self.base_key, self.tags.as_bytes()] {
            text.put_u16(u16::try_from(field.len()).ok()?);
            text.extend_from_slice(field);
        }
        text.put_u64(self.base);
        [self.lives_ms, self.kept.0, self.kept.1].into_iter().for_each(|it| text.put_u32(it));
        text.extend_from_slice(self.middle);
        Some(text)
    }

    /// Returns the new value of `key`, or `None` if `base` is too short or the result too long.
    #[must_use]
    pub fn apply(&self, key: &[u8], base: &[u8]) -> Option<Vec<u8>> {
        let (start, rest) = base.split_at_checked(self.kept.0 as usize)?;
        let end = &rest[rest.len().checked_sub(self.kept.1 as usize)?..];
        let value = [start, self.middle, end].concat();
        (key.len() + value.len() <= VALUE_BYTES_MAX).then_some(value)
    }

    /// Returns the [`kept`](Self::kept) and [`middle`](Self::middle) that turn `base` into `value`.
    #[must_use]
    pub fn difference(base: &[u8], value: &'a [u8]) -> ((u32, u32), &'a [u8]) {
        let is_equal = |(old, new): &(&[u8], &[u8])| old == new;
        let (mut base, mut middle, mut kept) = (base, value, (0, 0));
        // Comparing blocks first is many times faster.
        for step in [256, 1] {
            let blocks = base.chunks_exact(step).zip(middle.chunks_exact(step));
            let start = blocks.take_while(is_equal).count() * step;
            (base, middle) = (&base[start..], &middle[start..]);
            let blocks = base.rchunks_exact(step).zip(middle.rchunks_exact(step));
            let end = blocks.take_while(is_equal).count() * step;
            (base, middle) = (&base[..base.len() - end], &middle[..middle.len() - end]);
            kept = (kept.0 + start as u32, kept.1 + end as u32);
        }
        (kept, middle)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn patch<'a>(base: &[u8], value: &'a [u8]) -> Patch<'a> {
        let (kept, middle) = Patch::difference(base, value);
        Patch { base_key: b"b", base: 7, lives_ms: 9, tags: Tags::default(), kept, middle }
    }

    #[test]
    fn patch_keeps_its_encoding() {
        let expected = b"\x01\0k\x07\x05\0\0\0\0\0\0\0\0\0\0\0\x01\0b\0\0\x07\0\0\0\0\0\0\0\
            \x09\0\0\0\x01\0\0\0\x02\0\0\0x";
        assert_eq!(patch(b"abcd", b"axcd").text(b"k", 5).unwrap(), expected);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn patch_rebuilds_the_value(parts in vec(vec(0..2_u8, 0..700), 4)) {
            let [base, value] = [1, 2].map(|it| [&parts[0][..], &parts[it], &parts[3]].concat());
            let text = patch(&base, &value).text(b"k", 1).unwrap();
            let read = Patch::read(&text).unwrap();
            prop_assert!(read.middle.len() <= parts[2].len());
            prop_assert_eq!(read.apply(b"k", &base), Some(value));
        }
    }
}
