//! The replicated state machine: values, sessions and locks.
//!
//! Applying an entry is deterministic. The time only starts timers, which are local to a voter
//! and affect the state solely through the expiries that a leader proposes.

mod change;
mod deadline;
mod item;
mod locks;
mod sessions;
#[cfg(test)]
mod tests;
mod timers;
mod tracker;
mod values;

use std::time::Duration;

pub(crate) use self::change::{Change, MembershipChange, Outcome};
pub(crate) use self::deadline::Evidence;
use self::item::Item;
use self::locks::Locks;
use self::sessions::{Admission, Sessions};
pub(crate) use self::tracker::Effects;
use self::tracker::Tracker;
use self::values::Values;
use crate::bugs::Bug;
use crate::disk::{Checkpoint, LogEntry};
use crate::error::{Error, Outage};
use crate::group::{Group, Membership};
use crate::limits::{LOCK_RESERVE_BYTES, LOCK_TTL_MAX};
use crate::request::{Command, LockState, Position, Query, Reply};
use crate::row::{Meta, Row, RowKey};
use crate::status::Usage;

#[derive(Debug, Default)]
pub(crate) struct State {
    tracker: Tracker,
    values: Values,
    sessions: Sessions,
    locks: Locks,
    /// Whether the group has no ancestors. This only words the reason for blocked grants.
    pub(crate) is_original: bool,
}

