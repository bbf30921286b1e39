//! Acquires, renews and releases this peer's locks.
//!
//! A request is trusted for part of its time to live, counted from before its last acknowledged
//! renewal was first sent. Voters count the whole of it from when they apply that renewal. The holder
//! therefore gives up before the lock can pass to another.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use super::calls::{Caller, Calls, Finished, Work};
use crate::bugs::Bug;
use crate::context::Context;
use crate::error::{Error, Outage};
use crate::event::{CallId, LockEvent, Output};
use crate::limits::{CALL_TIMEOUT, LOCK_REQUESTS_MAX, SESSION_IDLE_MAX, trusted_part};
use crate::request::{Command, LockSpec, LockState, Owner, Position, Query, Reply, Request};

/// Renewals also keep the session open, since a full group could not open another.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(SESSION_IDLE_MAX.as_secs() / 2);
/// The pause before a failed renewal is repeated.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long one query waits for the grant. The next renewal starts another.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3_600);

#[derive(Debug)]
struct Hold {
    spec: LockSpec,
    /// When to give up joining the queue. A waiter that has been in it never does.
    join_deadline: Duration,
    owner: Owner,
    /// The acquisition or renewal in progress, and when it was started.
    command: Option<(u64, Duration)>,
    /// The query that waits for the grant.
    watch: Option<u64>,
    /// How long the request is trusted, once it is in the queue.
    until: Option<Duration>,
    token: Option<u64>,
    wake_at: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct Locks {
    holds: BTreeMap<CallId, Hold>,
    timers: BTreeSet<(Duration, CallId)>,
    pub(super) releasing: usize,
    pub(super) held: u64,
    pub(super) lost: u64,
}

impl Locks {
    pub(super) fn acquire(
        &mut self,
        id: CallId,
        (spec, timeout): (LockSpec, Duration),
        calls: &mut Calls,
        cx: &mut Context,
    ) {
        if self.holds.len() >= LOCK_REQUESTS_MAX {
            let text = format!("this peer has {LOCK_REQUESTS_MAX} lock requests; release some");
            return cx.emit(Output::Lock(id, LockEvent::Failed(Error::Full(text))));
        }
        self.join(id, spec, cx.now.saturating_add(timeout), calls, cx);
    }

    pub(super) fn release(&mut self, id: CallId, calls: &mut Calls, cx: &mut Context) {
        let Some(mut hold) = self.take(id) else { return };
        let acquisition = hold.cancel_calls(calls, cx);
        if hold.until.is_none() && acquisition.is_none() {
            return cx.emit(Output::Lock(id, LockEvent::Released(Ok(()))));
        }
        self.send_release(Some(id), (hold.owner, acquisition), calls, cx);
    }

    pub(super) fn abandon(&mut self, id: CallId, calls: &mut Calls, cx: &mut Context) {
        if let Some(hold) = self.take(id) {
            self.lapse(id, hold, calls, cx);
        }
    }

