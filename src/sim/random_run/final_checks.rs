//! The end of a run: heals all faults, waits for convergence, then runs directed repair scenarios
//! on the healthy network.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_proto::limits::PACKET_BYTES_LEAST;

use super::Run;
use super::calls::{Expects, HeldToken};
use crate::sim::faults::FaultKind;
use crate::sim::options::PeerAt;

/// The minimum length of a run, in virtual time.
const RUN_LEAST: Duration = Duration::from_secs(30);
/// The time allowed for convergence after healing. Even members that have been down the longest are
/// retried at least every 30 seconds.
const HEAL_MOST: Duration = Duration::from_secs(60);
/// The time allowed for abandoning unrecoverable records of a crashed peer. Repair keeps trying for
/// longer, because the peer might only be partitioned.
const GIVE_UP_MOST: Duration = Duration::from_secs(150);
/// How long the mesh must stay converged. An earlier suspicion can still evict a member, which then
/// rejoins.
const STEADY: Duration = Duration::from_secs(3);
/// How often convergence is checked.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The maximum round-trip time on a healed network.
const ROUND_TRIP: Duration = Duration::from_micros(300);
/// The time allowed for repairing a single lost record, in addition to two round trips.
const LONE_RECORD_REPAIR: Duration = Duration::from_millis(25);
/// How long a peer receives nothing: longer than heads are piggybacked on other packets.
const DEAF: Duration = Duration::from_millis(1_200);
/// The time allowed afterwards for a digest to reveal the gap. Digests are exchanged about once a
/// second.
const DEAF_REPAIR: Duration = Duration::from_secs(3);
/// The number of records published at once after the MTU shrinks, enough to fill packets.
const BURST: usize = 400;
/// The time allowed for that burst to reach every peer.
const NARROW_REPAIR: Duration = Duration::from_secs(2);
/// How often delivery of the burst is checked.
const NARROW_LOOK: Duration = Duration::from_millis(100);
/// The time within which a peer of a healthy mesh reaches a token.
const TOKEN_REACHED: Duration = Duration::from_millis(500);
/// The timeout of a read at a peer that cannot have received the write.
const TOKEN_PATIENCE: Duration = Duration::from_millis(200);
/// How late a token read may complete after its timeout.
const TOLD_LATE: Duration = Duration::from_millis(20);
/// The delay before horizons are sampled, then the duration and interval of sampling.
const SETTLE: Duration = Duration::from_secs(2);
const WATCH: Duration = Duration::from_secs(3);
const WATCH_EVERY: Duration = Duration::from_millis(50);
/// The maximum horizon lag in a healthy mesh: four query intervals.
const LAG_MOST: Duration = Duration::from_millis(1_800);

impl Run {
    /// Ends all faults and waits until the mesh has converged.
    pub(super) fn mend(&mut self) {
        self.active_faults.clear();
        self.sim.mend();
        self.wake_all();
        self.restart_the_dead(self.plan.seed);
        let mended = self.sim.now();
        let mut well_since = None;
        let forgets = self.plan.log_age.is_some();
        loop {
            let next = self.sim.now() + LOOK_EVERY;
            self.play(next);
            let now = self.sim.now();
            if !self.is_anything_sought() && self.is_whole() {
                let since = *well_since.get_or_insert(now);
                if now >= since + STEADY {
                    self.healed_after = since - mended;
                    break;
                }
            } else if now > mended + GIVE_UP_MOST
                || (now > mended + HEAL_MOST && !forgets && !self.is_whole())
            {
                self.healed_after = now - mended;
                self.accuse();
                break;
            } else {
                well_since = None;
            }
        }
        self.read_everything();
        self.forget_the_dead();
    }

    /// Returns whether all leaving peers have exited, membership agrees and no record is missing.
    fn is_whole(&mut self) -> bool {
        let live = self.live();
        self.leaving.iter().all(|&at| !self.sim.is_alive(at))
            && self.sim.agree()
            && self.judge.missing(&live).0 == 0
    }

    fn is_anything_sought(&self) -> bool {
        self.live().iter().any(|&at| self.sim.node(at).open_repairs() > 0)
    }

