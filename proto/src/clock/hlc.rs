//! Hybrid logical clock (HLC): wall-clock milliseconds plus a counter that preserves causality.
//!
//! The clock is a pure function of the latest timestamp seen and the wall-clock time passed in.
//! Clock skew can reorder only concurrent writes. Timestamps too far in the future are rejected, so
//! one broken clock cannot advance the whole mesh.

use std::fmt;
use std::time::Duration;

use crate::time::Wall;

/// Maximum lead of a peer's timestamp over the local wall clock. Later timestamps are ignored.
///
/// NTP keeps hosts within tens of milliseconds; a minute allows for hosts without it.
pub(crate) const HLC_AHEAD_MAX: Duration = Duration::from_secs(60);

const COUNTER_BITS: u32 = 16;

/// A hybrid timestamp: 48 bits of milliseconds since the Unix epoch, 16 bits of counter.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hlc(pub u64);

impl Hlc {
    /// Returns the wall-clock part, in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// Returns the logical counter.
    #[must_use]
    pub const fn counter(self) -> u64 {
        self.0 & ((1 << COUNTER_BITS) - 1)
    }

    const fn from_wall(wall: Wall) -> u64 {
        wall.as_millis() << COUNTER_BITS
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.millis(), self.counter())
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hlc({self})")
    }
}

/// The error returned for a timestamp too far in the future. The clock is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timestamp {stamp} is {ahead_ms} ms ahead of the local clock; check clock synchronisation")]
pub(crate) struct TooFarAhead {
    /// The rejected timestamp.
    pub stamp: Hlc,
    /// Its lead over the local wall clock, in milliseconds.
    pub ahead_ms: u64,
}

/// A peer's hybrid logical clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct HybridClock {
    last: u64,
}

impl HybridClock {
    /// Returns a timestamp greater than all timestamps issued or observed so far.
    pub(crate) fn tick(&mut self, wall: Wall) -> Hlc {
        self.last = Hlc::from_wall(wall).max(self.last + 1);
        Hlc(self.last)
    }

    /// Advances the clock to a received timestamp, so that later ticks are greater.
    ///
    /// # Errors
    /// Returns [`TooFarAhead`] if it leads the local wall clock by more than [`HLC_AHEAD_MAX`].
    pub(crate) fn observe(&mut self, stamp: Hlc, wall: Wall) -> Result<(), TooFarAhead> {
        let ahead_ms = stamp.millis().saturating_sub(wall.as_millis());
        if u128::from(ahead_ms) > HLC_AHEAD_MAX.as_millis() {
            return Err(TooFarAhead { stamp, ahead_ms });
        }
        self.last = self.last.max(stamp.0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tick_is_monotonic_when_wall_clock_goes_back() {
        let mut clock = HybridClock::default();
        let a = clock.tick(Wall::from_micros(5_000_000));
        let b = clock.tick(Wall::from_micros(1_000_000));
        assert!(b > a);
        assert_eq!(b.millis(), 5_000);
    }

    #[test]
    fn tick_exceeds_observed_timestamp() {
        let (mut a, mut b) = (HybridClock::default(), HybridClock::default());
        let sent = a.tick(Wall::from_micros(30_000_000));
        b.observe(sent, Wall::from_micros(1_000_000)).unwrap();
        assert!(b.tick(Wall::from_micros(1_000_000)) > sent);
    }

    #[test]
    fn observe_rejects_far_future_timestamp() {
        let mut clock = HybridClock::default();
        let wall = Wall::from_micros(1_000_000);
        let stamp = Hlc((1_000 + 60_001) << 16);
        assert_eq!(clock.observe(stamp, wall), Err(TooFarAhead { stamp, ahead_ms: 60_001 }));
        assert_eq!(clock.tick(wall).millis(), 1_000);
    }
}