    pub(super) fn stop(&mut self, cx: &mut Context) {
        (self.held, self.timers) = (0, BTreeSet::new());
        for (id, hold) in take(&mut self.holds) {
            let event = hold.token.map_or(LockEvent::Failed(Error::Stopped), |_| LockEvent::Lost);
            cx.emit(Output::Lock(id, event));
        }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Renews the requests that are due, and gives up those that are no longer trusted.
    pub(super) fn advance(&mut self, calls: &mut Calls, cx: &mut Context) {
        while let Some(&(at, id)) = self.timers.first()
            && at <= cx.now
            && let Some(mut hold) = self.take(id)
        {
            let Some(until) = hold.until.filter(|&until| cx.now < until) else {
                self.lapse(id, hold, calls, cx);
                continue;
            };
            let renewal = Work::Request(Request::Command(Command::Renew(hold.owner)));
            hold.command =
                Some((calls.start(Caller::Lock(id), renewal, until - cx.now, cx), cx.now));
            self.put(id, Hold { wake_at: Some(until), ..hold });
        }
    }

    pub(super) fn handle_finished(
        &mut self,
        finished: Finished,
        calls: &mut Calls,
        cx: &mut Context,
    ) {
        let id = match finished.caller {
            Caller::Lock(id) => id,
            Caller::Release(id) => {
                self.releasing -= 1;
                let event = LockEvent::Released(finished.result.map(drop));
                return cx.outputs.extend(id.map(|id| Output::Lock(id, event)));
            }
            _ => return,
        };
        let Some(mut hold) = self.take(id) else { return };
        hold.watch.take_if(|number| *number == finished.number);
        let sent_at = hold.command.take_if(|(number, _)| *number == finished.number).map(|it| it.1);
        let state = match finished.result {
            Ok(Reply::LockState(state)) => state,
            Err(error) if hold.until.is_none() => {
                if let Error::Indeterminate(_) = error {
                    self.send_release(None, (hold.owner, finished.position), calls, cx);
                }
                // Whatever became of the request, the caller does not hold the lock.
                let error = match error {
                    Error::Indeterminate(outage) => Error::Unavailable(outage),
                    error => error,
                };
                if hold.join_deadline == Duration::MAX
                    && hold.spec.waits
                    && matches!(error, Error::Unavailable(_))
                {
                    return self.join(id, hold.spec, Duration::MAX, calls, cx);
                }
                return cx.emit(Output::Lock(id, LockEvent::Failed(error)));
            }
            _ => {
                if sent_at.is_some() {
                    hold.wake_at = hold.until.map(|until| until.min(cx.now + RENEWAL_RETRY_DELAY));
                }
                return self.put(id, hold);
            }
        };
        self.handle_state(id, hold, (state, sent_at), calls, cx);
    }

    /// Handles the reply to a query, or to a command that was started at `sent_at`.
    fn handle_state(
        &mut self,
        id: CallId,
        mut hold: Hold,
        (state, sent_at): (LockState, Option<Duration>),
        calls: &mut Calls,
        cx: &mut Context,
    ) {
        if state == LockState::Absent && hold.until.is_none() {
            return cx.emit(Output::Lock(id, LockEvent::Busy));
        }
        let ttl = hold.spec.ttl;
        let until = match sent_at {
            Some(_) if cx.has_bug(Bug::LateLockDeadline) => Some(cx.now + ttl),
            Some(sent_at) => Some(sent_at + trusted_part(ttl)),
            None => hold.until,
        };
        let Some(until) = until.filter(|&until| cx.now < until && state != LockState::Absent)
        else {
            return self.lapse(id, hold, calls, cx);
        };
        hold.until = Some(until);
        hold.wake_at =
            sent_at.map(|sent_at| sent_at + (ttl / 3).min(RENEWAL_INTERVAL_MAX)).or(hold.wake_at);
        if let LockState::Held(token) = state {
            hold.token = Some(token);
        }
        match hold.token {
            Some(token) => cx.emit(Output::Lock(id, LockEvent::Held(token, until))),
            None if hold.watch.is_none() => {
                let watch = Work::Request(Request::Query(Query::Grant(hold.owner)));
                hold.watch = Some(calls.start(Caller::Lock(id), watch, WATCH_TIMEOUT, cx));
            }
            None => {}
        }
        self.put(id, hold);
    }

    /// Gives up a request that may have expired. A waiter joins the queue again.
    fn lapse(&mut self, id: CallId, mut hold: Hold, calls: &mut Calls, cx: &mut Context) {
        hold.cancel_calls(calls, cx);
        if hold.token.is_some() {
            // The lock is left to expire, because the application needs that margin to stop.
            self.lost += 1;
            return cx.emit(Output::Lock(id, LockEvent::Lost));
        }
        self.send_release(None, (hold.owner, None), calls, cx);
        let deadline = hold.until.map_or(hold.join_deadline, |_| Duration::MAX);
        if deadline <= cx.now {
            let outage = Outage::new("the group answers too slowly for the lock's time to live");
            return cx.emit(Output::Lock(id, LockEvent::Failed(Error::Unavailable(outage))));
        }
        self.join(id, hold.spec, deadline, calls, cx);
    }

    fn join(
        &mut self,
        id: CallId,
        spec: LockSpec,
        join_deadline: Duration,
        calls: &mut Calls,
        cx: &mut Context,
    ) {
        let owner = cx.rng.u128(..);
        let work = Work::Request(Request::Command(Command::Acquire(owner, spec.clone())));
        let command =
            Some((calls.start(Caller::Lock(id), work, join_deadline - cx.now, cx), cx.now));
        let (watch, until, token, wake_at) = (None, None, None, None);
        let hold = Hold { spec, join_deadline, owner, command, watch, until, token, wake_at };
        self.put(id, hold);
    }

    fn send_release(
        &mut self,
        id: Option<CallId>,
        (owner, acquisition): (Owner, Option<Position>),
        calls: &mut Calls,
        cx: &mut Context,
    ) {
        self.releasing += 1;
        let work = Work::Cancelling(Command::Release(owner), acquisition);
        calls.start(Caller::Release(id), work, CALL_TIMEOUT, cx);
    }

    fn take(&mut self, id: CallId) -> Option<Hold> {
        let hold = self.holds.remove(&id)?;
        hold.wake_at.inspect(|&at| _ = self.timers.remove(&(at, id)));
        self.held -= u64::from(hold.token.is_some());
        Some(hold)
    }

    fn put(&mut self, id: CallId, hold: Hold) {
        self.timers.extend(hold.wake_at.map(|at| (at, id)));
        self.held += u64::from(hold.token.is_some());
        self.holds.insert(id, hold);
    }
}

impl Hold {
    /// Returns the position of the command that was in progress, if it had one.
    fn cancel_calls(&mut self, calls: &mut Calls, cx: &mut Context) -> Option<Position> {
        self.watch.take().and_then(|number| calls.cancel(number, cx));
        self.command.take().and_then(|(number, _)| calls.cancel(number, cx))
    }
}
