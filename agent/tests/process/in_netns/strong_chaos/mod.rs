//! Five agents compete for one lock under kills, pauses and partitions.
//!
//! In each round the current holder is made to stay in its critical section. One fault then strikes
//! that holder, and another the leader or a random host. The resource must never see two holders or
//! a token that does not rise, and every host must get the lock again after healing.
//!
//! Three fixed rounds always run. `WEFT_CHAOS_SECONDS` adds random ones until that time has passed,
//! `WEFT_CHAOS_SEED` seeds their choice, and `WEFT_BINARY` names another `weft` to test. With
//! `WEFT_CHAOS_BROKER=1` the agents use a Redis server, which is on the larger side of partitions.

mod fleet;
mod resource;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_proto::rng::Rng;

use self::fleet::{BROKER, Fleet, NAMES, TTL, VOTERS};
use super::measurement::env_number;
use crate::netns::Direction;

const HOSTS: usize = NAMES.len();
/// Long enough for the lock to expire and pass to another host, even after an election.
const LONG_FAULT: Duration = TTL.saturating_add(Duration::from_secs(2));

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    KillAgent,
    PauseAgent,
    KillLockCommand,
    PauseLockCommand,
    Isolate,
    /// Separates the host and one other from the rest, in one direction or both.
    Partition,
    KillAllVoters,
}

impl Fault {
    /// The faults of the fixed rounds: those of the holder, and those of the second host.
    const OF_HOLDER: [Self; 3] = [Self::PauseLockCommand, Self::Isolate, Self::KillLockCommand];
    const OF_OTHER: [Self; 3] = [Self::KillAgent, Self::PauseAgent, Self::Partition];
    const ALL: [Self; 7] = [
        Self::KillAgent,
        Self::PauseAgent,
        Self::KillLockCommand,
        Self::PauseLockCommand,
        Self::Isolate,
        Self::Partition,
        Self::KillAllVoters,
    ];

    fn inject(self, fleet: &mut Fleet, host: usize, rng: &mut Rng) {
        let separate = |side: &[usize], direction| {
            let rest: Vec<usize> = (0..=BROKER).filter(|other| !side.contains(other)).collect();
            fleet.net.partition(side, &rest, direction);
        };
        match self {
            Self::Isolate => separate(&[host], Direction::Both),
            Self::Partition => {
                let companion = (host + 1 + rng.below(HOSTS - 1)) % HOSTS;
                let direction = [Direction::Both, Direction::FirstToSecond][rng.below(2)];
                separate(&[host, companion], direction);
            }
            Self::KillAgent => fleet.kill_agent(host),
            Self::PauseAgent => fleet.pause_agent(host),
            Self::KillLockCommand => fleet.signal_contender(host, libc::SIGKILL),
            Self::PauseLockCommand => fleet.signal_contender(host, libc::SIGSTOP),
            Self::KillAllVoters => (0..VOTERS).for_each(|voter| fleet.kill_agent(voter)),
        }
    }
}

/// Returns the host of each grant, and fails the test if the resource has seen a violation.
fn grants(fleet: &Fleet) -> Vec<usize> {
    fleet.resource.grants().unwrap_or_else(|violation| panic!("{violation}"))
}

/// Makes the next holder stay in its critical section, and returns its host.
fn pin_holder(fleet: &mut Fleet) -> usize {
    fleet.resource.pin_next_user();
    fleet.run_until("a host gets the lock", |fleet| {
        (0..HOSTS).find(|&host| fleet.resource.is_pinned(host))
    })
}

/// Runs one round. Returns whether the lock was taken from its holder before the healing.
fn run_round(fleet: &mut Fleet, faults: [Fault; 2], duration: Duration, rng: &mut Rng) -> bool {
    let holder = pin_holder(fleet);
    let other = match rng.below(2 * HOSTS) {
        host @ ..HOSTS => host,
        _ => fleet.run_until("the group has a leader", Fleet::leader),
    };
    let before = grants(fleet).len();
    eprintln!("after {before} grants: {faults:?} on hosts {:?} for {duration:?}", [holder, other]);
    faults[0].inject(fleet, holder, rng);
    faults[1].inject(fleet, other, rng);
    let start = Instant::now();
    fleet.run_until("the faults end", |_| (start.elapsed() >= duration).then_some(()));
    let is_taken_over = grants(fleet).len() > before;
    fleet.heal();
    fleet.resource.unpin(holder);
    is_taken_over
}

fn wait_for_grants_to_all_hosts(fleet: &mut Fleet) {
    let before = grants(fleet).len();
    fleet.run_until("every host gets the lock", |fleet| {
        let grants = grants(fleet);
        (0..HOSTS).all(|host| grants[before..].contains(&host)).then_some(())
    });
}

#[test]
#[ignore = "needs root"]
fn lock_stays_exclusive_under_faults() {
    let duration = Duration::from_secs(env_number("WEFT_CHAOS_SECONDS", 0).into());
    let seed = env_number("WEFT_CHAOS_SEED", 1);
    let mut rng = Rng::new(seed.into());
    let mut fleet = Fleet::start(["job"; HOSTS]);
    let start = Instant::now();
    let (mut counts, mut takeovers) = (BTreeMap::<Fault, usize>::new(), 0);
    let mut fixed = Fault::OF_HOLDER.into_iter().zip(Fault::OF_OTHER);
    for round in 1.. {
        let (faults, length) = match fixed.next() {
            Some(faults) => (faults.into(), LONG_FAULT),
            None if start.elapsed() >= duration => break,
            None => {
                // Short faults end while renewals and elections are still in progress.
                let short = TTL.mul_f64(rng.below(100) as f64 / 100.0);
                let faults = [(); 2].map(|()| Fault::ALL[rng.below(Fault::ALL.len())]);
                (faults, [short, LONG_FAULT][rng.below(2)])
            }
        };
        takeovers += usize::from(run_round(&mut fleet, faults, length, &mut rng));
        faults.into_iter().for_each(|fault| *counts.entry(fault).or_default() += 1);
        // The other rounds begin while the group is still recovering.
        if round % 4 == 0 {
            wait_for_grants_to_all_hosts(&mut fleet);
        }
    }
    wait_for_grants_to_all_hosts(&mut fleet);

    let grants = grants(&fleet);
    let by_host: [usize; HOSTS] =
        std::array::from_fn(|host| grants.iter().filter(|&&other| other == host).count());
    println!("seed {seed}, {} s, no violation", start.elapsed().as_secs());
    println!("grants: {}, by host {by_host:?}", grants.len());
    println!("faults: {}, {counts:?}", counts.values().sum::<usize>());
    println!("locks taken from a faulty holder: {takeovers}");
    println!("exits of `weft lock`: {:?}", fleet.exits);
}

#[test]
#[ignore = "needs root"]
fn resource_detects_holders_of_different_locks() {
    let mut fleet = Fleet::start(["job", "job", "job", "job", "other"]);
    fleet.resource.pin_next_user();
    let violation = fleet.run_until("a violation", |fleet| fleet.resource.grants().err());
    println!("{violation}");
}
