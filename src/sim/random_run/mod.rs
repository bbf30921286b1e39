//! One randomised run: a workload under faults, verified by independent invariant checkers.
//!
//! [`run`] executes a [`Plan`] derived from a seed and returns an [`Outcome`]. Peers start, read
//! and write while faults come and go, and then the network is healed. Every run ends with the same
//! directed checks. For example, a single record loses its only packet to one peer, which must
//! recover it within milliseconds, and one peer is cut off while the last record before an idle
//! period is published.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `plan` | Parameters and results of a run |
//! | `actions` | Scheduled steps, and operations in flight |
//! | `workload` | The application workload |
//! | `groups` | Keys that are written and read atomically |
//! | `items` | Cached values that expire, or misbehave when dropped |
//! | `leases` | Lease renewal and attached entries |
//! | `replicated` | Replicated namespaces |
//! | `deadlines` | Replicated values that expire |
//! | `crdt` | Merged (CRDT) values |
//! | `causal` | A separate kind of run, for causal namespaces |
//! | `calls` | Asynchronous calls, such as waits for tokens and acknowledgements |
//! | `injection` | Applies faults to the network and the peers |
//! | `snapshots` | Cache snapshots restored after a restart |
//! | `single_flight` | Cluster-wide single-flight loads |
//! | `watcher` | A watcher and the events it must receive |
//! | `final_checks` | Healing and the directed checks at the end |

mod actions;
mod calls;
mod causal;
mod crdt;
mod deadlines;
mod final_checks;
mod groups;
mod injection;
mod items;
mod leases;
mod plan;
mod replicated;
mod single_flight;
mod snapshots;
mod watcher;
mod workload;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::{ClusterName, Namespace};
use weft_proto::member::MemberEvent;
use weft_proto::rng::Rng;
use weft_proto::time::Instant;

use self::actions::{Action, Pending};
use self::calls::{Call, IssuedToken, ReadyQueue};
pub use self::causal::play_causal;
use self::crdt::CrdtReplica;
pub use self::crdt::Merged;
use self::deadlines::Expiring;
use self::items::{ContentCodec, DESTRUCTOR_KEY, Item};
pub use self::plan::{Outcome, Plan};
use self::single_flight::{SingleFlight, SourceReads};
use self::snapshots::Snapshot;
use self::watcher::Watcher;
use super::checker::{Checker, key_text};
use super::faults::FaultKind;
use super::injected_bugs::Plant;
use super::links::nanos;
use super::options::{Note, PeerAt, StartOptions};
use super::rng::Draw;
use super::world::{CLUSTER, Sim};
use crate::bugs::Bugs;
use crate::cache::Cache;
use crate::mesh::Mesh;
use crate::publish::EntryOptions;
use crate::replicated::Replicated;
use crate::types::Policy;

/// The cluster key of encrypted meshes.
const KEY: [u8; 32] = *b"a key that everybody may know...";
/// The cache namespace of the workload.
const NAMESPACE: &str = "items";
/// The zones assigned to peers, round-robin. The empty string means no zone.
const ZONES: [&str; 4] = ["a", "b", "c", ""];
/// The run fails if membership has not converged by this time.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The step limit, thirty times the average. A run that exceeds it is assumed not to terminate.
const STEPS_MAX: u64 = 1_500_000;
/// A queue capacity above what a run publishes. A queue of the default size takes milliseconds to
/// allocate.
pub(super) const QUEUE_RECORDS_AMPLE: usize = 4_096;
/// The queue capacity under [`FaultKind::FullQueues`].
const QUEUE_RECORDS_TINY: usize = 16;
/// The socket buffer size under [`FaultKind::FullQueues`]: about ten datagrams.
const SOCKET_BYTES_TINY: u32 = 16 * 1024;

