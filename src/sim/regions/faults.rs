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
const DEATHS: f64 = 0.000_7;
const ALL_DIE: f64 = 0.000_2;
const SPLITS: f64 = 0.000_7;
const PAUSES: f64 = 0.000_7;
const ALONE: f64 = 0.000_3;
const STALLS: f64 = 0.000_7;
/// The factor by which a gateway is more likely to crash while it is importing.
const BUSY: f64 = 3.0;
/// Per-tick probabilities that a crashed gateway restarts, that a link breaks, and that one opens.
const RETURNS: f64 = 0.005;
const CUTS: f64 = 0.001;
const BEGINS: f64 = 0.005;
/// The probability that a new link also forwards the records of a given third region.
const WITH_OTHERS: f64 = 0.6;
const LASTS: Range<Duration> = Duration::from_millis(20)..Duration::from_secs(8);
/// The fraction of processes whose wall clock is slightly wrong, and the size of the error.
const SKEWED: f64 = 0.2;
const SKEWED_BY: Range<Duration> = Duration::from_millis(100)..Duration::from_secs(3_600);
/// The same for wall clocks that are wrong by two days to ten years.
const FAR_OFF: f64 = 0.05;
const FAR_OFF_BY: Range<Duration> =
    Duration::from_secs(2 * 86_400)..Duration::from_secs(3_650 * 86_400);

/// Returns the error of a new process's wall clock, and whether the clock is behind.
pub(super) fn draw_clock_skew(draw: &mut Draw) -> (Duration, bool) {
    if draw.chance(FAR_OFF) {
        (draw.time(FAR_OFF_BY), draw.chance(0.3))
    } else if draw.chance(SKEWED) {
        (draw.time(SKEWED_BY), draw.chance(0.5))
    } else {
        (Duration::ZERO, false)
    }
}

/// The per-tick fault probabilities of one run.
pub(super) struct Rates {
    /// One gateway of a region crashes.
    deaths: f64,
    /// All gateways of a region crash.
    all_die: f64,
    /// A region is partitioned. Only under the strict policy.
    splits: f64,
    /// A process is suspended. Only under the strict policy.
    pauses: f64,
    /// A region temporarily loses all its links.
    alone: f64,
    /// A link temporarily delivers nothing.
    stalls: f64,
}

impl Rates {
    pub(super) fn new(is_strict: bool, draw: &mut Draw) -> Self {
        let mut some = |rate| if draw.chance(0.5) { rate } else { 0.0 };
        let mut strict = |rate| if is_strict { some(rate) } else { 0.0 };
        let (splits, pauses) = (strict(SPLITS), strict(PAUSES));
        Self {
            deaths: some(DEATHS),
            all_die: some(ALL_DIE),
            splits,
            pauses,
            alone: some(ALONE),
            stalls: some(STALLS),
        }
    }
}

/// The faults in progress in a region, and when each ends.
#[derive(Default)]
pub(super) struct Trouble {
    split: Option<(Vec<usize>, Vec<usize>, Duration)>,
    paused: Vec<(PeerAt, Duration)>,
    alone_until: Duration,
}

impl Region {
    fn is_alone(&self, now: Duration) -> bool {
        now < self.trouble.alone_until
    }

    fn split_or_stop(&mut self, rates: &Rates, now: Duration, draw: &mut Draw) {
        if let Some((one, other, _)) = self.trouble.split.take_if(|(.., until)| *until <= now) {
            self.sim.split(&one, &other, false);
        }
        let (over, paused) = self.trouble.paused.iter().partition(|(_, until)| *until <= now);
        self.trouble.paused = paused;
        over.into_iter().for_each(|(at, _): (PeerAt, Duration)| self.sim.pause(at, false));
        if self.trouble.split.is_none() && draw.chance(rates.splits) {
            let mut one: Vec<usize> = (0..self.names.len()).collect();
            draw.shuffle(&mut one);
            let other = one.split_off(1 + draw.below(one.len() - 1));
            self.sim.split(&one, &other, true);
            self.trouble.split = Some((one, other, now + draw.time(LASTS)));
        }
        let at = *draw.pick(&self.names);
        if draw.chance(rates.pauses) && self.runs(at) {
            self.sim.pause(at, true);
            self.trouble.paused.push((at, now + draw.time(LASTS)));
        }
    }
}

impl World {
    pub(super) fn go_wrong(&mut self) {
        for number in 0..self.regions.len() {
            let (region, draw) = (&mut self.regions[number], &mut self.draw);
            let rates = &self.rates;
            region.split_or_stop(rates, self.now, draw);
            let place = draw.below(region.gateways);
            let at = region.names[place];
            let is_busy = self.links.iter().any(|link| link.is_taking_in((number, at)));
            if !region.sim.is_alive(at) {
                if draw.chance(RETURNS) {
                    region.start(place, draw);
                }
            } else if draw.chance(rates.deaths * if is_busy { BUSY } else { 1.0 }) {
                region.sim.crash(at);
            }
            if draw.chance(rates.all_die) {
                region.names[..region.gateways].iter().for_each(|&at| region.sim.crash(at));
            }
            if draw.chance(rates.alone) {
                region.trouble.alone_until = self.now + draw.time(LASTS);
            }
        }
        let (regions, draw, now) = (&self.regions, &mut self.draw, self.now);
        let stalls = self.rates.stalls;
        self.links.retain_mut(|link| {
            if draw.chance(stalls) {
                link.stalls_until = now + draw.time(LASTS);
            }
            let is_alone = [link.from.0, link.to.0].iter().any(|&at| regions[at].is_alone(now));
            !draw.chance(CUTS) && !is_alone
        });
        if draw.chance(BEGINS) {
            let ways = self.ways();
            let &(from, to, _) = self.draw.pick(&ways);
            if ![from, to].iter().any(|&at| self.regions[at].is_alone(now)) {
                let mut others: Vec<usize> = self.others(from, to).collect();
                others.retain(|_| self.draw.chance(WITH_OTHERS));
                self.begin(from, to, others);
            }
        }
    }

    /// Ends all faults and injects no more.
    pub(super) fn mend(&mut self) {
        for region in &mut self.regions {
            region.sim.mend();
            region.trouble = Trouble::default();
            for place in 0..region.names.len() {
                region.sim.pause(region.names[place], false);
                if !region.sim.is_alive(region.names[place]) {
                    region.start(place, &mut self.draw);
                }
            }
        }
        self.is_calm = true;
        self.links.clear();
    }
}
