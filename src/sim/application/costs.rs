//! Checks what caching costs: how long readers wait, and how often unchanged keys are reloaded.
//!
//! It knows only when reads and queries began and ended. All times are true times.

use std::collections::BTreeMap;
use std::time::Duration;

use super::plan::{LOAD_TIMEOUT, MS, Operation, Plan, SECOND};
use super::schema::{Kind, Row};

/// The documented time for which a hung load without a timeout delays other callers.
const HUNG_DELAY: Duration = Duration::from_secs(5);
/// The documented pauses after the successive hedges of one cache. The last one repeats.
const HEDGE_PAUSES: [u32; 3] = [10, 20, 30];

/// A read of a row through the cache, or a query for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) service: usize,
    pub(super) row: Row,
    pub(super) began: Duration,
}

#[derive(Debug)]
pub(super) struct Query {
    pub(super) call: Call,
    /// When the read began whose own loader runs it. That identifies the read.
    pub(super) owner: Option<Duration>,
    /// `None` if it hangs.
    pub(super) takes: Option<Duration>,
    pub(super) dropped: Option<Duration>,
    /// Whether it has returned, instead of being cancelled.
    pub(super) has_returned: bool,
}

/// A run of a loader of the inner cache. Reservations have none.
#[derive(Debug)]
pub(super) struct Load {
    call: Call,
    kind: Kind,
    /// Whether it began while a load of its key was old enough to be overdue.
    is_hedge: bool,
    pub(super) ended: Option<Duration>,
    pub(super) has_succeeded: bool,
}

impl Load {
    /// Returns how long it took, if it has succeeded.
    fn took(&self) -> Option<Duration> {
        Some(self.ended.filter(|_| self.has_succeeded)? - self.call.began)
    }
}

#[derive(Default)]
pub(super) struct Costs {
    plan: Plan,
    /// The reads in flight, by their beginning.
    reads: BTreeMap<Duration, Call>,
    pub(super) queries: Vec<Query>,
    pub(super) loads: Vec<Load>,
    /// The number of loads of each service's unchanged keys.
    unchanged: BTreeMap<(usize, u8), usize>,
    /// The first violation of each rule.
    pub(super) findings: BTreeMap<&'static str, String>,
}

impl Costs {
    pub(super) fn new(plan: Plan) -> Self {
        Self { plan, ..Self::default() }
    }

    pub(super) fn begin_read(&mut self, read: Call) {
        // Network faults add to a wait for another peer's load.
        if !self.plan.caches[0].shares_loads || self.is_deployment_around(read.service) {
            self.reads.insert(read.began, read);
        }
    }

    fn is_deployment_around(&self, service: usize) -> bool {
        self.plan.operation == Some(Operation::Deployment) && service < self.plan.peers
    }

    /// Returns the index of the new load.
    pub(super) fn begin_load(&mut self, kind: Kind, call: Call) -> usize {
        let is_hedge = self.loads.iter().any(|it| {
            it.ended.is_none()
                && (it.call.service, it.kind, it.call.row) == (call.service, kind, call.row)
                && it.call.began + HUNG_DELAY * 9 / 10 <= call.began
        });
        self.loads.push(Load { call, kind, is_hedge, ended: None, has_succeeded: false });
        self.loads.len() - 1
    }

    /// Checks a read that has returned or was cancelled.
    pub(super) fn end_read(&mut self, began: Duration, now: Duration) {
        if let Some(read) = self.reads.remove(&began) {
            self.check_wait(read, now);
        }
    }

    /// Checks the reads in flight on running services. Returns `true` if none of them is still due.
    pub(super) fn have_reads_ended(&mut self, now: Duration, runs: impl Fn(usize) -> bool) -> bool {
        let mut reads = std::mem::take(&mut self.reads);
        reads.retain(|_, read| runs(read.service) && self.check_wait(*read, now));
        self.reads = reads;
        self.reads.is_empty()
    }

    /// Returns `true` if the read has a time limit and is within it.
    fn check_wait(&mut self, read: Call, now: Duration) -> bool {
        let Some(limit) = self.limit(read, now) else { return false };
        let waited = now - read.began;
        if waited > limit {
            let text = format!("{read:?} waited {waited:?}, although {limit:?} was enough");
            self.findings.entry("two loads").or_insert(text);
        }
        waited <= limit
    }

