//! The end of a run: heals all faults, waits for convergence, then runs directed repair scenarios
//! on the healthy network.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_proto::limits::PACKET_BYTES_LEAST;

use super::Run;
use super::calls::{Expected, IssuedToken};
use crate::sim::faults::FaultKind;
use crate::sim::options::PeerAt;

/// The minimum length of a run, in virtual time.
const RUN_DURATION_MIN: Duration = Duration::from_secs(30);
/// The time allowed for convergence after healing. Even members that have been down the longest are
/// retried at least every 30 seconds.
const HEAL_TIMEOUT: Duration = Duration::from_secs(60);
/// The time allowed for abandoning unrecoverable records of a crashed peer. Repair keeps trying for
/// longer, because the peer might only be partitioned.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(150);
/// How long the mesh must stay converged. An earlier suspicion can still evict a member, which then
/// rejoins.
const STABLE_PERIOD: Duration = Duration::from_secs(3);
/// How often convergence is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum round-trip time on a healed network.
const ROUND_TRIP: Duration = Duration::from_micros(300);
/// The time allowed for repairing a single lost record, in addition to two round trips.
const SINGLE_LOSS_MARGIN: Duration = Duration::from_millis(25);
/// How long a peer receives nothing: longer than heads are piggybacked on other packets.
const BLACKOUT: Duration = Duration::from_millis(1_200);
/// The time allowed afterwards for a digest to reveal the gap. Digests are exchanged about once a
/// second.
const BLACKOUT_REPAIR_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of records published at once after the MTU shrinks, enough to fill packets.
const BURST_RECORDS: usize = 400;
/// The time allowed for that burst to reach every peer.
const MTU_REPAIR_TIMEOUT: Duration = Duration::from_secs(2);
/// How often delivery of the burst is checked.
const MTU_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time within which a peer of a healthy mesh reaches a token.
const TOKEN_REACH_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout of a read at a peer that cannot have received the write.
const TOKEN_BEHIND_TIMEOUT: Duration = Duration::from_millis(200);
/// How late a token read may complete after its timeout.
const TIMEOUT_SLACK: Duration = Duration::from_millis(20);
/// The delay before horizons are sampled, then the duration and interval of sampling.
const SAMPLE_DELAY: Duration = Duration::from_secs(2);
const SAMPLE_DURATION: Duration = Duration::from_secs(3);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum horizon lag in a healthy mesh: four query intervals.
const HORIZON_LAG_MAX: Duration = Duration::from_millis(1_800);

impl Run {
    /// Ends all faults and waits until the mesh has converged.
    pub(super) fn heal(&mut self) {
        self.active_faults.clear();
        self.sim.mend();
        self.resume_all();
        self.restart_crashed(self.plan.seed);
        let healed_at = self.sim.now();
        let mut converged_since = None;
        let logs_evict = self.plan.log_age.is_some();
        loop {
            let next = self.sim.now() + POLL_INTERVAL;
            self.run_until(next);
            let now = self.sim.now();
            if !self.has_open_repairs() && self.is_converged() {
                let since = *converged_since.get_or_insert(now);
                if now >= since + STABLE_PERIOD {
                    self.healed_after = since - healed_at;
                    break;
                }
            } else if now > healed_at + ABANDON_TIMEOUT
                || (now > healed_at + HEAL_TIMEOUT && !logs_evict && !self.is_converged())
            {
                self.healed_after = now - healed_at;
                self.report_divergence();
                break;
            } else {
                converged_since = None;
            }
        }
        self.read_all_keys();
        self.forget_crashed_peers();
    }

    /// Returns whether all leaving peers have exited, membership agrees and no record is missing.
    fn is_converged(&mut self) -> bool {
        let live = self.live();
        self.leaving.iter().all(|&peer| !self.sim.is_alive(peer))
            && self.sim.agree()
            && self.checker.missing(&live).0 == 0
    }

    fn has_open_repairs(&self) -> bool {
        self.live().iter().any(|&peer| self.sim.node(peer).open_repairs() > 0)
    }

    /// Forgets the peers that crashed and did not restart, as an operator would.
    fn forget_crashed_peers(&mut self) {
        let Some(&operator) = self.live().first() else { return };
        // Use the final names, because a name conflict renames one of the two processes.
        let name_of = |peer| self.sim.node(peer).config().name.to_string();
        let live: BTreeSet<String> = self.sim.live().map(name_of).collect();
        let dead = (0..self.caches.len()).map(PeerAt).filter(|&peer| !self.sim.is_alive(peer));
        let dead: BTreeSet<String> = dead.map(name_of).collect();
        for name in dead.difference(&live) {
            self.sim.forget(operator, name);
        }
    }