/// The state of a run in progress.
struct Run {
    plan: Plan,
    send_interval: Duration,
    /// The injected bugs that are not a [`Plant`].
    bugs: Bugs,
    sim: Sim,
    checker: Checker,
    rng: Draw,
    /// Scheduled actions, ordered by time and then by the order in which they were scheduled.
    actions: BinaryHeap<Reverse<(u64, u64, Action)>>,
    action_seq: u64,
    /// The current process for each peer name.
    named_peers: Vec<Option<PeerAt>>,
    /// The latest snapshot saved under each peer name.
    snapshots: BTreeMap<usize, Snapshot>,
    /// Processes that are waiting to restore a snapshot.
    pending_restores: Vec<(PeerAt, Snapshot)>,
    /// Processes that were asked to leave.
    leaving: BTreeSet<PeerAt>,
    caches: Vec<Arc<Cache<Item>>>,
    single_flight: Vec<Option<SingleFlight>>,
    source_reads: Arc<SourceReads>,
    replicas: Vec<Option<Replicated<Vec<u8>>>>,
    crdt_replicas: Vec<Option<CrdtReplica>>,
    expiring: Expiring,
    /// When each key was last read at each process, on that process's clock.
    last_access: BTreeMap<(PeerAt, u32), Instant>,
    pending: Vec<Option<Pending>>,
    free_pending: Vec<u32>,
    calls: Vec<Option<Call>>,
    free_calls: Vec<u32>,
    ready_calls: Arc<ReadyQueue>,
    /// The consistency tokens that applications have kept.
    tokens: Vec<IssuedToken>,
    notes: Vec<Note>,
    watcher: Option<Watcher>,
    key_names: Vec<String>,
    /// The entry options of each key.
    entry_options: Vec<EntryOptions>,
    /// The network faults in progress, as indices into the plan.
    active_faults: BTreeSet<u32>,
    /// The flapping faults that are currently off.
    suspended_faults: BTreeSet<u32>,
    healed_after: Duration,
    /// For each peer and group (by its first key), the peer's flush count when the group was last
    /// found complete.
    group_flush_counts: BTreeMap<(PeerAt, u32), usize>,
    /// Samples of the horizon lag in the healthy mesh, in milliseconds.
    lags: Vec<u32>,
}

/// Returns the peer name with the given index.
fn peer_name(index: usize) -> String {
    format!("peer-{index}")
}

/// Executes `plan` and returns its outcome.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    run_with(plan, Expiring::default(), Bugs::default())
}

/// Like [`run`], with a bug in every peer and its publish queue.
#[cfg(test)]
pub(super) fn run_with_bug(plan: Plan, bug: crate::bugs::Bug) -> Outcome {
    run_with(plan, Expiring::default(), Bugs::of(&[(bug, true)]))
}

/// Like [`run`], on replicas that never verify the deadline of a late record.
#[cfg(test)]
pub(super) fn run_with_unverified_deadlines(plan: Plan) -> Outcome {
    run_with(plan, Expiring::with_injected_bug(), Bugs::default())
}

fn run_with(plan: Plan, expiring: Expiring, bugs: Bugs) -> Outcome {
    let mut run = Run::new(plan, expiring, bugs);
    if run.wait_for_membership() {
        run.start_watcher();
        run.run_workload();
        run.heal();
        run.final_checks();
        run.finish_watcher();
        run.check_replicated();
        run.check_crdt();
        run.check_deadlines();
        run.check_unnecessary_flushes();
    }
    run.sim.check_invariants();
    let totals = run.sim.totals();
    Outcome {
        virtual_time: run.sim.now(),
        steps: totals.steps,
        packets: totals.packets,
        published: run.checker.published,
        restored: run.checker.restored,
        lost: run.checker.lost,
        flushes: run.checker.flushes,
        bound_violations: run.checker.bound_violations,
        tokens_broken: run.checker.tokens_broken,
        stale_fills: run.checker.stale_reads,
        healed_after: run.healed_after,
        lags: run.lags,
        trace: totals.trace,
        findings: run.checker.findings,
    }
}

