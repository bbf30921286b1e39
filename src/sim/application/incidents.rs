//! Incidents of the database, under steady requests whose costs are compared with a reference.
//!
//! Reads and writes take turns, so that no cost depends on a race of a few milliseconds.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::context::Context;
use super::costs::Call;
use super::database::{Condition, SLOW_ROWS};
use super::fleet::Fleet;
use super::plan::{Incident, MS, SECOND};
use super::reference::{Request, compare};
use super::schema::{Kind, Row, Way};
use super::service::Service;
use super::writes::Transaction;
use crate::sim::wake_flag::lock;

/// Longer than a failed write is invalidated again, even after an overflow and on a slow clock.
const AFTERMATH: Duration = Duration::from_secs(54);
/// Long enough for a fast query, or for a write and its records.
const TURN: Duration = Duration::from_millis(80);
/// Several times as many writes in doubt as fit within the lowered memory limit.
const FLOOD_WRITES: Row = 60;

struct Stage<'a> {
    fleet: &'a mut Fleet,
    context: Arc<Context>,
    /// The first one makes all writes that fail.
    services: Vec<Arc<Service>>,
    /// Stays the same while outcomes are unknown, because each way has its own writes in doubt.
    way: Way,
    requests: Arc<Mutex<Vec<Request>>>,
}

pub(super) fn stage(fleet: &mut Fleet, incident: Incident) {
    let (context, services) = (Arc::clone(&fleet.context), Vec::from_iter(fleet.live().cloned()));
    fleet.stop_requests();
    fleet.run_for(SECOND);
    let way = context.pick(&Way::available(&services[0]));
    let mut stage = Stage { fleet, context, services, way, requests: Arc::default() };
    match incident {
        Incident::FailingWrites => stage.failing_writes(),
        Incident::Flood | Incident::Overflow => stage.flood(incident),
        Incident::LateCommits => stage.late_commits(),
        Incident::Outage => stage.outage(),
        Incident::Stall => stage.stall(),
        Incident::SlowQueries => stage.slow_queries(),
        Incident::Hang => stage.hang(0),
    }
    let Stage { context, services, requests, .. } = stage;
    let (requests, checker) = (lock(&requests), lock(&context.checker));
    let costs = &mut *lock(&context.costs);
    for service in services {
        let run = (&requests[..], &checker.changes[..], &costs.queries[..]);
        for (rule, text) in compare(&context.plan, incident, service.id, run) {
            costs.findings.entry(rule).or_insert(text);
        }
    }
}

