//! The guarantees, as properties of what clients saw. Nothing here looks inside an agent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::cluster::Dump;
use super::history::{Action, History, Operation, Outcome};
use super::seconds;
use super::value::Value;

/// The last writes of a failing agent's own clients may be lost. They are those of this period.
const LAST_WRITES: Duration = seconds(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Property {
    /// Without a fault that justifies it, no write fails.
    Available,
    /// Counters are exact, and a lock has one owner.
    Linearizable,
    /// A client sees what was acknowledged through its agent.
    ReadYourWrites,
    /// An acknowledged write stays.
    Durable,
    /// No command runs twice, and a refused one does not run at all.
    AtMostOnce,
    /// No agent shows a part of a transaction.
    Atomic,
    /// No read, cached or not, misses a write that is older than the staleness bound.
    Fresh,
    /// All agents end with the same data.
    Convergent,
    /// That data is a valid Redis database, whose keys share nothing.
    Valid,
    /// While no write fails, no agent calls itself unhealthy.
    Healthy,
}

/// The first counterexample to each property that does not hold.
pub(super) type Violations = BTreeMap<Property, String>;

/// Checks a history, given the data that all agents had after it.
pub(super) fn check(history: &History, data: &Dump) -> Violations {
    let mut checker = Checker { history, data, violations: Violations::new() };
    checker.check_availability();
    checker.check_created_keys();
    checker.check_sessions();
    checker.check_log();
    checker.check_lock_reads();
    checker.check_lone_starter();
    if !history.was_partitioned {
        checker.check_counter();
        checker.check_counter_reads();
        checker.check_locks();
        checker.check_groups();
    }
    checker.violations
}

struct Checker<'a> {
    history: &'a History,
    data: &'a Dump,
    violations: Violations,
}

impl<'a> Checker<'a> {
    fn require(&mut self, property: Property, holds: bool, evidence: &dyn std::fmt::Debug) {
        if !holds {
            self.violations.entry(property).or_insert_with(|| format!("{evidence:?}"));
        }
    }

    fn operations(&self, action: Action) -> impl Iterator<Item = &'a Operation> + use<'a> {
        self.history.operations.iter().filter(move |operation| operation.action == action)
    }