impl Run {
    fn new(plan: Plan, expiring: Expiring, bugs: Bugs) -> Self {
        let mut rng = Draw::new(plan.seed);
        let mut sim = Sim::new(rng.bits());
        sim.watch();
        sim.links_mut().multicast = plan.multicast;
        let namespace = Namespace::new(NAMESPACE).expect("valid namespace");
        let hasher = ClusterName::new(CLUSTER).expect("valid cluster name").key_hasher();
        let bound = if plan.keeps_stale { Duration::MAX } else { plan.max_staleness };
        let mut run = Self {
            checker: Checker::new(groups::KEYS_END, hasher, namespace, bound),
            key_names: (0..groups::KEYS_END).map(key_text).collect(),
            entry_options: (0..groups::KEYS_END).map(workload::options_of).collect(),
            send_interval: plan.send_interval(),
            bugs,
            plan,
            sim,
            rng,
            actions: BinaryHeap::new(),
            action_seq: 0,
            named_peers: Vec::new(),
            snapshots: BTreeMap::new(),
            pending_restores: Vec::new(),
            leaving: BTreeSet::new(),
            caches: Vec::new(),
            single_flight: Vec::new(),
            source_reads: Arc::default(),
            replicas: Vec::new(),
            crdt_replicas: Vec::new(),
            expiring,
            last_access: BTreeMap::new(),
            pending: Vec::new(),
            free_pending: Vec::new(),
            calls: Vec::new(),
            free_calls: Vec::new(),
            ready_calls: Arc::default(),
            tokens: Vec::new(),
            notes: Vec::new(),
            watcher: None,
            active_faults: BTreeSet::new(),
            suspended_faults: BTreeSet::new(),
            healed_after: Duration::ZERO,
            group_flush_counts: BTreeMap::new(),
            lags: Vec::new(),
        };
        run.checker.single_flight = run.plan.loads_once;
        for name in 0..run.plan.peers {
            run.named_peers.push(None);
            run.start_peer(name, None, (Duration::ZERO, false));
        }
        run
    }

    /// Starts a process under the peer name with index `name`.
    fn start_peer(&mut self, name: usize, host: Option<usize>, clock_skew: (Duration, bool)) {
        let mut options = StartOptions::new(peer_name(name));
        options.host = host;
        options.zone = ZONES[name % ZONES.len()].into();
        options.seeds = Some((0..self.plan.peers).collect());
        options.calendar_wrong = clock_skew;
        options.plant = self.plan.plant;
        options.strict = self.plan.strict;
        options.log_age = self.plan.log_age;
        options.key = self.plan.sealed.then_some(KEY);
        options.queue_records = QUEUE_RECORDS_AMPLE;
        if self.plan.has(FaultKind::FullQueues) {
            options.queue_records = QUEUE_RECORDS_TINY;
            options.socket_buffer = SOCKET_BYTES_TINY;
        }
        let snapshot = self.snapshot_for(name);
        options.resume = snapshot.as_ref().map(|snapshot| snapshot.positions.clone());
        let builder = Mesh::builder(CLUSTER).send_interval(self.send_interval);
        let peer = self.sim.start_from(builder, options);
        let process = &mut self.sim.processes[peer.0];
        process.station.peer.bugs = process.station.peer.bugs.union(self.bugs);
        process.queue.inject(self.bugs);
        self.checker.on_start(&self.sim, peer);
        self.pending_restores.extend(snapshot.map(|snapshot| (peer, snapshot)));
        let cache = self.sim.unprotected_cache(peer, NAMESPACE);
        let mut cache = if self.plan.keeps_stale {
            cache.stale_while_revalidate(true)
        } else {
            cache.max_staleness(self.plan.max_staleness)
        };
        let expires = self.plan.plant != Some(Plant::ExpiryOff);
        if let Some(time) = self.plan.time_to_live.filter(|_| expires) {
            cache = cache.time_to_live(time);
        }
        if let Some(time) = self.plan.time_to_idle.filter(|_| expires) {
            cache = cache.time_to_idle(time);
        }
        if self.plan.pushes {
            cache = cache.push(ContentCodec(Arc::clone(&self.sim.processes[peer.0].clock)));
        }
        cache.settings.leases_revive = self.plan.plant == Some(Plant::LeasesRevive);
        cache.settings.pushes_blind = self.plan.plant == Some(Plant::PushesBlind);
        // Invalidations made by destructors must not be published.
        let cache = cache.policy(DESTRUCTOR_KEY, Policy::new().local());
        self.caches.push(Arc::new(cache.build().expect("valid namespace")));
        self.named_peers[name] = Some(peer);
        self.init_single_flight(peer);
        self.init_replicas(peer, name);
    }

