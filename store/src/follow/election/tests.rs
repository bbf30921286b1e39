//! Simulates the election in virtual time, and checks from outside that no change is lost.
//!
//! Some seeds delay the visibility of commits, which then pass through the real `Gate`, and some give
//! the database replicas that pause.

use std::collections::{BTreeMap, BTreeSet};

use weft_test_support::seeds::{long_sweep, sweep};

use super::*;
use crate::follow::feed::{ChangeKind, Message};
use crate::follow::source::log::gate::Gate;

const STEP: Duration = Duration::from_millis(100);

/// Changes and faults stop after `ACTIVE_STEPS`, and the followers then have time to finish.
const ACTIVE_STEPS: u32 = 1_200;
const FINAL_STEPS: u32 = 300;

const fn key(text: Vec<u8>) -> Event {
    Event::Change(Change { target: 0, kind: ChangeKind::Key, text })
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u32) -> u32 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        u32::try_from(self.0 >> 33).expect("31 bits") % end
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    /// A heartbeat claims a checkpoint that the publisher has not reached.
    EarlyCheckpoint,
    /// A follower starts its election although it has not subscribed yet.
    ElectionBeforeSubscription,
    /// An invalidation counts as shared without an acknowledgement.
    AssumeShared,
    /// A follower skips the catch-up invalidation after its buffer overflows.
    IgnoreOverflow,
    /// A commit is published as soon as it is in the log.
    NoVisibilityGuard,
    /// A heartbeat that has overtaken an invisible commit becomes a checkpoint.
    SettleEarly,
    /// A subscription starts although an earlier commit is still invisible.
    SubscribeBeforeVisible,
    /// A repeat waits only for the fastest replica.
    RepeatForFastest,
    /// A position that was read before a change applies to it.
    OldPosition,
    /// A checkpoint does not wait for the repeats.
    CheckpointBeforeRepeat,
}

struct Follower {
    election: Election,
    gate: Gate,
    /// The response to the follower's request for the log's position, which takes a step.
    requested: Option<u64>,
    /// The index of the next event in the database's log.
    position: usize,
    /// The index of the first event of its subscription.
    first: usize,
    start: Duration,
    subscribed: Duration,
    paused_until: Duration,
    isolated_until: Duration,
    /// Invalidations that no other peer has yet, each with the state of the database at the time.
    unshared: Vec<(Invalidation, View)>,
}

/// The changes that are visible on each server at one moment.
#[derive(Clone, Default)]
struct View {
    log_length: usize,
    /// The commits that the primary's readers cannot see yet, with the time when they can.
    invisible: BTreeMap<usize, Duration>,
    /// How much of the log each replica has replayed.
    replayed: Vec<usize>,
}

impl View {
    /// Returns the servers that show a change. The primary is 0.
    fn servers(&self, index: usize) -> impl Iterator<Item = usize> {
        let primary = index < self.log_length && !self.invisible.contains_key(&index);
        let shown = [primary].into_iter().chain(self.replayed.iter().map(move |end| index < *end));
        shown.enumerate().filter_map(|(server, is_shown)| is_shown.then_some(server))
    }
}

/// Sees only the database and the invalidations that reach the mesh.
#[derive(Default)]
struct Checker {
    /// How often each change was published. A key is its index in the log.
    keys: BTreeMap<usize, u32>,
    /// The changes that were invalidated after a server showed them, with that server.
    covered: BTreeSet<(usize, usize)>,
    flushes: Vec<View>,
}

impl Checker {
    fn observe(&mut self, invalidation: Invalidation, view: View) {
        let Invalidation::Changes(changes) = invalidation else { return self.flushes.push(view) };
        for Change { text: key, .. } in changes {
            let index = usize::from_be_bytes(key.try_into().expect("an index"));
            *self.keys.entry(index).or_default() += 1;
            self.covered.extend(view.servers(index).map(|server| (index, server)));
        }
    }

    fn lost_change(&self, log: &[Event], replicas: usize) -> Option<usize> {
        let is_covered = |index, server| {
            self.covered.contains(&(index, server))
                || self.flushes.iter().rev().any(|view| view.servers(index).any(|it| it == server))
        };
        let mut changes = (0..log.len()).filter(|index| matches!(log[*index], Event::Change(_)));
        changes.find(|index| !(0..=replicas).all(|server| is_covered(*index, server)))
    }
}

