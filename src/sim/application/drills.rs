//! Drills: single events under steady reads, with default settings and a healthy network.
//!
//! The [checker](super::checker) bounds the staleness, and a [`Budget`] the queries.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::budget::{Budget, RECORDS_PER_INTENT};
use super::context::Context;
use super::database::Condition;
use super::fleet::Fleet;
use super::plan::{Drill, MS, Moment, SECOND};
use super::schema::{Row, Way};
use super::service::{Role, Service};
use super::steady_reads::spawn_read;
use super::writes::{Breakpoint, Transaction};
use crate::sim::options::{Note, PeerAt};
use crate::sim::wake_flag::lock;

/// The first rows of the other teams.
const CHANGED_ROWS: [Row; 3] = [0, 2, 4];
/// Longer than a write takes until its repeat, on a slow clock.
const REPEATED: Duration = Duration::from_secs(8);
/// Longer than the rounds for a dead writer and their repeats take, on a slow clock.
const AFTERMATH: Duration = Duration::from_secs(52);
/// Longer than a write takes to begin, or to commit and end.
const STEP: Duration = Duration::from_millis(120);
/// Enough full publish queues for the largest send window.
const BACKLOG_ROUNDS_MAX: usize = 100;

struct Stage<'a> {
    fleet: &'a mut Fleet,
    context: Arc<Context>,
    /// The first servers.
    servers: Vec<Arc<Service>>,
    /// The rows of the writes that are open during a fault.
    open_rows: BTreeSet<Row>,
    /// The number of their intents.
    intents: usize,
}

/// A running transaction.
struct Handle(Arc<Mutex<Breakpoint>>);

impl Handle {
    fn continue_to(&self, breakpoint: Breakpoint) {
        *lock(&self.0) = breakpoint;
    }
}

pub(super) fn perform(fleet: &mut Fleet, drill: Drill) {
    let context = Arc::clone(&fleet.context);
    let servers = Vec::from_iter(fleet.live().cloned());
    fleet.run_for(context.time(SECOND..2 * SECOND));
    let mut stage = Stage { fleet, context, servers, open_rows: BTreeSet::new(), intents: 0 };
    match drill {
        Drill::Writes => stage.writes(),
        Drill::Overlap => stage.overlap(),
        Drill::Crash(moment) => stage.crash(moment),
        Drill::FalseVerdict => stage.false_verdict(),
        Drill::Replacement => stage.replacement(),
        Drill::HungWrite => stage.hung_write(),
        Drill::Bypass => stage.bypass(),
    }
    let Stage { context, open_rows, .. } = stage;
    let changes = &lock(&context.checker).changes;
    let budget =
        Budget { plan: &context.plan, changes, open_rows: &open_rows, elapsed: context.now() };
    let costs = &mut *lock(&context.costs);
    if let Some(text) = budget.excess(&costs.queries) {
        costs.findings.insert("loads", text);
    }
}

