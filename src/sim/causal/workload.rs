//! Drives the replicas of a causal namespace, and passes every call and read to the checker.

use std::collections::BTreeMap;
use std::mem::take;
use std::ops::Range;
use std::task::Poll;
use std::time::Duration;

use super::Outcome;
use super::calls::{Call, Request};
use super::plan::Plan;
use super::replica::{self, Replica, decode, encode, key_name};
use super::snapshot_dir::SnapshotDir;
use crate::VectorClock;
use crate::bugs::CausalBug;
use crate::replicated::ReplicatedError;
use crate::sim::checker::causal::{CausalChecker, Effect, OpId, Ops};
use crate::sim::options::PeerAt;
use crate::sim::rng::Draw;
use crate::sim::world::Sim;

/// The probability that a call goes to the key of the previous call, which makes races likely.
const SAME_KEY_RATE: f64 = 0.3;
/// The probability that a call is followed at once by another.
const BURST_RATE: f64 = 0.25;
/// The fractions of calls that clear, that delete (if the key is deletable), that pass the clock of
/// an earlier read, that use `update`, and that write a large value.
const CLEAR_RATE: f64 = 0.01;
const DELETE_RATE: f64 = 0.3;
const AFTER_RATE: f64 = 0.35;
const UPDATE_RATE: f64 = 0.2;
const LARGE_RATE: f64 = 0.005;
/// The fraction of the writes to an expiring key that have a time to live, and its range.
const TTL_RATE: f64 = 0.6;
const TTL: Range<Duration> = Duration::from_millis(50)..Duration::from_secs(8);
/// The mean time between snapshots in a mesh, and the probability that an opening restores one.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(2);
const RESTORE_RATE: f64 = 0.7;
/// The mean time between reads in a mesh, in addition to those that accompany calls.
const READ_INTERVAL: Duration = Duration::from_millis(10);
/// The number of earlier reads of a key from which `after` takes its clock.
const READS_KEPT: usize = 4;

/// An application that uses one causal namespace on every process of one or more meshes.
pub(in crate::sim) struct Workload {
    namespace: &'static str,
    plan: Plan,
    rng: Draw,
    checker: CausalChecker,
    /// The open replicas, by mesh and process.
    replicas: BTreeMap<(usize, PeerAt), Replica>,
    openings: usize,
    calls: Vec<Call>,
    /// The latest distinct results of reading each key, at any replica.
    reads: BTreeMap<usize, Vec<(Ops, VectorClock)>>,
    last_key: usize,
    snapshots: SnapshotDir,
    outcome: Outcome,
}

impl Workload {
    pub(in crate::sim) fn new(namespace: &'static str, seed: u64, bug: Option<CausalBug>) -> Self {
        // The faults are drawn from the seed itself, and must not correlate with the plan.
        let mut rng = Draw::new(!seed).fork();
        Self::with_plan(namespace, Plan::draw(&mut rng), rng, bug)
    }

    pub(super) fn with_plan(
        namespace: &'static str,
        plan: Plan,
        rng: Draw,
        bug: Option<CausalBug>,
    ) -> Self {
        CausalBug::inject(bug);
        Self {
            namespace,
            plan,
            rng,
            checker: CausalChecker::default(),
            replicas: BTreeMap::new(),
            openings: 0,
            calls: Vec::new(),
            reads: BTreeMap::new(),
            last_key: 0,
            snapshots: SnapshotDir::create().expect("cannot create a temporary directory"),
            outcome: Outcome::default(),
        }
    }

    /// Returns whether a violation was found. Later ones would mostly be its consequences.
    pub(in crate::sim) const fn has_failed(&self) -> bool {
        !self.outcome.findings.is_empty()
    }

    /// Opens the namespace at processes that lack it, forgets stopped ones, and advances calls.
    pub(in crate::sim) fn maintain(&mut self, mesh: usize, sim: &mut Sim) {
        for peer in (0..sim.processes.len()).map(PeerAt) {
            if !sim.is_alive(peer) || sim.processes[peer.0].registry.is_stopped() {
                self.close((mesh, peer));
            } else if !sim.is_paused(peer) && !self.replicas.contains_key(&(mesh, peer)) {
                self.open(mesh, sim, peer);
            }
        }
        for call in take(&mut self.calls) {
            let Replica { mesh: its_mesh, peer, .. } = call.replica;
            if its_mesh == mesh && call.is_woken() && !sim.is_paused(peer) {
                self.poll(sim, call);
            } else {
                self.calls.push(call);
            }
        }
    }

