//! The timer queue for foca's timers and Weft's membership timers.
//!
//! Timers are ordered by deadline, then by foca's ordering, then by creation. foca suspects healthy
//! members if timers fire out of order, and stops probing if one is lost. The queue holds one timer
//! per periodic task, suspect and delayed reply. Timers of an abandoned cycle are dropped when a
//! new cycle starts.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::time::Duration;

use foca::{Timer, TimerToken};

use super::identity::FocaIdentity;
use super::transmit::MemberTransmit;
use crate::id::PeerId;
use crate::time::Instant;

/// The action to run when a timer fires.
#[derive(Clone, Debug)]
pub(super) enum TimerEvent {
    /// A timer that foca requested.
    Swim(Timer<FocaIdentity>),
    /// Rejoin with a new identity after being declared down.
    Rejoin,
    /// Remove members that have been down or absent for a long time.
    Sweep,
    /// End a round of the roll call.
    RollCall,
    /// Request another member's member list.
    CatchUp,
    /// Repeat the leave notification. Contains the number of this repeat.
    RepeatLeave(u8),
    /// Repeat the notification to a suspect.
    NotifySuspect(PeerId),
    /// Send a reply to a multicast request, which was delayed so that members do not all reply at
    /// once.
    DelayedReply(Box<MemberTransmit>),
}

impl TimerEvent {
    fn order(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Swim(a), Self::Swim(b)) => a.cmp(b),
            (Self::Swim(_), _) => Ordering::Less,
            (_, Self::Swim(_)) => Ordering::Greater,
            _ => Ordering::Equal,
        }
    }
}

#[derive(Debug)]
struct Entry {
    deadline: Instant,
    seq: u64,
    event: TimerEvent,
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.deadline
            .cmp(&other.deadline)
            .then_with(|| self.event.order(&other.event))
            .then_with(|| self.seq.cmp(&other.seq))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Entry {}

/// A priority queue of timers, ordered by deadline.
#[derive(Debug, Default)]
pub(super) struct Timers {
    heap: BinaryHeap<Reverse<Entry>>,
    last_seq: u64,
    token: Option<TimerToken>,
    /// foca's gossip timer, while it would only wake an idle peer.
    pub(super) parked_gossip: Option<Timer<FocaIdentity>>,
}

impl Timers {
    pub(super) fn set(&mut self, deadline: Instant, event: TimerEvent) {
        self.last_seq += 1;
        self.heap.push(Reverse(Entry { deadline, seq: self.last_seq, event }));
    }

    /// Schedules one of foca's timers. A probe timer with a new token starts a new cycle. foca
    /// ignores timers with other tokens, so they are dropped, which bounds the queue.
    pub(super) fn set_swim(&mut self, now: Instant, timer: Timer<FocaIdentity>, after: Duration) {
        if let Timer::ProbeRandomMember(token) = &timer
            && self.token != Some(*token)
        {
            let token = *token;
            (self.token, self.parked_gossip) = (Some(token), None);
            self.heap.retain(|Reverse(entry)| match &entry.event {
                TimerEvent::Swim(timer) => token_of(timer).is_none_or(|t| t == token),
                _ => true,
            });
        }
        self.set(now + after, TimerEvent::Swim(timer));
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.heap.peek().map(|Reverse(entry)| entry.deadline)
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<TimerEvent> {
        if self.next_deadline()? > now {
            return None;
        }
        self.heap.pop().map(|Reverse(entry)| entry.event)
    }

    /// Returns `true` if the probe timer, which drives the failure detector, is scheduled.
    pub(super) fn probe_armed(&self) -> bool {
        self.heap.iter().any(|Reverse(entry)| match &entry.event {
            TimerEvent::Swim(Timer::ProbeRandomMember(token)) => self.token == Some(*token),
            _ => false,
        })
    }

    pub(super) fn count(&self, predicate: impl Fn(&TimerEvent) -> bool) -> usize {
        self.heap.iter().filter(|Reverse(entry)| predicate(&entry.event)).count()
    }

    pub(super) fn clear(&mut self) {
        self.parked_gossip = None;
        self.heap.clear();
    }
}

fn token_of(timer: &Timer<FocaIdentity>) -> Option<TimerToken> {
    match timer {
        Timer::ProbeRandomMember(token)
        | Timer::PeriodicAnnounce(token)
        | Timer::PeriodicAnnounceDown(token)
        | Timer::PeriodicGossip(token)
        | Timer::SendIndirectProbe { token, .. }
        | Timer::ChangeSuspectToDown { token, .. } => Some(*token),
        Timer::RemoveDown(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(timers: &mut Timers, now: Instant) -> Vec<String> {
        std::iter::from_fn(|| timers.pop_due(now)).map(|event| format!("{event:?}")).collect()
    }

    #[test]
    fn ties_fire_in_foca_order_then_insertion_order() {
        let mut timers = Timers::default();
        let delay = Duration::from_secs(1);
        timers.set(Instant::ZERO + delay, TimerEvent::Rejoin);
        timers.set_swim(Instant::ZERO, Timer::PeriodicGossip(0), delay);
        timers.set_swim(Instant::ZERO, Timer::ProbeRandomMember(0), delay);
        timers.set(Instant::ZERO + delay, TimerEvent::Sweep);
        timers.set_swim(Instant::ZERO, Timer::PeriodicAnnounce(0), Duration::ZERO);
        assert_eq!(drain(&mut timers, Instant::ZERO), ["Swim(PeriodicAnnounce(0))"]);
        assert_eq!(
            drain(&mut timers, Instant::ZERO + delay),
            ["Swim(ProbeRandomMember(0))", "Swim(PeriodicGossip(0))", "Rejoin", "Sweep"]
        );
    }

    #[test]
    fn new_probe_cycle_drops_stale_timers() {
        let mut timers = Timers::default();
        for token in 0..100 {
            timers.set_swim(Instant::ZERO, Timer::ProbeRandomMember(token), Duration::from_secs(1));
            timers.set_swim(Instant::ZERO, Timer::PeriodicGossip(token), Duration::from_secs(1));
        }
        assert_eq!(timers.count(|_| true), 2);
        assert!(timers.probe_armed());
    }
}
