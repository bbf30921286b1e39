//! Three simulated peers that run a sink, with crashes, partitions and a target that fails.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use tempfile::TempDir;
use weft::sim::{PeerAt, Sim};
use weft::{Mesh, Raw, Replicated, WatchEvent, WatchFilter};

use super::checker::{Checker, PREFIX};
use super::target::{BAD_KEY, Client, STEP, Target};
use crate::sink::bugs::Bug;
use crate::sink::shared::STATE_NAMESPACE;
use crate::sink::{Accepts, OnGap, SinkInfo, SinkRunner};

const NAMES: [&str; 3] = ["a", "b", "c"];
const NAMESPACE: &str = "pages";
const STEPS_WITH_FAULTS: usize = 600;
/// Covers the longest backoff and the replay of every record, in batches of one.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(120);
/// Registrations that expired in a partition are renewed within this time.
const REJOIN_TIME: Duration = Duration::from_secs(11);
/// The time for a failover, once the failure has been detected.
const FAILOVER_TIME: Duration = Duration::from_secs(1);

/// How often the situations of interest occurred.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    pub(super) saves: u64,
    pub(super) saves_with_two_active: u64,
    pub(super) crashes_in_flight: u64,
    pub(super) restarts_without_cursor: u64,
    pub(super) missed: u64,
    pub(super) refusals: u64,
    pub(super) crashes_with_set_aside: u64,
}

struct Process {
    peer: PeerAt,
    mesh: Mesh,
    runner: SinkRunner,
    /// The runner's replica of the shared state, and the cursor that it had at the last step.
    state: Arc<Mutex<Option<Replicated<Vec<u8>>>>>,
    cursor: Option<String>,
}

pub(super) struct World<'a> {
    sim: Sim,
    rng: Rng,
    on_gap: OnGap,
    second_delete: Option<Duration>,
    bug: Option<Bug>,
    processes: [Option<Process>; NAMES.len()],
    sides: [bool; NAMES.len()],
    target: Arc<Mutex<Target>>,
    /// Contains the directory of each peer, in half of the seeds.
    directory: Option<TempDir>,
    coverage: &'a mut Coverage,
}

impl<'a> World<'a> {
    pub(super) fn new(seed: u64, bug: Option<Bug>, coverage: &'a mut Coverage) -> Self {
        let mut rng = Rng::with_seed(seed);
        let (accepts, on_gap) = [
            (Accepts::Keys, OnGap::Alert),
            (Accepts::KeysAndPrefixes, OnGap::Alert),
            (Accepts::KeysAndPrefixes, OnGap::Clear),
            (Accepts::Events, OnGap::Alert),
        ][(seed % 4) as usize];
        let info = SinkInfo::new("model", accepts).prefix(PREFIX).batch_items_max(rng.usize(1..9));
        let second_delete =
            (accepts != Accepts::Events && rng.bool()).then(|| STEP * rng.u32(1..99));
        let target =
            Arc::new(Mutex::new(Target::new(rng.fork(), info, Checker::new(second_delete))));
        let directory = (seed % 8 < 4).then(|| TempDir::new().unwrap());
        let (sim, (processes, sides)) = (Sim::new(seed), Default::default());
        let mut world = Self {
            sim,
            rng,
            on_gap,
            second_delete,
            bug,
            processes,
            sides,
            target,
            directory,
            coverage,
        };
        (0..NAMES.len()).for_each(|index| world.restart(index));
        world
    }

    /// Runs with random faults, and then without.
    pub(super) fn run(mut self) -> Result<(), String> {
        self.target.lock().unwrap().reject_bad_key();
        for _ in 0..STEPS_WITH_FAULTS {
            self.publish();
            self.inject_fault();
            self.advance(STEP)?;
        }
        self.target.lock().unwrap().recover();
        self.sim.mend();
        (0..NAMES.len()).for_each(|index| self.restart(index));
        let active = self.check_election(REJOIN_TIME)?;
        self.crash(active);
        self.check_election(FAILOVER_TIME)?;
        self.settle()?;
        let cursors =
            Vec::from_iter(self.processes.iter().flatten().flat_map(|it| it.cursor.clone()));
        self.await_check(false, |checker| {
            cursors.iter().try_for_each(|it| checker.check_covered(it))
        })
    }

