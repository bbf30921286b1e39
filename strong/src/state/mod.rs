//! The replicated state machine: values, sessions and locks.
//!
//! Applying an entry is deterministic. The time only starts timers, which are local to a voter
//! and affect the state solely through the expiries that a leader proposes.

mod change;
mod locks;
mod sessions;
#[cfg(test)]
mod tests;
mod timers;
mod tracker;
mod values;

use std::time::Duration;

pub(crate) use self::change::{Change, MembershipChange, Outcome};
use self::locks::Locks;
use self::sessions::{Admission, Sessions};
pub(crate) use self::tracker::Effects;
use self::tracker::Tracker;
use self::values::Values;
use crate::bugs::Bug;
use crate::disk::{Checkpoint, LogEntry};
use crate::error::Error;
use crate::group::{Group, Membership};
use crate::limits::LOCK_TTL_MAX;
use crate::request::{Command, LockState, Position, Query, Reply};
use crate::row::{Meta, Row, RowKey};
use crate::status::Usage;

#[derive(Debug, Default)]
pub(crate) struct State {
    tracker: Tracker,
    values: Values,
    sessions: Sessions,
    locks: Locks,
}

impl State {
    /// Returns the state with which every founder of a group begins.
    pub(crate) fn first(group: &Group) -> Meta {
        Meta {
            index: 1,
            term: 1,
            revision: group.first_revision,
            membership: Membership { voters: group.founders.clone(), ..Membership::default() },
            ..Meta::default()
        }
    }

    /// Loads a state. All times to live count from `now`.
    pub(crate) fn from_rows(rows: impl IntoIterator<Item = Row>, now: Duration) -> Self {
        let mut state = Self::default();
        let tracker = &mut state.tracker;
        tracker.now = now;
        for row in rows {
            tracker.bytes += row.size();
            match row {
                Row::Meta(meta) => tracker.meta = meta,
                Row::Value(key, value) => state.values.load(key, value, tracker),
                Row::Session(id, session) => state.sessions.load(id, session, tracker),
                Row::Lock(owner, request) => state.locks.load(owner, request, tracker),
            }
        }
        if tracker.meta.blocks_grants {
            tracker.start_timer(RowKey::Meta, LOCK_TTL_MAX);
        }
        state
    }

    pub(crate) fn rows(&self) -> Vec<Row> {
        let meta = Row::Meta(self.meta().clone());
        let rest = self.values.rows().chain(self.sessions.rows()).chain(self.locks.rows());
        [meta].into_iter().chain(rest).collect()
    }

    pub(crate) const fn meta(&self) -> &Meta {
        &self.tracker.meta
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage {
            revision: self.meta().revision,
            keys: self.values.len() as u64,
            bytes: self.tracker.bytes as u64,
            sessions: self.sessions.len() as u64,
            lock_requests: self.locks.len() as u64,
        }
    }

    /// Returns the number of rows that have changed since the last checkpoint.
    pub(crate) fn changed_rows(&self) -> usize {
        self.tracker.changed.len()
    }

    pub(crate) fn take_checkpoint(&mut self) -> Checkpoint {
        let mut checkpoint = Checkpoint { index: self.meta().index, ..Checkpoint::default() };
        for key in std::mem::take(&mut self.tracker.changed).into_iter().chain([RowKey::Meta]) {
            let row = match &key {
                RowKey::Meta => Some(Row::Meta(self.meta().clone())),
                RowKey::Value(key) => self.values.row(key),
                RowKey::Session(id) => self.sessions.row(*id),
                RowKey::Lock(owner) => self.locks.row(*owner),
            };
            match row {
                Some(row) => checkpoint.changed.push(row),
                None => checkpoint.removed.push(key),
            }
        }
        checkpoint
    }

    /// Returns the keys and locks that have changed since the last call.
    pub(crate) fn take_effects(&mut self) -> Effects {
        std::mem::take(&mut self.tracker.effects)
    }

