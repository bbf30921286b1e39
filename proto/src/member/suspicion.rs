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
use super::machine::{Membership, Swim};
use super::timers::Due;
use crate::id::PeerId;
use crate::time::Instant;

/// Number of confirmations from other members at which a suspicion reaches its minimum timeout.
const CONFIRMATIONS: usize = 2;
/// Maximum number of tracked suspicions. Untracked ones use the maximum timeout.
const SUSPICIONS_MAX: usize = 1_024;
/// Interval between notifications to a suspect. Several fit in even the shortest suspicion timeout.
const TELL_EVERY: Duration = Duration::from_millis(300);

#[derive(Debug)]
struct Suspicion {
    incarnation: Incarnation,
    timer: Timer<FocaIdentity>,
    since: Instant,
    /// The timeout once the suspicion is fully confirmed.
    least: Duration,
    by: BTreeSet<PeerId>,
    /// The extended deadline, if the timeout fired late. It is extended only once.
    postponed: Option<Instant>,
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
    fn is_of(&self, suspect: &FocaIdentity, incarnation: Incarnation) -> bool {
        self.incarnation == incarnation && self.suspect() == Some(suspect)
    }
}

/// The suspicions that this peer has raised, by suspect.
#[derive(Debug, Default)]
pub(super) struct Suspicions(BTreeMap<PeerId, Suspicion>);

/// Returns the suspicion timeout, which falls logarithmically from twice `min_timeout` without
/// confirmations to `min_timeout`. If there are fewer than [`CONFIRMATIONS`] other members, fewer
/// confirmations suffice.
fn lasts(least: Duration, by: usize, others: usize) -> Duration {
    match (by.min(CONFIRMATIONS), others.min(CONFIRMATIONS)) {
        (by, most) if by >= most => least,
        (0, _) => least * 2,
        // 2 - ln 2 / ln 3, in thousandths.
        _ => least * 1_369 / 1_000,
    }
}

impl Suspicions {
    /// Returns the extended deadline of a suspicion timer, or `None` if the timer should fire now.
    ///
    /// A timer that fires late is extended once, by `extension`: the process was paused, so a
    /// refutation may still be unread. The extension applies to all timers of the suspicion.
    pub(super) fn postponed(
        &mut self,
        now: Instant,
        timer: &Timer<FocaIdentity>,
        is_late: bool,
        pause: Duration,
    ) -> Option<Instant> {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return None };
        let held = self.0.get_mut(&member_id.peer())?;
        if held.incarnation != *incarnation {
            return None;
        }
        if is_late {
            held.postponed.get_or_insert(now + pause);
        }
        held.postponed.filter(|&until| now < until)
    }

    /// Starts a suspicion after a failed probe, and returns its unconfirmed timeout. `others` is
    /// the number of live members besides this peer and the suspect.
    pub(super) fn suspect(
        &mut self,
        now: Instant,
        timer: &Timer<FocaIdentity>,
        least: Duration,
        others: usize,
    ) -> Duration {
        if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer {
            let room = self.0.len() < SUSPICIONS_MAX;
            let held = self.0.get(&member_id.peer());
            if held.is_some_and(|held| held.is_of(member_id, *incarnation)) {
                // foca sets a timer for every failed probe. Keep the original suspicion.
                return lasts(least, 0, others);
            }
            if room || held.is_some() {
                let (incarnation, timer) = (*incarnation, timer.clone());
                let by = BTreeSet::new();
                let (since, postponed) = (now, None);
                let suspicion = Suspicion { incarnation, timer, since, least, by, postponed };
                self.0.insert(member_id.peer(), suspicion);
            }
        }
        lasts(least, 0, others)
    }

    /// Records that member `from` also suspects `suspect`. Returns the suspicion's timer and its
    /// new deadline if the confirmation counts.
    pub(super) fn confirmed(
        &mut self,
        by: PeerId,
        suspect: &FocaIdentity,
        incarnation: Incarnation,
        others: usize,
    ) -> Option<(Timer<FocaIdentity>, Instant)> {
        let held = self.0.get_mut(&suspect.peer())?;
        let counts = held.is_of(suspect, incarnation)
            && by != suspect.peer()
            && held.by.len() < CONFIRMATIONS
            && held.by.insert(by);
        counts.then(|| (held.timer.clone(), held.since + lasts(held.least, held.by.len(), others)))
    }

    /// Returns the suspected identity and incarnation of `peer`, if any.
    fn suspected(&self, peer: PeerId) -> Option<(FocaIdentity, Incarnation)> {
        let held = self.0.get(&peer)?;
        Some((held.suspect()?.clone(), held.incarnation))
    }

    /// Removes the suspicions for which `is_active` returns `false`.
    pub(super) fn settle(&mut self, mut stands: impl FnMut(&FocaIdentity, Incarnation) -> bool) {
        self.0.retain(|_, suspicion| {
            suspicion.suspect().is_some_and(|suspect| stands(suspect, suspicion.incarnation))
        });
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(super) fn check_invariants(&self) {
        assert!(self.0.len() <= SUSPICIONS_MAX);
        assert!(self.0.values().all(|suspicion| suspicion.by.len() <= CONFIRMATIONS));
    }
}