/// The error for a log entry that this release cannot apply.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UnknownEntry;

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

    /// Loads a state. All times to live count from `now`, until they are [aged](Self::age_values).
    pub(crate) fn from_rows(rows: impl IntoIterator<Item = Row>, now: Duration) -> Self {
        let mut state = Self::default();
        state.load(rows, now);
        state
    }

    /// Adds further rows to a state that is being loaded.
    pub(crate) fn load(&mut self, rows: impl IntoIterator<Item = Row>, now: Duration) {
        let tracker = &mut self.tracker;
        tracker.now = now;
        for row in rows {
            tracker.bytes += row.size();
            match row {
                Row::Meta(meta) => {
                    tracker.timers.stop(&RowKey::Meta);
                    if meta.blocks_grants {
                        tracker.start_timer(RowKey::Meta, LOCK_TTL_MAX);
                    }
                    tracker.meta = meta;
                }
                Row::Value(key, value) => self.values.load(Item::new(&key, &value), tracker),
                Row::Session(id, session) => self.sessions.load(id, session, tracker),
                Row::Lock(owner, request) => self.locks.load(owner, request, tracker),
            }
        }
    }

    /// Returns the current rows, which later changes do not affect. It holds a pointer per value.
    pub(crate) fn snapshot(&self) -> impl Iterator<Item = Row> + Send + Sync + use<> {
        let values = self.values.items().into_iter().map(|item| item.row());
        let rest = Vec::from_iter(self.sessions.rows().chain(self.locks.rows()));
        [Row::Meta(self.meta().clone())].into_iter().chain(values).chain(rest)
    }

    #[cfg(test)]
    pub(crate) fn rows(&self) -> Vec<Row> {
        self.snapshot().collect()
    }

    /// Shortens the timers of `count` values after the key `after` to what `evidence` leaves of
    /// them. Returns the last key, unless there were fewer values.
    pub(crate) fn age_values(
        &mut self,
        after: &[u8],
        count: usize,
        evidence: &Evidence<'_>,
    ) -> Option<Vec<u8>> {
        for (number, item) in (1..).zip(self.values.after(after)) {
            if let Some(at) = evidence.deadline(item)
                && at < Duration::from_nanos(item.deadline_ns())
            {
                self.tracker.timers.stop_value(item);
                self.tracker.timers.start_value(item, at);
            }
            if number == count {
                return Some(item.key_bytes().to_vec());
            }
        }
        None
    }

    /// Returns when the next value expires.
    pub(crate) fn next_value_expiry(&self) -> Option<Duration> {
        self.tracker.timers.next_of_values()
    }

    /// Returns when locks are granted again, while none is.
    pub(crate) fn blocked_until(&self) -> Option<Duration> {
        self.meta().blocks_grants.then(|| self.tracker.timers.get(&RowKey::Meta))?
    }

    /// Explains why no lock is granted, while that is so.
    pub(crate) fn grant_block(&self, now: Duration) -> Option<String> {
        Some(self.explain_block(self.blocked_until()?.saturating_sub(now)))
    }

    pub(crate) fn explain_block(&self, remaining: Duration) -> String {
        // Rounded, because each change of the text is announced.
        let seconds = remaining.as_secs().max(1).next_multiple_of(10);
        let cause = if self.is_original {
            "has replaced another or has lost writes"
        } else {
            "was recovered"
        };
        format!(
            "the group {cause}, and grants no locks for another {seconds} s; wait until every \
             earlier holder has given up"
        )
    }

    pub(crate) const fn meta(&self) -> &Meta {
        &self.tracker.meta
    }

    /// Returns a hash of the values and the revision.
    pub(crate) const fn digest(&self) -> u64 {
        self.tracker.digest ^ self.meta().revision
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
    ) -> Result<Option<Outcome>, UnknownEntry> {
        let payload = Some(&entry.payload).filter(|payload| !payload.is_empty());
        let change = payload.map(|payload| postcard::from_bytes(payload).or(Err(UnknownEntry)));
        let change = change.transpose()?;
        // raft-rs sees only marked changes of the members. After an unmarked one, a leader would
        // propose forever to finish a change that raft-rs has not begun.
        if !entry.is_membership && matches!(change, Some(Change::Membership(_))) {
            return Err(UnknownEntry);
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
                return Ok(Some(self.apply_command(position, cancels, (command, 0), bug)));
            }
            Some(Change::AcquireFromReserve(position, owner, spec)) => {
                let command = (Command::Acquire(owner, spec), LOCK_RESERVE_BYTES);
                return Ok(Some(self.apply_command(position, None, command, bug)));
            }
            Some(Change::Expire(key, stamp)) => {
                let is_current = self.stamp_of(&key) == Some(stamp);
                if is_current || Bug::UnconditionalExpiry.is(bug) {
                    self.expire(&key);
                }
            }
            Some(Change::BlockGrants(time)) => {
                tracker.meta.blocks_grants = true;
                tracker.start_timer(RowKey::Meta, time.min(LOCK_TTL_MAX));
            }
            Some(Change::SetLeases(has_leases)) => tracker.meta.has_leases = has_leases,
            Some(Change::Membership(change)) => change.apply(&mut tracker.meta.membership),
        }
        Ok(None)
    }

    /// Completes the reply to a query that asks for [lifetimes](crate::lifetimes).
    pub(crate) fn add_lifetimes(&self, query: &Query, reply: &mut Reply, now: Duration) {
        if let (Query::Txn(txn), Reply::Txn(result)) = (query, reply)
            && result.succeeded
        {
            crate::lifetimes::answer(&txn.then, &mut result.results, |key| {
                Some(self.values.deadline(key)?.saturating_sub(now))
            });
        }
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
        let Self { tracker, values, .. } = Self::from_rows(self.snapshot(), now);
        (self.tracker.timers, self.values) = (tracker.timers, values);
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
        (command, reserve): (Command, usize),
        bug: Option<Bug>,
    ) -> Outcome {
        let is_acquire = matches!(command, Command::Acquire(..));
        let block = is_acquire.then(|| self.grant_block(self.tracker.now)).flatten();
        // Only the reply says why the lock was not granted. The stored result is replicated.
        let reply = |result| match (result, block) {
            (Ok(Reply::LockState(LockState::Absent)), Some(block)) => {
                Outcome::Done(Err(Error::Unavailable(Outage::new(block))))
            }
            (result, _) => Outcome::Done(result),
        };
        let Self { tracker, values, sessions, locks, .. } = self;
        match sessions.admit(position, cancels, tracker) {
            Admission::Repeat(_) if Bug::NoDeduplication.is(bug) => {}
            Admission::Repeat(result) | Admission::Refuse(result) => return reply(result),
            Admission::Defer => return Outcome::Deferred,
            Admission::Execute => {}
        }
        let result = command.validate().and_then(|()| match command {
            Command::Txn(txn) => values.execute(txn, locks, tracker).map(Reply::Txn),
            Command::Acquire(owner, spec) => {
                locks.acquire(owner, spec, reserve, tracker).map(Reply::LockState)
            }
            Command::Renew(owner) => Ok(Reply::LockState(locks.renew(owner, tracker))),
            Command::Release(owner) => Ok(Reply::LockState(locks.release(owner, tracker))),
        });
        sessions.record(position, result.clone(), tracker);
        reply(result)
    }
}