struct Simulation {
    random: Random,
    has_faults: bool,
    bug: Option<Bug>,
    limits: BufferLimits,
    log: Vec<Event>,
    view: View,
    /// When each replica resumes its replay.
    resumptions: Vec<Duration>,
    checker: Checker,
}

impl Simulation {
    fn run(seed: u64, has_faults: bool, bug: Option<Bug>) -> Self {
        let is_small = has_faults && seed.is_multiple_of(4);
        let events = if is_small { 12 } else { BufferLimits::DEFAULT.events };
        let limits = BufferLimits { events, ..BufferLimits::DEFAULT };
        let (random, log, checker) = (Random(seed), Vec::new(), Checker::default());
        let (replicas, has_stalls) = ((seed % 3) as usize, seed % 5 < 3);
        let view = View { replayed: vec![0; replicas], ..View::default() };
        let resumptions = vec![Duration::ZERO; replicas];
        let mut this = Self { random, has_faults, bug, limits, log, view, resumptions, checker };
        let count = if has_faults { this.random.below(3) + 1 } else { 3 };
        let mut followers: Vec<Follower> = (1..=count)
            .map(|index| this.follower(u64::from(index) * 331, Duration::ZERO, Duration::ZERO))
            .collect();
        for step in 0..ACTIVE_STEPS + FINAL_STEPS {
            let now = STEP * step;
            if (100..ACTIVE_STEPS).contains(&step) {
                for _ in 0..this.random.below(4) {
                    if has_stalls && this.random.below(20) == 0 {
                        let until = now + STEP * this.random.below(120);
                        this.view.invisible.insert(this.log.len(), until);
                    }
                    this.log.push(key(this.log.len().to_be_bytes().to_vec()));
                }
                if has_faults && this.random.below(60) == 0 {
                    let index = this.random.below(count) as usize;
                    this.inject_fault(&mut followers[index], now);
                }
            }
            this.advance_database(now, step < ACTIVE_STEPS);
            for follower in &mut followers {
                this.advance(follower, now);
            }
        }
        this
    }

    fn advance_database(&mut self, now: Duration, may_pause: bool) {
        self.view.invisible.retain(|_, until| *until > now);
        for (replayed, resumption) in self.view.replayed.iter_mut().zip(&mut self.resumptions) {
            if may_pause && self.random.below(100) == 0 {
                *resumption = now + STEP * self.random.below(120);
            } else if *resumption <= now {
                *replayed = self.log.len().min(*replayed + self.random.below(12) as usize);
            }
        }
    }

    fn follower(&self, id: u64, now: Duration, subscribed: Duration) -> Follower {
        let is_early = self.bug == Some(Bug::ElectionBeforeSubscription);
        Follower {
            election: Election::new(id, self.limits, self.resumptions.len()),
            gate: Gate::default(),
            requested: None,
            position: self.log.len(),
            first: self.log.len(),
            start: if is_early { now } else { subscribed },
            subscribed,
            paused_until: now,
            isolated_until: now,
            unshared: Vec::new(),
        }
    }

    fn inject_fault(&mut self, follower: &mut Follower, now: Duration) {
        let until = now + STEP * self.random.below(120);
        match self.random.below(3) {
            0 => {
                let id = self.random.below(u32::MAX).into();
                *follower = self.follower(id, now, until);
            }
            1 => follower.paused_until = until,
            _ => follower.isolated_until = until,
        }
    }

