//! Encoding of changes to replicated values: set, delete, merge and clear.
//!
//! The change is the record's text, in message format (a key and a payload). A peer that only
//! caches the namespace invalidates the key.

use crate::id::{Boot, Origin, PeerId};
use crate::limits::{KEY_BYTES_MAX, TAG_BYTES_MAX};
use crate::wire::bytes::{Reader, Write as _};
use crate::wire::record::split_message;

/// Maximum combined size of a key and its value, in bytes.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a key or field, in bytes. Each fragment of a large value repeats the key.
pub const VALUE_KEY_BYTES_MAX: usize = 32_000;
const _: () = assert!(VALUE_KEY_BYTES_MAX + FRAGMENT_BYTES + 64 <= KEY_BYTES_MAX);
/// Maximum size of a record's text beyond its key and value, in bytes. The largest case is a change
/// that replaces many shares.
const OVERHEAD_BYTES_MAX: usize = 128 << 10;
/// Size of each fragment of a text that is too long for one record, in bytes.
const FRAGMENT_BYTES: usize = 32 << 10;
/// Maximum number of fragments of one write.
pub(crate) const PIECES_MAX: usize =
    (VALUE_BYTES_MAX + OVERHEAD_BYTES_MAX).div_ceil(FRAGMENT_BYTES);
/// Set in the operation byte if the change was imported from another region.
const FLAG_IMPORTED: u8 = 0x80;
/// Maximum version, which no clock reaches before the year 6429. The limit ensures that a later
/// write can get a greater version.
pub const VERSION_MAX: u64 = 1 << 63;

/// A change to a replicated value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueRecord<'a> {
    /// The last-writer-wins version, from 1 to [`VERSION_MAX`]. The greatest version wins.
    pub version: u64,
    /// The key, or empty if the change applies to all keys.
    pub key: &'a [u8],
    /// For a change forwarded from another region, a range in the source stream that ends with the
    /// original record. The earlier records in the range did not affect this namespace.
    pub of: Option<RecordRange>,
    /// The change.
    pub change: ValueChange<'a>,
}

/// An operation on a replicated value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueChange<'a> {
    /// Sets the value.
    Set {
        /// Time to live in milliseconds from the record's arrival, or 0 for no expiry.
        lives_ms: u32,
        /// The value's tags.
        tags: Tags<'a>,
        /// The value.
        value: &'a [u8],
    },
    /// Deletes the value.
    Delete,
    /// Deletes all values that have this version or a lower one.
    Clear,
    /// Sets one writer's CRDT state (its share), which is merged with that of other writers.
    Share {
        /// As for [`Set`](Self::Set).
        lives_ms: u32,
        /// As for [`Set`](Self::Set).
        tags: Tags<'a>,
        /// Whether the share expires no later than the existing value.
        keeps_time: bool,
        /// Distinguishes this share from other writers' shares of the same field.
        writer: u64,
        /// The field, if the value has fields.
        field: &'a [u8],
        /// The writer's state.
        value: &'a [u8],
        /// The records whose shares of this key are superseded.
        replaced: RecordRanges<'a>,
    },
    /// Removes shares of the key.
    Remove {
        /// The field to remove shares from, or `None` for all fields.
        field: Option<&'a [u8]>,
        /// The records whose shares are removed.
        replaced: RecordRanges<'a>,
    },
    /// A fragment of a change that is too large for one record.
    Piece {
        /// Identifies the fragmented change within its stream.
        number: u32,
        /// The fragment's index from 0, and the number of fragments, at most [`PIECES_MAX`].
        place: (u16, u16),
        /// The fragment's bytes.
        text: &'a [u8],
    },
    /// A write whose value was removed from the log to save space. Other replicas have the value.
    Cut,
}

impl ValueChange<'_> {
    /// Returns `true` if the change adds data.
    #[must_use]
    pub const fn adds(&self) -> bool {
        matches!(self, Self::Set { .. } | Self::Share { .. })
    }
}

/// The encoded tags of a value. Each tag has 1 to [`TAG_BYTES_MAX`] bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tags<'a>(&'a [u8]);

impl<'a> Tags<'a> {
    /// Encodes tags with two-byte length prefixes. Returns `None` if one is empty or too long.
    pub fn bytes<T: AsRef<[u8]>>(tags: impl IntoIterator<Item = T>) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        for tag in tags {
            let tag = tag.as_ref();
            let len = Some(tag.len()).filter(|len| (1..=TAG_BYTES_MAX).contains(len))?;
            out.put_u16(u16::try_from(len).ok()?);
            out.extend_from_slice(tag);
        }
        Some(out)
    }

    /// Decodes the output of [`bytes`](Self::bytes). Returns `None` if it is malformed.
    #[must_use]
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let tags = Self(bytes);
        let read: usize = tags.iter().map(|tag| size_of::<u16>() + tag.len()).sum();
        (read == bytes.len()).then_some(tags)
    }

    /// Returns an iterator over the tags.
    pub fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let (len, after) = rest.split_first_chunk()?;
            let len = usize::from(u16::from_le_bytes(*len));
            let is_valid = (1..=TAG_BYTES_MAX).contains(&len);
            let (tag, after) = after.split_at_checked(len).filter(|_| is_valid)?;
            rest = after;
            Some(tag)
        })
    }

    /// Returns the encoded bytes.
    #[must_use]
    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }
}

