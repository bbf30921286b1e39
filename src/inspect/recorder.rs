//! A peer's recent events and samples, kept so that a dashboard can show what led up to a fault.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::report::{Counters, Event, HistorySample};
use crate::tree::CollectTree as _;
use crate::view::{Finding, HealthRules, LASTING, Member, MemberState, OperationStats};

pub(super) const SAMPLE_INTERVAL: Duration = LASTING;
/// Five minutes, including both ends.
const SAMPLES_MAX: usize = 61;
/// The two kinds of event are kept apart, so that steady repairs do not displace the rarer
/// membership changes.
const MEMBER_EVENTS_MAX: usize = 48;
const RECOVERY_EVENTS_MAX: usize = 16;
/// Fewer failed or slow waits than this say more about their callers than about the links.
const BAD_WAITS_MIN: u64 = 10;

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
    /// The codes of the refusals in the latest sample, and whether the one before had them too.
    refusals: BTreeMap<String, bool>,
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

    /// Returns the rules that the waits of the last five minutes violate, unless too few waits were
    /// bad, or those of the last five to ten seconds show that the trouble is over.
    pub(super) fn operation_problems(
        &self,
        totals: &OperationStats,
        rules: &HealthRules,
    ) -> Vec<String> {
        let since = |samples: usize| {
            let then = self.operations.iter().nth_back(samples - 1);
            let stats = then.map_or(*totals, |then| totals.since(then));
            OperationStats { timed_out: stats.timed_out - stats.impatient, ..stats }
        };
        let (recent, latest, mut rules) = (since(SAMPLES_MAX), since(2), *rules);
        if recent.timed_out + recent.failed < BAD_WAITS_MIN
            || latest.success_rate() >= rules.success_rate
        {
            rules.success_rate = 0.0;
        }
        if recent.met < BAD_WAITS_MIN || latest.mean_latency() <= rules.latency {
            rules.latency = Duration::MAX;
        }
        recent.problems(&rules)
    }

    /// Records the present refusals. Call it with each [`sample`](Self::sample).
    pub(super) fn sample_refusals(&mut self, present: Vec<Finding>) {
        let entry = |it: Finding| (it.code.clone(), self.refusals.contains_key(&it.code));
        self.refusals = present.into_iter().map(entry).collect_tree();
    }

    /// Keeps those of the `present` refusals that the last two samples had too.
    pub(super) fn lasting(&self, mut present: Vec<Finding>) -> Vec<Finding> {
        present.retain(|finding| self.refusals.get(&finding.code) == Some(&true));
        present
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

    /// Takes the successful and failed waits of each interval, and judges them in the last one.
    fn is_failing(intervals: &[(u64, u64)]) -> bool {
        let (mut recorder, mut totals) = (Recorder::default(), OperationStats::default());
        for (met, timed_out) in intervals {
            recorder.sample_operations(totals);
            (totals.met, totals.timed_out) = (totals.met + met, totals.timed_out + timed_out);
        }
        !recorder.operation_problems(&totals, &HealthRules::default()).is_empty()
    }

    #[test]
    fn failed_waits_count_only_while_they_are_many_and_continue() {
        assert!(!is_failing(&[(10, 1)]) && !is_failing(&[(0, 9)]) && !is_failing(&[(500, 10)]));
        assert!(is_failing(&[(0, 10)]) && is_failing(&[(0, 1); 10]));
        assert!(is_failing(&[(0, 50), (1, 0)]) && !is_failing(&[(0, 50), (1, 0), (0, 0)]));
    }

    #[test]
    fn failed_wait_is_recent_for_five_minutes() {
        let apart = |intervals| [vec![(0, 9)], vec![(0, 0); intervals], vec![(0, 1)]].concat();
        assert!(is_failing(&apart(59)) && !is_failing(&apart(60)));
    }
}
