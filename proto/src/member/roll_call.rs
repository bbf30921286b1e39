//! Probes members in parallel when many appear to have failed at once (W-20).
//!
//! SWIM probes one member per period, so a few survivors would need minutes to find all failures.
//! A roll call pings a sample, and then all members if much of the sample is silent. Members that
//! stay silent for a suspicion timeout are declared down together.
//!
//! Widespread silence can also mean that this peer's own link is bad. A roll call therefore gives
//! up if no member answers, or if one answers late. Its probes bypass foca and local health on
//! both sides, so the ordinary failure detector then continues as if it had not run.

use std::collections::BTreeMap;
use std::time::Duration;

use foca::{Header, Member, Message, ProbeNumber, State};

use super::Membership;
use super::codec::Packet;
use super::identity::{FocaIdentity, MemberState};
use super::timers::TimerEvent;
use crate::id::PeerId;
use crate::limits::SWIM_BYTES_MAX;
use crate::time::Instant;

/// The size of the sample, which keeps a false alarm cheap, and how many rounds it has to answer.
const SAMPLE_MAX: usize = 16;
const SAMPLE_ROUNDS: u32 = 2;
/// A mass failure silences at least this many members, and a third of the sample. Sequential probes
/// find fewer failures equally fast.
const SILENT_MIN: usize = 4;
/// Maximum number of members pinged in one round. Further members take the places of those that
/// answer or are declared down.
const CALLED_MAX: usize = 128;
/// The number of rounds without an answer that light packet loss does not explain.
const SILENT_ROUNDS: u32 = 3;
/// The pause after a roll call, in multiples of its duration up to [`PAUSED_ROUNDS_MAX`] rounds.
/// It limits the traffic that is added to a congested network.
const PAUSE_FACTOR: u32 = 4;
const PAUSED_ROUNDS_MAX: u32 = 8;
/// The number of members that are told the result directly, and gossip it to the others.
const REPORT_FANOUT: usize = 3;
/// The size of a message's record count. A roll call's probes are recognised by its absence.
const COUNT_BYTES: usize = 2;
/// Identifies the responses to a roll call, and one in 256 ordinary ones, which can at worst delay
/// one suspicion.
const PROBE_NUMBER: ProbeNumber = 0;

/// The current roll call, and what carries over to the next.
#[derive(Debug, Default)]
pub(super) struct RollCalls {
    current: Option<RollCall>,
    pub(super) paused_until: Instant,
    /// The member that was added last. Members are called in the order of their IDs.
    cursor: Option<PeerId>,
    /// An injected bug, in tests only: silence is always blamed on the other members.
    pub(super) trusts_own_link: bool,
}

#[derive(Debug, Default)]
struct RollCall {
    called: BTreeMap<PeerId, Called>,
    /// The number of completed rounds.
    rounds: u32,
    /// The number of rounds after the sample in which no member answered.
    unanswered_rounds: u32,
    has_late_answer: bool,
    has_verdicts: bool,
}

#[derive(Debug)]
struct Called {
    id: FocaIdentity,
    /// The number of rounds in which it was pinged since it last answered.
    missed: u32,
}

impl RollCalls {
    /// Returns `true` during a roll call and the pause after it.
    pub(super) fn is_recent(&self, now: Instant) -> bool {
        self.current.is_some() || now < self.paused_until
    }

    /// Notes the members that a message proves alive. Returns `true` if it answers a roll call.
    pub(super) fn observe(&mut self, header: &Header<FocaIdentity>) -> bool {
        let Some(call) = &mut self.current else { return false };
        call.on_answer(&header.src);
        match &header.message {
            Message::Ack(number) => *number == PROBE_NUMBER,
            Message::ForwardedAck { origin, probe_number } => {
                call.on_answer(origin);
                *probe_number == PROBE_NUMBER
            }
            _ => false,
        }
    }
}

impl RollCall {
    fn on_answer(&mut self, from: &FocaIdentity) {
        if let Some(called) = self.called.get_mut(&from.peer())
            && called.id.identity().boot == from.identity().boot
        {
            self.has_late_answer |= called.missed > SILENT_ROUNDS;
            called.missed = 0;
        }
    }

