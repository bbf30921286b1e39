//! Queries that wait for a change of a lock.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::error::Error;
use crate::message::Link;
use crate::request::{Owner, Query, Reply};
use crate::state::State;

type Caller = (Link, u64);

/// The most cancellations that are remembered. A query whose cancellation is forgotten waits until
/// its lock changes or its link closes.
const CANCELLED_MAX: usize = 65_536;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Lock(Bytes),
    Request(Owner),
}

#[derive(Debug, Default)]
pub(super) struct Parked {
    queries: BTreeMap<Caller, (Subject, Query)>,
    by_subject: BTreeSet<(Subject, Caller)>,
    /// Cancelled attempts that may still be in a read-index round, with the last such round.
    cancelled: BTreeMap<Caller, u64>,
}

impl Parked {
    pub(super) fn len(&self) -> usize {
        self.queries.len()
    }

    pub(super) fn insert(&mut self, caller: Caller, query: Query) {
        let subject = match &query {
            Query::Lock { name, .. } => Subject::Lock(name.clone()),
            Query::Grant(owner) => Subject::Request(*owner),
            Query::Txn(_) => return,
        };
        // A faulty client may repeat the number of an attempt.
        self.remove(caller);
        if !self.cancelled.contains_key(&caller) {
            self.by_subject.insert((subject.clone(), caller));
            self.queries.insert(caller, (subject, query));
        }
    }

    /// Removes a query, or prevents its insertion until the end of `round`.
    pub(super) fn cancel(&mut self, caller: Caller, round: u64) {
        if !self.remove(caller) && self.cancelled.len() < CANCELLED_MAX {
            self.cancelled.insert(caller, round);
        }
    }

    pub(super) fn end_round(&mut self, round: u64) {
        self.cancelled.retain(|_, last| *last > round);
    }

    pub(super) fn remove_link(&mut self, link: Link) {
        let callers: Vec<_> =
            self.queries.range((link, 0)..=(link, u64::MAX)).map(|it| *it.0).collect();
        callers.into_iter().for_each(|caller| _ = self.remove(caller));
    }

    /// Removes the queries that can be answered after these requests have changed.
    pub(super) fn take_answered(
        &mut self,
        changed: &[(Bytes, Owner)],
        state: &State,
    ) -> Vec<(Caller, Result<Reply, Error>)> {
        let mut answered = Vec::new();
        for (name, owner) in changed {
            for subject in [Subject::Lock(name.clone()), Subject::Request(*owner)] {
                let range =
                    (subject.clone(), (Link::LOCAL, 0))..=(subject, (Link(u64::MAX), u64::MAX));
                let start = answered.len();
                let callers = self.by_subject.range(range).map(|(_, caller)| *caller);
                answered.extend(
                    callers.filter_map(|it| Some((it, state.query(&self.queries[&it].1)?))),
                );
                answered[start..].iter().for_each(|(caller, _)| _ = self.remove(*caller));
            }
        }
        answered
    }

    pub(super) fn into_callers(self) -> impl Iterator<Item = Caller> {
        self.queries.into_keys()
    }

    fn remove(&mut self, caller: Caller) -> bool {
        self.queries
            .remove(&caller)
            .is_some_and(|(subject, _)| self.by_subject.remove(&(subject, caller)))
    }
}