    /// Returns the final elements of a key, or its value.
    fn stored(&self, key: &str) -> &'a [Value] {
        self.data.get(key).map_or(&[], |(_, items)| items)
    }

    /// Returns the reply to a write whose effect must last.
    fn binding_reply(&self, operation: &'a Operation) -> Option<&'a Value> {
        let is_at_risk = self.history.failures.iter().any(|&(agent, at)| {
            agent == operation.agent
                && operation.started_at <= at
                && at <= operation.ended_at + LAST_WRITES
        });
        operation.reply().filter(|_| operation.is_confirmed || !is_at_risk)
    }

    /// Returns the binding increments with their sums, in the order in which they ended.
    fn increments(&self) -> Vec<(i64, &'a Operation)> {
        let with_sum = |operation| Some((self.binding_reply(operation)?.number(), operation));
        self.operations(Action::Increment).filter_map(with_sum).collect()
    }

    fn check_availability(&mut self) {
        for operation in self.history.operations.iter().filter(|_| self.history.expects_success) {
            // A loading agent refuses at once, but a wait for the leader takes seconds.
            let has_timed_out = operation.ended_at - operation.started_at > seconds(4);
            let has_failed = has_timed_out || operation.outcome == Outcome::Unknown;
            self.require(Property::Available, !has_failed, operation);
        }
        for &(agent, since) in &self.history.healthy {
            let operations = self.history.operations.iter();
            for operation in operations.filter(|it| it.agent == agent && it.started_at >= since) {
                let has_timed_out = operation.ended_at - operation.started_at >= seconds(5);
                self.require(Property::Available, !has_timed_out, operation);
            }
        }
    }

    /// What an agent wrote without having seen the data replaces neither the counter nor the log.
    fn check_lone_starter(&mut self) {
        let Some(lone) = self.history.lone_starter else { return };
        let others = self.increments().into_iter().filter(|(_, it)| it.agent != lone);
        let highest = others.max_by_key(|&(sum, _)| sum);
        let last = self.stored("counter").first().map_or(0, Value::number);
        self.require(Property::Durable, highest.is_none_or(|(sum, _)| sum <= last), &highest);
        let first = self.stored("log").first();
        self.require(Property::Durable, first == Some(&"start".into()), &first);
    }

    /// An extension that was acknowledged keeps the whole session.
    fn check_sessions(&mut self) {
        for operation in &self.history.operations {
            let Action::ExtendSession { key } = &operation.action else { continue };
            if self.binding_reply(operation) == Some(&Value::Integer(1)) {
                self.require(Property::Durable, self.stored(key).len() == 4, operation);
            }
        }
    }

    fn check_created_keys(&mut self) {
        for operation in &self.history.operations {
            let Action::Create { key } = &operation.action else { continue };
            let exists = self.data.contains_key(key);
            self.require(
                Property::Durable,
                exists || self.binding_reply(operation).is_none(),
                operation,
            );
            self.require(
                Property::AtMostOnce,
                !exists || operation.outcome != Outcome::Refused,
                operation,
            );
        }
    }

    fn check_log(&mut self) {
        let mut logged = BTreeSet::new();
        for token in self.stored("log") {
            self.require(Property::AtMostOnce, logged.insert(token.text()), token);
        }
        for operation in &self.history.operations {
            let Action::Append { token } = &operation.action else { continue };
            let is_logged = logged.contains(token.as_str());
            self.require(
                Property::AtMostOnce,
                !is_logged || operation.outcome != Outcome::Refused,
                operation,
            );
            // Two leaders may append at the same position.
            if !self.history.was_partitioned && self.binding_reply(operation).is_some() {
                self.require(Property::Durable, is_logged, operation);
            }
        }
    }

    /// The sums give the only possible serial order. It must agree with real time, and each gap in
    /// it needs an increment that had started and whose effect is uncertain.
    fn check_counter(&mut self) {
        let mut increments = self.increments();
        increments.sort_by_key(|&(sum, _)| sum);
        let uncertain = self.operations(Action::Increment).filter(|operation| {
            operation.outcome != Outcome::Refused && self.binding_reply(operation).is_none()
        });
        let uncertain: Vec<_> = uncertain.map(|operation| operation.started_at).collect();
        let (mut previous, mut latest_start) = (None, Duration::ZERO);
        for (position, &(sum, operation)) in (1..).zip(&increments) {
            let is_new = previous.is_none_or(|(previous, _)| previous < sum);
            latest_start = latest_start.max(operation.started_at);
            let is_ordered = is_new && latest_start <= operation.ended_at;
            self.require(Property::Linearizable, is_ordered, &(previous, operation));
            let fillers = uncertain.iter().filter(|&&at| at <= operation.ended_at).count();
            self.require(Property::AtMostOnce, sum - position <= fillers as i64, operation);
            previous = Some((sum, operation));
        }
        let last = self.stored("counter").first().map_or(0, Value::number);
        self.require(
            Property::Durable,
            previous.is_none_or(|(sum, _)| sum <= last),
            &(previous, last),
        );
        let started = increments.len() + uncertain.len();
        self.require(Property::AtMostOnce, last <= started as i64, &(last, started));
    }

    fn check_counter_reads(&mut self) {
        let increments = self.increments();
        for read in self.operations(Action::ReadCounter) {
            let value = match read.reply() {
                None => continue,
                Some(Value::Null) => 0,
                Some(value) => value.number(),
            };
            let missed =
                increments.iter().take_while(|(_, write)| write.ended_at < read.started_at);
            for (_, write) in missed.filter(|&&(sum, _)| sum > value) {
                self.require(Property::ReadYourWrites, write.agent != read.agent, &(write, read));
                let age = read.started_at - write.ended_at;
                let is_fresh = self.history.max_staleness.is_none_or(|bound| age <= bound);
                self.require(Property::Fresh, is_fresh, &(write, read));
            }
        }
    }

    /// An attempt that wins must own the lock in the end, and start before any other has ended.
    fn check_locks(&mut self) {
        let mut first_ended = BTreeMap::new();
        for operation in &self.history.operations {
            let Action::Lock { key, token } = &operation.action else { continue };
            let Some(reply) = self.binding_reply(operation) else { continue };
            let first = *first_ended.entry(key).or_insert(operation);
            let is_owner = self.stored(key) == [token.as_str().into()];
            let holds = match reply {
                Value::Null => !is_owner && !self.stored(key).is_empty(),
                _ => is_owner && operation.started_at <= first.ended_at,
            };
            self.require(Property::Linearizable, holds, &(first, operation, self.stored(key)));
        }
    }

    /// After any attempt, even one that lost, the lock exists on the agent of that attempt.
    fn check_lock_reads(&mut self) {
        let mut attempted = BTreeSet::new();
        for operation in self.history.operations.iter().filter(|o| o.reply().is_some()) {
            match &operation.action {
                Action::Lock { key, .. } => drop(attempted.insert((key, operation.agent))),
                Action::ReadLock { key } if attempted.contains(&(key, operation.agent)) => {
                    let exists = operation.reply() != Some(&Value::Null);
                    self.require(Property::ReadYourWrites, exists, operation);
                }
                _ => {}
            }
        }
    }

    fn check_groups(&mut self) {
        for read in self.operations(Action::ReadGroup) {
            let tokens = read.reply().map_or(&[][..], Value::items);
            self.require(Property::Atomic, tokens.iter().all(|token| *token == tokens[0]), read);
        }
    }
}