/// An encoded list of record ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordRanges<'a>(&'a [u8]);

/// The records `lo..=hi` of a stream, as `(origin, lo, hi)`.
pub type RecordRange = (Origin, u64, u64);

impl<'a> RecordRanges<'a> {
    /// The encoded size of one range, in bytes.
    pub const RANGE_BYTES: usize = 32;

    /// Encodes ranges.
    #[must_use]
    pub fn bytes(ranges: &[RecordRange]) -> Vec<u8> {
        let mut out = Vec::with_capacity(ranges.len() * Self::RANGE_BYTES);
        for &(Origin { peer, boot }, lo, hi) in ranges {
            [peer.0, boot.0, lo, hi].into_iter().for_each(|number| out.put_u64(number));
        }
        out
    }

    /// Decodes the output of [`bytes`](Self::bytes). Returns `None` if it is malformed.
    #[must_use]
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let replaced = Self(bytes);
        let is_complete = bytes.len().is_multiple_of(Self::RANGE_BYTES);
        (is_complete && replaced.ranges().all(|(_, lo, hi)| lo <= hi)).then_some(replaced)
    }

    /// Returns an iterator over the ranges.
    pub fn ranges(self) -> impl Iterator<Item = RecordRange> + 'a {
        self.0.as_chunks::<{ RecordRanges::RANGE_BYTES }>().0.iter().map(|range| {
            let [peer, boot, lo, hi] = [0, 8, 16, 24].map(|offset| {
                u64::from_le_bytes(
                    *range[offset..]
                        .first_chunk()
                        .expect("invariant: the offset is within the range"),
                )
            });
            (Origin { peer: PeerId(peer), boot: Boot(boot) }, lo, hi)
        })
    }
}

impl<'a> ValueRecord<'a> {
    /// Decodes a record's text. Returns `None` if it is malformed.
    #[must_use]
    pub fn read(text: &'a [u8]) -> Option<Self> {
        let (key, rest) = split_message(text);
        let (&[opcode, ..], _) = rest.split_first_chunk::<1>()?;
        let (version, rest) = rest[1..].split_first_chunk::<8>()?;
        let (lives_ms, rest) = rest.split_first_chunk::<4>()?;
        let (version, lives_ms) = (u64::from_le_bytes(*version), u32::from_le_bytes(*lives_ms));
        let (of, rest) = if opcode & FLAG_IMPORTED == 0 {
            (None, rest)
        } else {
            let (source, rest) = rest.split_at_checked(RecordRanges::RANGE_BYTES)?;
            (Some(RecordRanges::read(source)?.ranges().next()?), rest)
        };
        let mut rest = Reader::new(rest);
        // Reads a length-prefixed field.
        let mut next_field = || rest.u16().and_then(|len| rest.take(len.into())).ok();
        let is_short = |field: &&[u8]| field.len() <= VALUE_KEY_BYTES_MAX;
        let change = match opcode & !FLAG_IMPORTED {
            0 => {
                let tags = Tags::read(next_field()?)?;
                ValueChange::Set { lives_ms, tags, value: rest.rest() }
            }
            1 => ValueChange::Delete,
            2 if key.is_empty() => ValueChange::Clear,
            3 => {
                let (tags, field) = (Tags::read(next_field()?)?, next_field().filter(is_short)?);
                let (replaced, writer) = (RecordRanges::read(next_field()?)?, rest.u64().ok()?);
                let (keeps_time, value) = (rest.u8().ok()? != 0, rest.rest());
                ValueChange::Share { lives_ms, tags, keeps_time, writer, field, value, replaced }
            }
            4 => ValueChange::Remove { field: None, replaced: RecordRanges::read(rest.rest())? },
            5 => {
                let field = Some(next_field().filter(is_short)?);
                ValueChange::Remove { field, replaced: RecordRanges::read(rest.rest())? }
            }
            6 => {
                let (number, index, count) = (rest.u32().ok()?, rest.u16().ok()?, rest.u16().ok()?);
                (index < count && usize::from(count) <= PIECES_MAX).then_some(())?;
                ValueChange::Piece { number, place: (index, count), text: rest.rest() }
            }
            7 => ValueChange::Cut,
            _ => return None,
        };
        (1..=VERSION_MAX).contains(&version).then_some(Self { version, key, of, change })
    }

