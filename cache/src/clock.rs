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

/// A tick is 2^24 nanoseconds, 16.8 ms: ticks last for two years in 32 bits. A cache that is older
/// has no more expiry: what is stored then goes at once.
const TICK_SHIFT: u32 = 24;
/// The longest that a coarse clock is believed to stand still, in ticks: a quarter of a second. Its
/// period is 10 ms at most. When the processor that moves it is held up, a recent Linux has another do
/// so after five periods. An older one waits, but hosts seldom take a processor away for over 100 ms.
pub(crate) const STANDSTILL_MAX: u32 = 16;

/// A moment in the life of a cache, in ticks since it was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tick(pub u32);

impl Tick {
    /// After every moment.
    pub(crate) const NEVER: Self = Self(u32::MAX);
    /// Before every moment: the expiry of an entry that was [invalidated softly](crate::Store::with_stale).
    pub(crate) const STALE: Self = Self(0);

    /// The tick that `nanos` after the cache's making fall in; [`NEVER`](Self::NEVER) at most.
    pub(crate) fn at(nanos: u64) -> Self {
        Self(u32::try_from(nanos >> TICK_SHIFT).unwrap_or(u32::MAX))
    }

    /// Its first nanosecond.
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

    /// The coarse clock that goes with this one, if there is one: a number that changes now and then.
    #[inline]
    fn coarse(&self) -> Option<u64> {
        #[cfg(target_os = "linux")]
        if self.0.is_none() {
            let time = rustix::time::clock_gettime(rustix::time::ClockId::MonotonicCoarse);
            // Wraps, which does no harm to what is only compared.
            return Some((time.tv_sec as u64) << 30 | time.tv_nsec as u64);
        }
        None
    }
}

impl fmt::Debug for TimeSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TimeSource")
    }
}

/// One cache's time.
pub(crate) struct Clock {
    source: TimeSource,
    base: u64,
    /// What the coarse clock said when somebody last looked at the exact one.
    looked_at: AtomicU64,
    /// What he saw. Never falls.
    seen: AtomicU32,
}

impl Clock {
    pub(crate) fn new(source: TimeSource) -> Self {
        let base = source.now().as_nanos();
        Self { source, base, looked_at: AtomicU64::new(0), seen: AtomicU32::new(0) }
    }

    /// Nanoseconds since the cache was made.
    #[inline]
    pub(crate) fn nanos(&self) -> u64 {
        self.source.now().as_nanos().saturating_sub(self.base)
    }

    /// As this cache counts, a moment of the source.
    pub(crate) const fn since_base(&self, moment: u64) -> u64 {
        moment.saturating_sub(self.base)
    }

    /// Now, for who compares it with `moment`: exactly, if that is near. Else perhaps up to
    /// [`STANDSTILL_MAX`] earlier, which makes no difference.
    #[inline]
    pub(crate) fn now_for(&self, moment: Tick) -> Tick {
        self.now_by(self.source.coarse(), moment)
    }

    /// The same, with what the coarse clock says.
    #[inline]
    pub(crate) fn now_by(&self, coarse: Option<u64>, moment: Tick) -> Tick {
        // Acquire, with the Release in `look`: what was seen then, or later, is there.
        if coarse != Some(self.looked_at.load(Acquire)) {
            return self.look(coarse);
        }
        let seen = Tick(self.seen.load(Relaxed));
        let is_near = moment > seen && moment.0 - seen.0 <= STANDSTILL_MAX;
        if is_near { Tick::at(self.nanos()) } else { seen }
    }

    #[cold]
    fn look(&self, coarse: Option<u64>) -> Tick {
        let now = Tick::at(self.nanos());
        if let Some(coarse) = coarse {
            // A thread that was held up after looking must not turn back what others saw meanwhile.
            self.seen.fetch_max(now.0, Relaxed);
            self.looked_at.store(coarse, Release);
        }
        now
    }
}

pub(super) fn ticks(time: Duration) -> u32 {
    u64::try_from(time.as_nanos()).map_or(u32::MAX, |nanos| Tick::at(nanos).0)
}
