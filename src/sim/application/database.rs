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

pub(super) struct Database {
    plan: Plan,
    rng: Draw,
    /// Includes the commits that have yet to land.
    versions: BTreeSet<(Row, u64)>,
    /// The rows that have had a slow, failed or hung query.
    troubled: BTreeSet<Row>,
}

impl Database {
    pub(super) const fn new(plan: Plan, rng: Draw) -> Self {
        Self { plan, rng, versions: BTreeSet::new(), troubled: BTreeSet::new() }
    }

    /// Returns a row as the primary had it at `time`.
    pub(super) fn row_at(&self, row: Row, time: Duration) -> Value {
        let newest = self.versions.range((row, 0)..=(row, nanos(time))).next_back();
        Value::new(newest.map_or(0, |&(_, version)| version), row)
    }

    /// Reads the primary, a replica or an open snapshot. Returns the value unless the query fails,
    /// and how long the response takes unless it hangs.
    pub(super) fn query(&mut self, row: Row, now: Duration) -> (Option<Value>, Option<Duration>) {
        let Plan { lag, query_max, trouble, .. } = self.plan;
        let age = lag * *self.rng.pick(&[0, 1, 2, 2, 2]) / 2;
        let value = Some(self.row_at(row, now.saturating_sub(age)));
        let time = Some(*self.rng.pick(&[MS, MS, query_max]));
        if trouble > 0.0 && self.rng.chance(trouble) && self.troubled.insert(row) {
            return *self.rng.pick(&[(value, Some(SLOW_QUERY)), (None, time), (None, None)]);
        }
        (value, time)
    }

    /// Submits a change and returns when it lands, or `None` if `deadline` has passed.
    pub(super) fn commit(
        &mut self,
        rows: Range<Row>,
        now: Duration,
        deadline: Duration,
    ) -> Option<Duration> {
        let lands = deadline.min(now + self.rng.time(MS..self.plan.commit_max));
        (lands > now).then(|| {
            self.versions.extend(rows.map(|row| (row, nanos(lands))));
            lands
        })
    }
}
