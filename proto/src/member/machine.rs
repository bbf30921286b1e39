//! The membership state machine, which drives foca and collects its outputs.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use foca::{Foca, Member, Message, State, Timer};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use thiserror::Error;

use super::Membership;
use super::address::Addresses;
use super::codec::{Codec, DecodeError, Packet};
use super::config::MemberConfig;
use super::contact::{Action, Contacts};
use super::hello::{Hello, HelloKind};
use super::identity::{Acquaintance, FocaIdentity, Identity, MemberState};
use super::local_health::{LATE_THRESHOLD, LocalHealth};
use super::outbox::{Notice, Outbox};
use super::roll_call::{RollCalls, is_roll_call};
use super::suspicion::{Suspicions, is_suspected};
use super::timers::{TimerEvent, Timers};
use super::transmit::{MemberBody, MemberTransmit, Target, Transmits};
use super::view::{MemberEvent, View};
use crate::id::PeerId;
use crate::limits::{QUEUE_KEPT, SWIM_BYTES_MAX};
use crate::time::Instant;

/// Maximum number of known members, including dead ones. Limited because foca searches its list
/// linearly. At the limit, the member that has been gone longest is forgotten. If all are live, new
/// members are rejected.
pub(crate) const MEMBERS_MAX: usize = 8_192;
/// Interval between sweeps for members that have been down or absent for a long time.
const SWEEP_PERIOD: Duration = Duration::from_secs(30);
/// A joining peer requests member lists from random members, until this many consecutive requests
/// reveal no new member.
const CATCH_UP_ATTEMPTS: u32 = 10;
const CATCH_UP_PERIOD: Duration = Duration::from_millis(25);

/// The reason a membership message was ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MemberError {
    /// The message exceeds the size limit.
    #[error("membership message of {len} bytes is too long: the limit is {max} bytes")]
    TooLong {
        /// Bytes received.
        len: usize,
        /// Bytes allowed.
        max: usize,
    },
    /// The message cannot be decoded.
    #[error("malformed membership message: {0}")]
    Malformed(#[from] DecodeError),
    /// The sender has this peer's name. The state machine checks for a name conflict.
    #[error("the sender has the same name as this peer")]
    Namesake,
    /// The sender is unknown and the member limit has been reached.
    #[error("cannot add the sender: the limit of {MEMBERS_MAX} members is reached")]
    Full,
    /// The message does not apply to this peer, or foca rejected it.
    #[error("membership message does not apply to this peer's current state")]
    OutOfPlace,
}