    fn silent_for(&self, rounds: u32) -> impl Iterator<Item = &FocaIdentity> {
        self.called.values().filter(move |it| it.missed >= rounds).map(|it| &it.id)
    }

    fn answered(&self) -> impl Iterator<Item = &FocaIdentity> {
        self.called.values().filter(|it| it.missed == 0).map(|it| &it.id)
    }

    /// Returns `true` if enough members are silent to justify another round.
    fn should_continue(&self) -> bool {
        if self.rounds <= SAMPLE_ROUNDS {
            return self.silent_for(self.rounds).count() >= SILENT_MIN.max(self.called.len() / 3);
        }
        self.silent_for(SILENT_ROUNDS.min(self.rounds - SAMPLE_ROUNDS)).next().is_some()
    }
}

/// Returns `true` if a packet of `len` bytes is a probe of a roll call, or a response to one.
pub(super) fn is_roll_call(packet: &Packet, len: usize) -> bool {
    let (Message::Ping(probe_number)
    | Message::Ack(probe_number)
    | Message::PingReq { probe_number, .. }
    | Message::IndirectPing { probe_number, .. }
    | Message::IndirectAck { probe_number, .. }
    | Message::ForwardedAck { probe_number, .. }) = packet.header.message
    else {
        return false;
    };
    probe_number == PROBE_NUMBER && packet.encode().len() == len + COUNT_BYTES
}

impl Membership {
    /// Answers or forwards a probe of a roll call. foca would attach its queued updates, and use up
    /// their transmissions on the caller and on failed members.
    pub(super) fn handle_roll_call(&mut self, header: Header<FocaIdentity>) {
        if header.dst.identity().origin() != self.identity().origin() {
            return;
        }
        self.roll_calls.observe(&header);
        let (src, probe_number) = (header.src, PROBE_NUMBER);
        let (to, message) = match header.message {
            Message::Ping(_) => (src, Message::Ack(probe_number)),
            Message::PingReq { target, .. } => {
                (target, Message::IndirectPing { origin: src, probe_number })
            }
            Message::IndirectPing { origin, .. } => {
                (src, Message::IndirectAck { target: origin, probe_number })
            }
            Message::IndirectAck { target, .. } => {
                (target, Message::ForwardedAck { origin: src, probe_number })
            }
            _ => return,
        };
        self.send_probe(&to, message);
    }

    /// Starts a roll call after a failed probe, if another member is suspected as well.
    pub(super) fn consider_roll_call(&mut self, now: Instant) {
        let is_possible = !self.roll_calls.is_recent(now) && self.view.live_len() > SILENT_MIN;
        let suspects = || self.foca.iter_members().filter(|it| it.state() == State::Suspect);
        if is_possible && suspects().count() > 1 {
            self.begin_round(now, RollCall::default());
        }
    }

    /// Evaluates the answers to a round, and begins the next one unless the roll call is over.
    pub(super) fn end_round(&mut self, now: Instant) {
        let Some(mut call) = self.roll_calls.current.take() else { return };
        call.called.retain(|&peer, called| {
            self.view.get(peer).is_some_and(|it| it.state.is_live() && it.id == called.id)
        });
        call.rounds += 1;
        let is_trusting = cfg!(test) && self.roll_calls.trusts_own_link;
        let is_answered = is_trusting || call.answered().next().is_some();
        call.unanswered_rounds += u32::from(!is_answered && call.rounds > SAMPLE_ROUNDS);
        let is_link_bad = call.has_late_answer || call.unanswered_rounds >= SILENT_ROUNDS;
        if self.defunct || is_link_bad && !is_trusting || !call.should_continue() {
            let duration = self.round_period() * call.rounds.min(PAUSED_ROUNDS_MAX);
            self.roll_calls.paused_until = now + duration * PAUSE_FACTOR;
            if call.has_verdicts && !is_link_bad && !self.defunct {
                self.report_failures(now, &call);
            }
            return;
        }
        if is_answered {
            self.declare_silent_down(now, &mut call);
        }
        self.begin_round(now, call);
    }

    /// Returns the duration of a round, which exceeds the timeout of a direct probe.
    fn round_period(&self) -> Duration {
        (self.config.probe_period / 2).max(self.config.probe_rtt) * (self.health.latency + 1)
    }

