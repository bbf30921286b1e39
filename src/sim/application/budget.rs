//! Bounds the queries of a drill by the changes that justify them.
//!
//! Every service has warmed its cache up, so a row that is never changed allows no query.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::checker::Change;
use super::costs::Query;
use super::database::Failure;
use super::plan::{Drill, FIRST_EXPIRY, Plan};
use super::schema::{Row, Way};

/// The documented limit on the records for one intent, after a verdict or during a deployment.
pub(super) const RECORDS_PER_INTENT: usize = 24;
/// The documented loads of a hot key per process: one for a write's record and one for its repeat.
const LOADS_PER_WRITE: usize = 2;
/// The same, while the key's writes overlap.
const LOADS_PER_OVERLAPPING_WRITE: usize = 12;

/// The events of a drill.
pub(super) struct Budget<'a> {
    pub(super) plan: &'a Plan,
    pub(super) changes: &'a [Change],
    /// The rows of the writes that were open during a fault.
    pub(super) open_rows: &'a BTreeSet<Row>,
    pub(super) elapsed: Duration,
}

impl Budget<'_> {
    /// Describes the first row that a service has queried too often, if there is one.
    pub(super) fn excess(&self, queries: &[Query]) -> Option<String> {
        let mut times = BTreeMap::<_, Vec<_>>::new();
        for Query { call, .. } in queries {
            times.entry((call.service, call.row)).or_default().push(call.began);
        }
        times.into_iter().find_map(|((service, row), times)| {
            let count = times.len();
            let limit = self.limit(service, row);
            let first = &times[..count.min(6)];
            (count > limit).then(|| {
                format!("service {service} loaded row {row} {count} times, not {limit}: {first:?}")
            })
        })
    }

    fn limit(&self, service: usize, row: Row) -> usize {
        if self.open_rows.contains(&row) {
            return LOADS_PER_WRITE * RECORDS_PER_INTENT;
        }
        let changes = self.changes.iter().filter(|change| change.rows.contains(&row));
        let expiries = (self.elapsed.as_secs() / FIRST_EXPIRY.as_secs()) as usize;
        expiries + changes.map(|change| self.loads(service, change)).sum::<usize>()
    }

    fn loads(&self, service: usize, change: &Change) -> usize {
        // Only a single value without attachments is pushed, and it is only stored if it arrives in
        // order, which the other drills prevent.
        let is_pushed = self.plan.caches[0].pushes
            && !self.plan.writes_attach
            && change.way != Way::Group
            && self.plan.drill == Some(Drill::Writes);
        let is_stored = change.is_stored || change.way == Way::WriteThrough;
        if change.failure == Some(Failure::Refused) || change.way == Way::Bypass {
            0
        } else if self.plan.drill == Some(Drill::Overlap) {
            LOADS_PER_OVERLAPPING_WRITE
        } else if is_stored && (change.writer == service || is_pushed) {
            0
        } else {
            LOADS_PER_WRITE
        }
    }
}
