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
const CALENDAR_START: u64 = 1_750_000_000_000_000;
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
    pub(super) fn change(&self, change: impl FnOnce(&mut Clock)) {
        let mut clock = self.clock.load();
        change(&mut clock);
        self.clock.store(clock);
    }

    /// Returns the peer's current clock readings.
    pub(super) fn now(&self) -> Now {
        self.clock.load().read(self.true_now.load(Relaxed))
    }

    /// See [`Clock::true_time_of`].
    pub(super) fn when(&self, at: Instant) -> u64 {
        self.clock.load().when(at)
    }
}

/// The monotonic and wall clocks of one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// The true time of the last rate change.
    since: u64,
    /// The monotonic clock's reading at `base_true`.
    local: u64,
    /// How fast the monotonic clock runs relative to true time, in parts per million.
    drift_ppm: i64,
    /// How far the wall clock is ahead of true time, in microseconds.
    skew_us: i64,
}

impl Clock {
    /// Creates clocks without drift or skew. The monotonic clock is offset by `origin`.
    pub(super) const fn new(true_now: u64, origin: u64) -> Self {
        Self { since: true_now, local: origin + true_now, drift_ppm: 0, skew_us: 0 }
    }

    fn local_at(&self, true_now: u64) -> u64 {
        let passed = true_now.saturating_sub(self.since).cast_signed();
        // Splitting off whole millions keeps the products small, and dividing by a constant is
        // cheap.
        let (millions, rest) = (passed / MILLION, passed % MILLION);
        let drifted = millions * self.drift_ppm + (rest * self.drift_ppm).div_euclid(MILLION);
        self.local.saturating_add_signed(passed + drifted)
    }

    /// Returns the clock readings at the given true time.
    pub(super) fn read(&self, true_now: u64) -> Now {
        let calendar = CALENDAR_START + true_now / 1_000;
        Now {
            at: Instant::from_nanos(self.local_at(true_now)),
            wall: Wall::from_micros(calendar.saturating_add_signed(self.skew_us)),
        }
    }

    /// Returns the earliest true time at which the monotonic clock reads at least `deadline`.
    pub(super) fn when(&self, at: Instant) -> u64 {
        let ahead = at.as_nanos().saturating_sub(self.local);
        if ahead == 0 {
            return self.since;
        }
        let (million, rate) = (MILLION.cast_unsigned(), (MILLION + self.drift_ppm).cast_unsigned());
        // Split the division to keep the products small, as in `local_at`.
        let ahead = (ahead / rate).saturating_mul(million) + ahead % rate * million / rate;
        let mut when = self.since.saturating_add(ahead);
        while self.local_at(when) < at.as_nanos() {
            when += 1;
        }
        when
    }

    /// Changes the rate of the monotonic clock from `true_now` on.
    pub(super) fn drift(&mut self, true_now: u64, ppm: i64) {
        (self.local, self.since) = (self.local_at(true_now), true_now);
        self.drift_ppm = ppm;
    }

    /// Sets the wall clock's offset from true time.
    pub(super) fn skew(&mut self, by: Duration, back: bool) {
        let by = i64::try_from(by.as_micros()).unwrap_or(i64::MAX / 2);
        self.skew_us = if back { -by } else { by };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_due_when_its_time_has_come_and_not_before() {
        let mut clock = Clock::new(5, 1_000);
        for ppm in [-500, 0, 333, 200_000] {
            clock.drift(1_000_000, ppm);
            for ahead in [0, 1, 17, 1_000_000_007] {
                let at = clock.read(1_000_000).at + Duration::from_nanos(ahead);
                let when = clock.when(at);
                assert!(clock.read(when).at >= at);
                assert!(when == 1_000_000 || clock.read(when - 1).at < at);
            }
        }
    }

    #[test]
    fn the_calendar_jumps_and_the_monotonic_clock_does_not() {
        let mut clock = Clock::new(0, 0);
        let before = clock.read(1_000);
        clock.skew(Duration::from_secs(10), true);
        let after = clock.read(1_000);
        assert_eq!(before.at, after.at);
        assert_eq!(before.wall.as_micros() - after.wall.as_micros(), 10_000_000);
    }
}
