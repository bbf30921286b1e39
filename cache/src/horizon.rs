//! The freshness watermark (horizon) that every bounded-staleness read checks.
//!
//! The network loop publishes the watermark as one atomic word, a time on the operating system's
//! boot-time clock. `weft-proto` computes it.
//!
//! A reader loads the horizon *before* it looks up an entry. Every invalidation issued before that
//! time is already applied, so an entry found afterwards has survived them all. In the reverse
//! order, the loop could apply a record between the two steps and make an old entry look fresh.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam::utils::CachePadded;
use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
/// On macOS this clock counts sleep, unlike the one behind `Instant`.
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// A time on the host's boot-time clock, in nanoseconds since boot.
///
/// The clock advances while a process is stopped and, on Linux and macOS, while the host is
/// suspended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(u64);

impl BootTime {
    /// The earliest time, before any freshness proof or fill.
    pub const ZERO: Self = Self(0);

    /// The sentinel value of a lost horizon. No running process can observe it on a clock.
    pub const NEVER: Self = Self(1);

    /// Creates the time `nanos` nanoseconds after boot.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since boot.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the current time, without a system call.
    #[inline]
    #[must_use]
    pub fn now() -> Self {
        let time = clock_gettime(CLOCK);
        let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
        Self(seconds * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    #[must_use]
    pub const fn saturating_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A freshness watermark: every invalidation issued in the mesh before this time has been applied
/// to this process's caches.
///
/// It only advances, until it is permanently [lost](Self::lose).
#[doc(alias = "watermark")]
#[derive(Debug)]
pub struct Horizon {
    /// Has its own cache line: it is read on every bounded hit and written a few times a second.
    word: CachePadded<AtomicU64>,
}

impl Horizon {
    /// Creates a horizon with no freshness proven yet.
    pub const fn unproven() -> Self {
        Self { word: CachePadded::new(AtomicU64::new(0)) }
    }

    /// Creates a horizon that is always fresh, for a process that has no peers.
    pub const fn alone() -> Self {
        Self { word: CachePadded::new(AtomicU64::new(u64::MAX)) }
    }

    /// Advances the horizon to `moment`. Has no effect if the horizon is already later.
    pub fn advance(&self, moment: BootTime) {
        // Pairs with the load in `proven`, so a reader that sees this time also sees the
        // invalidations applied before it.
        self.word.fetch_max(moment.0, Ordering::Release);
    }

    /// Marks the horizon as permanently lost because invalidations no longer arrive. Every later
    /// bounded read misses.
    pub fn lose(&self) {
        self.word.store(BootTime::NEVER.0, Ordering::Release);
    }

    /// Returns the watermark: [`BootTime::ZERO`] before the first proof, and [`BootTime::NEVER`]
    /// once the horizon is lost.
    ///
    /// Call this before the lookup whose freshness it is to establish.
    #[inline]
    pub fn proven(&self) -> BootTime {
        // Pairs with the Release in `advance`, and keeps the following lookup from being reordered
        // before this load.
        BootTime(self.word.load(Ordering::Acquire))
    }
}

#[cfg(not(feature = "interleaved"))]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_time_is_monotonic_and_nonzero() {
        let first = BootTime::now();
        let second = BootTime::now();
        assert!(first > BootTime::ZERO && second >= first);
        assert_eq!(first.saturating_since(second).max(Duration::ZERO), Duration::ZERO);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn boot_time_includes_suspend() {
        // `/proc/uptime` reports the seconds since boot, including time spent suspended.
        let before = BootTime::now().as_nanos();
        let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
        let after = BootTime::now().as_nanos();
        let uptime: f64 = uptime.split(' ').next().unwrap().parse().unwrap();
        let slack = 20_000_000; // uptime has two decimal places
        let uptime = Duration::from_secs_f64(uptime).as_nanos();
        assert!(u128::from(before) <= uptime + slack && uptime <= u128::from(after) + slack);
    }

    #[test]
    fn horizon_never_moves_backwards() {
        let horizon = Horizon::unproven();
        assert_eq!(horizon.proven(), BootTime::ZERO);
        horizon.advance(BootTime::from_nanos(7));
        horizon.advance(BootTime::from_nanos(5));
        assert_eq!(horizon.proven().as_nanos(), 7);
        horizon.lose();
        assert_eq!(horizon.proven(), BootTime::NEVER);
    }

    #[test]
    fn standalone_horizon_is_always_fresh() {
        let horizon = Horizon::alone();
        let age = BootTime::now().saturating_since(horizon.proven());
        assert_eq!(age, Duration::ZERO);
    }
}
