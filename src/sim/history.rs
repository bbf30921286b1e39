//! A linearizability checker for histories of key-value operations, built on `porcupine-rs`.
//!
//! Its model shares no code with the state machine that it checks.

use std::collections::BTreeMap;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation};
use thiserror::Error;

/// The calls that clients made to a key-value store, and their results.
///
/// All keys start without a value. Keys are checked separately, except for those that transactions
/// connect, which must be strictly serializable. The search is exponential in the number of
/// concurrent calls, so keep that low, and write each value only once.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use weft::sim::history::{History, Observed, Step, Transaction};
///
/// let at = Duration::from_millis;
/// let mut history = History::default();
/// let put = history.begin(at(0), Transaction::of(Step::Put("a".into(), 1)));
/// history.complete(put, at(5), true, vec![Observed::Written]);
/// let get = history.begin(at(6), Transaction::of(Step::Get("a".into())));
/// history.complete(get, at(9), true, vec![Observed::Value(None)]);
/// assert!(history.check(Duration::from_secs(60)).is_err(), "the read is stale");
/// ```
#[derive(Clone, Debug, Default)]
pub struct History {
    /// `None` for a call that had no effect.
    calls: Vec<Option<Call>>,
}

/// Identifies a call in a [`History`]. Dropping it leaves the outcome unknown, which means that the
/// call may take effect at any later time, or never.
#[derive(Debug)]
pub struct OpenCall(usize);

/// An atomic operation. A compare-and-swap is a transaction with one condition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The values that keys must have, or `None` if they must be absent. To record the comparison
    /// of a revision, use the value that was written at that revision.
    pub when: Vec<(String, Option<u64>)>,
    /// The steps to run if all conditions hold.
    pub then: Vec<Step>,
    /// The steps to run if not.
    pub otherwise: Vec<Step>,
}

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Reads the key, and observes [`Observed::Value`].
    Get(String),
    /// Writes the key, and observes [`Observed::Written`].
    Put(String, u64),
    /// Deletes the key, and observes [`Observed::Deleted`].
    Delete(String),
}

/// The result of a [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// The key's value, if it had one.
    Value(Option<u64>),
    /// The value was written.
    Written,
    /// Whether the key had a value.
    Deleted(bool),
}

/// An error from [`History::check`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum HistoryError {
    /// No order of the calls explains their results.
    #[error(
        "the history of {keys:?} is not linearizable; the longest valid order ends before {call}"
    )]
    NotLinearizable {
        /// The keys that were checked together.
        keys: Vec<String>,
        /// A description of the first call that could not be placed.
        call: String,
    },
    /// The search did not finish, so the history may or may not be linearizable.
    #[error("the check of {0:?} timed out; record fewer concurrent calls, or allow more time")]
    TimedOut(Vec<String>),
}

#[derive(Clone, Debug)]
struct Call {
    began: Duration,
    transaction: Transaction,
    /// The time of the reply, whether the conditions held, and the result of each step.
    reply: Option<(Duration, bool, Vec<Observed>)>,
}

/// The sequential specification.
#[derive(Clone)]
struct Store;

impl Transaction {
    /// Returns a transaction of one unconditional step.
    #[must_use]
    pub fn of(step: Step) -> Self {
        Self { then: vec![step], ..Self::default() }
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        let steps = self.then.iter().chain(&self.otherwise);
        let keys = steps.map(|(Step::Get(key) | Step::Put(key, _) | Step::Delete(key))| key);
        self.when.iter().map(|(key, _)| key).chain(keys).map(String::as_str)
    }
}

impl History {
    /// Records the start of a call. All times must come from one clock.
    pub fn begin(&mut self, at: Duration, transaction: Transaction) -> OpenCall {
        self.calls.push(Some(Call { began: at, transaction, reply: None }));
        OpenCall(self.calls.len() - 1)
    }

    /// Records a reply: whether the conditions held, and the result of each step that ran.
    pub fn complete(&mut self, call: OpenCall, at: Duration, held: bool, results: Vec<Observed>) {
        if let Some(call) = &mut self.calls[call.0] {
            call.reply = Some((at, held, results));
        }
    }

