//! Fault injection: applies the faults of a plan to the network and to processes.

use std::time::Duration;

use weft_proto::limits::{PACKET_BYTES_LEAST, PACKET_BYTES_MAX};
use weft_proto::time::SLEW_ONE_IN;

use super::Run;
use super::actions::Action;
use crate::sim::faults::FaultKind;
use crate::sim::options::PeerAt;
use crate::sim::rng::Draw;

/// Crashes and leaves never reduce the mesh below this many processes.
const PEERS_MIN: usize = 3;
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
const STARTUP_DELAY: std::ops::Range<Duration> = Duration::from_millis(50)..Duration::from_secs(2);

impl Run {
    pub(super) fn begin_fault(&mut self, index: u32) {
        let fault = self.plan.faults[index as usize];
        let mut rng = Draw::new(fault.seed);
        match fault.kind {
            FaultKind::Flapping => {
                self.active_faults.insert(index);
                self.apply_faults();
                self.schedule(
                    self.sim.now() + Self::flap_interval(fault.seed),
                    Action::Flap(index),
                );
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
                if let Some((_, peer)) = self.pick_victim(&mut rng) {
                    self.sim.pause(peer, true);
                }
            }
            FaultKind::SlowConsumer => {
                if let Some((_, peer)) = self.pick_victim(&mut rng) {
                    let slow = Duration::from_micros(100)..Duration::from_millis(20);
                    self.sim.slow_down(peer, rng.time(slow));
                }
            }
            FaultKind::Crash | FaultKind::Restart => {
                if let Some((name, peer)) = self.pick_victim(&mut rng)
                    && self.can_remove_peer()
                {
                    self.sim.crash(peer);
                    if fault.kind == FaultKind::Crash {
                        self.named_peers[name] = None;
                    }
                }
            }
            FaultKind::Clocks => self.skew_clocks(&mut rng),
            FaultKind::Join => {
                self.named_peers.push(None);
                self.start_with_delay(self.named_peers.len() - 1, None, (Duration::ZERO, false));
            }
            FaultKind::Leave => {
                if let Some((name, peer)) = self.pick_victim(&mut rng)
                    && self.can_remove_peer()
                {
                    self.leaving.insert(peer);
                    self.named_peers[name] = None;
                    self.sim.leave(peer);
                    self.checker.awaited(peer);
                }
            }
            FaultKind::Readdress => {
                if let Some((_, peer)) = self.pick_victim(&mut rng) {
                    self.sim.readdress(self.sim.host(peer));
                }
            }
            FaultKind::Namesake => {
                if let Some((name, _)) = self.pick_victim(&mut rng) {
                    self.start_peer(name, None, (Duration::ZERO, false));
                }
            }
            FaultKind::FullQueues => {}
        }
    }

