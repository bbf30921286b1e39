//! A multi-version database, in true time.
//!
//! A submitted commit lands at its time, whatever happens to the caller. That time, in nanoseconds,
//! is also the version of its rows. Every row starts at version 0.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::plan::{MS, Plan, SLOW_QUERY};
use super::schema::{Row, Value};
use crate::sim::links::nanos;
use crate::sim::rng::Draw;

/// The state of the whole database, which only an incident changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Healthy,
    /// Writes lose their connections, and then commit after this time or never.
    DropsWrites(Option<Duration>),
    /// Commits take this long.
    SlowCommits(Duration),
    /// Connections are refused.
    Down,
    /// Queries wait until this time, and are then answered row by row.
    Stalled(Duration),
    /// Queries for the first [`SLOW_ROWS`] take this long.
    Slow(Duration),
    /// The next query for this row hangs.
    Hangs(Row),
}

pub(super) const SLOW_ROWS: Row = 2;

/// What a writer knows about a write that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// Nothing has changed, and nothing will.
    Refused,
    Unknown,
}

pub(super) struct Database {
    pub(super) condition: Condition,
    plan: Plan,
    rng: Draw,
    /// Includes the commits that have yet to land.
    versions: BTreeSet<(Row, u64)>,
    /// The rows that have had a slow, failed or hung query.
    troubled: BTreeSet<Row>,
}

impl Database {
    pub(super) const fn new(plan: Plan, rng: Draw) -> Self {
        let condition = Condition::Healthy;
        Self { condition, plan, rng, versions: BTreeSet::new(), troubled: BTreeSet::new() }
    }

    /// Returns a row as the primary had it at `time`.
    pub(super) fn row_at(&self, row: Row, time: Duration) -> Value {
        let newest = self.versions.range((row, 0)..=(row, nanos(time))).next_back();
        Value::new(newest.map_or(0, |&(_, version)| version), row)
    }

    /// Returns the least time that a query takes under the condition, or `None` if it is refused.
    pub(super) fn latency(&self, row: Row, now: Duration) -> Option<Duration> {
        match self.condition {
            Condition::Down => None,
            Condition::Stalled(until) => Some(until.saturating_sub(now) + MS * (1 + row as u32)),
            Condition::Slow(time) if row < SLOW_ROWS => Some(time),
            _ => Some(MS),
        }
    }

    /// Reads the primary, a replica or an open snapshot. Returns the value unless the query fails,
    /// and how long the response takes unless it hangs.
    pub(super) fn query(&mut self, row: Row, now: Duration) -> (Option<Value>, Option<Duration>) {
        let Plan { lag, query_max, trouble, .. } = self.plan;
        let Some(latency) = self.latency(row, now) else { return (None, Some(MS)) };
        if self.condition == Condition::Hangs(row) {
            self.condition = Condition::Healthy;
            return (None, None);
        }
        let age = lag * *self.rng.pick(&[0, 1, 2, 2, 2]) / 2;
        let value = Some(self.row_at(row, now.saturating_sub(age)));
        let time = Some(latency.max(*self.rng.pick(&[MS, MS, query_max])));
        if trouble > 0.0 && self.rng.chance(trouble) && self.troubled.insert(row) {
            return *self.rng.pick(&[(value, Some(SLOW_QUERY)), (None, time), (None, None)]);
        }
        (value, time)
    }

    /// Submits a change. Returns when it lands, if it does, and the failure that its writer sees.
    pub(super) fn commit(
        &mut self,
        rows: Range<Row>,
        now: Duration,
        deadline: Duration,
    ) -> (Option<Duration>, Option<Failure>) {
        let (lands, failure) = match self.condition {
            Condition::Down => (None, Some(Failure::Refused)),
            Condition::DropsWrites(delay) => (delay.map(|it| now + it), Some(Failure::Unknown)),
            Condition::SlowCommits(delay) => (Some(now + delay), None),
            _ if self.rng.chance(self.plan.failures) => {
                (None, Some(*self.rng.pick(&[Failure::Refused, Failure::Unknown])))
            }
            _ => match deadline.min(now + self.rng.time(MS..self.plan.commit_max)) {
                lands if lands > now => (Some(lands), None),
                _ => (None, Some(Failure::Unknown)),
            },
        };
        self.versions.extend(rows.filter_map(|row| Some((row, nanos(lands?)))));
        (lands, failure)
    }
}