impl Membership {
    /// Updates local health and suspicions from the acknowledgements and member records in a
    /// packet.
    pub(super) fn weigh(&mut self, now: Instant, packet: &Packet) {
        let from = packet.header.src.peer();
        self.health.heard(now);
        if matches!(packet.header.message, Message::Ack(_) | Message::ForwardedAck { .. }) {
            self.health.answered();
        }
        let others = self.view.live_len().saturating_sub(2);
        for member in packet.members.iter().filter(|member| member.state() == State::Suspect) {
            if *member.id() == self.id {
                self.health.accused(member.incarnation());
                continue;
            }
            let sooner = self.suspicions.confirmed(from, member.id(), member.incarnation(), others);
            if let Some((timer, at)) = sooner {
                self.timers.set(at.max(now), Due::Swim(timer));
            }
        }
    }

    /// Schedules one of foca's timers, scaled by the local health multiplier.
    pub(super) fn arm(&mut self, now: Instant, timer: Timer<FocaIdentity>, after: Duration) {
        let after = match &timer {
            Timer::ChangeSuspectToDown { member_id, incarnation, .. } => {
                let (suspect, incarnation) = (member_id.clone(), *incarnation);
                let others = self.view.live_len().saturating_sub(2);
                let period = self.config.probe_period;
                let is_held =
                    |held: &(FocaIdentity, Incarnation)| *held == (suspect.clone(), incarnation);
                let is_news =
                    !self.suspicions.suspected(suspect.peer()).as_ref().is_some_and(is_held);
                // foca has one fixed timeout. A confirmed suspicion takes less, and an unconfirmed
                // one takes twice as long as a confirmed one.
                let least = after * 3 / 4 * self.health.patience();
                self.health.probe_failed(now, others, period);
                let lasts = self.suspicions.suspect(now, &timer, least, others);
                if is_news {
                    self.timers.set(now + TELL_EVERY, Due::Tell(suspect.peer()));
                }
                self.tell_suspect(suspect, incarnation);
                lasts
            }
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                after * self.health.patience()
            }
            _ => after,
        };
        self.timers.set_swim(now, timer, after);
    }

    /// Repeats the notification to a suspect, if it is still suspected.
    pub(super) fn tell_again(&mut self, now: Instant, peer: PeerId) {
        let suspected = self.suspicions.suspected(peer);
        let stands =
            |(id, incarnation): &(FocaIdentity, Incarnation)| stands(&self.foca, id, *incarnation);
        if let Some((id, incarnation)) = suspected.filter(stands) {
            self.tell_suspect(id, incarnation);
            self.timers.set(now + TELL_EVERY, Due::Tell(peer));
        }
    }

    /// Notifies a member that it is suspected, so that it can refute immediately.
    fn tell_suspect(&mut self, suspect: FocaIdentity, incarnation: Incarnation) {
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
pub(super) fn stands(foca: &Swim, id: &FocaIdentity, incarnation: Incarnation) -> bool {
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
    fn suspicion_is_shortened_by_those_who_share_it_as_far_as_there_are_any() {
        let lasts = |by, others| lasts(Duration::from_secs(1), by, others).as_millis();
        assert_eq!(
            [lasts(0, 3), lasts(1, 3), lasts(2, 3), lasts(3, 3)],
            [2_000, 1_369, 1_000, 1_000]
        );
        assert_eq!([lasts(0, 1), lasts(1, 1), lasts(0, 0)], [2_000, 1_000, 1_000]);
    }

    #[test]
    fn all_timers_of_a_suspicion_wait_for_a_verdict_that_was_put_off() {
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
        suspicions.suspect(Instant::ZERO, &timer, second, 3);
        let mut postponed = |now, is_late| suspicions.postponed(now, &timer, is_late, second);
        assert_eq!(postponed(now, false), None, "a punctual timer must not be extended");
        let until = Some(now + second);
        assert_eq!([postponed(now, true), postponed(now, true)], [until, until]);
        assert_eq!(postponed(now + second, true), None, "the deadline must be extended only once");
    }
}