    /// Runs briefly without faults, and crashes the active peer at step `crash_at`.
    pub(super) fn run_with_crash(mut self, crash_at: usize) -> Result<(), String> {
        let active = self.check_election(3 * FAILOVER_TIME)?;
        for step in 0..crash_at + 5 {
            self.publish();
            if step == crash_at {
                self.crash(active);
            }
            self.advance(STEP)?;
        }
        self.settle()
    }

    /// Stops all peers gracefully while the target is down, and starts them again.
    pub(super) fn run_with_shutdown(mut self) -> Result<(), String> {
        self.check_election(3 * FAILOVER_TIME)?;
        self.target.lock().unwrap().failure_rate = 1.0;
        (0..20).for_each(|_| self.publish());
        self.advance(FAILOVER_TIME)?;
        self.stop_all()?;
        self.target.lock().unwrap().failure_rate = 0.0;
        (0..NAMES.len()).for_each(|index| self.restart(index));
        self.check_election(REJOIN_TIME)?;
        if !self.processes.iter().flatten().any(|it| it.runner.status().gaps > 0) {
            return Err("no gap was reported".to_owned());
        }
        self.await_deliveries(false)
    }

    /// Stops all runners at once while a key is set aside. Returns the losses that they report.
    pub(super) fn run_with_abandoned_key(mut self) -> Result<u64, String> {
        self.check_election(3 * FAILOVER_TIME)?;
        self.target.lock().unwrap().reject_bad_key();
        self.invalidate([BAD_KEY, "40"]);
        self.advance(REJOIN_TIME)?;
        let runners = Vec::from_iter(self.processes.iter().flatten().map(|it| it.runner.clone()));
        self.stop_all()?;
        Ok(runners.iter().map(|runner| runner.status().abandoned).sum())
    }

    /// Gives the standbys another target, and crashes the active peer.
    pub(super) fn run_with_other_target(mut self) -> Result<(), String> {
        let active = self.check_election(3 * FAILOVER_TIME)?;
        self.target.lock().unwrap().info.target = "other".to_owned();
        for index in (0..NAMES.len()).filter(|&index| index != active) {
            self.crash(index);
            self.restart(index);
        }
        let count = |world: &Self, code| {
            let findings = world.processes.iter().flatten().flat_map(|it| it.runner.findings());
            findings.filter(|it| it.code == code && it.message.contains("model")).count()
        };
        self.advance_until("no warning", |world| count(world, "sink_targets_differ") == 2)?;
        self.advance(REJOIN_TIME)?;
        self.crash(active);
        self.advance_until("no gap", |world| {
            (count(world, "sink_targets_differ"), count(world, "sink_gap")) == (0, 2)
        })
    }

    /// Rejects one key, and replaces every process and its directory before accepting it.
    pub(super) fn run_with_bad_key(mut self) -> Result<(), String> {
        self.directory = None;
        self.check_election(3 * FAILOVER_TIME)?;
        self.target.lock().unwrap().reject_bad_key();
        self.invalidate([BAD_KEY, "40", "41", "42"]);
        self.await_deliveries(true)?;
        for index in 0..NAMES.len() {
            self.settle()?;
            self.crash(index);
            self.restart(index);
            self.check_election(REJOIN_TIME)?;
        }
        self.target.lock().unwrap().recover();
        self.await_deliveries(false)
    }

    /// Replaces the target's server, whose predecessor keeps accepting deliveries. If the runner
    /// `crashes` before it notices, its successor must report a gap.
    pub(super) fn run_with_new_server(mut self, crashes: bool) -> Result<(), String> {
        let active = self.check_election(3 * FAILOVER_TIME)?;
        self.invalidate(["40"]);
        self.settle()?;
        self.target.lock().unwrap().depose();
        self.invalidate(["41", "42"]);
        // The cursor passes these deliveries, so it is not checked until they were repeated.
        self.sim.run_for(10 * FAILOVER_TIME);
        if crashes {
            self.crash(active);
        }
        self.target.lock().unwrap().promote();
        self.sim.run_for(30 * FAILOVER_TIME);
        self.await_deliveries(false)
    }