    /// Applies the next entry, and returns the outcome for the client that proposed it.
    ///
    /// Fails if the entry cannot be decoded, because a later release or a faulty leader wrote it.
    pub(crate) fn apply(
        &mut self,
        entry: &LogEntry,
        now: Duration,
        bug: Option<Bug>,
    ) -> Result<Option<Outcome>, postcard::Error> {
        let payload = Some(&entry.payload).filter(|payload| !payload.is_empty());
        let change = payload.map(|payload| postcard::from_bytes(payload)).transpose()?;
        // raft-rs sees only marked changes of the members. After an unmarked one, a leader would
        // propose forever to finish a change that raft-rs has not begun.
        if !entry.is_membership && matches!(change, Some(Change::Membership(_))) {
            return Err(postcard::Error::DeserializeBadEnum);
        }
        let tracker = &mut self.tracker;
        (tracker.meta.index, tracker.meta.term, tracker.now) = (entry.index, entry.term, now);
        match change {
            None => {}
            Some(Change::OpenSession) => {
                return Ok(Some(Outcome::Done(self.sessions.open(tracker).map(Reply::Session))));
            }
            Some(Change::Command { position, cancels, command }) => {
                let cancels = cancels.filter(|_| !Bug::IgnoresCancellation.is(bug));
                return Ok(Some(self.apply_command(position, cancels, command, bug)));
            }
            Some(Change::Expire(key, stamp)) => {
                let is_current = self.stamp_of(&key) == Some(stamp);
                if is_current || Bug::UnconditionalExpiry.is(bug) {
                    self.expire(&key);
                }
            }
            Some(Change::SetLeases(has_leases)) => tracker.meta.has_leases = has_leases,
            Some(Change::Membership(change)) => change.apply(&mut tracker.meta.membership),
        }
        Ok(None)
    }

    /// Answers a query, unless it has to wait for a change of a lock.
    pub(crate) fn query(&self, query: &Query) -> Option<Result<Reply, Error>> {
        match query {
            Query::Txn(txn) => {
                Some(self.values.read(txn, &self.locks, self.meta().revision).map(Reply::Txn))
            }
            Query::Lock { name, after } => {
                let holder = self.locks.holder(name);
                let is_unchanged = *after == Some(holder.as_ref().map_or(0, |holder| holder.token));
                (!is_unchanged).then(|| Ok(Reply::Lock(holder, self.locks.waiters(name))))
            }
            Query::Grant(owner) => {
                let state = self.locks.state(*owner);
                (state != LockState::Waiting).then_some(Ok(Reply::LockState(state)))
            }
        }
    }

    /// Restarts all times to live, for [`Bug::ElectionRenewsLocks`].
    pub(crate) fn restart_timers(&mut self, now: Duration) {
        self.tracker.timers = Self::from_rows(self.rows(), now).tracker.timers;
    }

    /// Returns when the next time to live ends.
    pub(crate) fn next_expiry(&self) -> Option<Duration> {
        self.tracker.timers.next()
    }

    /// Returns an expiry that is due, and repeats it after `retry` unless it is applied by then.
    pub(crate) fn poll_expiry(&mut self, now: Duration, retry: Duration) -> Option<Change> {
        let key = self.tracker.timers.postpone_due(now, now + retry)?;
        let stamp = self.stamp_of(&key).expect("invariant: a timer ends with its row");
        Some(Change::Expire(key, stamp))
    }

    /// Returns the index of the entry from which a row's time to live counts.
    fn stamp_of(&self, key: &RowKey) -> Option<u64> {
        match key {
            RowKey::Meta => self.meta().blocks_grants.then_some(0),
            RowKey::Value(key) => self.values.stamp(key),
            RowKey::Session(id) => self.sessions.stamp(*id),
            RowKey::Lock(owner) => self.locks.stamp(*owner),
        }
    }

    fn expire(&mut self, key: &RowKey) {
        let tracker = &mut self.tracker;
        match key {
            RowKey::Meta => {
                tracker.meta.blocks_grants = false;
                tracker.timers.stop(key);
                self.locks.grant_all(tracker);
            }
            RowKey::Value(key) => self.values.expire(key, tracker),
            RowKey::Session(id) => self.sessions.close(*id, tracker),
            RowKey::Lock(owner) => drop(self.locks.release(*owner, tracker)),
        }
    }

    fn apply_command(
        &mut self,
        position: Position,
        cancels: Option<u64>,
        command: Command,
        bug: Option<Bug>,
    ) -> Outcome {
        let Self { tracker, values, sessions, locks } = self;
        match sessions.admit(position, cancels, tracker) {
            Admission::Repeat(_) if Bug::NoDeduplication.is(bug) => {}
            Admission::Repeat(result) | Admission::Refuse(result) => return Outcome::Done(result),
            Admission::Defer => return Outcome::Deferred,
            Admission::Execute => {}
        }
        let result = command.validate().and_then(|()| match command {
            Command::Txn(txn) => values.execute(txn, locks, tracker).map(Reply::Txn),
            Command::Acquire(owner, spec) => {
                locks.acquire(owner, spec, tracker).map(Reply::LockState)
            }
            Command::Renew(owner) => Ok(Reply::LockState(locks.renew(owner, tracker))),
            Command::Release(owner) => Ok(Reply::LockState(locks.release(owner, tracker))),
        });
        sessions.record(position, result.clone(), tracker);
        Outcome::Done(result)
    }
}
