//! The state that the tasks of all simulated services share.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::checker::Checker;
use super::costs::Costs;
use super::database::Database;
use super::plan::Plan;
use super::schema::Row;
use crate::sim::rng::Draw;
use crate::sim::wake_flag::lock;
use crate::types::ConsistencyToken;

/// A consistency token that a client takes to its next request.
#[derive(Clone)]
pub(super) struct Cookie {
    pub(super) token: ConsistencyToken,
    pub(super) writer: usize,
    pub(super) row: Row,
    pub(super) requested: Duration,
}

/// Atomics in this simulation are relaxed, because it runs on one thread.
pub(super) struct Context {
    pub(super) plan: Plan,
    pub(super) database: Mutex<Database>,
    pub(super) checker: Mutex<Checker>,
    pub(super) costs: Mutex<Costs>,
    /// The latest one of each region.
    pub(super) cookies: Mutex<Vec<Option<Cookie>>>,
    /// Set when a wait for acknowledgements returns, so that the caches are checked at once.
    pub(super) is_confirmed: AtomicBool,
    rng: Mutex<Draw>,
    true_nanos: Arc<AtomicU64>,
    last_nanos: AtomicU64,
}

impl Context {
    pub(super) fn new(plan: Plan, mut rng: Draw, true_nanos: Arc<AtomicU64>) -> Self {
        Self {
            plan,
            database: Mutex::new(Database::new(plan, rng.fork())),
            checker: Mutex::new(Checker::new(plan)),
            costs: Mutex::new(Costs::new(plan)),
            cookies: Mutex::new(vec![None; plan.regions]),
            rng: Mutex::new(rng),
            is_confirmed: AtomicBool::new(false),
            true_nanos,
            last_nanos: AtomicU64::new(0),
        }
    }

    /// Returns the true time. Readings at one instant differ by a nanosecond, which orders them.
    pub(super) fn now(&self) -> Duration {
        let nanos = self.true_nanos.load(Relaxed).max(self.last_nanos.load(Relaxed) + 1);
        self.last_nanos.store(nanos, Relaxed);
        Duration::from_nanos(nanos)
    }

    pub(super) fn chance(&self, probability: f64) -> bool {
        lock(&self.rng).chance(probability)
    }

    pub(super) fn below(&self, end: usize) -> usize {
        lock(&self.rng).below(end)
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        *lock(&self.rng).pick(choices)
    }

    pub(super) fn time(&self, range: Range<Duration>) -> Duration {
        lock(&self.rng).time(range)
    }
}