    /// Runs the application in a mesh for one `tick`. Only the processes on hosts from
    /// `first_reopening_host` on close and reopen the namespace.
    pub(in crate::sim) fn act(
        &mut self,
        (mesh, sim): (usize, &mut Sim),
        tick: Duration,
        first_reopening_host: usize,
    ) {
        let per_tick = |interval: Duration| tick.div_duration_f64(interval);
        if self.rng.chance(per_tick(READ_INTERVAL))
            && let Some(replica) = self.pick_replica(mesh, sim)
        {
            let key = self.pick_key();
            self.read(sim, &replica, key);
        }
        let mut call_rate = per_tick(self.plan.call_interval);
        while self.rng.chance(call_rate) {
            call_rate = BURST_RATE;
            if let Some(replica) = self.pick_replica(mesh, sim).filter(Replica::is_synced) {
                self.last_key = self.pick_key();
                self.call_randomly(sim, &replica, self.last_key);
            }
        }
        if !self.plan.has_expiry
            && self.rng.chance(per_tick(SNAPSHOT_INTERVAL))
            && let Some(replica) = self.pick_replica(mesh, sim).filter(Replica::is_synced)
        {
            let path = self.snapshots.file(mesh, sim.host(replica.peer));
            self.poll(sim, Call::new(&replica, Vec::new(), Request::Snapshot(path)));
        }
        if self.rng.chance(per_tick(self.plan.reopen_interval))
            && let Some(Replica { id, peer, .. }) = self.pick_replica(mesh, sim)
            && sim.host(peer) >= first_reopening_host
            && self.calls.iter().all(|call| call.replica.id != id)
            && self.replicas.values().any(|it| it.mesh == mesh && it.id != id && it.is_synced())
        {
            self.close((mesh, peer));
            sim.wake(peer);
        }
    }

