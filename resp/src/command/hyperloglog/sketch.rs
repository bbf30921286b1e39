//! The HyperLogLog algorithm with Redis' hash function and estimator, on an encoded sketch.

use std::borrow::Cow;
use std::f64::consts::LN_2;

use super::encoding::{self, Encoded, INDEX_BITS, REGISTERS};
use crate::command::error::Error;

/// A register holds the position of the lowest set bit among the rest of the hash, counted from 1.
const RANK_MAX: usize = 64 - INDEX_BITS + 1;

/// A register's weight is 2^-rank in units of 1/`ONE`, or `EMPTY_WEIGHT` for rank zero. The sum
/// of all weights thus holds the number of empty registers above the sum of the others.
const ONE: u64 = 1 << 31;
const EMPTY_WEIGHT: u64 = ONE << INDEX_BITS;
/// The weights of each pair of 6-bit registers, valid for ranks below 32.
static PAIR_WEIGHTS: [u64; 1 << 12] = {
    const fn weight(rank: usize) -> u64 {
        if rank == 0 { EMPTY_WEIGHT } else { ONE >> rank }
    }
    let (mut weights, mut pair) = ([0; 1 << 12], 0);
    while pair < weights.len() {
        weights[pair] = weight(pair & 0x3f) + weight(pair >> 6);
        pair += 1;
    }
    weights
};

/// Adds an element. The sketch stays borrowed unless that changes it.
pub(super) fn add(sketch: &mut Cow<'_, [u8]>, element: &[u8]) -> Result<(), Error> {
    let hash = murmur_hash_64a(element);
    let rank = ((hash >> INDEX_BITS) | (1 << (RANK_MAX - 1))).trailing_zeros() as u8 + 1;
    encoding::raise(sketch, hash as usize % REGISTERS, rank)
}

/// Estimates the cardinality with Otmar Ertl's improved estimator (arXiv:1702.01284), like Redis.
pub(super) fn estimate(sketch: &[u8]) -> Result<u64, Error> {
    let (encoded, m) = (Encoded::parse(sketch)?, REGISTERS as f64);
    let (empty, sum) = if let Some(weight) = dense_weight(encoded) {
        ((weight / EMPTY_WEIGHT) as f64, (weight % EMPTY_WEIGHT) as f64 / ONE as f64)
    } else {
        let mut histogram = [0; 64];
        encoded.for_each_run(|_, run| histogram[usize::from(run.rank)] += run.len)?;
        let histogram = histogram.map(|count| count as f64);
        let saturated = m * tau(1.0 - histogram[RANK_MAX] / m);
        let sum = histogram[1..RANK_MAX].iter().rfold(saturated, |sum, count| (sum + count) / 2.0);
        (histogram[0], sum)
    };
    Ok((m * m / (2.0 * LN_2) / (sum + m * sigma(empty / m))).round() as u64)
}

/// Sums the weights of a dense sketch whose ranks are all below 32, which needs no histogram.
fn dense_weight(encoded: Encoded<'_>) -> Option<u64> {
    let Encoded::Dense(groups) = encoded else { return None };
    let (mut weight, mut all_bits) = (0, 0);
    for &[a, b, c] in groups {
        let bits = u32::from_le_bytes([a, b, c, 0]) as usize;
        weight += PAIR_WEIGHTS[bits & 0xfff] + PAIR_WEIGHTS[bits >> 12];
        all_bits |= bits;
    }
    (all_bits & 0o40_40_40_40 == 0).then_some(weight)
}

/// The correction for empty registers: x + Σ x^(2^k) · 2^(k-1). With at least one register in use,
/// terms beyond the 32nd are zero.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let powers = std::iter::successors(Some(x * x), |power| Some(power * power));
    powers.zip(0..32).fold(x, |sum, (power, k)| sum + power * f64::from(1_u32 << k))
}

/// The correction for saturated registers: (1 - x - Σ (1 - x^(2^-k))² · 2^-k) / 3.
fn tau(x: f64) -> f64 {
    if x == 1.0 {
        return 0.0;
    }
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
    use super::*;

    /// The value of `PFADD key a b c` in Redis 7.0.15.
    const SPARSE: &str = "48594c4c01000000000000000000008060f38050b1844bfb80425a";

    /// Decodes all registers, and encodes them again.
    fn recoded(sketch: &[u8]) -> Vec<u8> {
        let mut registers = [0; REGISTERS];
        assert!(Encoded::parse(sketch).and_then(|it| it.merge_into(&mut registers)).is_ok());
        encoding::encode(&registers)
    }

    #[test]
    fn dense_value_and_estimate_equal_those_of_redis() {
        let mut sketch = Cow::from(encoding::EMPTY);
        for index in 0..20_000 {
            assert!(add(&mut sketch, format!("element-{index}").as_bytes()).is_ok());
        }
        let digest = sha1_smol::Sha1::from(&sketch).digest().to_string();
        assert_eq!(digest, "4cb23135942fab45c946eee97e61227eaee5e6c9");
        assert!(recoded(&sketch) == *sketch);
        assert_eq!(estimate(&sketch).ok(), Some(19_902));
    }

    #[test]
    fn sparse_value_is_read_unless_corrupt() {
        let value = hex::decode(SPARSE).unwrap();
        let mut sketch = Cow::from(&value);
        assert_eq!(estimate(&value).ok(), Some(3));
        assert!(add(&mut sketch, b"b").is_ok() && matches!(sketch, Cow::Borrowed(_)));
        assert!(estimate(&[&value[..], &[0]].concat()).is_err());
        assert!((0..value.len()).all(|len| estimate(&value[..len]).is_err()));
    }

    #[test]
    fn sparse_value_equals_that_of_redis_until_a_rank_is_too_high() {
        let mut sketch = Cow::from(encoding::EMPTY);
        assert!([b"a", b"b", b"c"].iter().all(|it| add(&mut sketch, *it).is_ok()));
        assert_eq!([hex::encode(&sketch), hex::encode(recoded(&sketch))], [SPARSE; 2]);
        for (rank, is_sparse) in [(32, true), (33, false)] {
            assert!((0..9).all(|index| encoding::raise(&mut sketch, index, rank).is_ok()));
            for value in [&*sketch, &recoded(&sketch)] {
                assert_eq!((value.len() < 100, estimate(value).ok()), (is_sparse, Some(12)));
            }
        }
    }
}