    /// Forgets the peers that crashed and did not restart, as an operator would.
    fn forget_the_dead(&mut self) {
        let Some(&teller) = self.live().first() else { return };
        // Use the final names, because a name conflict renames one of the two processes.
        let name_of = |at| self.sim.node(at).config().name.to_string();
        let live: BTreeSet<String> = self.sim.live().map(name_of).collect();
        let dead = (0..self.caches.len()).map(PeerAt).filter(|&at| !self.sim.is_alive(at));
        let dead: BTreeSet<String> = dead.map(name_of).collect();
        for name in dead.difference(&live) {
            self.sim.forget(teller, name);
        }
    }

    /// Reports why the mesh has not converged.
    fn accuse(&mut self) {
        let live = self.live();
        let (lost, first) = self.judge.missing(&live);
        self.judge.lost += lost;
        if let Some(first) = first {
            self.judge.find(&self.sim, &format!("{lost} records lost: {first}"));
        }
        for &at in &live {
            let node = self.sim.node(at);
            let (sees, joined) = (node.live_members(), node.joined());
            if sees + 1 != live.len() || !joined {
                let others = live.len() - 1;
                let text = format!("{at:?} sees {sees} of {others} others, joined: {joined}");
                self.judge.find(&self.sim, &text);
            }
            let open = node.open_repairs();
            if open > 0 {
                self.judge.find(&self.sim, &format!("{at:?} is still repairing {open} streams"));
            }
        }
        for &at in &self.leaving {
            if self.sim.is_alive(at) {
                self.judge.find(&self.sim, &format!("{at:?} has not left"));
            }
        }
    }

    /// Runs the directed scenarios between two random peers, unless the run has already failed.
    pub(super) fn final_checks(&mut self) {
        if !self.judge.findings.is_empty() {
            return;
        }
        let live = self.live();
        let from = *self.draw.pick(&live);
        let to = loop {
            let to = *self.draw.pick(&live);
            if to != from {
                break to;
            }
        };
        self.watch_horizons(&live);
        self.hang_on(from, to);
        self.drop_one(from, to);
        self.play(self.sim.now() + Duration::from_secs(1));
        self.be_deaf(from, to, &live);
        self.be_narrow(from, to, &live);
        let rest = RUN_LEAST.saturating_sub(self.sim.now());
        self.play(self.sim.now() + rest);
        let (lost, first) = self.judge.missing(&live);
        if let Some(first) = first {
            self.judge.lost += lost;
            self.judge.find(&self.sim, &format!("{lost} records lost at the end: {first}"));
        }
        self.read_everything();
    }

    /// Checks that no peer abandoned a range that a reachable member could supply.
    ///
    /// Flushes are allowed if logs evict records, or if a process crashes or leaves. They are also
    /// allowed if a name is taken over while its previous owner is unreachable, because that
    /// process then counts as gone, along with the records that only it has.
    pub(super) fn look_for_needless_flushes(&mut self) {
        let has = |is_kind: fn(FaultKind) -> bool| self.plan.kinds().into_iter().any(is_kind);
        let may = self.plan.log_age.is_some()
            || has(FaultKind::ends_process)
            || (self.plan.has(FaultKind::Namesake) && has(FaultKind::isolates_process));
        let flushes = self.judge.avoidable_flushes;
        if flushes > 0 && !may {
            self.judge.find(&self.sim, &format!("{flushes} flushes, but no record was lost"));
        }
    }

    /// Drops the only packet of a record to one peer, with no later traffic to reveal the gap.
    fn drop_one(&mut self, from: PeerAt, to: PeerAt) {
        let (sender, receiver) = (self.sim.host(from), self.sim.host(to));
        let begin = self.sim.now();
        self.sim.cut(sender, receiver, true);
        let key = self.any_key();
        self.write_alone(from, key);
        self.play(begin);
        self.sim.cut(sender, receiver, false);
        let allowed = 2 * ROUND_TRIP + LONE_RECORD_REPAIR;
        self.play(begin + allowed);
        let origin = self.sim.node(from).origin();
        if !self.judge.has_last_of(to, origin) {
            let text = format!("{to:?} did not recover a record of {from:?} within {allowed:?}");
            self.judge.find(&self.sim, &text);
        }
    }