    fn advance(&mut self, follower: &mut Follower, now: Duration) {
        if now < follower.subscribed {
            (follower.first, follower.position) = (self.log.len(), self.log.len());
        }
        let skipped = self.view.invisible.keys().next().is_some_and(|it| *it < follower.first);
        if skipped && self.bug != Some(Bug::SubscribeBeforeVisible) {
            follower.start = follower.start.max(now + STEP);
        }
        if now < follower.paused_until.max(follower.start) {
            return;
        }
        let elapsed = now - follower.start;
        self.deliver(follower, elapsed);
        let election = &mut follower.election;
        if self.bug == Some(Bug::IgnoreOverflow) && election.own.number > 1 {
            election.requested = None;
        }
        let is_shared = follower.isolated_until <= now;
        // With faults, the follower may be interrupted between any two actions.
        for _ in 0..if self.has_faults { self.random.below(4) + 1 } else { u32::MAX } {
            match election.next(elapsed) {
                None => break,
                Some(Action::Invalidate(invalidation)) => {
                    let view = View { log_length: self.log.len(), ..self.view.clone() };
                    follower.unshared.push((invalidation, view));
                    election.published(is_shared || self.bug == Some(Bug::AssumeShared));
                }
                Some(Action::Send(mut heartbeat)) => {
                    if self.bug == Some(Bug::EarlyCheckpoint) {
                        heartbeat.checkpoint = heartbeat.number - 1;
                    }
                    if self.bug == Some(Bug::CheckpointBeforeRepeat) && !heartbeat.is_isolated {
                        for event in election.buffer.range(..election.published) {
                            if let Event::Settled(settled) = event {
                                heartbeat.checkpoint = settled.number;
                            }
                        }
                    }
                    self.log.push(Event::Heartbeat(heartbeat));
                }
            }
        }
        if is_shared {
            for (invalidation, view) in follower.unshared.drain(..) {
                self.checker.observe(invalidation, view);
            }
        }
        self.track_replay(follower);
    }

    /// Passes some of the log through the gate to the election, as a session does.
    fn deliver(&mut self, follower: &mut Follower, elapsed: Duration) {
        let Follower { election, gate, position, .. } = follower;
        let end = self.log.len().min(*position + self.random.below(40) as usize);
        for (index, transaction) in (*position..end).map(|it| (it, it.try_into().expect("few"))) {
            match &self.log[index] {
                Event::Change(change) => {
                    gate.change(transaction, vec![change.clone()]);
                    gate.commit(transaction);
                }
                Event::Heartbeat(heartbeat) | Event::Settled(heartbeat) => {
                    gate.heartbeat(heartbeat.encode());
                }
            }
        }
        *position = end;
        let is_unguarded = self.bug == Some(Bug::NoVisibilityGuard);
        gate.release(|it| is_unguarded || !self.view.invisible.contains_key(&(it as usize)));
        while let Some(message) = gate.next() {
            let decode = |text: &str| Heartbeat::decode(text).expect("a heartbeat");
            let events = match message {
                Message::Changes(changes) => changes.into_iter().map(Event::Change).collect(),
                Message::Settled(text) => vec![Event::Settled(decode(&text))],
                Message::EarlyHeartbeat(text) if self.bug != Some(Bug::SettleEarly) => {
                    vec![Event::Heartbeat(decode(&text))]
                }
                Message::Heartbeat(text) | Message::EarlyHeartbeat(text) => {
                    vec![Event::Heartbeat(decode(&text)), Event::Settled(decode(&text))]
                }
            };
            events.into_iter().for_each(|event| election.receive(event, elapsed));
        }
    }

    fn track_replay(&self, Follower { election, requested, .. }: &mut Follower) {
        if let Some(position) = requested.take() {
            if self.bug == Some(Bug::OldPosition) {
                election.repeats.request_position();
            }
            election.repeats.set_position(position);
        }
        *requested = election.repeats.request_position().then_some(self.log.len() as u64);
        let mut replayed = Vec::from_iter(self.view.replayed.iter().map(|it| *it as u64));
        if self.bug == Some(Bug::RepeatForFastest) {
            replayed = vec![replayed.iter().copied().max().unwrap_or(0); replayed.len()];
        }
        election.repeats.set_replayed(&replayed);
    }

    fn lost_change(&self) -> Option<usize> {
        self.checker.lost_change(&self.log, self.resumptions.len())
    }
}

