//! Simulated clocks: a monotonic clock that can drift, and a wall clock that can jump.
//!
//! Both derive from the simulation's *true time*, in nanoseconds since its start, which peers never
//! observe.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crossbeam::atomic::AtomicCell;
use weft_proto::time::{Instant, Now, Wall};

/// The wall-clock time at the start of every simulation, in microseconds.
const WALL_CLOCK_START_US: u64 = 1_750_000_000_000_000;
const MILLION: i64 = 1_000_000;

/// A peer's clocks, shared between the driver, the process and its caches.
///
/// A run is single-threaded, but caches can be sent to any thread, hence the cell and the atomic.
/// Caches read the clock on every call, without locking.
#[derive(Debug)]
pub(super) struct SharedClock {
    /// Accessed with `Relaxed` ordering, because a single thread writes and reads it.
    true_now: Arc<AtomicU64>,
    clock: AtomicCell<Clock>,
}

impl SharedClock {
    pub(super) fn new(true_now: Arc<AtomicU64>, clock: Clock) -> Arc<Self> {
        Arc::new(Self { true_now, clock: AtomicCell::new(clock) })
    }

    /// Modifies the clock. Not atomic: only the simulation thread may call this.
    pub(super) fn update(&self, f: impl FnOnce(&mut Clock)) {
        let mut clock = self.clock.load();
        f(&mut clock);
        self.clock.store(clock);
    }

    /// Returns the peer's current clock readings.
    pub(super) fn now(&self) -> Now {
        self.clock.load().read(self.true_now.load(Relaxed))
    }

    #[cfg(feature = "strong")]
    pub(super) fn true_now(&self) -> u64 {
        self.true_now.load(Relaxed)
    }

    /// See [`Clock::true_time_of`].
    pub(super) fn true_time_of(&self, deadline: Instant) -> u64 {
        self.clock.load().true_time_of(deadline)
    }
}

/// The monotonic and wall clocks of one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// The true time of the last rate change.
    base_true: u64,
    /// The monotonic clock's reading at `base_true`.
    base_local: u64,
    /// How fast the monotonic clock runs relative to true time, in parts per million.
    drift_ppm: i64,
    /// How far the wall clock is ahead of true time, in microseconds.
    skew_us: i64,
}

impl Clock {
    /// Creates clocks without drift or skew. The monotonic clock is offset by `origin`.
    pub(super) const fn new(true_now: u64, origin: u64) -> Self {
        Self { base_true: true_now, base_local: origin + true_now, drift_ppm: 0, skew_us: 0 }
    }

    fn local_at(&self, true_now: u64) -> u64 {
        let elapsed = true_now.saturating_sub(self.base_true).cast_signed();
        // Splitting off whole millions keeps the products small, and dividing by a constant is
        // cheap.
        let (millions, rest) = (elapsed / MILLION, elapsed % MILLION);
        let drifted = millions * self.drift_ppm + (rest * self.drift_ppm).div_euclid(MILLION);
        self.base_local.saturating_add_signed(elapsed + drifted)
    }

    /// Returns the clock readings at the given true time.
    pub(super) fn read(&self, true_now: u64) -> Now {
        let wall_us = WALL_CLOCK_START_US + true_now / 1_000;
        Now {
            at: Instant::from_nanos(self.local_at(true_now)),
            wall: Wall::from_micros(wall_us.saturating_add_signed(self.skew_us)),
        }
    }

    /// Returns the earliest true time at which the monotonic clock reads at least `deadline`.
    pub(super) fn true_time_of(&self, deadline: Instant) -> u64 {
        let ahead = deadline.as_nanos().saturating_sub(self.base_local);
        if ahead == 0 {
            return self.base_true;
        }
        let (million, rate) = (MILLION.cast_unsigned(), (MILLION + self.drift_ppm).cast_unsigned());
        // Split the division to keep the products small, as in `local_at`.
        let ahead = (ahead / rate).saturating_mul(million) + ahead % rate * million / rate;
        let mut true_time = self.base_true.saturating_add(ahead);
        while self.local_at(true_time) < deadline.as_nanos() {
            true_time += 1;
        }
        true_time
    }

    /// Changes the rate of the monotonic clock from `true_now` on.
    pub(super) fn set_drift(&mut self, true_now: u64, ppm: i64) {
        (self.base_local, self.base_true) = (self.local_at(true_now), true_now);
        self.drift_ppm = ppm;
    }

    /// Sets the wall clock's offset from true time.
    pub(super) fn set_skew(&mut self, offset: Duration, behind: bool) {
        let offset = i64::try_from(offset.as_micros()).unwrap_or(i64::MAX / 2);
        self.skew_us = if behind { -offset } else { offset };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_maps_to_earliest_true_time_under_drift() {
        let mut clock = Clock::new(5, 1_000);
        for ppm in [-500, 0, 333, 200_000] {
            clock.set_drift(1_000_000, ppm);
            for ahead in [0, 1, 17, 1_000_000_007] {
                let deadline = clock.read(1_000_000).at + Duration::from_nanos(ahead);
                let true_time = clock.true_time_of(deadline);
                assert!(clock.read(true_time).at >= deadline);
                assert!(true_time == 1_000_000 || clock.read(true_time - 1).at < deadline);
            }
        }
    }

    #[test]
    fn skew_moves_wall_clock_but_not_monotonic_clock() {
        let mut clock = Clock::new(0, 0);
        let before = clock.read(1_000);
        clock.set_skew(Duration::from_secs(10), true);
        let after = clock.read(1_000);
        assert_eq!(before.at, after.at);
        assert_eq!(before.wall.as_micros() - after.wall.as_micros(), 10_000_000);
    }
}