    /// Blocks all packets to one peer while the last record before an idle period is published.
    fn be_deaf(&mut self, from: PeerAt, to: PeerAt, live: &[PeerAt]) {
        let deaf = self.sim.host(to);
        let others: Vec<usize> = live.iter().map(|&at| self.sim.host(at)).collect();
        for &other in others.iter().filter(|&&other| other != deaf) {
            self.sim.cut(other, deaf, true);
        }
        let begin = self.sim.now();
        let key = self.any_key();
        if let Some(held) = self.token_of_a_write(from, key) {
            self.read_at_least(to, &held, key, (Expects::Behind, Some(TOKEN_PATIENCE)));
            self.play(self.sim.now() + TOKEN_PATIENCE + TOKEN_PATIENCE / 8 + TOLD_LATE);
            if self.is_somebody_kept_waiting() {
                self.judge.find(&self.sim, &format!("{to:?} did not time out a token read"));
            }
        }
        self.play(begin + DEAF);
        for &other in &others {
            self.sim.cut(other, deaf, false);
        }
        self.play(self.sim.now() + DEAF_REPAIR);
        // With short log retention, a flush also counts as recovery.
        if self.judge.missing(live).0 > 0 {
            let text = format!("{to:?} missed records of {from:?} published while cut off");
            self.judge.find(&self.sim, &text);
        }
        self.read_as_it_comes(from, to);
    }

    /// Checks a token read that waits for a lost record at a peer that caches the old value. The
    /// read runs as soon as it is woken, so the record must have been applied by then.
    fn read_as_it_comes(&mut self, from: PeerAt, to: PeerAt) {
        let key = self.any_key();
        let version = self.judge.read_source(key);
        if self.caches[to.0].reserve(&self.spelt[key as usize]).fill(self.unruly_item(to, version))
        {
            self.judge.stored(&self.sim, to, key, version);
        }
        let (sender, receiver) = (self.sim.host(from), self.sim.host(to));
        self.sim.cut(sender, receiver, true);
        let held = self.token_of_a_write(from, key);
        self.sim.cut(sender, receiver, false);
        if let Some(held) = held {
            self.read_at_least(to, &held, key, (Expects::Reached, Some(TOKEN_REACHED)));
            self.play(self.sim.now() + TOKEN_REACHED + TOLD_LATE);
        }
    }

    /// Silently shrinks the MTU of all paths to one peer, then publishes enough to fill packets.
    fn be_narrow(&mut self, from: PeerAt, to: PeerAt, live: &[PeerAt]) {
        // A tiny queue never fills a packet.
        if self.plan.has(FaultKind::FullQueues) {
            return;
        }
        let mtu = self.draw.within(PACKET_BYTES_LEAST as u64..1_400) as usize;
        for &other in live.iter().filter(|&&other| other != to) {
            self.sim.narrow(self.sim.host(other), self.sim.host(to), mtu);
        }
        for _ in 0..BURST {
            let key = self.any_key();
            self.write_alone(from, key);
        }
        let end = self.sim.now() + NARROW_REPAIR;
        while self.judge.missing(live).0 > 0 && self.sim.now() < end {
            self.play(self.sim.now() + NARROW_LOOK);
        }
        let (lost, _) = self.judge.missing(live);
        if lost > 0 {
            let text = format!("{to:?} is missing {lost} records with a path MTU of {mtu}");
            self.judge.find(&self.sim, &text);
        }
    }

    /// Writes a key and returns a consistency token for the write.
    fn token_of_a_write(&mut self, at: PeerAt, key: u32) -> Option<HeldToken> {
        self.write_alone(at, key);
        self.tokens.clear();
        self.ask_for_token(at, key);
        self.play(self.sim.now() + Duration::from_millis(1));
        let held = self.last_token();
        if held.is_none() {
            self.judge.find(&self.sim, &format!("{at:?} did not issue a token"));
        }
        held
    }

    /// Samples the horizons of the healthy mesh and checks that they keep advancing.
    fn watch_horizons(&mut self, live: &[PeerAt]) {
        // Let every peer learn which peers were forgotten.
        self.play(self.sim.now() + SETTLE);
        let end = self.sim.now() + WATCH;
        while self.sim.now() < end {
            self.play((self.sim.now() + WATCH_EVERY).min(end));
            for &at in live {
                let lag = self.sim.horizon_lag(at).unwrap_or(Duration::MAX);
                self.lags.push(u32::try_from(lag.as_millis()).unwrap_or(u32::MAX));
                if lag > LAG_MOST {
                    let view = self.sim.node(at).horizon_view();
                    self.judge
                        .find(&self.sim, &format!("{at:?} has a stale horizon: {lag:?}, {view:?}"));
                }
            }
        }
    }
}
