//! The elements of a small collection in one buffer.
//!
//! Each element is its name and its value, each after its length. A length below 128 takes one byte.
//! Any other takes two, big-endian, with the highest bit set.

use std::cmp::Ordering;

use crate::keyspace::layout::Kind;

/// The most elements and bytes, which every search and edit may pass over.
pub(in crate::keyspace) const LEN_MAX: usize = 128;
pub(in crate::keyspace) const BYTES_MAX: usize = 4 << 10;
const LONG: u8 = 0x80;

/// Packed elements with random access.
#[derive(Debug, Default)]
pub(super) struct Packed {
    bytes: Vec<u8>,
    starts: Vec<u16>,
}

impl Packed {
    /// `bytes` must be [valid](is_valid).
    pub(super) fn new(bytes: &[u8]) -> Self {
        let (mut starts, mut rest) = (Vec::with_capacity(LEN_MAX.min(bytes.len() / 2)), bytes);
        while let (start, Some(_)) = (bytes.len() - rest.len(), take_element(&mut rest)) {
            starts.push(start as u16);
        }
        Self { bytes: bytes.to_vec(), starts }
    }

    pub(super) const fn len(&self) -> usize {
        self.starts.len()
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn at(&self, index: usize) -> (&[u8], &[u8]) {
        self.element_from(self.starts[index])
    }

    /// Like [`slice::binary_search_by`].
    pub(super) fn binary_search_by(
        &self,
        compare: impl Fn((&[u8], &[u8])) -> Ordering,
    ) -> Result<usize, usize> {
        self.starts.binary_search_by(|&start| compare(self.element_from(start)))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        elements(&self.bytes)
    }

    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        self.iter().position(|(other, _)| other == name)
    }

    /// Returns whether one more element fits.
    pub(super) const fn has_room(&self, name: &[u8], value: &[u8]) -> bool {
        self.len() < LEN_MAX && self.bytes.len() + name.len() + value.len() <= BYTES_MAX
    }

    /// Inserts an element for which there is [room](Self::has_room).
    pub(super) fn insert(&mut self, index: usize, name: &[u8], value: &[u8]) {
        let (start, end) = (self.start_of(index), self.bytes.len());
        put_element(&mut self.bytes, name, value);
        let added = self.bytes.len() - end;
        self.bytes[start..].rotate_right(added);
        self.starts[index..].iter_mut().for_each(|later| *later += added as u16);
        self.starts.insert(index, start as u16);
    }

    pub(super) fn remove(&mut self, index: usize) {
        let removed = self.bytes.drain(self.start_of(index)..self.start_of(index + 1)).len();
        self.starts.remove(index);
        self.starts[index..].iter_mut().for_each(|later| *later -= removed as u16);
    }

    fn element_from(&self, start: u16) -> (&[u8], &[u8]) {
        take_element(&mut &self.bytes[start.into()..]).expect("invariant: an element starts there")
    }

    fn start_of(&self, index: usize) -> usize {
        self.starts.get(index).map_or(self.bytes.len(), |&start| start.into())
    }
}

pub(in crate::keyspace) const fn len_max(kind: Kind) -> usize {
    match kind {
        Kind::Hash | Kind::Set | Kind::List | Kind::SortedSet => LEN_MAX,
        Kind::String | Kind::Stream | Kind::LargeString => 0,
    }
}

/// Iterates over the names and values.
pub(in crate::keyspace) fn elements(mut bytes: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || take_element(&mut bytes))
}

/// Returns the value of the element with this name.
pub(in crate::keyspace) fn find<'a>(bytes: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    elements(bytes).find(|element| element.0 == name).map(|(_, value)| value)
}

/// Checks the elements that another peer has written. Those of a list or sorted set are in order.
pub(in crate::keyspace) fn is_valid(kind: Kind, bytes: &[u8]) -> bool {
    let score = |value: &[u8]| value.try_into().map_or(f64::NAN, f64::from_be_bytes);
    let (mut rest, mut previous) = (bytes, None::<(&[u8], &[u8])>);
    for _ in 0..LEN_MAX {
        let Some((name, value)) = take_element(&mut rest) else { break };
        let is_valid = match kind {
            Kind::String | Kind::Stream | Kind::LargeString => false,
            Kind::Hash => true,
            Kind::Set => value.is_empty(),
            Kind::List => name.len() == size_of::<u64>() && previous.is_none_or(|it| it.0 < name),
            Kind::SortedSet => {
                let precedes = |it: (&[u8], &[u8])| {
                    (score(it.1), it.0).partial_cmp(&(score(value), name)) == Some(Ordering::Less)
                };
                !score(value).is_nan() && previous.is_none_or(precedes)
            }
        };
        if !is_valid {
            return false;
        }
        previous = Some((name, value));
    }
    rest.is_empty() && bytes.len() <= BYTES_MAX
}

/// Appends an element of at most [`BYTES_MAX`].
pub(in crate::keyspace) fn put_element(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    for field in [name, value] {
        match (field.len() as u16).to_be_bytes() {
            [0, low] if low < LONG => out.push(low),
            [high, low] => out.extend([high | LONG, low]),
        }
        out.extend_from_slice(field);
    }
}

/// Leaves `bytes` unchanged if the element is incomplete.
#[inline]
pub(in crate::keyspace) fn take_element<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let split_field = |bytes: &'a [u8]| match bytes {
        [len @ ..LONG, rest @ ..] => rest.split_at_checked((*len).into()),
        [high, low, rest @ ..] => {
            rest.split_at_checked(u16::from_be_bytes([high & !LONG, *low]).into())
        }
        _ => None,
    };
    let (name, rest) = split_field(bytes)?;
    let value;
    (value, *bytes) = split_field(rest)?;
    Some((name, value))
}