    /// Returns the time of the two longest queries that the read overlapped, plus any that were
    /// cancelled. Returns `None` if its own query hangs, as it would without a cache.
    fn limit(&self, read: Call, now: Duration) -> Option<Duration> {
        let (cache, mut times, mut cancelled) = (self.plan.caches[0], Vec::new(), Duration::ZERO);
        let has_timeout = |it: &Query| self.plan.limits_loads || it.owner.is_none();
        for query @ &Query { call, owner, takes, dropped, has_returned } in &self.queries {
            if call.row != read.row
                || call.service != read.service && !cache.shares_loads
                || dropped.is_some_and(|dropped| dropped < read.began && !cache.shares_loads)
            {
                continue;
            }
            let time = match takes {
                Some(time) => time,
                None if has_timeout(query) => LOAD_TIMEOUT,
                None if owner == Some(read.began) => return None,
                None => self.hedge_delay(call),
            };
            // A hung query never returns, so only its time tells whether it was cut short.
            let is_cancelled =
                |ran| if takes.is_some() { !has_returned } else { ran < time * 9 / 10 };
            match dropped.map(|dropped| dropped - call.began) {
                Some(ran) if is_cancelled(ran) && call.began + ran < now => cancelled += ran,
                _ => times.push(time),
            }
        }
        times.sort_unstable();
        // A responder can leave or decline after its load, and a new one must catch up first.
        let (loads, margin) = if cache.shares_loads { (4, SECOND / 2) } else { (2, 5 * MS) };
        // The service's clock may be 10% slow.
        Some(times.iter().rev().take(loads).sum::<Duration>() * 10 / 9 + cancelled + margin)
    }

    /// Returns the documented time within which a hung query is hedged. Only a slow success and
    /// the hedges of other rows extend it.
    fn hedge_delay(&self, hung: Call) -> Duration {
        let loads = self.loads.iter().filter(|it| it.call.service == hung.service);
        let is_replaced = |slow: &Load| {
            let mut successes = loads.clone().filter(|it| it.has_succeeded);
            successes.any(|it| {
                (it.kind, it.call.row) == (slow.kind, slow.call.row)
                    && (slow.ended < it.ended && it.ended < Some(hung.began))
            })
        };
        let slow = loads.clone().filter(|it| it.took() >= Some(HUNG_DELAY * 9 / 10));
        let slowest = slow.filter(|it| !is_replaced(it)).filter_map(Load::took).max();
        let overdue = slowest.map_or(HUNG_DELAY, |slowest| 2 * slowest);
        let hedges = loads.filter(|it| it.is_hedge && it.call.row != hung.row);
        let resumed = hedges.enumerate().map(|(index, hedge)| {
            let pause = HEDGE_PAUSES[index.min(HEDGE_PAUSES.len() - 1)] * SECOND;
            let age = |time: Duration| (hedge.call.began + time).saturating_sub(hung.began);
            // A fast success ends the pause, which waiters notice when they next ask for a hedge.
            let success = hedge.took().filter(|&it| it < HUNG_DELAY * 9 / 10).map(age);
            success.map_or_else(|| age(pause + SECOND), |age| age + SECOND.max(age / 8))
        });
        resumed.fold(overdue, Duration::max)
    }

    /// Counts a load of a key that is never written. Only an absence justifies a flush, which is
    /// then repeated.
    pub(super) fn count_unchanged(&mut self, service: usize, key: u8, now: Duration) {
        let loads = self.unchanged.entry((service, key)).or_default();
        *loads += 1;
        let reloads = if self.plan.operation == Some(Operation::Absence) { 2 } else { 0 };
        if *loads > 1 + reloads {
            let text = format!("at {now:?}, service {service} made load {loads} of the key {key}");
            self.findings.entry("unchanged keys").or_insert(text);
        }
    }
}

/// Runs a closure when a future ends or is cancelled.
pub(super) struct OnDrop<F: FnMut()>(pub(super) F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