    fn stop_all(&mut self) -> Result<(), String> {
        for Process { mesh, runner, .. } in
            std::mem::take(&mut self.processes).into_iter().flatten()
        {
            mesh.runtime().clone().spawn(async move {
                runner.stop().await;
                mesh.leave().await
            });
        }
        self.advance_until("a peer never exits", |world| world.sim.live().count() == 0)
    }

    fn invalidate<const N: usize>(&self, keys: [&str; N]) {
        let mesh = &self.processes.iter().flatten().last().unwrap().mesh;
        mesh.invalidate_keys(NAMESPACE, keys).try_now().unwrap();
    }

    fn await_deliveries(&mut self, allows_set_aside: bool) -> Result<(), String> {
        self.advance(STEP)?;
        self.await_check(allows_set_aside, |checker| checker.check_settled(|_| u64::MAX))
    }

    fn await_check(
        &mut self,
        allows_set_aside: bool,
        check: impl Fn(&Checker) -> Result<(), String>,
    ) -> Result<(), String> {
        let result = |world: &Self| {
            let checker = &mut world.target.lock().unwrap().checker;
            checker.is_final = !allows_set_aside;
            let result = check(checker);
            checker.is_final = false;
            result
        };
        let waited = self.advance_until("timed out", |world| result(world).is_ok());
        waited.map_err(|error| format!("{:?}, {error}", result(self)))
    }

    /// Checks that exactly one runner is active `time` after the members agree, and returns it.
    fn check_election(&mut self, time: Duration) -> Result<usize, String> {
        self.advance_until("the members never agreed", |world| world.sim.agree())?;
        self.advance(time)?;
        match self.active()[..] {
            [index] => Ok(index),
            ref active => Err(format!("the election chose {} runners", active.len())),
        }
    }

    fn settle(&mut self) -> Result<(), String> {
        self.advance(STEP)?;
        self.coverage.refusals += self.target.lock().unwrap().refusals;
        let live = self.processes.iter().flatten().map(|it| self.sim.node(it.peer).origin());
        let live = Vec::from_iter(live.map(|origin| (origin.peer.0, origin.boot.0)));
        self.advance_until("the saved cursor never reached the last record", |world| {
            let checker = &world.target.lock().unwrap().checker;
            let is_at_head = |cursor: &String| checker.is_at_head(cursor, &live);
            world.processes.iter().flatten().all(|it| it.cursor.as_ref().is_some_and(is_at_head))
        })
    }

    fn active(&self) -> Vec<usize> {
        let is_active = |process: &Process| process.runner.status().active;
        (0..NAMES.len())
            .filter(|&index| self.processes[index].as_ref().is_some_and(is_active))
            .collect()
    }

    fn publish(&mut self) {
        let process = self.processes[self.rng.usize(..NAMES.len())].as_ref();
        let Some(Process { mesh, .. }) = process.filter(|_| self.rng.f64() < 0.3) else { return };
        let (short, key) = (self.rng.u8(1..10).to_string(), self.rng.u8(..60).to_string());
        let published = match self.rng.u8(..20) {
            0 => mesh.invalidate_tag(NAMESPACE, short).try_now(),
            1 => mesh.invalidate_prefix(NAMESPACE, short).try_now(),
            2 => mesh.invalidate(NAMESPACE, BAD_KEY).try_now(),
            3..7 => mesh.invalidate("other", "99").try_now(),
            _ => mesh.invalidate(NAMESPACE, key).try_now(),
        };
        published.unwrap();
    }

    fn inject_fault(&mut self) {
        let index = self.rng.usize(..NAMES.len());
        match self.rng.u16(..600) {
            0..3 => self.crash(index),
            3..18 => self.restart(index),
            18..21 => {
                self.sides[index] ^= true;
                for other in 0..NAMES.len() {
                    self.sim.split(&[index], &[other], self.sides[index] != self.sides[other]);
                }
            }
            21..28 => {
                self.target.lock().unwrap().failure_rate = [0.0, 0.0, 0.2, 1.0][self.rng.usize(..4)]
            }
            28 => (0..NAMES.len()).for_each(|index| self.crash(index)),
            _ => {}
        }
    }

