//! Fault injection: applies the faults of a plan to the network and to processes.

use std::time::Duration;

use weft_proto::limits::{PACKET_BYTES_LEAST, PACKET_BYTES_MAX};
use weft_proto::time::SLEW_ONE_IN;

use super::Run;
use super::workload::Act;
use crate::sim::faults::FaultKind;
use crate::sim::options::PeerAt;
use crate::sim::rng::Draw;

/// Crashes and leaves never reduce the mesh below this many processes.
const LEFT_AT_LEAST: usize = 3;
/// The range of wall-clock errors.
const SKEW: std::ops::Range<Duration> = Duration::from_micros(50)..Duration::from_secs(3_600);
/// How far ahead the wall clock of one peer may be in addition.
const DAYS_AHEAD: std::ops::Range<Duration> =
    Duration::from_secs(86_400)..Duration::from_secs(864_000);
/// The maximum drift of a monotonic clock, in parts per million: twice that of a bad crystal.
const DRIFT_PPM: u64 = 400;
/// The maximum drift while a time service slews the clock.
const SLEW_PPM: u64 = 1_000_000 / SLEW_ONE_IN as u64;
/// The range of startup delays of a new process.
const STARTING: std::ops::Range<Duration> = Duration::from_millis(50)..Duration::from_secs(2);

impl Run {
    pub(super) fn begin(&mut self, index: u32) {
        let fault = self.plan.faults[index as usize];
        let mut draw = Draw::new(fault.seed);
        match fault.kind {
            FaultKind::Flapping => {
                self.active_faults.insert(index);
                self.apply_faults();
                self.at(self.sim.now() + Self::flap_time(fault.seed), Act::Flap(index));
            }
            FaultKind::Loss
            | FaultKind::Doubles
            | FaultKind::Reorder
            | FaultKind::Delay
            | FaultKind::Damage
            | FaultKind::Mtu
            | FaultKind::Split
            | FaultKind::OneWay => {
                self.active_faults.insert(index);
                self.apply_faults();
            }
            FaultKind::Pause => {
                if let Some((_, at)) = self.victim(&mut draw) {
                    self.sim.pause(at, true);
                }
            }
            FaultKind::SlowConsumer => {
                if let Some((_, at)) = self.victim(&mut draw) {
                    let slow = Duration::from_micros(100)..Duration::from_millis(20);
                    self.sim.slow_down(at, draw.time(slow));
                }
            }
            FaultKind::Crash | FaultKind::Restart => {
                if let Some((name, at)) = self.victim(&mut draw)
                    && self.can_spare()
                {
                    self.sim.crash(at);
                    if fault.kind == FaultKind::Crash {
                        self.names[name] = None;
                    }
                }
            }
            FaultKind::Clocks => self.upset_clocks(&mut draw),
            FaultKind::Join => {
                self.names.push(None);
                self.start_in_time(self.names.len() - 1, None, (Duration::ZERO, false));
            }
            FaultKind::Leave => {
                if let Some((name, at)) = self.victim(&mut draw)
                    && self.can_spare()
                {
                    self.leaving.insert(at);
                    self.names[name] = None;
                    self.sim.leave(at);
                }
            }
            FaultKind::Readdress => {
                if let Some((_, at)) = self.victim(&mut draw) {
                    self.sim.readdress(self.sim.host(at));
                }
            }
            FaultKind::Namesake => {
                if let Some((name, _)) = self.victim(&mut draw) {
                    self.start(name, None, (Duration::ZERO, false));
                }
            }
            FaultKind::FullQueues => {}
        }
    }

    pub(super) fn end(&mut self, index: u32) {
        let fault = self.plan.faults[index as usize];
        if self.active_faults.remove(&index) {
            self.apply_faults();
        }
        match fault.kind {
            FaultKind::Pause | FaultKind::SlowConsumer => self.wake_all(),
            FaultKind::Restart => self.restart_the_dead(fault.seed),
            _ => {}
        }
    }

    /// Toggles a flapping fault and schedules the next toggle.
    pub(super) fn flap(&mut self, index: u32) {
        if !self.active_faults.contains(&index) {
            return;
        }
        if !self.suspended_faults.remove(&index) {
            self.suspended_faults.insert(index);
        }
        self.apply_faults();
        let seed = self.plan.faults[index as usize].seed;
        self.at(self.sim.now() + Self::flap_time(seed), Act::Flap(index));
    }

    fn flap_time(seed: u64) -> Duration {
        Self::draw_of(seed).time(Duration::from_millis(5)..Duration::from_secs(2))
    }

    /// Resumes all paused processes and restores slow ones to full speed.
    pub(super) fn wake_all(&mut self) {
        for at in self.live() {
            self.sim.slow_down(at, Duration::ZERO);
            if self.sim.is_paused(at) {
                self.sim.pause(at, false);
            }
        }
    }

    /// Restarts the crashed peers whose names are still in use.
    pub(super) fn restart_the_dead(&mut self, seed: u64) {
        let mut draw = Self::draw_of(seed);
        for name in 0..self.names.len() {
            let Some(at) = self.names[name] else { continue };
            if self.sim.is_alive(at) || self.leaving.contains(&at) {
                continue;
            }
            let host = draw.chance(0.7).then(|| self.sim.host(at));
            // A wall clock that was set back would give a lower generation than the previous one.
            let wrong = if draw.chance(0.2) { Duration::from_secs(30) } else { Duration::ZERO };
            self.start_in_time(name, host, (wrong, true));
        }
    }