    /// Reports why the mesh has not converged.
    fn report_divergence(&mut self) {
        let live = self.live();
        let (lost, first) = self.checker.missing(&live);
        self.checker.lost += lost;
        if let Some(first) = first {
            self.checker.report(&self.sim, &format!("{lost} records lost: {first}"));
        }
        for &peer in &live {
            let node = self.sim.node(peer);
            let (members, joined) = (node.live_members(), node.joined());
            if members + 1 != live.len() || !joined {
                let others = live.len() - 1;
                let text = format!("{peer:?} sees {members} of {others} others, joined: {joined}");
                self.checker.report(&self.sim, &text);
            }
            let open = node.open_repairs();
            if open > 0 {
                self.checker
                    .report(&self.sim, &format!("{peer:?} is still repairing {open} streams"));
            }
        }
        for &peer in &self.leaving {
            if self.sim.is_alive(peer) {
                self.checker.report(&self.sim, &format!("{peer:?} has not left"));
            }
        }
    }

    /// Runs the directed scenarios between two random peers, unless the run has already failed.
    pub(super) fn final_checks(&mut self) {
        if !self.checker.findings.is_empty() {
            return;
        }
        let live = self.live();
        let from = *self.rng.pick(&live);
        let to = loop {
            let to = *self.rng.pick(&live);
            if to != from {
                break to;
            }
        };
        self.check_horizon_lag(&live);
        self.check_lease_renewal(from, to);
        self.check_single_loss_repair(from, to);
        self.run_until(self.sim.now() + Duration::from_secs(1));
        self.check_blackout_repair(from, to, &live);
        self.check_mtu_shrink(from, to, &live);
        let remaining = RUN_DURATION_MIN.saturating_sub(self.sim.now());
        self.run_until(self.sim.now() + remaining);
        let (lost, first) = self.checker.missing(&live);
        if let Some(first) = first {
            self.checker.lost += lost;
            self.checker.report(&self.sim, &format!("{lost} records lost at the end: {first}"));
        }
        self.read_all_keys();
    }

    /// Checks that no peer abandoned a range that a reachable member could supply.
    ///
    /// Flushes are allowed if logs evict records, or if a process crashes or leaves. They are also
    /// allowed if a name is taken over while its previous owner is unreachable, because that
    /// process then counts as gone, along with the records that only it has.
    pub(super) fn check_unnecessary_flushes(&mut self) {
        let has = |is_kind: fn(FaultKind) -> bool| self.plan.kinds().into_iter().any(is_kind);
        let may_flush = self.plan.log_age.is_some()
            || has(FaultKind::ends_process)
            || (self.plan.has(FaultKind::Namesake) && has(FaultKind::isolates_process));
        let flushes = self.checker.avoidable_flushes;
        if flushes > 0 && !may_flush {
            self.checker.report(&self.sim, &format!("{flushes} flushes, but no record was lost"));
        }
    }

    /// Drops the only packet of a record to one peer, with no later traffic to reveal the gap.
    fn check_single_loss_repair(&mut self, from: PeerAt, to: PeerAt) {
        let (sender, receiver) = (self.sim.host(from), self.sim.host(to));
        let start = self.sim.now();
        self.sim.cut(sender, receiver, true);
        let key = self.pick_key();
        self.write_now(from, key);
        self.run_until(start);
        self.sim.cut(sender, receiver, false);
        let allowed = 2 * ROUND_TRIP + SINGLE_LOSS_MARGIN;
        self.run_until(start + allowed);
        let origin = self.sim.node(from).origin();
        if !self.checker.has_applied_head(to, origin) {
            let text = format!("{to:?} did not recover a record of {from:?} within {allowed:?}");
            self.checker.report(&self.sim, &text);
        }
    }

