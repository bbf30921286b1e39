//! Lifeguard's suspicion refinements, which reduce false positives under load and packet loss.
//!
//! They are implemented outside foca, by adjusting its timers and observing its messages.
//!
//! * *Dynamic timeout.* An unconfirmed suspicion lasts 1.5 times foca's timeout. Each member that
//!   confirms it shortens it, down to 0.75 times. A peer whose own link is bad rarely gets
//!   confirmations.
//! * *Direct notification.* The suspecting peer notifies the suspect at once, so it can refute
//!   before the gossip spreads. The notification repeats until the suspicion is resolved, because
//!   the gossip may have ended by the time the suspect is reachable again.
//!
//! The timeout also depends on this peer's own health. See `local_health`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use foca::{Header, Incarnation, Member, Message, State, Timer};

use super::codec::Packet;
use super::identity::FocaIdentity;
use super::timers::TimerEvent;
use super::{Membership, Swim};
use crate::id::PeerId;
use crate::time::Instant;

/// Number of confirmations from other members at which a suspicion reaches its minimum timeout.
const CONFIRMATIONS: usize = 2;
/// Maximum number of tracked suspicions. Untracked ones use the maximum timeout.
const SUSPICIONS_MAX: usize = 1_024;
/// Interval between notifications to a suspect. Several fit in even the shortest suspicion timeout.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug)]
struct Suspicion {
    incarnation: Incarnation,
    timer: Timer<FocaIdentity>,
    since: Instant,
    /// The timeout once the suspicion is fully confirmed.
    min_timeout: Duration,
    confirmed_by: BTreeSet<PeerId>,
    /// The extended deadline, if the timeout fired late. It is extended only once.
    extended_until: Option<Instant>,
}

impl Suspicion {
    const fn suspect(&self) -> Option<&FocaIdentity> {
        match &self.timer {
            Timer::ChangeSuspectToDown { member_id, .. } => Some(member_id),
            _ => None,
        }
    }

    /// Returns `true` if the suspicion is of this identity and incarnation. The incarnation alone
    /// is not enough, because it restarts from zero when a member rejoins.
    fn matches(&self, suspect: &FocaIdentity, incarnation: Incarnation) -> bool {
        self.incarnation == incarnation && self.suspect() == Some(suspect)
    }
}

/// The suspicions that this peer has raised, by suspect.
#[derive(Debug, Default)]
pub(super) struct Suspicions(BTreeMap<PeerId, Suspicion>);

/// Returns the suspicion timeout, which falls logarithmically from twice `min_timeout` without
/// confirmations to `min_timeout`. If there are fewer than [`CONFIRMATIONS`] other members, fewer
/// confirmations suffice.
fn suspicion_timeout(min_timeout: Duration, confirmations: usize, others: usize) -> Duration {
    match (confirmations.min(CONFIRMATIONS), others.min(CONFIRMATIONS)) {
        (confirmations, required) if confirmations >= required => min_timeout,
        (0, _) => min_timeout * 2,
        // 2 - ln 2 / ln 3, in thousandths.
        _ => min_timeout * 1_369 / 1_000,
    }
}