    /// Checks the conditions that must hold once the faults have ended and the replicas have had
    /// time to converge. `sim_of` returns a mesh by its number.
    pub(in crate::sim) fn check_converged<'a>(
        &mut self,
        sim_of: impl Fn(usize) -> &'a Sim,
    ) -> Result<(), String> {
        let replicas: Vec<Replica> = self.replicas.values().cloned().collect();
        if !self.calls.is_empty() || !replicas.iter().all(Replica::is_synced) {
            return Err("a call has not completed, or a replica has not synchronised".to_owned());
        }
        for key in 0..self.plan.keys {
            let read = |replica: &Replica| self.read(sim_of(replica.mesh), replica, key);
            let shown: Vec<Vec<OpId>> = replicas.iter().map(read).collect();
            if shown.windows(2).any(|pair| pair[0] != pair[1]) {
                return Err(format!("key {key}: replicas diverged: {shown:?}"));
            }
            let last = shown.into_iter().flatten().collect();
            let result = self.checker.check_superseded(key, &last);
            result.map_err(|finding| format!("key {key}: {finding}"))?;
        }
        replicas.iter().try_for_each(|replica| {
            self.checker.check_conflicts(replica.id, replica.handle.state().conflicts)
        })
    }

    /// Ends the run. `converged` is the last result of [`check_converged`](Self::check_converged).
    pub(in crate::sim) fn finish(mut self, converged: Result<(), String>) -> Outcome {
        if !self.has_failed() {
            self.outcome.findings.extend(converged.err());
        }
        Outcome { full_clocks: self.checker.full_clocks() as u64, ..take(&mut self.outcome) }
    }

    fn open(&mut self, mesh: usize, sim: &mut Sim, peer: PeerAt) {
        let file = self.snapshots.file(mesh, sim.host(peer));
        let snapshot = Some(&*file).filter(|file| self.rng.chance(RESTORE_RATE) && file.exists());
        self.outcome.restores += u64::from(snapshot.is_some());
        let handle = replica::open((sim, peer), self.namespace, &self.plan, snapshot);
        self.replicas.insert((mesh, peer), Replica { id: self.openings, mesh, peer, handle });
        self.openings += 1;
    }

    fn close(&mut self, process: (usize, PeerAt)) {
        if let Some(replica) = self.replicas.remove(&process) {
            self.calls.retain(|call| call.replica.id != replica.id);
            self.checker.close(replica.id);
        }
    }

    fn pick_replica(&mut self, mesh: usize, sim: &Sim) -> Option<Replica> {
        let live: Vec<PeerAt> = sim.live().collect();
        let peer = *self.rng.pick(&live);
        self.replicas.get(&(mesh, peer)).filter(|_| !sim.is_paused(peer)).cloned()
    }

    fn pick_key(&mut self) -> usize {
        if self.rng.chance(SAME_KEY_RATE) { self.last_key } else { self.rng.below(self.plan.keys) }
    }

    /// Starts a random write or deletion of `key`, or a clear.
    fn call_randomly(&mut self, sim: &mut Sim, replica: &Replica, key: usize) {
        if self.plan.has_clears && self.rng.chance(CLEAR_RATE) {
            let begin = |key| (key, self.checker.begin((replica.id, key), Effect::Clear, None));
            let ops = (0..self.plan.keys).map(begin).collect();
            return self.poll(sim, Call::new(replica, ops, Request::Clear));
        }
        let visible: Ops = self.read(sim, replica, key).into_iter().collect();
        let earlier = self.reads.get(&key).filter(|_| self.rng.chance(AFTER_RATE));
        let (read, after) = earlier.map(|reads| self.rng.pick(reads).clone()).unzip();
        let sees = |latest| read.as_ref().unwrap_or(&visible).contains(&latest);
        if self.plan.is_sequential && !self.checker.latest(key).is_none_or(sees) {
            return;
        }
        let deletes = self.plan.is_deletable(key) && self.rng.chance(DELETE_RATE);
        let updates = after.is_none() && self.rng.chance(UPDATE_RATE);
        let expires = self.plan.expires(key) && (updates || self.rng.chance(TTL_RATE));
        let effect = match (deletes, expires) {
            (true, _) => Effect::Delete,
            (false, true) => Effect::SetExpiring,
            (false, false) => Effect::Set,
        };
        let id = self.checker.begin((replica.id, key), effect, read);
        let value = encode(id, self.rng.chance(LARGE_RATE));
        let request = if updates {
            Request::Update { key, value: (!deletes).then_some(value) }
        } else if deletes {
            Request::Delete { key, after }
        } else {
            Request::Set { key, value, ttl: expires.then(|| self.rng.time(TTL)), after }
        };
        self.poll(sim, Call::new(replica, vec![(key, id)], request));
    }

    /// Polls a call, and keeps it if it is still in flight.
    fn poll(&mut self, sim: &mut Sim, mut call: Call) {
        let read = |&(key, _): &(usize, OpId)| self.read(sim, &call.replica, key);
        let visible: Vec<Ops> = call.ops.iter().map(read).map(Ops::from_iter).collect();
        let polled = call.poll();
        sim.wake(call.replica.peer);
        match polled {
            Poll::Pending => {
                for (&(_, id), visible) in call.ops.iter().zip(&visible) {
                    self.checker.attempt(id, visible);
                }
                self.calls.push(call);
            }
            Poll::Ready(Ok(())) => {
                self.outcome.completed += u64::from(!call.ops.is_empty());
                call.ops.iter().for_each(|&(_, id)| self.checker.complete(id));
            }
            // The peer is leaving, or stale clocks have accumulated siblings.
            Poll::Ready(Err(
                ReplicatedError::Over
                | ReplicatedError::Publish(_)
                | ReplicatedError::TooManySiblings { .. },
            )) => {}
            Poll::Ready(Err(error)) => self.report(sim, &call.replica, &format!("call: {error}")),
        }
    }

    /// Reads a key, checks the result, and returns its siblings in order.
    fn read(&mut self, sim: &Sim, replica: &Replica, key: usize) -> Vec<OpId> {
        self.try_read(replica, key).unwrap_or_else(|finding| {
            self.report(sim, replica, &format!("key {key}: {finding}"));
            Vec::new()
        })
    }

    fn try_read(&mut self, replica: &Replica, key: usize) -> Result<Vec<OpId>, String> {
        let failed = |error: ReplicatedError| format!("read: {error}");
        let siblings = replica.siblings(key).map_err(failed)?;
        let ids: Vec<OpId> = siblings.iter().map(|sibling| sibling.id).collect();
        self.outcome.reads += 1;
        self.outcome.reads_with_siblings += u64::from(ids.len() > 1);
        self.checker.check_siblings(key, &siblings)?;
        let (value, clock) = replica.handle.get_with_clock(key_name(key)).map_err(failed)?.unzip();
        let first = if self.plan.has_resolver { 0 } else { ids.len().saturating_sub(1) };
        for value in [value, replica.handle.get(key_name(key)).map_err(failed)?] {
            let resolved = decode(&value.unwrap_or_default());
            if resolved != ids[first..] {
                return Err(format!("wrong value: siblings {ids:?} resolved to {resolved:?}"));
            }
        }
        let visible: Ops = ids.iter().copied().collect();
        if replica.is_synced() {
            self.checker.check_retained((replica.id, key), &visible)?;
        }
        let reads = self.reads.entry(key).or_default();
        if reads.iter().all(|(earlier, _)| *earlier != visible) {
            reads.truncate(READS_KEPT - 1);
            reads.insert(0, (visible, clock.unwrap_or_default()));
        }
        Ok(ids)
    }

    fn report(&mut self, sim: &Sim, replica: &Replica, finding: &str) {
        if !self.has_failed() {
            let (now, Replica { id, mesh, peer, .. }) = (sim.now(), replica);
            let place = format!("replica {id} at {peer:?} of mesh {mesh}");
            self.outcome.findings.push(format!("at {now:?}, {place}: {finding}"));
        }
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        CausalBug::inject(None);
    }
}
