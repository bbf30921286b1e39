//! The clock for expiry checks, which combines a coarse and a precise system clock.
//!
//! Each reader checks expiry itself, so expiry does not depend on a background thread. Reading the
//! precise clock costs more than a lookup. Readers therefore use the coarse clock, which ticks
//! every few milliseconds, and the first reader to see a tick reads and publishes the precise time.
//!
//! The coarse clock alone is not enough: it stops while the host is suspended, and can stall when
//! the virtual CPU that updates it is not scheduled. The precise boot-time clock advances in both
//! cases and while the process is stopped, so a reader consults it for any entry close to expiry.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::horizon::BootTime;
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::atomic::{AtomicU32, AtomicU64};

/// A tick is 2^24 ns (16.8 ms), so a 32-bit tick count lasts for two years. In a cache older than
/// that, entries with an expiry expire as soon as they are stored.
const TICK_SHIFT: u32 = 24;
/// Longest stall of the coarse clock that is tolerated, in ticks (a quarter of a second).
///
/// The clock's period is at most 10 ms. If the CPU that updates it is descheduled, recent Linux
/// kernels hand the job to another CPU after five periods. Older kernels wait, but hypervisors
/// rarely deschedule a CPU for more than 100 ms.
pub(crate) const COARSE_STALL_MAX: u32 = 16;

/// A point in time, in ticks since the cache was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tick(pub u32);

impl Tick {
    /// Later than any other tick.
    pub(crate) const NEVER: Self = Self(u32::MAX);
    /// The latest expiry. Also the placeholder expiry of an entry that never expires, but whose
    /// hits need the checks that only entries with an expiry get.
    pub(crate) const DISTANT: Self = Self(u32::MAX - 1);
    /// Earlier than any other tick. Used as the expiry of a [softly
    /// invalidated](crate::Store::with_stale) entry.
    pub(crate) const STALE: Self = Self(0);

    /// Converts nanoseconds since the cache was created to a tick, saturating at
    /// [`NEVER`](Self::NEVER).
    pub(crate) fn at(nanos: u64) -> Self {
        Self(u32::try_from(nanos >> TICK_SHIFT).unwrap_or(u32::MAX))
    }

    /// Returns the start of the tick, in nanoseconds since the cache was created.
    pub(crate) const fn nanos(self) -> u64 {
        (self.0 as u64) << TICK_SHIFT
    }
}

/// A source of precise time, in nanoseconds since boot.
///
/// The default calls the system clock without indirection, because bounded reads use it on every
/// hit.
#[derive(Clone, Default)]
pub struct TimeSource(Option<Arc<dyn Fn() -> u64 + Send + Sync>>);

impl TimeSource {
    /// Creates a source from a function, which must be monotonic.
    pub fn new(now: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(now)))
    }

    /// Returns the current time.
    #[inline]
    pub fn now(&self) -> BootTime {
        match &self.0 {
            None => BootTime::now(),
            Some(now) => BootTime::from_nanos(now()),
        }
    }

    /// Reads the matching coarse clock, if there is one. The result is an opaque value that changes
    /// every few milliseconds.
    #[inline]
    fn coarse(&self) -> Option<u64> {
        if self.0.is_none() { system_coarse() } else { None }
    }
}

/// Reads the system's coarse clock, if it has one.
#[inline]
#[cfg_attr(target_os = "linux", expect(clippy::unnecessary_wraps, reason = "others have none"))]
fn system_coarse() -> Option<u64> {
    cfg_select! {
        target_os = "linux" => {
            let time = rustix::time::clock_gettime(rustix::time::ClockId::MonotonicCoarse);
            // Wrapping is harmless because the value is only compared for equality.
            Some((time.tv_sec as u64) << 30 | time.tv_nsec as u64)
        }
        _ => None,
    }
}

impl fmt::Debug for TimeSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TimeSource")
    }
}

/// A cache's clock, which starts at zero when the cache is created.
pub(crate) struct Clock {
    source: TimeSource,
    base: u64,
    /// The coarse clock's value when the precise clock was last published.
    last_coarse: AtomicU64,
    /// An upper bound on the time while the coarse clock equals `last_coarse`: the published time plus
    /// [`COARSE_STALL_MAX`]. Storing the sum saves each hit an addition. Never decreases.
    latest_tick: AtomicU32,
}

impl Clock {
    pub(crate) fn new(source: TimeSource) -> Self {
        let base = source.now().as_nanos();
        let latest_tick = AtomicU32::new(COARSE_STALL_MAX);
        Self { source, base, last_coarse: AtomicU64::new(0), latest_tick }
    }

    /// Returns the precise time, in nanoseconds since the cache was created.
    #[inline]
    pub(crate) fn nanos(&self) -> u64 {
        self.source.now().as_nanos().saturating_sub(self.base)
    }

    /// Converts a time of the source to nanoseconds since the cache was created.
    pub(crate) const fn since_base(&self, nanos: u64) -> u64 {
        nanos.saturating_sub(self.base)
    }

    /// Returns the current time, accurately enough to compare it with `deadline`.
    ///
    /// The result is precise if `deadline` is near. Otherwise it may lag by up to
    /// [`COARSE_STALL_MAX`], which cannot change the outcome of the comparison.
    #[inline]
    pub(crate) fn now_for(&self, deadline: Tick) -> Tick {
        self.now_with_coarse(self.source.coarse(), deadline)
    }

    /// Returns `true` if the coarse clock alone shows that `deadline` is still ahead. Otherwise,
    /// [`now_for`](Self::now_for) must decide.
    #[inline]
    pub(crate) fn is_well_before(&self, deadline: Tick) -> bool {
        // See `now_with_coarse` for the orderings. A simulated source never sets `last_coarse`, so
        // the comparison fails for it.
        system_coarse().is_some_and(|coarse| coarse == self.last_coarse.load(Acquire))
            && self.latest_tick.load(Relaxed) < deadline.0
    }

    /// Like [`now_for`](Self::now_for), but takes the coarse clock's value as a parameter.
    #[inline]
    pub(crate) fn now_with_coarse(&self, coarse: Option<u64>, deadline: Tick) -> Tick {
        // Pairs with the Release store in `refresh`, so `latest_tick` is at least as recent as the
        // time published with this coarse value.
        if coarse != Some(self.last_coarse.load(Acquire)) {
            return self.refresh(coarse);
        }
        let cached_tick = Tick(self.latest_tick.load(Relaxed) - COARSE_STALL_MAX);
        let is_near = deadline > cached_tick && deadline.0 - cached_tick.0 <= COARSE_STALL_MAX;
        if is_near { Tick::at(self.nanos()) } else { cached_tick }
    }

    #[cold]
    fn refresh(&self, coarse: Option<u64>) -> Tick {
        let now = Tick::at(self.nanos());
        if let Some(coarse) = coarse {
            // `fetch_max`, because a thread that was preempted after reading the clock must not
            // overwrite a later time.
            self.latest_tick.fetch_max(now.0.saturating_add(COARSE_STALL_MAX), Relaxed);
            self.last_coarse.store(coarse, Release);
        }
        now
    }
}

/// Converts a duration to whole ticks, saturating at `u32::MAX`.
pub(super) fn ticks(time: Duration) -> u32 {
    u64::try_from(time.as_nanos()).map_or(u32::MAX, |nanos| Tick::at(nanos).0)
}