    fn crash(&mut self, index: usize) {
        let Some(process) = self.processes[index].take() else { return };
        self.coverage.crashes_with_set_aside += process.runner.status().set_aside.min(1);
        self.sim.crash(process.peer);
        let is_in_flight = self.target.lock().unwrap().in_flight.remove(&index);
        self.coverage.crashes_in_flight += u64::from(is_in_flight);
    }

    fn restart(&mut self, index: usize) {
        if self.processes[index].is_some() {
            return;
        }
        let peer = self.sim.start_mesh(
            Mesh::builder("shop")
                .name(NAMES[index])
                .seeds(NAMES.map(|name| format!("{name}:7946"))),
        );
        let (mesh, target) = (self.sim.mesh(peer), Arc::clone(&self.target));
        let mut watch = self.sim.block_on(mesh.watch(WatchFilter::namespace(NAMESPACE)));
        mesh.runtime().spawn(async move {
            while let Some(event) = watch.next().await {
                if let WatchEvent::Applied(record) = event
                    && record.local
                {
                    target.lock().unwrap().checker.published(record);
                }
            }
        });
        let client = Client::new(Arc::clone(&self.target), mesh.runtime().clone(), index);
        let builder = SinkRunner::builder("cdn", NAMESPACE, client).on_gap(self.on_gap);
        let mut builder = builder.second_delete(self.second_delete.unwrap_or_default());
        builder.rules.bug = self.bug;
        builder.rules.directory = self.directory.as_ref().map(|it| it.path().join(NAMES[index]));
        let runner = self.sim.block_on(builder.start(&mesh)).unwrap();
        let state = Arc::<Mutex<_>>::default();
        let (own, opened) = (mesh.clone(), Arc::clone(&state));
        mesh.runtime().spawn(async move {
            own.ready().await;
            let replica = own.replicated(STATE_NAMESPACE, Raw).open().await;
            *opened.lock().unwrap() = replica.ok();
        });
        self.processes[index] = Some(Process { peer, mesh, runner, state, cursor: None });
    }

    fn advance_until(
        &mut self,
        failure: &str,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let deadline = self.sim.now() + SETTLE_TIME_MAX;
        while !is_done(self) {
            if self.sim.now() > deadline {
                let states =
                    self.processes.iter().flatten().map(|it| (it.runner.status(), &it.cursor));
                return Err(format!("{failure}: {:?}", Vec::from_iter(states)));
            }
            self.advance(STEP)?;
        }
        Ok(())
    }

    /// Advances time, and checks each cursor that appears in a replica.
    fn advance(&mut self, time: Duration) -> Result<(), String> {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.sim.run_for(STEP);
            let (has_rivals, mut target) = (self.active().len() > 1, self.target.lock().unwrap());
            target.violation.take().map_or(Ok(()), Err)?;
            let alerts = self.on_gap == OnGap::Alert && target.info.accepts != Accepts::Events;
            let processes = self.processes.iter().flatten();
            for gap in processes.flat_map(|process| process.runner.monitor.take_gaps()) {
                self.coverage.missed += u64::from(gap.starts_with("this peer"));
                let is_restart = self.sim.live().any(|peer| peer.0 >= NAMES.len());
                self.coverage.restarts_without_cursor +=
                    u64::from(is_restart && gap.contains("without a saved"));
                alerts.then(|| target.checker.alerted(&gap));
            }
            for process in self.processes.iter().flatten() {
                for (entry, value) in
                    process.state.lock().unwrap().iter().flat_map(|it| it.scan("aside "))
                {
                    value.iter().for_each(|value| target.checker.set_aside(&entry, value));
                }
            }
            for process in self.processes.iter_mut().flatten() {
                let state = process.state.lock().unwrap();
                let saved = state.as_ref().and_then(|it| it.get("cursor cdn pages").ok()?);
                let cursor = saved.map(|saved| String::from_utf8(saved).unwrap());
                if let Some(cursor) = cursor.filter(|it| process.cursor.as_ref() != Some(it)) {
                    target.checker.check_covered(process.cursor.insert(cursor))?;
                    self.coverage.saves += 1;
                    self.coverage.saves_with_two_active += u64::from(has_rivals);
                }
            }
        }
        Ok(())
    }
}
