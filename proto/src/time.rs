//! Time types for the sans-I/O core, and a latency histogram.
//!
//! The core never reads a clock: the driver passes the time in. [`Instant`] is monotonic and local
//! to one peer. [`Wall`] is wall-clock time, used only for hybrid logical clocks and generations.
//! Both are plain integers, so a run with the same inputs replays byte for byte.

use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

/// Assumed maximum clock drift, as one part in this number. A time service can slew a clock for
/// minutes, and Linux allows a rate error of up to 10%.
pub const SLEW_ONE_IN: u32 = 10;

/// Shortens `time` by the worst-case clock slew.
///
/// While a host's clock shows less than the result, less than `time` has really elapsed, even if
/// the clock runs 10% slow.
#[must_use]
pub fn unslewed(time: Duration) -> Duration {
    time - time / (SLEW_ONE_IN - 1)
}

/// A point on one peer's monotonic clock, in nanoseconds since an origin the driver chose.
///
/// Instants of different peers cannot be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// The driver's origin of time.
    pub const ZERO: Self = Self(0);

    /// Creates the instant `nanos` nanoseconds after the driver's origin.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the driver's origin.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    #[must_use]
    pub const fn saturating_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Instant {
    type Output = Self;
    fn add(self, rhs: Duration) -> Self {
        Self(self.0.saturating_add(nanos(rhs)))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, rhs: Duration) {
        *self = *self + rhs;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;
    fn sub(self, rhs: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(rhs)))
    }
}

/// A histogram of durations, with fixed buckets from 100 µs to 30 s.
#[doc(alias = "histogram")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// One count per entry of [`BOUNDS`](Self::BOUNDS), followed by the overflow bucket.
    counts: [u64; Self::BOUNDS.len() + 1],
    sum: Duration,
}

impl Times {
    /// Inclusive upper bounds of the buckets, in microseconds. One more bucket counts longer
    /// durations.
    pub const BOUNDS: [u64; 12] = [
        100, 300, 1_000, 3_000, 10_000, 30_000, 100_000, 300_000, 1_000_000, 3_000_000, 10_000_000,
        30_000_000,
    ];

    /// Creates a histogram from per-bucket counts, indexed by [`place_of`](Self::place_of), and the
    /// sum of all durations.
    #[must_use]
    pub const fn of(counts: [u64; Self::BOUNDS.len() + 1], sum: Duration) -> Self {
        Self { counts, sum }
    }

    /// Returns the index of the bucket for `time`: that of the lowest bound it does not exceed, or
    /// `BOUNDS.len()` if it exceeds them all.
    #[must_use]
    pub fn place_of(time: Duration) -> usize {
        let within = |&bound: &u64| time <= Duration::from_micros(bound);
        Self::BOUNDS.iter().position(within).unwrap_or(Self::BOUNDS.len())
    }

    /// Records one duration.
    #[doc(alias("observe", "record"))]
    pub fn note(&mut self, time: Duration) {
        self.counts[Self::place_of(time)] += 1;
        self.sum += time;
    }

    /// Returns each upper bound in seconds, with the number of durations at or below it.
    ///
    /// These are the buckets of a Prometheus histogram. For the `+Inf` bucket, use the count from
    /// [`total`](Self::total).
    pub fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounds = Self::BOUNDS.map(|bound| Duration::from_micros(bound).as_secs_f64());
        let sum = self.counts.iter().scan(0, |sum, count| {
            *sum += count;
            Some(*sum)
        });
        bounds.into_iter().zip(sum.collect::<Vec<u64>>())
    }

    /// Returns the number of recorded durations and their sum.
    #[must_use]
    pub fn total(&self) -> (u64, Duration) {
        (self.counts.iter().sum(), self.sum)
    }
}

/// Wall-clock time, in microseconds since the Unix epoch.
///
/// It can jump in either direction. No correctness check in this crate compares it across peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Wall(u64);

impl Wall {
    /// Creates the time `micros` microseconds after the Unix epoch.
    #[must_use]
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// Returns the microseconds since the Unix epoch.
    #[must_use]
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the milliseconds since the Unix epoch.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000
    }
}

/// Monotonic and wall-clock time, read together by the driver and passed with each input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time.
    pub at: Instant,
    /// Wall-clock time.
    pub wall: Wall,
}