impl Membership {
    /// Creates a state machine for `identity` that knows no other members.
    ///
    /// `seed` must be unpredictable in production, because hello nonces are derived from it.
    #[must_use]
    pub fn new(identity: Identity, config: MemberConfig, seed: u64, now: Instant) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let foca_rng = Xoshiro256PlusPlus::seed_from_u64(rng.random());
        let id = FocaIdentity::new(identity, false);
        let foca = Foca::new(id.clone(), config.for_size(1), foca_rng, Codec::default());
        let mut timers = Timers::default();
        timers.set(now + SWEEP_PERIOD, TimerEvent::Sweep);
        Self {
            max_rejoin_count: id.identity().bump,
            id,
            config,
            foca,
            outbox: Outbox::default(),
            timers,
            health: LocalHealth::default(),
            suspicions: Suspicions::default(),
            roll_calls: RollCalls::default(),
            contacts: Contacts::default(),
            addresses: Addresses::default(),
            view: View::default(),
            transmits: Transmits::default(),
            events: VecDeque::new(),
            rng,
            conflicts: VecDeque::new(),
            reported_generation: None,
            rejoin_delay: Duration::ZERO,
            rejoined_at: None,
            catching_up: false,
            fruitless_requests: 0,
            fruitless_records: 0,
            defunct: false,
            left: false,
            departure_known_at: None,
            configured_size: 1,
        }
    }

    /// Returns this peer's identity, with its current generation and rejoin count.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        self.id.identity()
    }

    /// Processes a SWIM message from a peer.
    ///
    /// # Errors
    /// Returns [`MemberError`] if the message was ignored.
    pub fn handle_packet(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MemberError> {
        if self.left {
            self.handle_after_leaving(now, bytes);
            return Ok(());
        }
        let max = SWIM_BYTES_MAX;
        if bytes.len() > max {
            return Err(MemberError::TooLong { len: bytes.len(), max });
        }
        // foca declares down any other identity with this peer's name, and does not bound its
        // member list. The message is therefore decoded and filtered before foca sees it.
        let mut packet = Packet::decode(bytes)?;
        if packet.header.src.peer() == self.id.peer() {
            self.handle_duplicate_name(now, &packet.header.src, true);
            return Err(MemberError::Namesake);
        }
        if self.defunct && packet.header.message == Message::TurnUndead {
            // A rejoin is already pending. If foca considers the sender down, it would reply with
            // the same message, and the two peers would loop forever.
            return Ok(());
        }
        if is_roll_call(&packet, bytes.len()) {
            self.handle_roll_call(packet.header);
            return Ok(());
        }
        self.ensure_capacity(now, packet.header.src.peer())?;
        self.observe_packet(now, &packet);
        self.announce_to_stale_sender(now, &packet);
        self.correct_suspicions(&packet);
        // A roll call's verdicts fill the queue as well, but are still news.
        if packet.header.message == Message::Announce && !self.roll_calls.is_recent(now) {
            self.trim_gossip();
        }
        let before = packet.members.len();
        let members = std::mem::take(&mut packet.members);
        packet.members =
            members.into_iter().filter(|member| self.accept_record(now, member)).collect();
        let is_feed = packet.header.message == Message::Feed;
        let live_before = self.view.live_len();
        let result = if packet.members.len() == before {
            self.foca.handle_data(bytes, &mut self.outbox)
        } else {
            self.foca.handle_data(&packet.encode(), &mut self.outbox)
        };
        self.drain_outbox(now);
        if live_before == 0 && self.view.live_len() == 1 {
            // Trimming needs a live member, so it was not possible above.
            self.trim_gossip();
        }
        // Count only members that foca accepted. It may correctly consider a member down that other
        // peers still list.
        if is_feed && self.view.live_len() > live_before {
            self.on_new_members(now);
        } else if is_feed {
            // The sender is a member too.
            self.fruitless_records = self.fruitless_records.saturating_add(before + 1);
        }
        result.map_err(|_| MemberError::OutOfPlace)
    }

    /// Announces this peer to an unknown sender that addresses the previous process at this
    /// address.
    ///
    /// foca ignores such messages. If all other peers have restarted, the sender has no other way
    /// to learn of this one, and would find the mesh only after declaring them all down, ten
    /// seconds or more later.
    fn announce_to_stale_sender(&mut self, now: Instant, packet: &Packet) {
        let foca::Header { src, dst, message, .. } = &packet.header;
        let is_misaddressed = dst.identity().origin() != self.identity().origin();
        let is_unknown = self.view.get(src.peer()).is_none() && !src.leaving();
        // Never answer an announcement, or two peers with outdated identities of each other would
        // loop forever.
        if is_misaddressed && is_unknown && *message != Message::Announce {
            self.announce(now, src.identity());
        }
    }

    /// Returns `true` if a member record may be passed to foca. Rejects other identities with this
    /// peer's name, and new members beyond the limit.
    fn accept_record(&mut self, now: Instant, member: &Member<FocaIdentity>) -> bool {
        let id = member.id();
        if *id == self.id {
            return true;
        }
        if id.peer() == self.id.peer() {
            self.handle_duplicate_name(now, id, member.state() != State::Down);
            return false;
        }
        self.ensure_capacity(now, id.peer()).is_ok()
    }

    /// Ensures that there is capacity for `peer`, if necessary by removing the member that has been
    /// down or absent longest.
    fn ensure_capacity(&mut self, now: Instant, peer: PeerId) -> Result<(), MemberError> {
        let records = self.foca.iter_membership_state().len();
        if records < MEMBERS_MAX || self.view.get(peer).is_some() {
            return Ok(());
        }
        self.track_down_members(now);
        let inactive = self.view.iter().filter(|entry| !entry.state.is_live());
        let oldest = inactive.min_by_key(|entry| entry.since).map(|entry| entry.id.clone());
        self.remove_member(oldest.ok_or(MemberError::Full)?);
        Ok(())
    }

    /// Runs all due timers. Calling it late is safe.
    pub fn handle_timeout(&mut self, now: Instant) {
        let delay =
            self.timers.next_deadline().map_or(Duration::ZERO, |at| now.saturating_since(at));
        self.health.on_timer_delay(delay);
        while let Some(due) = self.timers.pop_due(now) {
            match due {
                TimerEvent::Swim(timer) => {
                    let pause = self.config.probe_period;
                    match self.suspicions.extended_deadline(
                        now,
                        &timer,
                        delay > LATE_THRESHOLD,
                        pause,
                    ) {
                        Some(until) => self.timers.set(until, TimerEvent::Swim(timer)),
                        None => self.handle_swim_timer(now, timer),
                    }
                }
                TimerEvent::Rejoin => self.rejoin(now),
                TimerEvent::Sweep => self.sweep(now),
                TimerEvent::RollCall => self.end_round(now),
                TimerEvent::CatchUp => self.catch_up(now),
                TimerEvent::RepeatLeave(repeats) => self.send_leave(now, repeats),
                TimerEvent::NotifySuspect(peer) => self.renotify_suspect(now, peer),
                TimerEvent::DelayedReply(transmit) => self.transmits.push(*transmit),
            }
            self.drain_outbox(now);
        }
        if self.contacts.next_deadline().is_none_or(|at| at > now) {
            return;
        }
        let live: BTreeSet<SocketAddr> = self.view.live().map(|id| id.identity().addr).collect();
        let members = self.view.live_len() + 1;
        let actions = self.contacts.poll(now, &mut self.rng, |addr| live.contains(&addr), members);
        for action in actions {
            match action {
                Action::SendRequest(to) => self.send_request(now, to),
                Action::ConflictTimedOut(boot) => self.report_higher_generation(boot),
            }
        }
    }

    fn handle_swim_timer(&mut self, now: Instant, timer: Timer<FocaIdentity>) {
        // When the timer expires, foca 2.0.0 notifies the suspect that it is down even if it has
        // refuted the suspicion, which evicts a live member. Such a timer has no other effect, so
        // it can be dropped.
        if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &timer
            && !is_suspected(&self.foca, member_id, *incarnation)
        {
            return;
        }
        if matches!(timer, Timer::PeriodicGossip(_)) && !self.needs_gossip_timer() {
            self.timers.parked_gossip = Some(timer);
            return;
        }
        let probe = matches!(timer, Timer::ProbeRandomMember(_)).then(|| timer.clone());
        // An error means that the process was paused during a probe, which foca recovers from.
        let result = self.foca.handle_timer(timer, &mut self.outbox);
        // foca announces this peer to down members, and counts those that left among them.
        self.outbox.sends.retain(|(to, _)| !to.leaving());
        self.drain_outbox(now);
        if let Some(probe) = probe
            && result.is_err()
            && !self.timers.probe_armed()
        {
            // Without this timer, the failure detector would stop permanently.
            self.timers.set_swim(now, probe, self.config.probe_period);
        }
    }

    /// Returns `true` if there is news to gossip. During a suspicion the timer also runs, because
    /// its lateness reveals a pause of this process, which extends the suspect's time.
    fn needs_gossip_timer(&self) -> bool {
        self.foca.updates_backlog() > 0 || !self.suspicions.is_empty()
    }

    /// Requests the member list from another random member, as long as such requests reveal new
    /// members.
    ///
    /// The first response to a joining peer lists about a dozen members. In a mesh of 1,000,
    /// learning the rest from their probes would take minutes.
    fn catch_up(&mut self, now: Instant) {
        let live = self.view.live_len();
        if live == 0 || self.fruitless_requests >= CATCH_UP_ATTEMPTS {
            self.catching_up = false;
            return;
        }
        self.fruitless_requests += 1;
        let chosen = self.view.live().nth(self.rng.random_range(0..live)).cloned();
        if let Some(id) = chosen {
            // Only encoding can fail, and an announcement always fits.
            let _ = self.foca.announce(id, &mut self.outbox);
        }
        self.timers.set(now + CATCH_UP_PERIOD, TimerEvent::CatchUp);
    }

    /// Returns the total length of the member lists received since one revealed a new member.
    pub(crate) const fn fruitless_records(&self) -> usize {
        self.fruitless_records
    }

    fn on_new_members(&mut self, now: Instant) {
        (self.fruitless_requests, self.fruitless_records) = (0, 0);
        if !self.catching_up {
            self.catching_up = true;
            self.timers.set(now + CATCH_UP_PERIOD, TimerEvent::CatchUp);
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout), or `None` after leaving.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        [self.timers.next_deadline(), self.contacts.next_deadline()].into_iter().flatten().min()
    }

    /// Returns the next message to send.
    pub fn poll_transmit(&mut self) -> Option<MemberTransmit> {
        self.transmits.pop()
    }

    /// Returns the next event.
    pub(crate) fn poll_event(&mut self) -> Option<MemberEvent> {
        let event = self.events.pop_front();
        if event.is_none() {
            self.events.shrink_to(QUEUE_KEPT);
        }
        event
    }

    /// Returns all known members, including this peer, sorted by name. Too slow for the hot path.
    pub fn members(&self) -> impl Iterator<Item = (&Identity, MemberState)> {
        let local_state = if self.left { MemberState::Left } else { MemberState::Alive };
        let mut members = vec![(self.id.identity(), local_state)];
        members.extend(self.foca.iter_membership_state().map(|member| {
            let state = match member.state() {
                _ if member.id().leaving() => MemberState::Left,
                State::Alive => MemberState::Alive,
                State::Suspect => MemberState::Suspect,
                State::Down => MemberState::Down,
            };
            (member.id().identity(), state)
        }));
        members.sort_unstable_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        members.into_iter()
    }

    /// Returns the other members that are alive or suspect, ordered by peer ID.
    pub fn live(&self) -> impl Iterator<Item = &Identity> {
        self.view.live().map(FocaIdentity::identity)
    }

    /// Returns the number of other members that are alive or suspect.
    #[must_use]
    pub(crate) fn live_len(&self) -> usize {
        self.view.live_len()
    }

    /// Returns the identity of another known member, whether live or not.
    #[must_use]
    pub fn member(&self, peer: PeerId) -> Option<&Identity> {
        self.view.get(peer).map(|entry| entry.id.identity())
    }

    /// Returns the identity and state of another member. Suspects are reported as alive.
    #[must_use]
    pub fn record(&self, peer: PeerId) -> Option<(&Identity, MemberState)> {
        self.view.get(peer).map(|entry| (entry.id.identity(), entry.state))
    }

    /// Returns `true` if another member is alive or suspect.
    #[must_use]
    pub fn alive(&self, peer: PeerId) -> bool {
        self.view.get(peer).is_some_and(|entry| entry.state.is_live())
    }

    /// Returns the number of messages discarded because the driver did not poll for them.
    #[must_use]
    pub(crate) const fn transmits_dropped(&self) -> u64 {
        self.transmits.dropped()
    }

    /// Replaces the seeds, keeping at most [`SEEDS_MAX`](super::SEEDS_MAX).
    ///
    /// Each seed is contacted at once and then indefinitely with backoff, unless a live member has
    /// its address.
    pub fn set_seeds(&mut self, now: Instant, seeds: Vec<SocketAddr>) {
        if !self.left {
            self.contacts.set_seeds(now, seeds, self.id.identity().addr);
        }
    }

    /// Returns `true` if `addr` is a seed.
    #[must_use]
    pub fn is_seed(&self, addr: SocketAddr) -> bool {
        self.contacts.is_seed(addr)
    }

    /// Adds members known from another source, without gossiping them.
    pub fn learn(
        &mut self,
        now: Instant,
        members: impl IntoIterator<Item = impl Into<Acquaintance>>,
    ) {
        if self.left {
            return;
        }
        for member in members {
            let Acquaintance(id) = member.into();
            let member = Member::alive(id);
            if self.accept_record(now, &member) {
                // Cannot fail with this codec.
                let _ = self.foca.apply_many([member].into_iter(), false, &mut self.outbox);
                self.drain_outbox(now);
            }
        }
    }

    /// Returns the interval between multicast hellos for the current mesh size.
    #[must_use]
    pub(crate) fn multicast_period(&self) -> Duration {
        super::contact::multicast_period(self.live_len() + 1)
    }

    /// Enables or disables multicast discovery.
    pub(crate) fn set_multicast(&mut self, now: Instant, on: bool) {
        if !self.left {
            self.contacts.set_multicast(now, on);
        }
    }

    pub(super) fn send_swim(&mut self, to: &FocaIdentity, bytes: Vec<u8>) {
        self.transmits.push(MemberTransmit {
            to: Target::Addr(to.identity().addr),
            peer: Some(to.peer()),
            body: MemberBody::Swim(bytes),
        });
    }

    /// Sends a hello request to discover the peer at `addr`.
    pub(crate) fn send_hello(&mut self, now: Instant, addr: SocketAddr) {
        self.send_request(now, Target::Addr(addr));
    }

    pub(super) fn send_request(&mut self, now: Instant, to: Target) {
        let nonce = self.contacts.new_nonce(now, &mut self.rng, to);
        let from = self.identity().clone();
        let addr = match to {
            Target::Addr(addr) => Some(addr),
            Target::Multicast => None,
        };
        let hello = Hello { kind: HelloKind::Request, nonce, from, seen: None, to: addr };
        self.transmits.push(MemberTransmit { to, peer: None, body: MemberBody::Hello(hello) });
    }

    /// Starts a SWIM join with a peer that replied to a hello.
    pub(crate) fn announce(&mut self, now: Instant, identity: &Identity) {
        let id = FocaIdentity::new(identity.clone(), false);
        if self.ensure_capacity(now, id.peer()).is_ok() {
            // Only encoding can fail, and an announcement always fits.
            let _ = self.foca.announce(id, &mut self.outbox);
            self.drain_outbox(now);
        }
    }

    /// Processes the timers, packets and notifications that the last call into foca produced.
    pub(super) fn drain_outbox(&mut self, now: Instant) {
        loop {
            while let Some((timer, after)) = self.outbox.timers.pop_front() {
                self.schedule_swim_timer(now, timer, after);
            }
            while let Some((to, bytes)) = self.outbox.sends.pop_front() {
                self.send_swim(&to, bytes);
            }
            // Handling a notification can call into foca again, so drain the outbox after each one.
            let Some(notice) = self.outbox.notices.pop_front() else { break };
            self.handle_notice(now, notice);
        }
        if self.needs_gossip_timer()
            && let Some(timer) = self.timers.parked_gossip.take()
        {
            // A running timer would be half a period away on average.
            self.timers.set_swim(now, timer, self.config.gossip_period / 2);
        }
        let members = self.view.live_len() + 1;
        if members != self.configured_size {
            self.configured_size = members;
            // foca only rejects changes to fields that do not depend on the mesh size.
            let _ = self.foca.set_config(self.config.for_size(members));
        }
    }

    fn handle_notice(&mut self, now: Instant, notice: Notice) {
        if notice == Notice::Defunct {
            self.handle_defunct(now);
            return;
        }
        if let Notice::Up(id) | Notice::Renamed(_, id) = &notice
            && id.leaving()
        {
            // The member is leaving regardless of any messages in flight, so mark it down in foca.
            let inactive = std::iter::once(Member::down(id.clone()));
            let _ = self.foca.apply_many(inactive, true, &mut self.outbox);
        }
        let first_new = self.events.len();
        self.view.apply(now, notice, &mut self.events);
        let mut healing = false;
        for event in self.events.range(first_new..) {
            if let MemberEvent::Left(identity) | MemberEvent::Down(identity) = event {
                self.contacts.retry_seed(now, identity.addr);
            }
            match event {
                MemberEvent::Up(identity) | MemberEvent::Left(identity) => {
                    healing |= self.contacts.remove_down(identity.peer());
                }
                MemberEvent::Down(identity) => {
                    self.contacts.add_down(now, identity.peer(), identity.addr);
                }
                MemberEvent::Renamed { new, .. } if self.contacts.is_down(new.peer()) => {
                    self.contacts.add_down(now, new.peer(), new.addr);
                }
                _ => {}
            }
        }
        if healing {
            self.contacts.retry_down(now, &mut self.rng);
        }
    }

    /// Removes members that have been down or absent for a long time, and resolved suspicions.
    fn sweep(&mut self, now: Instant) {
        self.track_down_members(now);
        let foca = &self.foca;
        self.suspicions.retain(|id, incarnation| is_suspected(foca, id, incarnation));
        let retention = self.config.remove_down_after;
        let expired: Vec<FocaIdentity> = self
            .view
            .iter()
            .filter(|entry| {
                !entry.state.is_live() && now.saturating_since(entry.since) >= retention
            })
            .map(|entry| entry.id.clone())
            .collect();
        for id in expired {
            self.remove_member(id);
        }
        self.timers.set(now + SWEEP_PERIOD, TimerEvent::Sweep);
    }

    /// Adds foca's down members to the view, timestamped when first seen. foca sends no
    /// notification for members that were never live on this peer.
    fn track_down_members(&mut self, now: Instant) {
        for member in self.foca.iter_membership_state() {
            if member.state() == State::Down {
                self.view.insert_inactive(now, member.id());
            }
        }
    }

    fn remove_member(&mut self, id: FocaIdentity) {
        self.view.remove(id.peer());
        // Removing a record cannot fail.
        let _ = self.foca.handle_timer(Timer::RemoveDown(id), &mut self.outbox);
    }

    /// Checks the invariants that hold between inputs, and panics if one is violated.
    pub fn check_invariants(&self) {
        self.contacts.check_invariants();
        self.health.check_invariants();
        self.suspicions.check_invariants();
        assert!(self.outbox.notices.is_empty() && self.outbox.timers.is_empty());
        assert!(self.view.get(self.id.peer()).is_none(), "the view must not contain this peer");
        // Capacity is checked before a packet is applied, so one packet's records can exceed it.
        let max = MEMBERS_MAX + SWIM_BYTES_MAX;
        assert!(self.foca.iter_membership_state().len() <= max && self.view.len() <= max);
        assert!(self.transmits.len() <= super::transmit::TRANSMITS_MAX);
        if self.left {
            return;
        }
        assert_eq!(self.foca.identity(), &self.id);
        assert_eq!(self.view.live().count(), self.view.live_len());
        assert_eq!(self.foca.num_members(), self.view.live_len(), "foca and the view must agree");
        for member in self.foca.iter_members() {
            let entry = self.view.get(member.id().peer());
            assert!(entry.is_some_and(|entry| entry.id == *member.id() && entry.state.is_live()));
            assert!(!self.contacts.is_down(member.id().peer()), "live member must not be retried");
        }
        let probing = self.timers.probe_armed();
        assert!(
            probing || self.defunct || self.view.live_len() == 0,
            "the probe timer must be armed"
        );
    }
}
