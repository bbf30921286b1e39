//! A peer's recent events and samples, kept so that a dashboard can show what led up to a fault.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::report::{Counters, Event, HistorySample};
use crate::view::{Member, MemberState, OperationStats};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Five minutes, including both ends.
const SAMPLES_MAX: usize = 61;
/// The two kinds of event are kept apart, so that steady repairs do not displace the rarer
/// membership changes.
const MEMBER_EVENTS_MAX: usize = 48;
const RECOVERY_EVENTS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Recorder {
    /// The generation and state of each other member in the latest view.
    members: BTreeMap<String, (u64, MemberState)>,
    member_events: VecDeque<(Instant, Event)>,
    recovery_events: VecDeque<(Instant, Event)>,
    last_id: u64,
    samples: VecDeque<(Instant, HistorySample)>,
    /// The totals of waits for other regions at the time of each sample.
    operations: VecDeque<OperationStats>,
}

impl Recorder {
    /// Records an event for each member whose state differs from the previous call.
    pub(super) fn observe_members(&mut self, now: Instant, members: &[Member]) {
        for member in members.iter().filter(|member| !member.is_self) {
            let previous = self.members.get(&member.name).copied();
            if previous == Some((member.boot, member.state)) {
                continue;
            }
            let kind = match (member.state, previous) {
                (MemberState::Alive, None) => "joined",
                (MemberState::Alive, Some((boot, _))) if boot != member.boot => "restarted",
                (MemberState::Alive, _) => "alive",
                (MemberState::Suspect, _) => "suspect",
                (MemberState::Down, _) => "down",
                (MemberState::Left, _) => "left",
            };
            self.members.insert(member.name.clone(), (member.boot, member.state));
            let event = Event { peer: Some(member.name.clone()), ..self.event(kind, 0) };
            push(&mut self.member_events, MEMBER_EVENTS_MAX, (now, event));
        }
        // `members` includes this peer, and is sorted by name.
        if self.members.len() >= members.len() {
            self.members
                .retain(|name, _| members.binary_search_by(|other| other.name.cmp(name)).is_ok());
        }
    }

    /// Records a sample, and an event for the flushes and for the repairs since the previous one.
    pub(super) fn sample(
        &mut self,
        now: Instant,
        members_live: u64,
        staleness: Option<Duration>,
        counters: Counters,
    ) {
        let before = self.samples.back().map(|(_, sample)| sample.counters).unwrap_or_default();
        let flushes = counters.flushes.saturating_sub(before.flushes);
        let repairs = counters.repairs.saturating_sub(before.repairs);
        for (kind, count) in [("flush", flushes), ("repair", repairs)] {
            if count > 0 {
                let event = self.event(kind, count);
                push(&mut self.recovery_events, RECOVERY_EVENTS_MAX, (now, event));
            }
        }
        let staleness_ms = staleness.map(millis);
        let sample = HistorySample { age_ms: 0, members_live, staleness_ms, counters };
        push(&mut self.samples, SAMPLES_MAX, (now, sample));
    }

    /// Records the totals of waits for other regions. Call it with each [`sample`](Self::sample).
    pub(super) fn sample_operations(&mut self, totals: OperationStats) {
        push(&mut self.operations, SAMPLES_MAX, totals);
    }

    /// Returns the part of `totals` that falls into the last five minutes.
    pub(super) fn recent_operations(&self, totals: &OperationStats) -> OperationStats {
        // Until the ring is full the peer is younger than that, and every wait counts.
        let oldest = self.operations.front().filter(|_| self.operations.len() == SAMPLES_MAX);
        oldest.map_or(*totals, |oldest| totals.since(oldest))
    }

    /// Returns the events that are at most `age_max` old, oldest first.
    pub(super) fn events(&self, now: Instant, age_max: Duration) -> Vec<Event> {
        let all = self.member_events.iter().chain(&self.recovery_events);
        let mut events: Vec<_> = all
            .filter(|(at, _)| now - *at <= age_max)
            .map(|(at, event)| Event { age_ms: millis(now - *at), ..event.clone() })
            .collect();
        events.sort_by_key(|event| event.id);
        events
    }

    /// Returns the samples, oldest first.
    pub(super) fn history(&self, now: Instant) -> Vec<HistorySample> {
        let with_age = |&(at, sample)| HistorySample { age_ms: millis(now - at), ..sample };
        self.samples.iter().map(with_age).collect()
    }

    fn event(&mut self, kind: &str, count: u64) -> Event {
        self.last_id += 1;
        Event { id: self.last_id, kind: kind.to_owned(), count, ..Event::default() }
    }
}

fn push<T>(ring: &mut VecDeque<T>, capacity: usize, item: T) {
    if ring.len() == capacity {
        ring.pop_front();
    }
    ring.push_back(item);
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_wait_is_recent_for_five_minutes() {
        let (mut recorder, mut totals) = (Recorder::default(), OperationStats::default());
        recorder.sample_operations(totals);
        (totals.timed_out, totals.pending) = (1, 7);
        for _ in 0..300 / SAMPLE_INTERVAL.as_secs() {
            recorder.sample_operations(totals);
            assert_eq!(recorder.recent_operations(&totals), totals);
        }
        recorder.sample_operations(totals);
        let recent = recorder.recent_operations(&totals);
        assert_eq!((recent.timed_out, recent.pending), (0, 7));
    }
}