impl Suspicions {
    /// Returns the extended deadline of a suspicion timer, or `None` if the timer should fire now.
    ///
    /// A timer that fires late is extended once, by `extension`: the process was paused, so a
    /// refutation may still be unread. The extension applies to all timers of the suspicion.
    pub(super) fn extended_deadline(
        &mut self,
        now: Instant,
        timer: &Timer<FocaIdentity>,
        is_late: bool,
        extension: Duration,
    ) -> Option<Instant> {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return None };
        let existing = self.0.get_mut(&member_id.peer())?;
        if existing.incarnation != *incarnation {
            return None;
        }
        if is_late {
            existing.extended_until.get_or_insert(now + extension);
        }
        existing.extended_until.filter(|&until| now < until)
    }

    /// Starts a suspicion after a failed probe, and returns its unconfirmed timeout. `others` is
    /// the number of live members besides this peer and the suspect.
    pub(super) fn start(
        &mut self,
        now: Instant,
        timer: &Timer<FocaIdentity>,
        min_timeout: Duration,
        others: usize,
    ) -> Duration {
        if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer {
            let has_capacity = self.0.len() < SUSPICIONS_MAX;
            let existing = self.0.get(&member_id.peer());
            if existing.is_some_and(|existing| existing.matches(member_id, *incarnation)) {
                // foca sets a timer for every failed probe. Keep the original suspicion.
                return suspicion_timeout(min_timeout, 0, others);
            }
            if has_capacity || existing.is_some() {
                let (incarnation, timer) = (*incarnation, timer.clone());
                let confirmed_by = BTreeSet::new();
                let (since, extended_until) = (now, None);
                let suspicion = Suspicion {
                    incarnation,
                    timer,
                    since,
                    min_timeout,
                    confirmed_by,
                    extended_until,
                };
                self.0.insert(member_id.peer(), suspicion);
            }
        }
        suspicion_timeout(min_timeout, 0, others)
    }

    /// Records that member `from` also suspects `suspect`. Returns the suspicion's timer and its
    /// new deadline if the confirmation counts.
    pub(super) fn confirm(
        &mut self,
        from: PeerId,
        suspect: &FocaIdentity,
        incarnation: Incarnation,
        others: usize,
    ) -> Option<(Timer<FocaIdentity>, Instant)> {
        let existing = self.0.get_mut(&suspect.peer())?;
        let is_counted = existing.matches(suspect, incarnation)
            && from != suspect.peer()
            && existing.confirmed_by.len() < CONFIRMATIONS
            && existing.confirmed_by.insert(from);
        is_counted.then(|| {
            (
                existing.timer.clone(),
                existing.since
                    + suspicion_timeout(existing.min_timeout, existing.confirmed_by.len(), others),
            )
        })
    }

    /// Returns the suspected identity and incarnation of `peer`, if any.
    fn suspected(&self, peer: PeerId) -> Option<(FocaIdentity, Incarnation)> {
        let existing = self.0.get(&peer)?;
        Some((existing.suspect()?.clone(), existing.incarnation))
    }

    /// Removes the suspicions for which `is_active` returns `false`.
    pub(super) fn retain(&mut self, mut is_active: impl FnMut(&FocaIdentity, Incarnation) -> bool) {
        self.0.retain(|_, suspicion| {
            suspicion.suspect().is_some_and(|suspect| is_active(suspect, suspicion.incarnation))
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(super) fn check_invariants(&self) {
        assert!(self.0.len() <= SUSPICIONS_MAX);
        assert!(self.0.values().all(|suspicion| suspicion.confirmed_by.len() <= CONFIRMATIONS));
    }
}

impl Membership {
    /// Updates local health and suspicions from the acknowledgements and member records in a
    /// packet.
    pub(super) fn observe_packet(&mut self, now: Instant, packet: &Packet) {
        let from = packet.header.src.peer();
        // A roll call sends so many pings that some are answered even over a bad link.
        if !self.roll_calls.observe(&packet.header) {
            self.health.on_packet(now);
            if matches!(packet.header.message, Message::Ack(_) | Message::ForwardedAck { .. }) {
                self.health.on_ack();
            }
        }
        let others = self.view.live_len().saturating_sub(2);
        for member in packet.members.iter().filter(|member| member.state() == State::Suspect) {
            if *member.id() == self.id {
                self.health.on_suspected(member.incarnation());
                continue;
            }
            let shortened =
                self.suspicions.confirm(from, member.id(), member.incarnation(), others);
            if let Some((timer, at)) = shortened {
                self.timers.set(at.max(now), TimerEvent::Swim(timer));
            }
        }
    }

    /// Lengthens probes and suspicions for a network on which a response can take `round_trip`.
    pub(crate) fn allow_round_trip(&mut self, round_trip: Duration) {
        let periods = round_trip.as_nanos() / self.config.probe_period.as_nanos().max(1);
        self.health.latency = u8::try_from(periods).unwrap_or(u8::MAX).into();
    }

    /// Schedules one of foca's timers, scaled by the local health multiplier.
    pub(super) fn schedule_swim_timer(
        &mut self,
        now: Instant,
        timer: Timer<FocaIdentity>,
        after: Duration,
    ) {
        let after = match &timer {
            Timer::ChangeSuspectToDown { member_id, incarnation, .. } => {
                let (suspect, incarnation) = (member_id.clone(), *incarnation);
                let others = self.view.live_len().saturating_sub(2);
                let period = self.config.probe_period;
                let is_same = |existing: &(FocaIdentity, Incarnation)| {
                    *existing == (suspect.clone(), incarnation)
                };
                let is_new =
                    !self.suspicions.suspected(suspect.peer()).as_ref().is_some_and(is_same);
                // foca has one fixed timeout. A confirmed suspicion takes less, and an unconfirmed
                // one takes twice as long as a confirmed one.
                let min_timeout = after * 3 / 4 * self.health.multiplier();
                self.health.on_probe_failed(now, others, period);
                let timeout = self.suspicions.start(now, &timer, min_timeout, others);
                if is_new {
                    self.timers
                        .set(now + NOTIFY_INTERVAL, TimerEvent::NotifySuspect(suspect.peer()));
                }
                self.notify_suspect(suspect, incarnation);
                self.consider_roll_call(now);
                timeout
            }
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                after * self.health.multiplier()
            }
            _ => after,
        };
        self.timers.set_swim(now, timer, after);
    }

    /// Repeats the notification to a suspect, if it is still suspected.
    pub(super) fn renotify_suspect(&mut self, now: Instant, peer: PeerId) {
        let suspected = self.suspicions.suspected(peer);
        let is_active = |(id, incarnation): &(FocaIdentity, Incarnation)| {
            is_suspected(&self.foca, id, *incarnation)
        };
        if let Some((id, incarnation)) = suspected.filter(is_active) {
            self.notify_suspect(id, incarnation);
            self.timers.set(now + NOTIFY_INTERVAL, TimerEvent::NotifySuspect(peer));
        }
    }

    /// Notifies a member that it is suspected, so that it can refute immediately.
    fn notify_suspect(&mut self, suspect: FocaIdentity, incarnation: Incarnation) {
        let header = Header {
            src: self.id.clone(),
            src_incarnation: 0,
            dst: suspect.clone(),
            message: Message::Gossip,
        };
        let members = vec![Member::new(suspect.clone(), incarnation, State::Suspect)];
        self.send_swim(&suspect, Packet { header, members }.encode());
    }
}

/// Returns `true` if foca still suspects this identity and incarnation.
pub(super) fn is_suspected(foca: &Swim, id: &FocaIdentity, incarnation: Incarnation) -> bool {
    foca.iter_membership_state().any(|member| {
        member.state() == State::Suspect && member.incarnation() == incarnation && member.id() == id
    })
}

#[cfg(test)]
mod tests {
    use super::super::identity::Identity;
    use super::*;
    use crate::id::{Boot, Label, PeerName};

    #[test]
    fn timeout_shrinks_with_confirmations() {
        let timeout_ms = |confirmations, others| {
            suspicion_timeout(Duration::from_secs(1), confirmations, others).as_millis()
        };
        assert_eq!(
            [timeout_ms(0, 3), timeout_ms(1, 3), timeout_ms(2, 3), timeout_ms(3, 3)],
            [2_000, 1_369, 1_000, 1_000]
        );
        assert_eq!([timeout_ms(0, 1), timeout_ms(1, 1), timeout_ms(0, 0)], [2_000, 1_000, 1_000]);
    }

    #[test]
    fn late_timeout_is_extended_once_for_all_timers() {
        let identity = Identity {
            name: PeerName::new("a").unwrap(),
            addr: ([10, 0, 0, 1], 1).into(),
            boot: Boot(1),
            bump: 0,
            region: Label::default(),
            zone: Label::default(),
        };
        let suspect = FocaIdentity::new(identity, false);
        let timer = Timer::ChangeSuspectToDown { member_id: suspect, incarnation: 0, token: 0 };
        let (second, now) = (Duration::from_secs(1), Instant::ZERO + Duration::from_secs(9));
        let mut suspicions = Suspicions::default();
        suspicions.start(Instant::ZERO, &timer, second, 3);
        let mut extended_deadline =
            |now, is_late| suspicions.extended_deadline(now, &timer, is_late, second);
        assert_eq!(extended_deadline(now, false), None, "a punctual timer must not be extended");
        let until = Some(now + second);
        assert_eq!([extended_deadline(now, true), extended_deadline(now, true)], [until, until]);
        assert_eq!(
            extended_deadline(now + second, true),
            None,
            "the deadline must be extended only once"
        );
    }
}