    /// Blocks all packets to one peer while the last record before an idle period is published.
    fn check_blackout_repair(&mut self, from: PeerAt, to: PeerAt, live: &[PeerAt]) {
        let isolated = self.sim.host(to);
        let others: Vec<usize> = live.iter().map(|&peer| self.sim.host(peer)).collect();
        for &other in others.iter().filter(|&&other| other != isolated) {
            self.sim.cut(other, isolated, true);
        }
        let start = self.sim.now();
        let key = self.pick_key();
        if let Some(token) = self.write_with_token(from, key) {
            self.read_at_least(to, &token, key, (Expected::Behind, Some(TOKEN_BEHIND_TIMEOUT)));
            self.run_until(
                self.sim.now() + TOKEN_BEHIND_TIMEOUT + TOKEN_BEHIND_TIMEOUT / 8 + TIMEOUT_SLACK,
            );
            if self.has_overdue_read() {
                self.checker.report(&self.sim, &format!("{to:?} did not time out a token read"));
            }
        }
        self.run_until(start + BLACKOUT);
        for &other in &others {
            self.sim.cut(other, isolated, false);
        }
        self.run_until(self.sim.now() + BLACKOUT_REPAIR_TIMEOUT);
        // With short log retention, a flush also counts as recovery.
        if self.checker.missing(live).0 > 0 {
            let text = format!("{to:?} missed records of {from:?} published while cut off");
            self.checker.report(&self.sim, &text);
        }
        self.check_token_read_during_repair(from, to);
    }

    /// Checks a token read that waits for a lost record at a peer that caches the old value. The
    /// read runs as soon as it is woken, so the record must have been applied by then.
    fn check_token_read_during_repair(&mut self, from: PeerAt, to: PeerAt) {
        let key = self.pick_key();
        let version = self.checker.read_source(key);
        if self.caches[to.0]
            .reserve(&self.key_names[key as usize])
            .fill(self.misbehaving_item(to, version))
        {
            self.checker.check_stored(&self.sim, to, key, version);
        }
        let (sender, receiver) = (self.sim.host(from), self.sim.host(to));
        self.sim.cut(sender, receiver, true);
        let token = self.write_with_token(from, key);
        self.sim.cut(sender, receiver, false);
        if let Some(token) = token {
            self.read_at_least(to, &token, key, (Expected::Reached, Some(TOKEN_REACH_TIMEOUT)));
            self.run_until(self.sim.now() + TOKEN_REACH_TIMEOUT + TIMEOUT_SLACK);
        }
    }

    /// Silently shrinks the MTU of all paths to one peer, then publishes enough to fill packets.
    fn check_mtu_shrink(&mut self, from: PeerAt, to: PeerAt, live: &[PeerAt]) {
        // A tiny queue never fills a packet.
        if self.plan.has(FaultKind::FullQueues) {
            return;
        }
        let mtu = self.rng.within(PACKET_BYTES_LEAST as u64..1_400) as usize;
        for &other in live.iter().filter(|&&other| other != to) {
            self.sim.narrow(self.sim.host(other), self.sim.host(to), mtu);
        }
        for _ in 0..BURST_RECORDS {
            let key = self.pick_key();
            self.write_now(from, key);
        }
        let end = self.sim.now() + MTU_REPAIR_TIMEOUT;
        while self.checker.missing(live).0 > 0 && self.sim.now() < end {
            self.run_until(self.sim.now() + MTU_POLL_INTERVAL);
        }
        let (lost, _) = self.checker.missing(live);
        if lost > 0 {
            let text = format!("{to:?} is missing {lost} records with a path MTU of {mtu}");
            self.checker.report(&self.sim, &text);
        }
    }

    /// Writes a key and returns a consistency token for the write.
    fn write_with_token(&mut self, peer: PeerAt, key: u32) -> Option<IssuedToken> {
        self.write_now(peer, key);
        self.tokens.clear();
        self.request_token(peer, key);
        self.run_until(self.sim.now() + Duration::from_millis(1));
        let token = self.last_token();
        if token.is_none() {
            self.checker.report(&self.sim, &format!("{peer:?} did not issue a token"));
        }
        token
    }

    /// Samples the horizons of the healthy mesh and checks that they keep advancing.
    fn check_horizon_lag(&mut self, live: &[PeerAt]) {
        // Let every peer learn which peers were forgotten.
        self.run_until(self.sim.now() + SAMPLE_DELAY);
        let end = self.sim.now() + SAMPLE_DURATION;
        while self.sim.now() < end {
            self.run_until((self.sim.now() + SAMPLE_INTERVAL).min(end));
            for &peer in live {
                let lag = self.sim.horizon_lag(peer).unwrap_or(Duration::MAX);
                self.lags.push(u32::try_from(lag.as_millis()).unwrap_or(u32::MAX));
                if lag > HORIZON_LAG_MAX {
                    let view = self.sim.node(peer).horizon_view();
                    self.checker.report(
                        &self.sim,
                        &format!("{peer:?} has a stale horizon: {lag:?}, {view:?}"),
                    );
                }
            }
        }
    }
}