    fn schedule(&mut self, when: Duration, action: Action) {
        self.action_seq += 1;
        self.actions.push(Reverse((nanos(when), self.action_seq, action)));
    }

    /// Advances time to `until`, interleaving simulation events and scheduled actions in time
    /// order.
    fn run_until(&mut self, until: Duration) {
        loop {
            let next_action =
                self.actions.peek().map(|Reverse((time, ..))| Duration::from_nanos(*time));
            let next_event = self.sim.next_at();
            let Some(next) =
                [next_action, next_event].into_iter().flatten().min().filter(|&time| time <= until)
            else {
                break;
            };
            if next_action == Some(next) {
                self.sim.run_to(next);
                self.process_events();
                for peer in self.sim.live() {
                    self.checker.check_held(&self.sim, peer, self.send_interval);
                }
                if let Some(Reverse((_, _, action))) = self.actions.pop() {
                    self.perform(action);
                }
            } else {
                self.sim.step();
            }
            self.process_events();
            self.poll_ready_calls();
            self.serve_load_requests();
            let totals = self.sim.totals();
            assert!(totals.steps < STEPS_MAX, "step limit exceeded: {totals:?} at {next:?}");
        }
        self.sim.run_to(until);
        self.process_events();
    }

    /// Passes the recorded events to the checkers and reacts to them.
    pub(super) fn process_events(&mut self) {
        self.sim.take_notes(&mut self.notes);
        let mut saw_member_up = Vec::new();
        for note in &self.notes {
            self.checker.observe(&self.sim, note);
            self.expiring.observe(self.sim.now(), note);
            if let Note::Member(peer, MemberEvent::Up(_)) = note {
                saw_member_up.push(*peer);
            }
        }
        if let Some(watcher) = &mut self.watcher {
            watcher.step(&self.sim, &mut self.checker, &self.notes);
        }
        if self.plan.plant.is_some()
            && let Some(finding) = self.checker.findings.first()
        {
            // The injected bug is detected, so skip the rest of the run, which may be expensive.
            // `campaign::play` catches the unwind.
            resume_unwind(Box::new(finding.clone()));
        }
        saw_member_up.into_iter().for_each(|peer| self.on_member_up(peer));
        if !self.pending_restores.is_empty() {
            self.restore_pending();
        }
    }

    /// Runs until membership converges. Returns false on timeout.
    fn wait_for_membership(&mut self) -> bool {
        while !self.sim.agree() {
            if self.sim.now() > JOIN_TIMEOUT {
                self.checker.report(&self.sim, "membership did not converge at startup");
                return false;
            }
            let next = self.sim.now() + Duration::from_millis(20);
            self.run_until(next);
        }
        true
    }

    /// Runs the workload and the fault schedule.
    fn run_workload(&mut self) {
        let end = self.sim.now() + plan::WORKLOAD_DURATION;
        self.schedule_workload(end);
        self.schedule_leases();
        self.schedule_faults();
        self.run_until(end);
        let outlives_workload = |action: &Action| {
            !matches!(
                action,
                Action::BeginFault(_)
                    | Action::EndFault(_)
                    | Action::MaintainLease(_)
                    | Action::WriteReplicated
                    | Action::WriteCrdt
                    | Action::WriteExpiring
            )
        };
        self.actions.retain(|Reverse((_, _, action))| outlives_workload(action));
    }

    fn schedule_faults(&mut self) {
        for (index, fault) in (0_u32..).zip(self.plan.faults.clone()) {
            let start = self.sim.now() + fault.from;
            self.schedule(start, Action::BeginFault(index));
            // Faults that last until the end of the workload are ended by `heal`.
            if fault.to < plan::WORKLOAD_DURATION {
                self.schedule(start + (fault.to - fault.from), Action::EndFault(index));
            }
        }
    }

    /// Returns the running processes.
    fn live(&self) -> Vec<PeerAt> {
        self.sim.live().collect()
    }

    /// Derives a separate generator, whose use does not affect the run's other random choices.
    fn derived_rng(seed: u64) -> Draw {
        Draw::new(Rng::new(seed).next())
    }
}