impl Stage<'_> {
    fn writes(&mut self) {
        let context = Arc::clone(&self.context);
        for _ in 0..2 {
            let writes = CHANGED_ROWS.map(|row| {
                let writer = context.below(self.servers.len());
                let way = context.pick(&Way::available(&self.servers[writer]));
                self.start(writer, way, row, Breakpoint::BeforeCommit)
            });
            // Every service reads the keys while their writes are open.
            self.fleet.run_for(500 * MS);
            writes.iter().for_each(|write| write.continue_to(Breakpoint::None));
            self.fleet.run_for(REPEATED);
        }
        self.set(Condition::Down);
        for _ in 0..20 {
            let writer = context.below(self.servers.len());
            let row = context.pick(&CHANGED_ROWS);
            self.start(writer, self.guarded_way(), row, Breakpoint::None);
            self.fleet.run_for(context.time(MS..STEP));
        }
        self.fleet.run_for(REPEATED);
        self.set(Condition::Healthy);
    }

    fn overlap(&mut self) {
        let context = Arc::clone(&self.context);
        let way = self.guarded_way();
        let writers = 1 + context.below(2);
        let count = 20;
        for reader in self.servers[..2].iter().cloned() {
            let runtime = reader.mesh.runtime().clone();
            runtime.spawn(async move {
                // Fifty reads for each write.
                for _ in 0..50 * count {
                    spawn_read(&reader, 0);
                    reader.sleep(2 * MS).await;
                }
            });
        }
        let mut writes = Vec::new();
        for index in 0..count {
            writes.push(self.start(index % writers, way, 0, Breakpoint::BeforeCommit));
            self.fleet.run_for(100 * MS);
            if let Some(earlier) = index.checked_sub(2 * writers) {
                writes[earlier].continue_to(Breakpoint::None);
            }
        }
        writes.iter().for_each(|write| write.continue_to(Breakpoint::None));
        self.fleet.run_for(REPEATED);
    }

    fn crash(&mut self, moment: Moment) {
        let (context, writer) = (Arc::clone(&self.context), self.servers.len() - 1);
        // A finished write must not be invalidated again, whichever of the two is older.
        let is_finished_first = context.chance(0.5);
        if is_finished_first {
            self.finish_out_of_order(writer);
        }
        let write = self.open(writer, 0);
        if !is_finished_first {
            self.finish_out_of_order(writer);
        }
        self.await_eviction();
        let delay = context.pick(&[5 * SECOND, context.time(SECOND..30 * SECOND)]);
        match moment {
            Moment::Submitted => self.set(Condition::SlowCommits(delay)),
            Moment::Dropped => self.set(Condition::DropsWrites(Some(delay))),
            Moment::Queued => self.build_backlog(writer),
            Moment::Begun | Moment::Committed => {}
        }
        write.continue_to(match moment {
            Moment::Begun => Breakpoint::BeforeCommit,
            Moment::Committed => Breakpoint::AfterCommit,
            Moment::Submitted | Moment::Dropped | Moment::Queued => Breakpoint::None,
        });
        self.fleet.run_for(STEP);
        self.fleet.sim.watch();
        if moment != Moment::Queued && context.chance(0.2) {
            self.fleet.leave(&self.servers[writer]);
        } else {
            self.fleet.kill(&self.servers[writer]);
        }
        // These hold no intent.
        for _ in 0..context.pick(&[0, 3]) {
            self.fleet.join(Role::Server, 0);
        }
        self.fleet.run_for(AFTERMATH);
        self.check_records();
    }

    /// Runs a whole write, whose resolution reaches the first server before its intent.
    fn finish_out_of_order(&mut self, writer: usize) {
        let context = Arc::clone(&self.context);
        let index = lock(&context.checker).changes.len();
        let has_ended =
            || lock(&context.checker).changes.get(index).is_some_and(|it| it.ended.is_some());
        let others = Vec::from_iter(1..self.servers.len());
        self.fleet.sim.split(&[0], &others, true);
        let write = self.start(writer, self.guarded_way(), 2, Breakpoint::AfterCommit);
        self.fleet.run_for(STEP);
        write.continue_to(Breakpoint::None);
        assert!(self.fleet.run_until(SECOND, has_ended), "a write does not end");
        self.fleet.sim.split(&[0], &others, false);
        self.fleet.run_for(SECOND);
    }

    /// Fills the writer's send window and publish queue, by keeping acknowledgements from it.
    fn build_backlog(&mut self, writer: usize) {
        (0..writer).for_each(|host| self.fleet.sim.cut(host, writer, true));
        let (context, mesh) = (&self.context, &self.servers[writer].mesh);
        let publish = || {
            // Batches compress similar texts.
            let words = [(); 24].map(|()| format!("{:08x}", context.below(u32::MAX as usize)));
            mesh.invalidate_prefix("sessions", words.concat()).try_now().is_ok()
        };
        for _ in 0..BACKLOG_ROUNDS_MAX {
            if !publish() {
                return;
            }
            while publish() {}
            self.fleet.run_for(MS);
        }
        panic!("the send window does not fill");
    }

    /// Waits until the logs have evicted the open intents, if they evict any.
    fn await_eviction(&mut self) {
        self.fleet.run_for(3 * self.context.plan.log_age.unwrap_or_default());
    }

    fn false_verdict(&mut self) {
        let (context, writer) = (Arc::clone(&self.context), self.servers.len() - 1);
        let (write, other_write) = (self.open(writer, 0), self.open(0, 2));
        self.fleet.sim.watch();
        lock(&context.checker).connected_since = None;
        // A paused writer does not notice that the others had declared it down.
        if context.chance(0.5) {
            self.fleet.sim.pause(PeerAt(writer), true);
        } else {
            self.fleet.sim.split(&[writer], &Vec::from_iter(0..writer), true);
        }
        self.fleet.run_for(context.time(6 * SECOND..20 * SECOND));
        self.fleet.sim.pause(PeerAt(writer), false);
        self.fleet.sim.mend();
        self.fleet.await_membership();
        other_write.continue_to(Breakpoint::None);
        self.fleet.run_for(SECOND);
        self.check_records();
        self.commit_and_kill(writer, &write);
        self.fleet.run_for(AFTERMATH);
        self.check_records();
    }

    fn replacement(&mut self) {
        let context = Arc::clone(&self.context);
        let writers = CHANGED_ROWS.into_iter().enumerate();
        let writes = Vec::from_iter(writers.map(|(writer, row)| self.open(writer, row)));
        self.await_eviction();
        self.fleet.sim.watch();
        for _ in 0..self.servers.len() {
            self.fleet.join(Role::Server, 0);
            self.fleet.run_for(context.time(MS..SECOND));
        }
        self.fleet.await_membership();
        self.fleet.run_for(SECOND);
        let pause = context.pick(&[Duration::ZERO, 2 * SECOND]);
        for old in (0..self.servers.len()).rev() {
            match writes.get(old) {
                Some(write) => self.commit_and_kill(old, write),
                None => self.fleet.kill(&self.servers[old]),
            }
            self.fleet.run_for(pause);
        }
        self.fleet.run_for(AFTERMATH);
        self.check_records();
    }

    fn hung_write(&mut self) {
        let write = self.open(0, 0);
        self.fleet.run_for(self.context.time(MS..40 * SECOND));
        write.continue_to(Breakpoint::AfterCommit);
        self.fleet.run_for(36 * SECOND);
        write.continue_to(Breakpoint::None);
    }

    fn bypass(&mut self) {
        self.start(0, Way::Bypass, 0, Breakpoint::None);
        self.fleet.run_for(340 * SECOND);
    }

    fn commit_and_kill(&mut self, writer: usize, write: &Handle) {
        write.continue_to(Breakpoint::AfterCommit);
        self.fleet.run_for(STEP);
        self.fleet.kill(&self.servers[writer]);
    }

    /// Begins a write that will be open during a fault. It waits before its commit.
    fn open(&mut self, writer: usize, row: Row) -> Handle {
        let way = self.guarded_way();
        self.open_rows.extend(way.rows(row));
        self.intents += if way == Way::Group { way.rows(row).count() } else { 1 };
        let write = self.start(writer, way, row, Breakpoint::BeforeCommit);
        self.fleet.run_for(STEP);
        write
    }

    fn start(&self, writer: usize, way: Way, row: Row, breakpoint: Breakpoint) -> Handle {
        let service = Arc::clone(&self.servers[writer]);
        let breakpoint = Arc::new(Mutex::new(breakpoint));
        let handle = Handle(Arc::clone(&breakpoint));
        let runtime = service.mesh.runtime().clone();
        runtime.spawn(async move { Transaction::run_to(&service, way, row, breakpoint).await });
        handle
    }

    fn guarded_way(&self) -> Way {
        let mut ways = Way::available(&self.servers[0]);
        ways.retain(|way| way.is_guarded(&self.servers[0]));
        self.context.pick(&ways)
    }

    fn set(&self, condition: Condition) {
        lock(&self.context.database).condition = condition;
    }

    /// Bounds the records of any kind that all peers have issued since the last call.
    fn check_records(&mut self) {
        let mut notes = Vec::new();
        self.fleet.sim.take_notes(&mut notes);
        let count = |note: &Note| match note {
            Note::Issued(_, batch) => batch.count as usize,
            _ => 0,
        };
        let records: usize = notes.iter().map(count).sum();
        if records > RECORDS_PER_INTENT * self.intents {
            let text = format!("the peers issued {records} for {} intents", self.intents);
            lock(&self.context.costs).findings.entry("records").or_insert(text);
        }
    }
}
