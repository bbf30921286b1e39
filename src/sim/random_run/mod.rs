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
//! | `workload` | The application workload |
//! | `groups` | Keys that are written and read atomically |
//! | `items` | Cached values that expire, or misbehave when dropped |
//! | `leases` | Lease renewal and attached entries |
//! | `replicated` | Replicated namespaces |
//! | `deadlines` | Replicated values that expire |
//! | `crdt` | Merged (CRDT) values |
//! | `calls` | Asynchronous calls, such as waits for tokens and acknowledgements |
//! | `injection` | Applies faults to the network and the peers |
//! | `snapshots` | Cache snapshots restored after a restart |
//! | `single_flight` | Cluster-wide single-flight loads |
//! | `watcher` | A watcher and the events it must receive |
//! | `final_checks` | Healing and the directed checks at the end |

mod calls;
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

use self::calls::{Call, HeldToken, Woken};
pub use self::crdt::Merged;
use self::crdt::Shared;
use self::deadlines::Expiring;
use self::items::{ASIDE, Contents, Item};
pub use self::plan::{Outcome, Plan};
use self::single_flight::{Once, Readings};
use self::snapshots::Saved;
use self::watcher::Watcher;
use self::workload::{Act, Pending};
use super::checker::{Judge, key_text};
use super::faults::FaultKind;
use super::injected_bugs::Plant;
use super::links::nanos;
use super::options::{Note, PeerAt, StartOptions};
use super::rng::Draw;
use super::world::{CLUSTER, Sim};
use crate::cache::Cache;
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
const MEET_MOST: Duration = Duration::from_secs(10);
/// The step limit, thirty times the average. A run that exceeds it is assumed not to terminate.
const STEPS_MAX: u64 = 1_500_000;
/// A queue capacity above what a run publishes. A queue of the default size takes milliseconds to
/// allocate.
pub(super) const QUEUE_AMPLE: usize = 4_096;
/// The queue capacity under [`FaultKind::FullQueues`].
const QUEUE_TINY: usize = 16;
/// The socket buffer size under [`FaultKind::FullQueues`]: about ten datagrams.
const SOCKET_TINY: u32 = 16 * 1024;

/// The state of a run in progress.
struct Run {
    plan: Plan,
    sim: Sim,
    judge: Judge,
    draw: Draw,
    /// Scheduled actions, ordered by time and then by the order in which they were scheduled.
    agenda: BinaryHeap<Reverse<(u64, u64, Act)>>,
    number: u64,
    /// The current process for each peer name.
    names: Vec<Option<PeerAt>>,
    /// The latest snapshot saved under each peer name.
    saved: BTreeMap<usize, Saved>,
    /// Processes that are waiting to restore a snapshot.
    restoring: Vec<(PeerAt, Saved)>,
    /// Processes that were asked to leave.
    leaving: BTreeSet<PeerAt>,
    caches: Vec<Arc<Cache<Item>>>,
    once: Vec<Option<Once>>,
    readings: Arc<Readings>,
    held: Vec<Option<Replicated<Vec<u8>>>>,
    shared: Vec<Option<Shared>>,
    expiring: Expiring,
    /// When each key was last read at each process, on that process's clock.
    asked_at: BTreeMap<(PeerAt, u32), Instant>,
    pending: Vec<Option<Pending>>,
    free: Vec<u32>,
    calls: Vec<Option<Call>>,
    free_calls: Vec<u32>,
    woken: Arc<Woken>,
    /// The consistency tokens that applications have kept.
    tokens: Vec<HeldToken>,
    notes: Vec<Note>,
    watcher: Option<Watcher>,
    spelt: Vec<String>,
    /// The entry options of each key.
    kept: Vec<EntryOptions>,
    /// The network faults in progress, as indices into the plan.
    active_faults: BTreeSet<u32>,
    /// The flapping faults that are currently off.
    suspended_faults: BTreeSet<u32>,
    healed_after: Duration,
    /// For each peer and group (by its first key), the peer's flush count when the group was last
    /// found complete.
    whole: BTreeMap<(PeerAt, u32), usize>,
    /// Samples of the horizon lag in the healthy mesh, in milliseconds.
    lags: Vec<u32>,
}

/// Returns the peer name with the given index.
fn peer_name(place: usize) -> String {
    format!("peer-{place}")
}