    pub(super) fn end_fault(&mut self, index: u32) {
        let fault = self.plan.faults[index as usize];
        if self.active_faults.remove(&index) {
            self.apply_faults();
        }
        match fault.kind {
            FaultKind::Pause | FaultKind::SlowConsumer => self.resume_all(),
            FaultKind::Restart => self.restart_crashed(fault.seed),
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
        self.schedule(self.sim.now() + Self::flap_interval(seed), Action::Flap(index));
    }

    fn flap_interval(seed: u64) -> Duration {
        Self::derived_rng(seed).time(Duration::from_millis(5)..Duration::from_secs(2))
    }

    /// Resumes all paused processes and restores slow ones to full speed.
    pub(super) fn resume_all(&mut self) {
        for peer in self.live() {
            self.sim.slow_down(peer, Duration::ZERO);
            if self.sim.is_paused(peer) {
                self.sim.pause(peer, false);
            }
        }
    }

    /// Restarts the crashed peers whose names are still in use.
    pub(super) fn restart_crashed(&mut self, seed: u64) {
        let mut rng = Self::derived_rng(seed);
        for name in 0..self.named_peers.len() {
            let Some(peer) = self.named_peers[name] else { continue };
            if self.sim.is_alive(peer) || self.leaving.contains(&peer) {
                continue;
            }
            let host = rng.chance(0.7).then(|| self.sim.host(peer));
            // A wall clock that was set back would give a lower generation than the previous one.
            let skew = if rng.chance(0.2) { Duration::from_secs(30) } else { Duration::ZERO };
            self.start_with_delay(name, host, (skew, true));
        }
    }

    /// Starts a process in a running mesh. Most start slowly and miss the writes made during
    /// startup.
    fn start_with_delay(&mut self, name: usize, host: Option<usize>, clock_skew: (Duration, bool)) {
        self.start_peer(name, host, clock_skew);
        if let Some(peer) = self.named_peers[name].filter(|_| self.rng.chance(0.8)) {
            self.sim.pause(peer, true);
            let when = self.sim.now() + self.rng.time(STARTUP_DELAY);
            self.schedule(when, Action::Started(peer));
        }
    }

    fn can_remove_peer(&self) -> bool {
        let staying = |peer: &PeerAt| !self.leaving.contains(peer);
        self.sim.live().filter(staying).count() > PEERS_MIN
    }

    /// Picks a running process that is not leaving, and returns it with the index of its name.
    fn pick_victim(&self, rng: &mut Draw) -> Option<(usize, PeerAt)> {
        let is_eligible = |peer: PeerAt| self.sim.is_alive(peer) && !self.leaving.contains(&peer);
        let running: Vec<(usize, PeerAt)> = self
            .named_peers
            .iter()
            .enumerate()
            .filter_map(|(name, peer)| {
                peer.filter(|&peer| is_eligible(peer)).map(|peer| (name, peer))
            })
            .collect();
        (!running.is_empty()).then(|| *rng.pick(&running))
    }

    fn skew_clocks(&mut self, rng: &mut Draw) {
        for peer in self.live() {
            let amount = rng.time(SKEW);
            self.sim.set_calendar_wrong(peer, amount, rng.chance(0.5));
            let ppm_max = if rng.chance(0.3) { SLEW_PPM } else { DRIFT_PPM };
            let ppm = i64::try_from(rng.within(0..2 * ppm_max)).unwrap_or(0);
            self.sim.drift(peer, ppm - ppm_max as i64);
        }
        if rng.chance(0.5) {
            let peer = *rng.pick(&self.live());
            self.sim.set_calendar_wrong(peer, rng.time(DAYS_AHEAD), false);
        }
    }

    /// Rebuilds the network conditions from the active faults.
    fn apply_faults(&mut self) {
        self.sim.mend();
        let active: Vec<u32> =
            self.active_faults.difference(&self.suspended_faults).copied().collect();
        for index in active {
            let fault = self.plan.faults[index as usize];
            let mut rng = Draw::new(fault.seed);
            match fault.kind {
                FaultKind::Loss => {
                    self.sim.links_mut().loss = *rng.pick(&[0.01, 0.05, 0.2, 0.4]);
                }
                FaultKind::Doubles => self.sim.links_mut().doubled = 0.05 + rng.share() / 2.0,
                FaultKind::Damage => self.sim.links_mut().damaged = 0.01 + rng.share() / 5.0,
                FaultKind::Reorder => {
                    let links = self.sim.links_mut();
                    links.jitter = rng.time(Duration::from_micros(100)..Duration::from_millis(20));
                    links.held = rng.share() / 5.0;
                    links.held_by = rng.time(Duration::from_millis(1)..Duration::from_millis(500));
                }
                FaultKind::Delay => self.delay_random_links(&mut rng),
                FaultKind::Mtu => self.shrink_random_mtus(&mut rng),
                FaultKind::Split | FaultKind::Flapping => self.partition_randomly(&mut rng),
                FaultKind::OneWay => self.block_one_way(&mut rng),
                _ => {}
            }
        }
    }

    /// Returns the number of hosts, including those with no running process.
    fn hosts(&self) -> usize {
        self.sim.hosts()
    }

    fn delay_random_links(&mut self, rng: &mut Draw) {
        let amount = rng.time(Duration::from_millis(1)..Duration::from_millis(300));
        for from in 0..self.hosts() {
            for to in 0..self.hosts() {
                if rng.chance(0.3) {
                    self.sim.delay(from, to, amount);
                }
            }
        }
    }

    fn shrink_random_mtus(&mut self, rng: &mut Draw) {
        // Cover the whole range of supported packet sizes.
        let mtu = rng.within(PACKET_BYTES_LEAST as u64..PACKET_BYTES_MAX as u64) as usize;
        for from in 0..self.hosts() {
            for to in 0..self.hosts() {
                if rng.chance(0.4) {
                    self.sim.narrow(from, to, mtu);
                }
            }
        }
    }

    fn partition_randomly(&mut self, rng: &mut Draw) {
        let (mut one, mut other) = (Vec::new(), Vec::new());
        for host in 0..self.hosts() {
            if rng.chance(0.5) { one.push(host) } else { other.push(host) }
        }
        self.sim.split(&one, &other, true);
    }

    fn block_one_way(&mut self, rng: &mut Draw) {
        let target = rng.below(self.hosts());
        let (inbound, all) = (rng.chance(0.5), rng.chance(0.5));
        for other in 0..self.hosts() {
            if other == target || !(all || rng.chance(0.5)) {
                continue;
            }
            let (from, to) = if inbound { (other, target) } else { (target, other) };
            self.sim.cut(from, to, true);
        }
    }
}