    /// Records that a call failed without effect, as after `Error::Unavailable`. If its effect is
    /// observed after all, the history is not linearizable.
    pub fn discard(&mut self, call: OpenCall) {
        self.calls[call.0] = None;
    }

    /// Checks that the history is linearizable. `timeout` is the real time allowed for each set of
    /// connected keys.
    ///
    /// # Errors
    /// Returns the first violation, or [`HistoryError::TimedOut`].
    pub fn check(&self, timeout: Duration) -> Result<(), HistoryError> {
        for (keys, operations) in self.partitions() {
            match porcupine_rs::check_operations_timeout(&operations, timeout) {
                CheckResult::Ok => {}
                CheckResult::Unknown => return Err(HistoryError::TimedOut(keys)),
                CheckResult::Illegal => {
                    let call = first_unplaced(&operations, timeout);
                    return Err(HistoryError::NotLinearizable { keys, call });
                }
            }
        }
        Ok(())
    }

    /// Groups the calls by the connected components of their keys.
    fn partitions(&self) -> impl Iterator<Item = (Vec<String>, Vec<Operation<Store>>)> {
        let calls = || self.calls.iter().flatten().filter(|call| call.is_relevant());
        let mut components = BTreeMap::new();
        for (index, call) in calls().enumerate() {
            let mut target = None;
            for key in call.transaction.keys() {
                let own = *components.entry(key).or_insert(index);
                let target = *target.get_or_insert(own);
                if own != target {
                    components.values_mut().filter(|it| **it == own).for_each(|it| *it = target);
                }
            }
        }
        let mut partitions = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
        for (&key, &component) in &components {
            partitions.entry(component).or_default().0.push(key.to_owned());
        }
        for call in calls() {
            if let Some(key) = call.transaction.keys().next() {
                partitions.entry(components[key]).or_default().1.push(call.operation());
            }
        }
        partitions.into_values()
    }
}

impl Call {
    /// Returns false for an unanswered read, which only widens the search.
    fn is_relevant(&self) -> bool {
        let mut steps = self.transaction.then.iter().chain(&self.transaction.otherwise);
        self.reply.is_some() || steps.any(|step| !matches!(step, Step::Get(_)))
    }

    fn operation(&self) -> Operation<Store> {
        let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        Operation {
            client_id: None,
            call_time: nanos(self.began),
            return_time: self.reply.as_ref().map_or(i64::MAX, |(at, ..)| nanos(*at)),
            op: self.clone(),
            metadata: None,
        }
    }
}

impl Model for Store {
    type State = BTreeMap<String, u64>;
    type Op = Call;
    type Metadata = ();

    fn init() -> Self::State {
        BTreeMap::new()
    }

    fn step(state: &Self::State, call: &Call) -> (bool, Self::State) {
        let Transaction { when, then, otherwise } = &call.transaction;
        let held = when.iter().all(|(key, value)| state.get(key) == value.as_ref());
        let mut state = state.clone();
        let run = |step: &Step| match step {
            Step::Get(key) => Observed::Value(state.get(key).copied()),
            Step::Put(key, value) => {
                state.insert(key.clone(), *value);
                Observed::Written
            }
            Step::Delete(key) => Observed::Deleted(state.remove(key).is_some()),
        };
        let results: Vec<_> = if held { then } else { otherwise }.iter().map(run).collect();
        (call.reply.as_ref().is_none_or(|reply| reply.1 == held && reply.2 == results), state)
    }
}

/// Describes the call that ended first among those that the longest valid order leaves out.
fn first_unplaced(operations: &[Operation<Store>], timeout: Duration) -> String {
    let (_, info) = porcupine_rs::check_operations_info_timeout(operations, timeout);
    let orders = info.partial_linearizations.into_iter().flatten();
    let placed = orders.max_by_key(Vec::len).unwrap_or_default();
    let unplaced = operations.iter().enumerate().filter(|(index, _)| !placed.contains(index));
    let first = unplaced.min_by_key(|(_, operation)| operation.return_time);
    first.map(|(_, operation)| format!("{:?}", operation.op)).unwrap_or_default()
}