#[cfg(test)]
mod tests {
    use weft::sim::PeerAt;

    use super::*;

    /// Checks operations of one agent, each with its start, its end and its outcome.
    fn violated(
        operations: &[(Action, u64, u64, Outcome)],
        data: &[(&str, &str)],
    ) -> Vec<Property> {
        let operations = operations.iter().cloned().map(|(action, start, end, outcome)| {
            let (started_at, ended_at) = (seconds(start), seconds(end));
            Operation {
                action,
                agent: PeerAt(0),
                started_at,
                ended_at,
                outcome,
                is_confirmed: false,
            }
        });
        let history = History { operations: operations.collect(), ..History::default() };
        let entry =
            |&(key, value): &(&str, &str)| (key.to_owned(), (String::new(), vec![value.into()]));
        check(&history, &data.iter().map(entry).collect()).into_keys().collect()
    }

    #[test]
    fn counter_must_follow_real_time_and_explain_its_gaps() {
        let sum =
            |start, end, sum| (Action::Increment, start, end, Outcome::Done(Value::Integer(sum)));
        let failed = |outcome| (Action::Increment, 0, 1, outcome);
        let data = &[("counter", "2")];
        assert_eq!(violated(&[sum(0, 2, 2), sum(1, 3, 1)], data), []);
        assert_eq!(violated(&[sum(0, 1, 2), sum(2, 3, 1)], data), [Property::Linearizable]);
        assert_eq!(violated(&[failed(Outcome::Unknown), sum(2, 3, 2)], data), []);
        assert_eq!(
            violated(&[failed(Outcome::Refused), sum(2, 3, 2)], data),
            [Property::AtMostOnce]
        );
        assert_eq!(violated(&[sum(0, 1, 1)], &[("counter", "0")]), [Property::Durable]);
    }

    #[test]
    fn transaction_must_appear_whole() {
        let read = |tokens: [&str; 2]| {
            (Action::ReadGroup, 0, 1, Outcome::Done(Value::Array(tokens.map(Value::from).into())))
        };
        assert_eq!(violated(&[read(["a", "a"])], &[]), []);
        assert_eq!(violated(&[read(["a", "b"])], &[]), [Property::Atomic]);
    }

    #[test]
    fn lock_must_have_one_winner() {
        let attempt = |token: &str, reply| {
            let action = Action::Lock { key: "lock".to_owned(), token: token.to_owned() };
            (action, 0, 1, Outcome::Done(reply))
        };
        let (winner, data) = (attempt("a", "OK".into()), &[("lock", "a")]);
        assert_eq!(violated(&[winner.clone(), attempt("b", Value::Null)], data), []);
        assert_eq!(violated(&[winner, attempt("b", "OK".into())], data), [Property::Linearizable]);
    }
}
