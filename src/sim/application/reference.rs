//! Bounds the costs of an incident by those of a plain local cache with ideal invalidation.
//!
//! That reference is given the same reads and writes. It shares each query between its callers,
//! never hedges, and drops a row for each write that was not refused, and again for its repeat.
//! All times are true times.

use std::collections::BTreeMap;
use std::time::Duration;

use super::checker::Change;
use super::costs::{Call, Query};
use super::database::{Failure, SLOW_ROWS};
use super::plan::{Incident, Plan, Repeat};
use super::schema::Row;

/// The time from the beginning of a write until after its default repeat.
const REPEATED_AFTER: Duration = Duration::from_millis(6_500);

/// A read through the cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) call: Call,
    /// How long a query would take, or `None` if it would be refused.
    pub(super) latency: Option<Duration>,
    /// `None` while it is in flight.
    pub(super) succeeded: Option<bool>,
}

/// What the requests of one service cost in the plain cache.
#[derive(Default)]
struct Reference {
    /// When each query began.
    queries: Vec<Duration>,
    failed_reads: usize,
    /// When the latest query of each row began and ended.
    entries: BTreeMap<Row, (Duration, Duration)>,
}

impl Reference {
    fn replay(plan: &Plan, requests: &[&Request], writes: &[&Change]) -> Self {
        let repeat = if plan.repeat == Repeat::Unset { REPEATED_AFTER } else { Duration::ZERO };
        let mut this = Self::default();
        for &&Request { call: Call { row, began, .. }, latency, .. } in requests {
            let is_current = |&(loaded, _): &(Duration, Duration)| {
                let writes = writes.iter().filter(|write| write.rows.contains(&row));
                let mut drops = writes.flat_map(|write| [write.began, write.began + repeat]);
                !drops.any(|dropped| (loaded..began).contains(&dropped))
            };
            if this.entries.get(&row).is_some_and(is_current) {
                continue;
            }
            this.queries.push(began);
            match latency {
                Some(latency) => _ = this.entries.insert(row, (began, began + latency)),
                None => this.failed_reads += 1,
            }
        }
        this
    }
}

/// Returns the rules that a service has broken, with descriptions.
pub(super) fn compare(
    plan: &Plan,
    incident: Incident,
    service: usize,
    (requests, changes, queries): (&[Request], &[Change], &[Query]),
) -> Vec<(&'static str, String)> {
    let requests = Vec::from_iter(requests.iter().filter(|it| it.call.service == service));
    let writes = Vec::from_iter(changes.iter().filter(|it| it.failure != Some(Failure::Refused)));
    let queries = Vec::from_iter(queries.iter().filter(|it| it.call.service == service));
    let reference = Reference::replay(plan, &requests, &writes);
    let mut findings = Vec::new();
    let mut bound = |rule, count: usize, plain: usize, max: usize| {
        if count > max {
            let text = format!("service {service} had {count}, a plain cache {plain}");
            findings.push((rule, format!("{text}, and the limit is {max}")));
        }
    };

    // The first slow query cannot be told from a hung one.
    let slow_success = queries.iter().filter_map(|it| Some(it.call.began + it.takes?));
    let slow_success = slow_success.filter(|_| incident == Incident::SlowQueries);
    let since = slow_success.min().unwrap_or_default();
    let count = queries.iter().filter(|it| it.call.began >= since).count();
    let plain = reference.queries.iter().filter(|&&began| began >= since).count();
    match incident {
        Incident::FailingWrites | Incident::Flood | Incident::Overflow => {
            bound("queries", count, plain, 3 * plain);
        }
        Incident::Stall | Incident::Outage => bound("queries", count, plain, plain + plain / 10),
        Incident::SlowQueries => {
            // If a repeat overtakes a slow load, `fetch` and the other calls may each start one.
            let reloads_twice = plan.caches[0].has_loader && plan.repeat == Repeat::Unset;
            let overtaken = writes.iter().filter(|write| write.rows.start < SLOW_ROWS).count();
            bound("queries", count, plain, plain + if reloads_twice { overtaken } else { 0 });
        }
        Incident::Hang => bound("queries", count, plain, plain + 1),
        // Single failed writes are each invalidated eight times.
        Incident::LateCommits => {}
    }

    let failed = requests.iter().filter(|it| it.succeeded == Some(false)).count();
    bound("failed reads", failed, reference.failed_reads, reference.failed_reads);

    // Only that incident overflows the namespace that is read, which may then be emptied.
    if incident != Incident::LateCommits {
        let lost = reference.entries.iter().filter(|&(row, &(_, cached))| {
            let mut queries = queries.iter().filter(|it| it.call.row == *row);
            let is_in_doubt = writes.iter().any(|it| it.rows.contains(row) && it.failure.is_some());
            let has_hung = queries.clone().any(|it| it.takes.is_none());
            !is_in_doubt && !has_hung && queries.any(|it| it.call.began > cached)
        });
        bound("entries lost", lost.count(), 0, 0);
    }
    findings
}