/// Executes `plan` and returns its outcome.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    run_with(plan, Expiring::default())
}

/// Like [`run`], on replicas that never verify the deadline of a late record.
#[cfg(test)]
pub(super) fn run_with_unverified_deadlines(plan: Plan) -> Outcome {
    run_with(plan, Expiring::with_injected_bug())
}

fn run_with(plan: Plan, expiring: Expiring) -> Outcome {
    let mut run = Run::with(plan, expiring);
    if run.meet() {
        run.begin_to_watch();
        run.load_and_faults();
        run.mend();
        run.final_checks();
        run.end_watching();
        run.check_held();
        run.check_shared();
        run.check_deadlines();
        run.look_for_needless_flushes();
    }
    run.sim.check_invariants();
    let totals = run.sim.totals();
    Outcome {
        virtual_time: run.sim.now(),
        steps: totals.steps,
        packets: totals.packets,
        published: run.judge.published,
        restored: run.judge.restored,
        lost: run.judge.lost,
        flushes: run.judge.flushes,
        bound_violations: run.judge.bound_violations,
        tokens_broken: run.judge.tokens_broken,
        stale_fills: run.judge.stale,
        healed_after: run.healed_after,
        lags: run.lags,
        trace: totals.trace,
        findings: run.judge.findings,
    }
}

impl Run {
    fn with(plan: Plan, expiring: Expiring) -> Self {
        let mut draw = Draw::new(plan.seed);
        let mut sim = Sim::new(draw.bits());
        sim.watch();
        sim.links_mut().multicast = plan.multicast;
        let namespace = Namespace::new(NAMESPACE).expect("valid namespace");
        let hasher = ClusterName::new(CLUSTER).expect("valid cluster name").key_hasher();
        let bound = if plan.keeps_stale { Duration::MAX } else { plan.max_staleness };
        let mut run = Self {
            judge: Judge::new(groups::KEYS_END, hasher, namespace, bound),
            spelt: (0..groups::KEYS_END).map(key_text).collect(),
            kept: (0..groups::KEYS_END).map(workload::options_of).collect(),
            plan,
            sim,
            draw,
            agenda: BinaryHeap::new(),
            number: 0,
            names: Vec::new(),
            saved: BTreeMap::new(),
            restoring: Vec::new(),
            leaving: BTreeSet::new(),
            caches: Vec::new(),
            once: Vec::new(),
            readings: Arc::default(),
            held: Vec::new(),
            shared: Vec::new(),
            expiring,
            asked_at: BTreeMap::new(),
            pending: Vec::new(),
            free: Vec::new(),
            calls: Vec::new(),
            free_calls: Vec::new(),
            woken: Arc::default(),
            tokens: Vec::new(),
            notes: Vec::new(),
            watcher: None,
            active_faults: BTreeSet::new(),
            suspended_faults: BTreeSet::new(),
            healed_after: Duration::ZERO,
            whole: BTreeMap::new(),
            lags: Vec::new(),
        };
        run.judge.loads_once = run.plan.loads_once;
        for name in 0..run.plan.peers {
            run.names.push(None);
            run.start(name, None, (Duration::ZERO, false));
        }
        run
    }