    /// Encodes the record's text. A text longer than [`KEY_BYTES_MAX`] must be sent in
    /// [fragments](Self::piece).
    ///
    /// Returns `None` if [`VALUE_KEY_BYTES_MAX`] or [`VALUE_BYTES_MAX`] is exceeded.
    #[must_use]
    pub fn text(&self) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        self.put(&mut text).map(|()| text)
    }

    /// Like [`text`](Self::text), but appends to `out`, which is unchanged on failure.
    #[must_use]
    pub fn put(&self, out: &mut Vec<u8>) -> Option<()> {
        let len = |bytes: &[u8]| u16::try_from(bytes.len()).ok().map(u16::to_le_bytes);
        let field_len = |field: &[u8]| len(field).filter(|_| field.len() <= VALUE_KEY_BYTES_MAX);
        match self.change {
            ValueChange::Set { lives_ms, tags: Tags(tags), value } => {
                self.encode(out, 0, lives_ms, &[&len(tags)?, tags, value])
            }
            ValueChange::Delete => self.encode(out, 1, 0, &[]),
            ValueChange::Clear => self.encode(out, 2, 0, &[]),
            ValueChange::Share {
                lives_ms,
                tags: Tags(tags),
                keeps_time,
                writer,
                field,
                value,
                replaced: RecordRanges(replaced),
            } => {
                let [tags_len, field_len, replaced_len] =
                    [len(tags)?, field_len(field)?, len(replaced)?];
                let writer = &[&writer.to_le_bytes()[..], &[u8::from(keeps_time)]].concat();
                let names = [&tags_len, tags, &field_len, field].concat();
                let parts = [&names, &replaced_len[..], replaced, writer, value];
                self.encode(out, 3, lives_ms, &parts)
            }
            ValueChange::Piece { number, place: (index, count), text } => {
                let head = [&number.to_le_bytes()[..], &index.to_le_bytes(), &count.to_le_bytes()];
                self.encode(out, 6, 0, &[&head.concat(), text])
            }
            ValueChange::Cut => self.encode(out, 7, 0, &[]),
            ValueChange::Remove { field: None, replaced: RecordRanges(replaced) } => {
                self.encode(out, 4, 0, &[replaced])
            }
            ValueChange::Remove { field: Some(field), replaced: RecordRanges(replaced) } => {
                self.encode(out, 5, 0, &[&field_len(field)?, field, replaced])
            }
        }
    }

    fn content_bytes(&self) -> usize {
        match self.change {
            ValueChange::Set { value, .. } | ValueChange::Share { value, .. } => {
                self.key.len() + value.len()
            }
            _ => self.key.len(),
        }
    }

    fn encode(&self, text: &mut Vec<u8>, opcode: u8, ttl_ms: u32, parts: &[&[u8]]) -> Option<()> {
        let len: usize = self.key.len() + parts.iter().map(|part| part.len()).sum::<usize>();
        let key_len = u16::try_from(self.key.len()).ok()?;
        let fits = self.key.len() <= VALUE_KEY_BYTES_MAX && self.content_bytes() <= VALUE_BYTES_MAX;
        (fits && len <= VALUE_BYTES_MAX + OVERHEAD_BYTES_MAX).then_some(())?;
        // The exact size, so that boxing a new text does not reallocate it.
        text.reserve(len + 15 + self.of.map_or(0, |_| RecordRanges::RANGE_BYTES));
        text.put_u16(key_len);
        text.extend_from_slice(self.key);
        text.put_u8(opcode | if self.of.is_some() { FLAG_IMPORTED } else { 0 });
        text.put_u64(self.version);
        text.put_u32(ttl_ms);
        text.extend(RecordRanges::bytes(self.of.as_slice()));
        parts.iter().for_each(|part| text.extend_from_slice(part));
        Some(())
    }

    /// Returns the number of fragments needed for a text of `len` bytes.
    #[must_use]
    pub const fn pieces(len: usize) -> usize {
        len.div_ceil(FRAGMENT_BYTES)
    }

    /// Encodes fragment `index` of a text that is too long for one record. Returns `None` after the
    /// last fragment.
    #[must_use]
    pub fn piece(text: &'a [u8], number: u32, index: usize) -> Option<Vec<u8>> {
        let Self { version, key, .. } = Self::read(text)?;
        let count = u16::try_from(Self::pieces(text.len())).ok()?;
        let text = text.chunks(FRAGMENT_BYTES).nth(index)?;
        let place = (u16::try_from(index).ok()?, count);
        Self { version, key, of: None, change: ValueChange::Piece { number, place, text } }.text()
    }

    /// Returns `true` if a record with this text is the last record of a write.
    #[must_use]
    pub fn ends_write(text: &'a [u8]) -> bool {
        let has_more = |(index, count): (u16, u16)| index + 1 < count;
        !matches!(Self::read(text), Some(Self { change: ValueChange::Piece { place, .. }, .. }) if has_more(place))
    }

    /// Sets `stripped` to the text with its value removed, to save space in the log. Returns `false`
    /// if the text is malformed or carries no value.
    pub(crate) fn strip_value(text: &'a [u8], stripped: &mut Vec<u8>) -> bool {
        stripped.clear();
        let record = Self::read(text).filter(|record| {
            record.change.adds() || matches!(record.change, ValueChange::Piece { .. })
        });
        record.is_some_and(|read| Self { change: ValueChange::Cut, ..read }.put(stripped).is_some())
    }

    /// Overwrites the version in an encoded text.
    ///
    /// # Panics
    /// Panics if `text` is not an encoded value record.
    pub fn stamp(text: &mut [u8], version: u64) {
        let offset = text.len() - split_message(text).1.len() + 1;
        text[offset..offset + 8].copy_from_slice(&version.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn w10_value_record_encodes_in_message_format() {
        let change = ValueChange::Set { lives_ms: 3, tags: Tags::default(), value: b"Ann" };
        let mut text = ValueRecord { version: 2, key: b"7", of: None, change }.text().unwrap();
        assert_eq!(text, b"\x01\x007\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0Ann");
        ValueRecord::stamp(&mut text, 9);
        assert_eq!(
            ValueRecord::read(&text),
            Some(ValueRecord { version: 9, key: b"7", of: None, change })
        );
        let long = vec![0; VALUE_BYTES_MAX];
        let with_key = |key| ValueRecord {
            version: 1,
            key,
            of: None,
            change: ValueChange::Set { lives_ms: 0, tags: Tags::default(), value: &long },
        };
        assert!(with_key(b"").text().is_some_and(|text| ValueRecord::read(&text).is_some()));
        assert_eq!(with_key(b"7").text(), None);
        let origin = Origin { peer: PeerId(1), boot: Boot(2) };
        let replaced = RecordRanges::bytes(&[(origin, 3, 4)]);
        let replaced = RecordRanges::read(&replaced).unwrap();
        let tags = Tags::bytes(["red", "blue"]).unwrap();
        let tags = Tags::read(&tags).unwrap();
        assert_eq!(tags.iter().collect::<Vec<_>>(), [&b"red"[..], b"blue"]);
        assert!(Tags::read(b"\x05\0red").is_none() && Tags::bytes(["", "red"]).is_none());
        let (keeps_time, field, value) = (true, &b"f"[..], &b"v"[..]);
        let (lives_ms, writer) = (5, 6);
        let share =
            ValueChange::Share { lives_ms, tags, keeps_time, writer, field, value, replaced };
        let removals = [None, Some(&b"f"[..])].map(|field| ValueChange::Remove { field, replaced });
        for change in [share].into_iter().chain(removals) {
            for of in [None, Some((origin, 3, 4))] {
                let record = ValueRecord { version: 2, key: b"7", of, change };
                assert_eq!(ValueRecord::read(&record.text().unwrap()), Some(record));
            }
        }
        assert_eq!(replaced.ranges().collect::<Vec<_>>(), [(origin, 3, 4)]);
        let text = with_key(b"").text().unwrap();
        let fragments: Vec<_> =
            (0..).map_while(|index| ValueRecord::piece(&text, 3, index)).collect();
        let joined: Vec<u8> = fragments
            .iter()
            .flat_map(|piece| match ValueRecord::read(piece).unwrap().change {
                ValueChange::Piece { number: 3, text, .. } => text.to_vec(),
                other => panic!("{other:?}"),
            })
            .collect();
        assert!(joined == text && fragments.len() <= PIECES_MAX);
        assert_eq!(fragments.iter().filter(|piece| ValueRecord::ends_write(piece)).count(), 1);
        let field = vec![0; VALUE_KEY_BYTES_MAX + 1];
        let removal = ValueChange::Remove { field: Some(&field), replaced };
        assert_eq!(ValueRecord { version: 2, key: b"7", of: None, change: removal }.text(), None);
        for bad in [
            &b""[..],
            b"\x01\x007",
            b"\x01\x007\x03\x02\0\0\0\0\0\0\0\0\0\0\0",
            b"\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0",
        ] {
            assert_eq!(ValueRecord::read(bad), None, "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn decoded_value_record_round_trips(text in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Some(value) = ValueRecord::read(&text) {
                let again = value.text().unwrap();
                prop_assert_eq!(ValueRecord::read(&again), Some(value));
            }
        }
    }
}
