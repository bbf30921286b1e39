//! A HyperLogLog sketch with Redis' hash function and string layout, so that values can be moved
//! between the two with `GET` and `SET`.
//!
//! The string starts with `HYLL`, an encoding byte, three unused bytes and a cached estimate. Both
//! the dense and the sparse encoding are read; only the dense one is written.

use std::f64::consts::LN_2;

use crate::command::error::Error;

const INDEX_BITS: usize = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// A register holds the position of the lowest set bit among the rest of the hash, counted from 1.
const RANK_MAX: usize = 64 - INDEX_BITS + 1;
/// The dense encoding packs four 6-bit registers into three bytes, lowest bits first.
const DENSE_BYTES: usize = REGISTERS / 4 * 3;
/// The high bit of the last byte marks the cached estimate as out of date.
const DENSE_HEADER: &[u8; 16] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";

pub(super) struct Sketch {
    registers: Vec<u8>,
}

impl Sketch {
    pub(super) fn new() -> Self {
        Self { registers: vec![0; REGISTERS] }
    }

    /// Returns whether the sketch changed.
    pub(super) fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur_hash_64a(element);
        let rank = ((hash >> INDEX_BITS) | (1 << (RANK_MAX - 1))).trailing_zeros() as u8 + 1;
        let register = &mut self.registers[hash as usize % REGISTERS];
        let grows = rank > *register;
        *register = rank.max(*register);
        grows
    }

    /// Adds all elements of an encoded sketch.
    pub(super) fn merge(&mut self, value: &[u8]) -> Result<(), Error> {
        match value.split_at_checked(DENSE_HEADER.len()) {
            Some(([b'H', b'Y', b'L', b'L', 0, ..], body)) if body.len() == DENSE_BYTES => {
                self.merge_dense(body);
                Ok(())
            }
            Some(([b'H', b'Y', b'L', b'L', 1, ..], body)) => self
                .merge_sparse(body)
                .ok_or(Error::fixed("INVALIDOBJ Corrupted HLL object detected")),
            _ => Err(Error::fixed("WRONGTYPE Key is not a valid HyperLogLog string value.")),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(DENSE_HEADER.len() + DENSE_BYTES);
        value.extend_from_slice(DENSE_HEADER);
        for group in self.registers.chunks_exact(4) {
            let packed = group.iter().rfold(0, |packed, &rank| (packed << 6) | u32::from(rank));
            value.extend_from_slice(&packed.to_le_bytes()[..3]);
        }
        value
    }

    /// Estimates the cardinality with Otmar Ertl's improved estimator (arXiv:1702.01284), as Redis
    /// does.
    pub(super) fn estimate(&self) -> u64 {
        let mut histogram = [0.0; 64];
        for &rank in &self.registers {
            histogram[usize::from(rank)] += 1.0;
        }
        let m = REGISTERS as f64;
        let saturated = m * tau(1.0 - histogram[RANK_MAX] / m);
        let sum = histogram[1..RANK_MAX].iter().rfold(saturated, |sum, count| (sum + count) / 2.0);
        (m * m / (2.0 * LN_2) / (sum + m * sigma(histogram[0] / m))).round() as u64
    }

    fn merge_dense(&mut self, body: &[u8]) {
        for (group, bytes) in self.registers.chunks_exact_mut(4).zip(body.chunks_exact(3)) {
            let packed = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
            for (index, register) in group.iter_mut().enumerate() {
                *register = ((packed >> (6 * index)) as u8 & 0x3f).max(*register);
            }
        }
    }

    /// The sparse encoding is a sequence of runs that must cover all registers exactly.
    fn merge_sparse(&mut self, body: &[u8]) -> Option<()> {
        let mut rest = self.registers.as_mut_slice();
        let mut bytes = body.iter().copied();
        while let Some(byte) = bytes.next() {
            let (rank, extra_len) = match byte >> 6 {
                0 => (0, byte.into()),
                1 => (0, u16::from_be_bytes([byte & 0x3f, bytes.next()?])),
                _ => (((byte >> 2) & 0x1f) + 1, (byte & 3).into()),
            };
            let (run, tail) = rest.split_at_mut_checked(usize::from(extra_len) + 1)?;
            run.iter_mut().for_each(|register| *register = rank.max(*register));
            rest = tail;
        }
        rest.is_empty().then_some(())
    }
}

/// The correction for empty registers: x + Σ x^(2^k) · 2^(k-1). With at least one register in use,
/// terms beyond the 32nd are zero.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    (1..=32).fold(x, |sum, k| sum + x.powf(2f64.powi(k)) * 2f64.powi(k - 1))
}

/// The correction for saturated registers: (1 - x - Σ (1 - x^(2^-k))² · 2^-k) / 3.
fn tau(x: f64) -> f64 {
    let weights = (1..=64).map(|k| 0.5f64.powi(k));
    weights.fold(1.0 - x, |sum, weight| sum - (1.0 - x.powf(weight)).powi(2) * weight) / 3.0
}

/// Austin Appleby's MurmurHash64A, with the seed that Redis uses.
fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    let multiply = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let shift = |word: u64| word ^ (word >> 47);
    let (words, tail) = bytes.as_chunks();
    let mut hash = SEED ^ multiply(bytes.len() as u64);
    for &word in words {
        hash = multiply(hash ^ multiply(shift(multiply(u64::from_le_bytes(word)))));
    }
    if !tail.is_empty() {
        hash = multiply(hash ^ tail.iter().rfold(0, |word, &byte| (word << 8) | u64::from(byte)));
    }
    shift(multiply(shift(hash)))
}

#[cfg(test)]
mod tests {
    use super::Sketch;

    /// The value of `PFADD key a b c` in Redis 7.0.15.
    const SPARSE: &str = "48594c4c01000000000000000000008060f38050b1844bfb80425a";

    #[test]
    fn dense_value_and_estimate_equal_those_of_redis() {
        let mut sketch = Sketch::new();
        for index in 0..20_000 {
            sketch.add(format!("element-{index}").as_bytes());
        }
        let value = sketch.encode();
        let digest = sha1_smol::Sha1::from(&value).digest().to_string();
        assert_eq!(digest, "4cb23135942fab45c946eee97e61227eaee5e6c9");
        let mut decoded = Sketch::new();
        assert!(decoded.merge(&value).is_ok());
        assert_eq!(decoded.estimate(), 19_902);
    }

    #[test]
    fn sparse_value_is_read_unless_corrupt() {
        let value = hex::decode(SPARSE).unwrap();
        let mut sketch = Sketch::new();
        assert!(sketch.merge(&value).is_ok());
        assert_eq!(sketch.estimate(), 3);
        assert!(!sketch.add(b"b"));
        assert!(sketch.merge(&[&value[..], &[0]].concat()).is_err());
        assert!((0..value.len()).all(|len| sketch.merge(&value[..len]).is_err()));
    }
}