    /// Starts a process under the peer name with index `name`.
    fn start(&mut self, name: usize, host: Option<usize>, calendar_wrong: (Duration, bool)) {
        let mut options = StartOptions::new(peer_name(name));
        options.host = host;
        options.zone = ZONES[name % ZONES.len()].into();
        options.seeds = Some((0..self.plan.peers).collect());
        options.calendar_wrong = calendar_wrong;
        options.plant = self.plan.plant;
        options.strict = self.plan.strict;
        options.log_age = self.plan.log_age;
        options.key = self.plan.sealed.then_some(KEY);
        options.queue_records = QUEUE_AMPLE;
        if self.plan.has(FaultKind::FullQueues) {
            options.queue_records = QUEUE_TINY;
            options.socket_buffer = SOCKET_TINY;
        }
        let saved = self.saved_for(name);
        options.resume = saved.as_ref().map(|saved| saved.marks.clone());
        let at = self.sim.start_with(options);
        self.judge.born(&self.sim, at);
        self.restoring.extend(saved.map(|saved| (at, saved)));
        let cache = self.sim.cache_builder(at, NAMESPACE);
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
            cache = cache.push(Contents(Arc::clone(&self.sim.processes[at.0].clock)));
        }
        if self.plan.plant == Some(Plant::LeasesRevive) {
            cache = cache.leases_revive();
        }
        if self.plan.plant == Some(Plant::PushesBlind) {
            cache = cache.pushes_blind();
        }
        // Invalidations made by destructors must not be published.
        let cache = cache.policy(ASIDE, Policy::new().local());
        self.caches.push(Arc::new(cache.build().expect("valid namespace")));
        self.names[name] = Some(at);
        self.begin_once(at);
        self.hold(at, name);
    }

    fn at(&mut self, when: Duration, act: Act) {
        self.number += 1;
        self.agenda.push(Reverse((nanos(when), self.number, act)));
    }

    /// Advances time to `until`, interleaving simulation events and scheduled actions in time
    /// order.
    fn play(&mut self, until: Duration) {
        loop {
            let act = self.agenda.peek().map(|Reverse((at, ..))| Duration::from_nanos(*at));
            let step = self.sim.next_at();
            let Some(next) = [act, step].into_iter().flatten().min().filter(|&at| at <= until)
            else {
                break;
            };
            if act == Some(next) {
                self.sim.run_to(next);
                self.look();
                if let Some(Reverse((_, _, act))) = self.agenda.pop() {
                    self.act(act);
                }
            } else {
                self.sim.step();
            }
            self.look();
            self.go_on_with_calls();
            self.go_on_with_questions();
            let totals = self.sim.totals();
            assert!(totals.steps < STEPS_MAX, "step limit exceeded: {totals:?} at {next:?}");
        }
        self.sim.run_to(until);
        self.look();
    }

    /// Passes the recorded events to the checkers and reacts to them.
    pub(super) fn look(&mut self) {
        self.sim.take_notes(&mut self.notes);
        let mut met = Vec::new();
        for note in &self.notes {
            self.judge.note(&self.sim, note);
            self.expiring.note(self.sim.now(), note);
            if let Note::Member(at, MemberEvent::Up(_)) = note {
                met.push(*at);
            }
        }
        if let Some(watcher) = &mut self.watcher {
            watcher.go_on(&self.sim, &mut self.judge, &self.notes);
        }
        if self.plan.plant.is_some()
            && let Some(found) = self.judge.findings.first()
        {
            // The injected bug is detected, so skip the rest of the run, which may be expensive.
            // `campaign::play` catches the unwind.
            resume_unwind(Box::new(found.clone()));
        }
        met.into_iter().for_each(|at| self.greet(at));
        if !self.restoring.is_empty() {
            self.restore();
        }
    }

    /// Runs until membership converges. Returns false on timeout.
    fn meet(&mut self) -> bool {
        while !self.sim.agree() {
            if self.sim.now() > MEET_MOST {
                self.judge.find(&self.sim, "membership did not converge at startup");
                return false;
            }
            let next = self.sim.now() + Duration::from_millis(20);
            self.play(next);
        }
        true
    }

    /// Runs the workload and the fault schedule.
    fn load_and_faults(&mut self) {
        let end = self.sim.now() + plan::LOAD_TIME;
        self.plan_load(end);
        self.plan_leases();
        for (index, fault) in (0_u32..).zip(self.plan.faults.clone()) {
            let begin = self.sim.now() + fault.from;
            self.at(begin, Act::Begin(index));
            // Faults that last until the end of the workload are ended by `heal`.
            if fault.to < plan::LOAD_TIME {
                self.at(begin + (fault.to - fault.from), Act::End(index));
            }
        }
        self.play(end);
        let goes_on = |act: &Act| {
            !matches!(
                act,
                Act::Begin(_) | Act::End(_) | Act::Tend(_) | Act::Hold | Act::Share | Act::Expire
            )
        };
        self.agenda.retain(|Reverse((_, _, act))| goes_on(act));
    }

    /// Returns the running processes.
    fn live(&self) -> Vec<PeerAt> {
        self.sim.live().collect()
    }

    /// Derives a separate generator, whose use does not affect the run's other random choices.
    fn draw_of(seed: u64) -> Draw {
        Draw::new(Rng::new(seed).next())
    }
}
