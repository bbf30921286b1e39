//! Seeded pseudorandom numbers for the simulation.

use std::ops::Range;
use std::time::Duration;

use weft_proto::rng::Rng;

/// A deterministic pseudorandom number generator. Equal seeds produce equal sequences.
#[doc(alias = "Rng")]
#[derive(Clone, Debug)]
pub struct Draw {
    rng: Rng,
}

impl Draw {
    /// Creates a generator from `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed) }
    }

    /// Derives a new generator whose sequence does not depend on later use of this one.
    #[must_use]
    pub const fn fork(&mut self) -> Self {
        Self::new(self.rng.next())
    }

    /// Returns 64 random bits.
    pub const fn bits(&mut self) -> u64 {
        self.rng.next()
    }

    /// Returns a number in `0..n`, or zero if `n` is zero.
    pub fn below(&mut self, n: usize) -> usize {
        self.rng.below(n)
    }

    /// Returns a number in `range`.
    pub fn within(&mut self, range: Range<u64>) -> u64 {
        let span = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        range.start + self.below(span) as u64
    }

    /// Returns a duration in `range`, with a roughly log-uniform distribution.
    ///
    /// Each doubling of the range is equally likely, so short durations are as common as long ones.
    /// Only integer arithmetic is used, so the result is the same on every machine.
    pub fn time(&mut self, range: Range<Duration>) -> Duration {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX / 4);
        let (low, high) = (nanos(range.start).max(1), nanos(range.end));
        let doublings = (high / low).max(1).ilog2() as usize;
        let from = low << self.below(doublings + 1);
        Duration::from_nanos(self.within(from..(2 * from).min(high).max(from + 1)))
    }

    /// Returns a number that is at least 0 and less than 1.
    pub fn share(&mut self) -> f64 {
        // An `f64` has 53 bits of precision.
        (self.rng.next() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Returns true with the given probability. A probability of zero consumes no randomness.
    pub fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.share() < probability
    }

    /// Returns a random element of `choices`.
    ///
    /// # Panics
    /// Panics if `choices` is empty.
    pub fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len())]
    }

    /// Shuffles `list` in place.
    pub fn shuffle<T>(&mut self, list: &mut [T]) {
        for index in (1..list.len()).rev() {
            list.swap(index, self.below(index + 1));
        }
    }
}