#[test]
fn election_without_faults_publishes_each_change_once_for_each_server() {
    for seed in sweep(0..50) {
        let simulation = Simulation::run(seed, false, None);
        assert_eq!(simulation.lost_change(), None, "seed {seed}");
        let (Checker { keys, flushes, .. }, servers) = (simulation.checker, seed % 3 + 1);
        assert!(flushes.len() as u64 <= servers, "seed {seed}");
        assert_eq!(keys.into_values().max().map(u64::from), Some(servers), "seed {seed}");
    }
}

#[test]
fn election_with_faults_loses_no_change() {
    for seed in long_sweep(0..50, 0..1_000) {
        assert_eq!(Simulation::run(seed, true, None).lost_change(), None, "seed {seed}");
    }
}

#[test]
fn election_checker_finds_injected_bugs() {
    let bugs = [
        Bug::EarlyCheckpoint,
        Bug::ElectionBeforeSubscription,
        Bug::AssumeShared,
        Bug::IgnoreOverflow,
        Bug::NoVisibilityGuard,
        Bug::SettleEarly,
        Bug::SubscribeBeforeVisible,
        Bug::RepeatForFastest,
        Bug::OldPosition,
        Bug::CheckpointBeforeRepeat,
    ];
    for (index, bug) in bugs.into_iter().enumerate() {
        let is_found = |seed| Simulation::run(seed, true, Some(bug)).lost_change().is_some();
        assert!((0..3_000).any(is_found), "bug {index}");
    }
}

#[test]
fn election_standby_publishes_a_requested_invalidation() {
    let mut election = Election::new(1, BufferLimits::DEFAULT, 0);
    election.request_invalidate_all();
    election.request_catch_up();
    assert_eq!(election.next(Duration::ZERO), Some(Action::Invalidate(Invalidation::All)));
    assert_eq!(election.next(Duration::ZERO), None);
}

#[test]
fn election_buffer_is_bounded_in_bytes() {
    let mut election = Election::new(1, BufferLimits { events: 100, key_bytes: 10 }, 0);
    for _ in 0..50 {
        election.receive(key(vec![0; 4]), Duration::ZERO);
    }
    assert_eq!(election.buffer.len(), 2);
}

#[test]
fn repeats_flush_a_replica_that_always_lags_beyond_their_limit() {
    const LAG: u64 = 100;
    let mut repeats = Repeats::new(2, 10);
    let change = Change { target: 0, kind: ChangeKind::Key, text: Vec::new() };
    let (mut keys, mut flushes) = (0, 0);
    for position in LAG..11 * LAG {
        repeats.push(&Invalidation::Changes(vec![change.clone()]));
        assert!(repeats.request_position());
        repeats.set_position(position);
        repeats.set_replayed(&[position, position - LAG]);
        while let Some(repeat) = repeats.next() {
            *if repeat == Invalidation::CatchUp { &mut flushes } else { &mut keys } += 1;
        }
        repeats.checkpoint();
    }
    // The other replica still gets every key.
    assert_eq!(keys, 10 * LAG);
    assert!((5..=10).contains(&flushes), "{flushes}");
}

#[test]
fn repeats_of_a_long_pause_share_batches() {
    let mut repeats = Repeats::new(1, BufferLimits::DEFAULT.events);
    let change = Change { target: 0, kind: ChangeKind::Key, text: Vec::new() };
    for position in 0..2 * BATCH_CHANGES_MAX {
        repeats.push(&Invalidation::Changes(vec![change.clone()]));
        repeats.request_position();
        repeats.set_position(position as u64);
    }
    repeats.set_replayed(&[u64::MAX]);
    let batch = Invalidation::Changes(vec![change; BATCH_CHANGES_MAX]);
    assert!(std::iter::from_fn(|| repeats.next()).eq([batch.clone(), batch]));
}

#[test]
fn heartbeat_text_matches_the_released_format() {
    let heartbeat = Heartbeat { sender: 0xbeef, number: 17, checkpoint: 16, is_isolated: true };
    assert_eq!(heartbeat.encode(), "beef 17 16 1");
    assert_eq!(Heartbeat::decode("beef 17 16 1"), Some(heartbeat));
    for text in ["", "x 1 2", "1 2", "1 2 x", "\u{0}", "probe 1"] {
        assert_eq!(Heartbeat::decode(text), None, "{text:?}");
    }
}