    /// Starts a process in a running mesh. Most start slowly and miss the writes made during
    /// startup.
    fn start_in_time(
        &mut self,
        name: usize,
        host: Option<usize>,
        calendar_wrong: (Duration, bool),
    ) {
        self.start(name, host, calendar_wrong);
        if let Some(at) = self.names[name].filter(|_| self.draw.chance(0.8)) {
            self.sim.pause(at, true);
            let when = self.sim.now() + self.draw.time(STARTING);
            self.at(when, Act::Started(at));
        }
    }

    fn can_spare(&self) -> bool {
        let staying = |at: &PeerAt| !self.leaving.contains(at);
        self.sim.live().filter(staying).count() > LEFT_AT_LEAST
    }

    /// Picks a running process that is not leaving, and returns it with the index of its name.
    fn victim(&self, draw: &mut Draw) -> Option<(usize, PeerAt)> {
        let able = |at: PeerAt| self.sim.is_alive(at) && !self.leaving.contains(&at);
        let running: Vec<(usize, PeerAt)> = self
            .names
            .iter()
            .enumerate()
            .filter_map(|(name, at)| at.filter(|&at| able(at)).map(|at| (name, at)))
            .collect();
        (!running.is_empty()).then(|| *draw.pick(&running))
    }

    fn upset_clocks(&mut self, draw: &mut Draw) {
        for at in self.live() {
            let by = draw.time(SKEW);
            self.sim.set_calendar_wrong(at, by, draw.chance(0.5));
            let most = if draw.chance(0.3) { SLEW_PPM } else { DRIFT_PPM };
            let ppm = i64::try_from(draw.within(0..2 * most)).unwrap_or(0);
            self.sim.drift(at, ppm - most as i64);
        }
        if draw.chance(0.5) {
            let at = *draw.pick(&self.live());
            self.sim.set_calendar_wrong(at, draw.time(DAYS_AHEAD), false);
        }
    }

    /// Rebuilds the network conditions from the active faults.
    fn apply_faults(&mut self) {
        self.sim.mend();
        let under_way: Vec<u32> =
            self.active_faults.difference(&self.suspended_faults).copied().collect();
        for index in under_way {
            let fault = self.plan.faults[index as usize];
            let mut draw = Draw::new(fault.seed);
            match fault.kind {
                FaultKind::Loss => {
                    self.sim.links_mut().loss = *draw.pick(&[0.01, 0.05, 0.2, 0.4]);
                }
                FaultKind::Doubles => self.sim.links_mut().doubled = 0.05 + draw.share() / 2.0,
                FaultKind::Damage => self.sim.links_mut().damaged = 0.01 + draw.share() / 5.0,
                FaultKind::Reorder => {
                    let links = self.sim.links_mut();
                    links.jitter = draw.time(Duration::from_micros(100)..Duration::from_millis(20));
                    links.held = draw.share() / 5.0;
                    links.held_by = draw.time(Duration::from_millis(1)..Duration::from_millis(500));
                }
                FaultKind::Delay => self.delay_some(&mut draw),
                FaultKind::Mtu => self.narrow_some(&mut draw),
                FaultKind::Split | FaultKind::Flapping => self.split_some(&mut draw),
                FaultKind::OneWay => self.silence_one(&mut draw),
                _ => {}
            }
        }
    }

    /// Returns the number of hosts, including those with no running process.
    fn hosts(&self) -> usize {
        self.sim.hosts()
    }

    fn delay_some(&mut self, draw: &mut Draw) {
        let by = draw.time(Duration::from_millis(1)..Duration::from_millis(300));
        for from in 0..self.hosts() {
            for to in 0..self.hosts() {
                if draw.chance(0.3) {
                    self.sim.delay(from, to, by);
                }
            }
        }
    }

    fn narrow_some(&mut self, draw: &mut Draw) {
        // Cover the whole range of supported packet sizes.
        let mtu = draw.within(PACKET_BYTES_LEAST as u64..PACKET_BYTES_MAX as u64) as usize;
        for from in 0..self.hosts() {
            for to in 0..self.hosts() {
                if draw.chance(0.4) {
                    self.sim.narrow(from, to, mtu);
                }
            }
        }
    }

    fn split_some(&mut self, draw: &mut Draw) {
        let (mut one, mut other) = (Vec::new(), Vec::new());
        for host in 0..self.hosts() {
            if draw.chance(0.5) { one.push(host) } else { other.push(host) }
        }
        self.sim.split(&one, &other, true);
    }

    fn silence_one(&mut self, draw: &mut Draw) {
        let silent = draw.below(self.hosts());
        let (deaf, all) = (draw.chance(0.5), draw.chance(0.5));
        for other in 0..self.hosts() {
            if other == silent || !(all || draw.chance(0.5)) {
                continue;
            }
            let (from, to) = if deaf { (other, silent) } else { (silent, other) };
            self.sim.cut(from, to, true);
        }
    }
}
