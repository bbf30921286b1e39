//! Simulates the election in virtual time, and checks from outside that no change is lost.

use std::collections::BTreeMap;

use weft_test_support::seeds::{long_sweep, sweep};

use super::*;
use crate::follow::feed::ChangeKind;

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
}

struct Follower {
    election: Election,
    /// The index of the next event in the database's log.
    position: usize,
    start: Duration,
    subscribed: Duration,
    paused_until: Duration,
    isolated_until: Duration,
    /// Invalidations that no other peer has yet, each with the length of the log at the time.
    unshared: Vec<(Invalidation, usize)>,
}

/// Sees only the database's log and the invalidations that reach the mesh.
#[derive(Default)]
struct Checker {
    /// How often each change was published. A key is its index in the log.
    keys: BTreeMap<usize, u32>,
    /// The changes before this index are covered by an invalidation of the namespace.
    covered: usize,
    namespace_invalidations: u32,
}

impl Checker {
    fn observe(&mut self, invalidation: Invalidation, log_length: usize) {
        if let Invalidation::Changes(changes) = invalidation {
            for Change { text: key, .. } in changes {
                let index = usize::from_be_bytes(key.try_into().expect("an index"));
                *self.keys.entry(index).or_default() += 1;
            }
        } else {
            self.covered = self.covered.max(log_length);
            self.namespace_invalidations += 1;
        }
    }

    fn lost_change(&self, log: &[Event]) -> Option<usize> {
        (self.covered..log.len())
            .find(|index| matches!(log[*index], Event::Change(_)) && !self.keys.contains_key(index))
    }
}

struct Simulation {
    random: Random,
    has_faults: bool,
    bug: Option<Bug>,
    limits: BufferLimits,
    log: Vec<Event>,
    checker: Checker,
}

impl Simulation {
    fn run(seed: u64, has_faults: bool, bug: Option<Bug>) -> Self {
        let is_small = has_faults && seed.is_multiple_of(4);
        let events = if is_small { 12 } else { BufferLimits::DEFAULT.events };
        let limits = BufferLimits { events, ..BufferLimits::DEFAULT };
        let (random, log, checker) = (Random(seed), Vec::new(), Checker::default());
        let mut this = Self { random, has_faults, bug, limits, log, checker };
        let count = if has_faults { this.random.below(3) + 1 } else { 3 };
        let mut followers: Vec<Follower> = (1..=count)
            .map(|index| this.follower(u64::from(index) * 331, Duration::ZERO, Duration::ZERO))
            .collect();
        for step in 0..ACTIVE_STEPS + FINAL_STEPS {
            let now = STEP * step;
            if (100..ACTIVE_STEPS).contains(&step) {
                for _ in 0..this.random.below(4) {
                    this.log.push(key(this.log.len().to_be_bytes().to_vec()));
                }
                if has_faults && this.random.below(60) == 0 {
                    let index = this.random.below(count) as usize;
                    this.inject_fault(&mut followers[index], now);
                }
            }
            for follower in &mut followers {
                this.advance(follower, now);
            }
        }
        this
    }

    fn follower(&self, id: u64, now: Duration, subscribed: Duration) -> Follower {
        let is_early = self.bug == Some(Bug::ElectionBeforeSubscription);
        Follower {
            election: Election::new(id, self.limits),
            position: self.log.len(),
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
            follower.position = self.log.len();
        }
        if now < follower.paused_until.max(follower.start) {
            return;
        }
        let (election, elapsed) = (&mut follower.election, now - follower.start);
        let end = self.log.len().min(follower.position + self.random.below(40) as usize);
        for event in &self.log[follower.position..end] {
            election.receive(event.clone(), elapsed);
        }
        follower.position = end;
        if self.bug == Some(Bug::IgnoreOverflow) && election.own.number > 1 {
            election.requested = None;
        }
        let is_shared = follower.isolated_until <= now;
        // With faults, the follower may be interrupted between any two actions.
        for _ in 0..if self.has_faults { self.random.below(4) + 1 } else { u32::MAX } {
            match election.next(elapsed) {
                None => break,
                Some(Action::Invalidate(invalidation)) => {
                    follower.unshared.push((invalidation, self.log.len()));
                    election.published(is_shared || self.bug == Some(Bug::AssumeShared));
                }
                Some(Action::Send(mut heartbeat)) => {
                    if self.bug == Some(Bug::EarlyCheckpoint) {
                        heartbeat.checkpoint = heartbeat.number - 1;
                    }
                    self.log.push(Event::Heartbeat(heartbeat));
                }
            }
        }
        if is_shared {
            for (invalidation, log_length) in follower.unshared.drain(..) {
                self.checker.observe(invalidation, log_length);
            }
        }
    }

    fn lost_change(&self) -> Option<usize> {
        self.checker.lost_change(&self.log)
    }
}

#[test]
fn election_without_faults_publishes_each_change_once() {
    for seed in sweep(0..50) {
        let simulation = Simulation::run(seed, false, None);
        assert_eq!(simulation.lost_change(), None, "seed {seed}");
        assert_eq!(simulation.checker.namespace_invalidations, 1, "seed {seed}");
        assert_eq!(simulation.checker.keys.values().max(), Some(&1), "seed {seed}");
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
    use Bug::{AssumeShared, EarlyCheckpoint, ElectionBeforeSubscription, IgnoreOverflow};
    let bugs = [EarlyCheckpoint, ElectionBeforeSubscription, AssumeShared, IgnoreOverflow];
    for (index, bug) in bugs.into_iter().enumerate() {
        let is_found = |seed| Simulation::run(seed, true, Some(bug)).lost_change().is_some();
        assert!((0..3_000).any(is_found), "bug {index}");
    }
}

#[test]
fn election_standby_publishes_a_requested_invalidation() {
    let mut election = Election::new(1, BufferLimits::DEFAULT);
    election.request_invalidate_all();
    election.request_catch_up();
    assert_eq!(election.next(Duration::ZERO), Some(Action::Invalidate(Invalidation::All)));
    assert_eq!(election.next(Duration::ZERO), None);
}

#[test]
fn election_buffer_is_bounded_in_bytes() {
    let mut election = Election::new(1, BufferLimits { events: 100, key_bytes: 10 });
    for _ in 0..50 {
        election.receive(key(vec![0; 4]), Duration::ZERO);
    }
    assert_eq!(election.buffer.len(), 2);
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
