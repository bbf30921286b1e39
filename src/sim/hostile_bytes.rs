//! A seeded mutation fuzzer, which derives malformed inputs from valid ones.

use super::rng::Draw;

/// The default maximum length: more than the largest datagram, and enough for an HTTP request.
const BYTES_MAX_DEFAULT: usize = 4_096;
/// One in this many inputs starts as random bytes instead of a sample.
const RANDOM_SHARE: usize = 16;
/// The maximum length of those bytes, and of the mutations applied to one input. More of either
/// would mostly produce inputs that a decoder rejects at its first check.
const RANDOM_BYTES_MAX: usize = 300;
const MUTATIONS_MAX: usize = 4;
/// Numbers at which length and offset calculations tend to overflow.
const BOUNDARIES: [u64; 12] = [
    0,
    1,
    0x7f,
    0xff,
    0x1000,
    0x7fff,
    0xffff,
    0x7fff_ffff,
    0xffff_ffff,
    u64::MAX >> 1,
    u64::MAX - 1,
    u64::MAX,
];

/// An endless iterator of malformed inputs, for testing a [`Codec`](crate::Codec) or other decoder.
///
/// Most inputs are one of the samples with up to four mutations: a flipped bit, a replaced or
/// inserted byte, a truncation, an extreme little-endian integer, a repeated part or a splice with
/// another sample. The others start as random bytes. Some inputs are therefore still valid. The
/// same seed and samples produce the same inputs on every machine.
///
/// # Examples
///
/// ```
/// use weft::sim::HostileBytes;
/// use weft::{Codec, Raw};
///
/// for bytes in HostileBytes::new(7, &["Ada", "Gödel"]).take(1_000) {
///     if let Ok(name) = Codec::<String>::decode(&Raw, &bytes) {
///         assert_eq!(Raw.encode(&name).unwrap(), bytes);
///     }
/// }
/// ```
#[doc(alias("fuzz", "mutator"))]
#[derive(Clone, Debug)]
pub struct HostileBytes<'a, S> {
    draw: Draw,
    samples: &'a [S],
    bytes_max: usize,
}

impl<'a, S: AsRef<[u8]>> HostileBytes<'a, S> {
    /// Creates a generator that mutates `samples`, which should be valid inputs. Without samples,
    /// all inputs start as random bytes.
    #[must_use]
    pub const fn new(seed: u64, samples: &'a [S]) -> Self {
        Self { draw: Draw::new(seed), samples, bytes_max: BYTES_MAX_DEFAULT }
    }

    /// Sets the length to which inputs are truncated. The default is 4,096 bytes.
    #[must_use]
    pub const fn max_len(self, bytes: usize) -> Self {
        Self { bytes_max: bytes, ..self }
    }

    fn byte(&mut self) -> u8 {
        self.draw.bits().to_le_bytes()[0]
    }

    fn sample(&mut self) -> &'a [u8] {
        self.samples.get(self.draw.below(self.samples.len())).map_or(&[], AsRef::as_ref)
    }

    fn mutate(&mut self, input: &mut Vec<u8>) {
        let offset = self.draw.below(input.len());
        match self.draw.below(8) {
            0 | 1 if !input.is_empty() => input[offset] ^= 1 << self.draw.below(8),
            2 if !input.is_empty() => input[offset] = self.byte(),
            3 => input.truncate(offset),
            4 => {
                // Integer fields are most likely at aligned offsets.
                let width: usize = *self.draw.pick(&[1, 2, 4, 8]);
                let (value, offset) = (self.draw.pick(&BOUNDARIES), offset & !(width - 1));
                if let Some(field) = input.get_mut(offset..offset + width) {
                    field.copy_from_slice(&value.to_le_bytes()[..width]);
                }
            }
            5 => {
                let other = self.sample();
                input.truncate(offset);
                input.extend_from_slice(&other[self.draw.below(other.len())..]);
            }
            6 => input.extend_from_within(offset..offset + self.draw.below(input.len() - offset)),
            _ => input.insert(offset, self.byte()),
        }
    }
}

impl<S: AsRef<[u8]>> Iterator for HostileBytes<'_, S> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut input = if self.samples.is_empty() || self.draw.below(RANDOM_SHARE) == 0 {
            (0..self.draw.below(RANDOM_BYTES_MAX)).map(|_| self.byte()).collect()
        } else {
            self.sample().to_vec()
        };
        for _ in 0..self.draw.below(MUTATIONS_MAX + 1) {
            self.mutate(&mut input);
        }
        input.truncate(self.bytes_max);
        Some(input)
    }
}