    fn declare_silent_down(&mut self, now: Instant, call: &mut RollCall) {
        // As long as an ordinary probe and its suspicion take.
        let suspicion = self.config.for_size(self.configured_size).suspect_to_down_after;
        let timeout = (self.config.probe_period + suspicion) * (self.health.latency + 1);
        let period = self.round_period();
        let mut down = Vec::new();
        call.called.retain(|_, called| {
            let is_down = called.missed > SILENT_ROUNDS && period * called.missed >= timeout;
            down.extend(is_down.then(|| Member::down(called.id.clone())));
            !is_down
        });
        call.has_verdicts |= !down.is_empty();
        // Cannot fail with this codec.
        let _ = self.foca.apply_many(down.into_iter(), true, &mut self.outbox);
        self.drain_outbox(now);
    }

    /// Tells a few survivors of all recent failures. Gossip about the first ones went mostly to
    /// members that had failed as well.
    fn report_failures(&mut self, now: Instant, call: &RollCall) {
        let age_max = self.round_period() * call.rounds * 2;
        let recent = self.view.iter().filter(|entry| {
            entry.state == MemberState::Down && now.saturating_since(entry.since) <= age_max
        });
        let down: Vec<_> = recent.map(|entry| Member::down(entry.id.clone())).collect();
        for to in call.answered().take(REPORT_FANOUT) {
            let mut packet = self.packet_to(to, Message::Gossip);
            for member in &down {
                packet.members.push(member.clone());
                if packet.encode().len() > SWIM_BYTES_MAX {
                    let overflow = packet.members.split_off(packet.members.len() - 1);
                    self.send_swim(to, packet.encode());
                    packet.members = overflow;
                }
            }
            self.send_swim(to, packet.encode());
        }
    }

    fn begin_round(&mut self, now: Instant, mut call: RollCall) {
        let helpers: Vec<FocaIdentity> = call.answered().cloned().collect();
        if call.rounds == 0 {
            self.call_more(&mut call, SAMPLE_MAX);
        } else if call.rounds >= SAMPLE_ROUNDS {
            // A few stay, because their answers show that this peer's link works.
            for id in helpers.iter().skip(self.config.probe_helpers.max(1)) {
                call.called.remove(&id.peer());
            }
            self.call_more(&mut call, CALLED_MAX);
        }
        // The offset gives each silent member another helper in every round.
        let mut helpers = helpers.iter().cycle().skip(usize::try_from(call.rounds).unwrap_or(0));
        for called in call.called.values_mut() {
            self.send_probe(&called.id, Message::Ping(PROBE_NUMBER));
            if called.missed > 0
                && let Some(helper) = helpers.next()
            {
                let target = called.id.clone();
                self.send_probe(helper, Message::PingReq { target, probe_number: PROBE_NUMBER });
            }
            called.missed += 1;
        }
        self.roll_calls.current = Some(call);
        self.timers.set(now + self.round_period(), TimerEvent::RollCall);
    }

    /// Adds the live members after the cursor, until `limit` are called.
    fn call_more(&mut self, call: &mut RollCall, limit: usize) {
        let cursor = self.roll_calls.cursor.unwrap_or_else(|| self.id.peer());
        let after = self.view.live().filter(|id| id.peer() > cursor);
        for id in after.chain(self.view.live().filter(|id| id.peer() <= cursor)) {
            if call.called.len() >= limit {
                break;
            }
            call.called.entry(id.peer()).or_insert_with(|| Called { id: id.clone(), missed: 0 });
            self.roll_calls.cursor = Some(id.peer());
        }
    }

    fn send_probe(&mut self, to: &FocaIdentity, message: Message<FocaIdentity>) {
        let mut bytes = self.packet_to(to, message).encode();
        bytes.truncate(bytes.len() - COUNT_BYTES);
        self.send_swim(to, bytes);
    }

    fn packet_to(&self, to: &FocaIdentity, message: Message<FocaIdentity>) -> Packet {
        let header = Header { src: self.id.clone(), src_incarnation: 0, dst: to.clone(), message };
        Packet { header, members: Vec::new() }
    }
}