impl Stage<'_> {
    fn failing_writes(&mut self) {
        // An interval of just over a second costs the most.
        let step = 2 * TURN;
        let interval = self.context.pick(&[3, 6, 7, 7]) * step;
        for _ in 0..25 + self.context.below(21) {
            let lands = self.context.chance(0.3).then(|| self.context.time(MS..SECOND));
            self.set(Condition::DropsWrites(lands));
            self.write(0, 0);
            self.read_for(interval, step, 0..1);
        }
        self.read_for(AFTERMATH, SECOND, 0..1);
    }

    fn flood(&mut self, incident: Incident) {
        self.read_for(SECOND, SECOND, 2..10);
        self.set(Condition::DropsWrites(None));
        for count in 0..FLOOD_WRITES {
            if incident == Incident::Overflow {
                let mesh = &self.services[0].mesh;
                drop(mesh.invalidate("sessions", count.to_string()).repeat_on_drop());
            }
            if incident == Incident::Flood || count == FLOOD_WRITES / 2 {
                self.write(0, 0);
            }
            self.fleet.run_for(self.context.time(MS..TURN));
        }
        self.read_for(AFTERMATH, 6 * SECOND, 2..10);
    }

    fn late_commits(&mut self) {
        let (context, rows) = (Arc::clone(&self.context), 0..8);
        let (kinds, step) = (context.plan.kinds, 700 * MS);
        let written_at = Vec::from_iter(rows.clone().map(|_| context.below(8)));
        let overflows_at = context.plan.repeat_bytes.map(|_| context.below(8));
        for turn in 0..24 {
            if overflows_at == Some(turn) {
                let kind = context.pick(kinds);
                (rows.end..FLOOD_WRITES).for_each(|row| self.abandon(kind, row));
            }
            for (row, &at) in rows.clone().zip(&written_at) {
                if context.chance(if at == turn { 0.5 } else { 0.12 }) {
                    self.abandon(context.pick(kinds), row);
                }
                if at == turn {
                    let delay = context.pick(&[3, 12, 20, 25, 28, 30]) * SECOND;
                    self.set(Condition::DropsWrites(Some(delay)));
                    self.write(0, row);
                }
                self.fleet.run_for(context.time(MS..TURN));
            }
            self.read_for(step, step, rows.clone());
        }
        self.read_for(AFTERMATH, step, rows);
    }

    fn outage(&mut self) {
        let (context, rows) = (Arc::clone(&self.context), 0..12);
        let write_any = |stage: &Self| stage.write(context.below(3), context.below(10) as Row);
        for _ in 0..3 {
            write_any(self);
            self.read_for(2 * TURN, 2 * TURN, 0..rows.end - 1);
        }
        // The repeats of those writes come first.
        self.read_for(8 * SECOND, SECOND, 0..rows.end - 1);
        // The last row is not cached, so its reads fail in any cache.
        self.set(Condition::Down);
        let end = context.now() + context.time(4 * SECOND..30 * SECOND);
        while context.now() < end {
            for _ in 0..15 {
                self.way = context.pick(&Way::available(&self.services[0]));
                write_any(self);
            }
            self.read_for(SECOND / 2, SECOND / 2, rows.clone());
        }
        self.set(Condition::Healthy);
        self.read_for(2 * SECOND, SECOND, rows);
    }

    fn stall(&mut self) {
        let (length, rows) = (self.context.time(6 * SECOND..28 * SECOND), 0..40);
        self.set(Condition::Stalled(self.context.now() + length));
        self.read_for(length + SECOND, self.context.time(2 * SECOND..5 * SECOND), rows.clone());
        if self.context.chance(0.3) && !self.context.plan.caches[0].has_loader {
            self.hang(rows.end);
        }
    }

    fn slow_queries(&mut self) {
        let (latency, step) = ((6 + self.context.below(15) as u32) * SECOND, 1_100 * MS);
        self.set(Condition::Slow(latency));
        self.read_for(latency + step, step, 0..SLOW_ROWS);
        if self.context.plan.caches[0].has_loader {
            // `fetch` and the other calls have each started a load, and the later one must end.
            self.fleet.run_for(latency);
        }
        // No read falls between the repeats of two writes, which the plain cache makes together.
        let step = 1_300 * MS;
        // Fast loads of other rows must not make the cache forget the slow ones.
        for _ in 0..2 {
            (0..2 * SLOW_ROWS).for_each(|row| self.write(0, row));
            self.read_for(latency + step, step, 0..2 * SLOW_ROWS);
        }
    }

    /// The rule `two loads` limits the wait of the callers that follow the hung one.
    fn hang(&mut self, row: Row) {
        self.set(Condition::Hangs(row));
        self.read_for(3 * SECOND, SECOND, row..row + 1);
        let requests = Arc::clone(&self.requests);
        let is_released =
            || lock(&requests).iter().filter(|it| it.succeeded.is_none()).count() <= 1;
        assert!(self.fleet.run_until(70 * SECOND, is_released), "a hung load blocks its key");
    }

    fn set(&self, condition: Condition) {
        lock(&self.context.database).condition = condition;
    }

    fn write(&self, service: usize, row: Row) {
        let (service, way) = (Arc::clone(&self.services[service]), self.way);
        let runtime = service.mesh.runtime().clone();
        runtime.spawn(async move { Transaction::run(&service, way, row).await });
    }

    fn abandon(&self, kind: Kind, row: Row) {
        let service = Arc::clone(&self.services[0]);
        let runtime = service.mesh.runtime().clone();
        runtime.spawn(async move { Transaction::abandon(&service, kind, row).await });
    }

    /// Reads the outermost entries of `rows` once per `step`, on the writer and on another service.
    fn read_for(&mut self, time: Duration, step: Duration, rows: Range<Row>) {
        for _ in 0..time.as_millis().div_ceil(step.as_millis()) {
            self.fleet.run_for(TURN);
            for service in &self.services[..2] {
                for row in rows.clone() {
                    let read = read(Arc::clone(service), row, Arc::clone(&self.requests));
                    service.mesh.runtime().spawn(read);
                }
            }
            self.fleet.run_for(step.saturating_sub(TURN));
        }
    }
}

async fn read(service: Arc<Service>, row: Row, requests: Arc<Mutex<Vec<Request>>>) {
    let context = &service.context;
    let call = Call { service: service.id, row, began: context.now() };
    let (latency, index) =
        (lock(&context.database).latency(row, call.began), lock(&requests).len());
    lock(&requests).push(Request { call, latency, succeeded: None });
    let value = service.read(context.plan.outermost(), row).await;
    lock(&requests)[index].succeeded = Some(value.is_some());
}
