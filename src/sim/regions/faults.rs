//! Fault injection between regions and within them.
//!
//! One or all gateways of a region crash, usually while importing, and restart. Links break, stall
//! or cannot connect, so that logs evict records that were not forwarded. Wall clocks are wrong by
//! up to years. Under the strict policy, processes are also suspended and regions are partitioned,
//! and gateways may restart behind the partition.

use std::ops::Range;
use std::time::Duration;

use super::{Region, World};
use crate::sim::options::PeerAt;
use crate::sim::rng::Draw;

/// Per-tick probabilities of each fault. Each is enabled independently in half of the runs, because
/// a fault that always occurs would mask the others.
const CRASH_RATE: f64 = 0.000_7;
const CRASH_ALL_RATE: f64 = 0.000_2;
const PARTITION_RATE: f64 = 0.000_7;
const PAUSE_RATE: f64 = 0.000_7;
const ISOLATION_RATE: f64 = 0.000_3;
const STALL_RATE: f64 = 0.000_7;
/// The factor by which a gateway is more likely to crash while it is importing.
const IMPORTING_CRASH_FACTOR: f64 = 3.0;
/// Per-tick probabilities that a crashed gateway restarts, that a link breaks, and that one opens.
const RESTART_RATE: f64 = 0.005;
const LINK_BREAK_RATE: f64 = 0.001;
const LINK_OPEN_RATE: f64 = 0.005;
const FAULT_DURATION: Range<Duration> = Duration::from_millis(20)..Duration::from_secs(8);
/// The fraction of processes whose wall clock is slightly wrong, and the size of the error.
const SMALL_SKEW_RATE: f64 = 0.2;
const SMALL_SKEW: Range<Duration> = Duration::from_millis(100)..Duration::from_secs(3_600);
/// The same for wall clocks that are wrong by two days to ten years.
const LARGE_SKEW_RATE: f64 = 0.05;
const LARGE_SKEW: Range<Duration> =
    Duration::from_secs(2 * 86_400)..Duration::from_secs(3_650 * 86_400);

/// Returns the error of a new process's wall clock, and whether the clock is behind.
pub(super) fn draw_clock_skew(rng: &mut Draw) -> (Duration, bool) {
    if rng.chance(LARGE_SKEW_RATE) {
        (rng.time(LARGE_SKEW), rng.chance(0.3))
    } else if rng.chance(SMALL_SKEW_RATE) {
        (rng.time(SMALL_SKEW), rng.chance(0.5))
    } else {
        (Duration::ZERO, false)
    }
}

/// The per-tick fault probabilities of one run.
pub(super) struct FaultRates {
    /// One gateway of a region crashes.
    crash: f64,
    /// All gateways of a region crash.
    crash_all: f64,
    /// A region is partitioned. Only under the strict policy.
    partition: f64,
    /// A process is suspended. Only under the strict policy.
    pause: f64,
    /// A region temporarily loses all its links.
    isolation: f64,
    /// A link temporarily delivers nothing, in one direction or both.
    stall: f64,
}

impl FaultRates {
    pub(super) fn new(is_strict: bool, rng: &mut Draw) -> Self {
        let mut maybe = |rate| if rng.chance(0.5) { rate } else { 0.0 };
        let mut if_strict = |rate| if is_strict { maybe(rate) } else { 0.0 };
        let (partition, pause) = (if_strict(PARTITION_RATE), if_strict(PAUSE_RATE));
        Self {
            crash: maybe(CRASH_RATE),
            crash_all: maybe(CRASH_ALL_RATE),
            partition,
            pause,
            isolation: maybe(ISOLATION_RATE),
            stall: maybe(STALL_RATE),
        }
    }
}

/// The faults in progress in a region, and when each ends.
#[derive(Default)]
pub(super) struct ActiveFaults {
    partition: Option<(Vec<usize>, Vec<usize>, Duration)>,
    paused: Vec<(PeerAt, Duration)>,
    isolated_until: Duration,
}

impl Region {
    fn is_isolated(&self, now: Duration) -> bool {
        now < self.faults.isolated_until
    }

    fn inject_partitions_and_pauses(&mut self, rates: &FaultRates, now: Duration, rng: &mut Draw) {
        if let Some((one, other, _)) = self.faults.partition.take_if(|(.., until)| *until <= now) {
            self.sim.split(&one, &other, false);
        }
        let (expired, paused) = self.faults.paused.iter().partition(|(_, until)| *until <= now);
        self.faults.paused = paused;
        expired.into_iter().for_each(|(peer, _): (PeerAt, Duration)| self.sim.pause(peer, false));
        if self.faults.partition.is_none() && rng.chance(rates.partition) {
            let mut one: Vec<usize> = (0..self.named_peers.len()).collect();
            rng.shuffle(&mut one);
            let other = one.split_off(1 + rng.below(one.len() - 1));
            self.sim.split(&one, &other, true);
            self.faults.partition = Some((one, other, now + rng.time(FAULT_DURATION)));
        }
        let peer = *rng.pick(&self.named_peers);
        if rng.chance(rates.pause) && self.is_running(peer) {
            self.sim.pause(peer, true);
            self.faults.paused.push((peer, now + rng.time(FAULT_DURATION)));
        }
    }
}

impl World {
    pub(super) fn inject_faults(&mut self) {
        for index in 0..self.regions.len() {
            let (region, rng) = (&mut self.regions[index], &mut self.rng);
            let rates = &self.rates;
            region.inject_partitions_and_pauses(rates, self.now, rng);
            let slot = rng.below(region.gateways);
            let peer = region.named_peers[slot];
            let is_importing = self.links.iter().any(|link| link.is_importing((index, peer)));
            if !region.sim.is_alive(peer) {
                if rng.chance(RESTART_RATE) {
                    region.start(slot, rng);
                }
            } else if rng
                .chance(rates.crash * if is_importing { IMPORTING_CRASH_FACTOR } else { 1.0 })
            {
                region.sim.crash(peer);
            }
            if rng.chance(rates.crash_all) {
                region.named_peers[..region.gateways]
                    .iter()
                    .for_each(|&peer| region.sim.crash(peer));
            }
            if rng.chance(rates.isolation) {
                region.faults.isolated_until = self.now + rng.time(FAULT_DURATION);
            }
        }
        let (regions, rng, now) = (&self.regions, &mut self.rng, self.now);
        let stall = self.rates.stall;
        self.links.retain_mut(|link| {
            if rng.chance(stall) {
                let (until, sides) = (now + rng.time(FAULT_DURATION), [0..1, 1..2, 0..2]);
                let stalled = &mut link.directions[rng.pick(&sides).clone()];
                stalled.iter_mut().for_each(|direction| direction.stalled_until = until);
            }
            let is_isolated = link.ends.iter().any(|&(index, _)| regions[index].is_isolated(now));
            !rng.chance(LINK_BREAK_RATE) && !is_isolated
        });
        if rng.chance(LINK_OPEN_RATE) {
            let routes = self.routes();
            let &(from, to) = self.rng.pick(&routes);
            if ![from, to].iter().any(|&index| self.regions[index].is_isolated(now)) {
                self.open_link(from, to);
            }
        }
    }

    /// Ends all faults and injects no more.
    pub(super) fn heal(&mut self) {
        for region in &mut self.regions {
            region.sim.mend();
            region.faults = ActiveFaults::default();
            for slot in 0..region.named_peers.len() {
                region.sim.pause(region.named_peers[slot], false);
                if !region.sim.is_alive(region.named_peers[slot]) {
                    region.start(slot, &mut self.rng);
                }
            }
        }
        self.is_healed = true;
        self.links.clear();
    }
}
