//! Workload generation: keys, values and access sequences.
//!
//! Everything is generated from a seed before measurement starts and is identical for all
//! contenders. Popularity ranks are assigned to keys at random, so popular keys are not adjacent in
//! memory or in insertion order.

use std::sync::Arc;

use super::types::{BLOCK_BYTES, Block, Text, User};
use crate::keys::{self, SplitMix};

/// Zipf exponent: the key of rank r is accessed with probability proportional to r^-0.99.
pub(crate) const SKEW: f64 = 0.99;
/// Set in steps that overwrite the key instead of reading it.
pub(crate) const WRITE_FLAG: u32 = 1 << 31;
/// Approximate sequence length per key. It is several times what any contender consumes in a slice.
const STEPS_PER_KEY: usize = 4;
/// Least length of a random sequence, which is more than a branch predictor can learn.
const STEPS_RANDOM_MIN: usize = 1 << 18;
/// Length of a single-key sequence, which fits in the L1 cache.
const STEPS_HOT: usize = 1_024;

/// A cyclic sequence of key indices in access order.
pub(crate) struct Sequence {
    /// The length is a power of two, so that wrapping around is a bit mask.
    steps: Box<[u32]>,
}

impl Sequence {
    /// Returns a sequence that always accesses key 0.
    #[must_use]
    pub(crate) fn hot() -> Self {
        Self { steps: vec![0; STEPS_HOT].into() }
    }

    /// Returns a sequence that draws each of `keys` keys equally often.
    #[must_use]
    pub(crate) fn uniform(seed: u64, keys: usize) -> Self {
        let mut random = SplitMix(seed);
        let steps = (keys * STEPS_PER_KEY).next_power_of_two().max(STEPS_RANDOM_MIN);
        Self { steps: (0..steps).map(|_| (random.next() % keys as u64) as u32).collect() }
    }

    /// Returns a Zipf-distributed sequence over `keys` keys, in which the fraction `writes` of the
    /// steps overwrite.
    #[must_use]
    pub(crate) fn zipf(seed: u64, keys: usize, writes: f64) -> Self {
        let indices = shuffled(seed, keys);
        let zipf = Zipf::new(keys, SKEW);
        let mut random = SplitMix(seed);
        let steps = (0..(keys * STEPS_PER_KEY).next_power_of_two()).map(|_| {
            let index = indices[zipf.sample(&mut random)];
            if uniform(&mut random) < writes { index | WRITE_FLAG } else { index }
        });
        Self { steps: steps.collect() }
    }

    /// Returns the number of steps before the sequence repeats.
    pub(crate) fn len(&self) -> usize {
        self.steps.len()
    }

    /// Returns the key index and write flag at `step`.
    #[inline]
    pub(crate) fn at(&self, step: usize) -> u32 {
        self.steps[step & (self.steps.len() - 1)]
    }
}

/// Returns a random permutation of `0..count`.
pub(super) fn shuffled(seed: u64, count: usize) -> Vec<u32> {
    let count = u32::try_from(count).expect("invariant: the key count fits in a u32");
    let mut random = SplitMix(!seed);
    let mut indices: Vec<u32> = (0..count).collect();
    for last in (1..indices.len()).rev() {
        indices.swap(last, (random.next() % (last as u64 + 1)) as usize);
    }
    indices
}

/// Returns a uniform random number in [0, 1).
fn uniform(random: &mut SplitMix) -> f64 {
    (random.next() >> 11) as f64 / (1_u64 << 53) as f64
}

/// Exact sampler of zero-based ranks with probability proportional to (rank + 1)^-skew. Uses
/// rejection-inversion (Hoermann and Derflinger, 1996) and requires a skew other than 1.
struct Zipf {
    ranks: f64,
    skew: f64,
    low: f64,
    high: f64,
    squeeze: f64,
}

