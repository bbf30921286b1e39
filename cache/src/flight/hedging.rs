//! Decides when a cache's loads without a timeout are overdue, and which of them are hedged.
//!
//! A hedge helps if one connection has hung, and harms a source that is slow for all. A cache
//! therefore tries one at a time, at growing intervals, until a hedge shows that it helps.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_proto::id::KeyHash;

use super::deadlock::LoadId;
use super::share::Start;

/// The age at which a load is hedged at the earliest. Few queries behind a request take as long.
pub const HEDGE_AFTER: Duration = Duration::from_secs(5);
/// Each further hedge waits twice as long, up to this, to spare a source that is overloaded.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The waiters of an overdue load ask for a hedge again after this, or an eighth of the load's age.
const RECHECK: Duration = Duration::from_secs(1);

/// These primitives are the standard ones even under the test scheduler, because they order nothing
/// else. A race between the two atomics can only misjudge one load.
#[derive(Default)]
pub(super) struct Hedging {
    /// The milliseconds that the slowest successful load took, if they exceed [`HEDGE_AFTER`].
    slowest: AtomicU64,
    slowest_key: AtomicU64,
    budget: Mutex<Budget>,
}

#[derive(Default)]
struct Budget {
    /// The uptime from which the next hedge may start.
    next_at: Duration,
    /// The number of hedges since a load last ended a stall.
    hedges: u32,
    /// The latest hedge that was fast. Older loads that are still running have probably hung.
    proof: Option<LoadId>,
}

/// Returns the time that follows the given number of hedges.
pub(super) fn pause(hedges: u32) -> Duration {
    HEDGE_AFTER.saturating_mul(2_u32.saturating_pow(hedges)).min(PAUSE_MAX)
}

impl Hedging {
    /// Returns the age up to which a load may be merely slow.
    #[inline]
    pub(super) fn hedge_after(&self) -> Duration {
        match self.slowest.load(Relaxed) {
            0 => HEDGE_AFTER,
            millis => 2 * Duration::from_millis(millis),
        }
    }

    /// Charges a hedge of the overdue `load` to the budget, or returns the time until the next try.
    pub(super) fn admit(&self, load: Start, now: Duration) -> Result<(), Duration> {
        let mut budget = self.budget();
        // A hedge would gain nothing if it had to wait for a hung load that is nested in it.
        if budget.proof > Some(load.id) || LoadId::polled().is_some_and(LoadId::is_hedge) {
            return Ok(());
        }
        // A key's first hedge goes ahead, so that keys which always hang cannot take every turn.
        let head_start = if load.id.is_hedge() { Duration::ZERO } else { RECHECK };
        let wait = budget.next_at.saturating_sub(now + head_start);
        if !wait.is_zero() {
            return Err(wait.min(RECHECK.max(now.saturating_sub(load.at) / 8)));
        }
        let is_new_stall = now > budget.next_at + PAUSE_MAX;
        budget.hedges = if is_new_stall { 1 } else { budget.hedges.saturating_add(1) };
        budget.next_at = budget.next_at.max(now) + pause(budget.hedges);
        Ok(())
    }

    /// Learns from a successful load. The slowest one is forgotten if its key loads faster, as after
    /// a stall, or if a hedge does.
    #[inline]
    pub(super) fn record(&self, load: LoadId, KeyHash(hash): KeyHash, took: Duration) {
        let is_slow = took >= HEDGE_AFTER;
        let millis = if is_slow { u64::try_from(took.as_millis()).unwrap_or(0) } else { 0 };
        if load.is_hedge()
            || millis > self.slowest.load(Relaxed)
            || hash == self.slowest_key.load(Relaxed)
        {
            self.slowest.store(millis, Relaxed);
            self.slowest_key.store(hash, Relaxed);
        }
        if is_slow || load.is_hedge() {
            let mut budget = self.budget();
            let proof = budget.proof.max((!is_slow).then_some(load));
            *budget = Budget { proof, ..Budget::default() };
        }
    }

    fn budget(&self) -> MutexGuard<'_, Budget> {
        self.budget.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
