//! The state that all tasks of a run share, and the run's result.

use std::cell::{Cell, RefCell, RefMut};
use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use weft_strong::{Bug, Error};

use super::executor::Executor;
use super::plan::{Plan, WORKLOAD};
use crate::sim::history::History;
use crate::sim::rng::Draw;
use crate::sim::world::Sim;

/// The largest error of a clock's rate, which the safety margins of locks and leases must cover.
pub(super) const SLEW_PPM_MAX: i64 = 83_000;
/// Further findings tend to repeat the first ones.
const FINDINGS_MAX: usize = 5;

/// The result of one run, or the sum of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// A description of each violation.
    pub findings: Vec<String>,
    /// The calls on values that got a reply.
    pub completed: u64,
    /// The calls on values that failed without effect.
    pub unavailable: u64,
    /// The calls on values whose outcome is unknown.
    pub indeterminate: u64,
    /// The locks that were acquired.
    pub grants: u64,
    /// The locks that were lost before their release.
    pub locks_lost: u64,
    /// The voters that were wiped, added, removed or replaced.
    pub voter_changes: u64,
    /// The snapshots that voters installed.
    pub snapshots: u64,
    /// The number of packet arrivals plus iterations of the peers' event loops.
    pub steps: u64,
    /// A hash of all packets and their times, which is equal for identical runs.
    pub trace: u64,
}

impl Outcome {
    /// Adds the counters and the trace of another run, in a way that does not depend on the order.
    pub const fn add(&mut self, other: &Self) {
        self.completed += other.completed;
        self.unavailable += other.unavailable;
        self.indeterminate += other.indeterminate;
        self.grants += other.grants;
        self.locks_lost += other.locks_lost;
        self.voter_changes += other.voter_changes;
        self.snapshots += other.snapshots;
        self.steps += other.steps;
        self.trace ^= other.trace;
    }
}

pub(super) struct Run {
    pub(super) executor: Executor,
    pub(super) plan: Plan,
    pub(super) bug: Option<Bug>,
    pub(super) history: RefCell<History>,
    pub(super) outcome: RefCell<Outcome>,
    /// The highest revision that a write has returned.
    pub(super) revision: Cell<u64>,
    started: Duration,
    last_unique: Cell<u64>,
    rng: RefCell<Draw>,
}

impl Run {
    pub(super) fn new(mut plan: Plan, bug: Option<Bug>) -> Self {
        let sim = Sim::new(plan.rng.bits());
        Self {
            started: sim.now(),
            executor: Executor::new(sim),
            rng: RefCell::new(plan.rng.fork()),
            plan,
            bug,
            history: RefCell::default(),
            outcome: RefCell::default(),
            revision: Cell::new(0),
            last_unique: Cell::new(0),
        }
    }

    pub(super) fn sim(&self) -> RefMut<'_, Sim> {
        self.executor.sim()
    }

    pub(super) fn rng(&self) -> RefMut<'_, Draw> {
        self.rng.borrow_mut()
    }

    /// Returns the true time since the start of the run.
    pub(super) fn now(&self) -> Duration {
        self.executor.now() - self.started
    }

    /// Returns whether the workload is still running.
    pub(super) fn is_working(&self) -> bool {
        self.now() < WORKLOAD
    }

    pub(super) fn chance(&self, probability: f64) -> bool {
        self.rng().chance(probability)
    }

    pub(super) fn pick<T: Clone>(&self, choices: &[T]) -> T {
        self.rng().pick(choices).clone()
    }

    /// Returns a log-uniform duration.
    pub(super) fn millis(&self, range: Range<u64>) -> Duration {
        self.rng().time(Duration::from_millis(range.start)..Duration::from_millis(range.end))
    }

    pub(super) async fn sleep_ms(&self, range: Range<u64>) {
        self.executor.sleep(self.millis(range)).await;
    }

    /// Returns a number that no other call returns.
    pub(super) fn unique(&self) -> u64 {
        self.last_unique.set(self.last_unique.get() + 1);
        self.last_unique.get()
    }

    pub(super) fn report(&self, finding: impl Display) {
        let findings = &mut self.outcome.borrow_mut().findings;
        if findings.len() < FINDINGS_MAX {
            findings.push(format!("at {:.4} s: {finding}", self.now().as_secs_f64()));
        }
    }

    /// Reports an error that no fault can explain.
    pub(super) fn check_error(&self, error: &Error) {
        use Error::{Indeterminate, NotConfigured, Stopped, Unavailable};
        if !matches!(error, Unavailable(_) | Indeterminate(_) | NotConfigured | Stopped) {
            self.report(format_args!("unexpected error: {error}"));
        }
    }
}