impl Zipf {
    fn new(ranks: usize, skew: f64) -> Self {
        let ranks = ranks as f64;
        let mut zipf = Self { ranks, skew, low: 0.0, high: 0.0, squeeze: 0.0 };
        zipf.low = zipf.area(1.5) - 1.0;
        zipf.high = zipf.area(ranks + 0.5);
        zipf.squeeze = 2.0 - zipf.area_inverse(zipf.area(2.5) - 2_f64.powf(-skew));
        zipf
    }

    /// Returns the integral of x^-skew, up to a constant.
    fn area(&self, x: f64) -> f64 {
        (x.powf(1.0 - self.skew) - 1.0) / (1.0 - self.skew)
    }

    fn area_inverse(&self, area: f64) -> f64 {
        (1.0 + area * (1.0 - self.skew)).powf(1.0 / (1.0 - self.skew))
    }

    fn sample(&self, random: &mut SplitMix) -> usize {
        loop {
            let area = self.high + uniform(random) * (self.low - self.high);
            let x = self.area_inverse(area);
            let rank = x.round().clamp(1.0, self.ranks);
            if rank - x <= self.squeeze || area >= self.area(rank + 0.5) - rank.powf(-self.skew) {
                return rank as usize - 1;
            }
        }
    }
}

/// Returns `count` string keys.
#[must_use]
pub(crate) fn text_keys(seed: u64, count: usize) -> Vec<Text> {
    keys::generate(seed, count)
}

/// Returns `count` distinct integer keys.
#[must_use]
pub(crate) fn number_keys(seed: u64, count: usize) -> Vec<u64> {
    let mut random = SplitMix(seed);
    (0..count).map(|_| random.next()).collect()
}

/// Returns one value per key. All contenders share these blocks, so that they fit in memory
/// together and can be interleaved.
#[must_use]
pub(crate) fn blocks(count: usize) -> Vec<Block> {
    (0..count).map(|number| Block::from([number.to_le_bytes()[0]; BLOCK_BYTES])).collect()
}

/// Like [`blocks`], with an application's type.
#[must_use]
pub(crate) fn users(count: usize) -> Vec<Arc<User>> {
    let user = |number: usize| User { fields: [number.to_le_bytes()[0]; BLOCK_BYTES] };
    (0..count).map(user).map(Arc::new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zipf_frequencies_match_distribution() {
        const RANKS: usize = 1_000;
        const DRAWS: usize = 400_000;
        let (zipf, mut random) = (Zipf::new(RANKS, SKEW), SplitMix(3));
        let mut counts = [0_u32; RANKS];
        (0..DRAWS).for_each(|_| counts[zipf.sample(&mut random)] += 1);
        let weight = |rank: usize| (rank as f64 + 1.0).powf(-SKEW);
        let total: f64 = (0..RANKS).map(weight).sum();
        for rank in [0, 1, 2, 9, 99] {
            let expected = DRAWS as f64 * weight(rank) / total;
            let deviation = (f64::from(counts[rank]) - expected).abs();
            // The tolerance is five standard deviations, and the seed is fixed.
            assert!(
                deviation < 5.0 * expected.sqrt(),
                "rank {rank}: {} of {expected}",
                counts[rank]
            );
        }
    }

    #[test]
    fn sequence_wraps_stays_in_range_and_marks_writes() {
        let sequence = Sequence::zipf(5, 1_000, 0.2);
        assert_eq!(sequence.len(), 4_096);
        assert_eq!(sequence.at(17), sequence.at(17 + sequence.len()));
        let steps = || (0..sequence.len()).map(|step| sequence.at(step));
        assert!(steps().all(|step| step & !WRITE_FLAG < 1_000));
        let writes = steps().filter(|step| step & WRITE_FLAG != 0).count();
        assert!((700..950).contains(&writes), "{writes}");
        let hot = Sequence::hot();
        assert!((0..5_000).all(|step| hot.at(step) == 0));
    }
}
